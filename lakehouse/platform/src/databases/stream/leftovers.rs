//! Detaches the streams of databases that do not run: at the start of a term, and after each stop.
//! Once none is left it sends no request, so sleeping databases cause no polling.

use std::sync::Arc;
use std::time::Duration;

use nilas_base::Backoff;
use tokio_util::sync::CancellationToken;

use crate::databases::Databases;
use crate::shared::error::Result;

/// The pause after a stop. It doubles with each failure.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Runs on the leader until the term ends.
pub(crate) async fn serve(databases: Arc<Databases>, term: CancellationToken) {
    if databases.platform.config.write_back.is_none() {
        return;
    }
    let sweeping = async {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            match sweep(&databases).await {
                Ok(()) => {
                    databases.streams.may_have_leftovers.notified().await;
                    backoff.reset();
                }
                Err(error) => {
                    // The first failure may only mean that the node is starting too.
                    if backoff.advance() > PAUSE_MIN {
                        tracing::warn!("the node may hold WAL of sleeping databases: {error}");
                    }
                }
            }
            tokio::time::sleep(backoff.pause()).await;
        }
    };
    term.run_until_cancelled(sweeping).await;
}

async fn sweep(databases: &Databases) -> Result<()> {
    let streams = &databases.streams;
    let root = databases.platform.settings.location.trim_end_matches('/');
    // The setting also takes other schemes, such as s3a.
    let root = root.split_once("://").map_or(root, |(_, rest)| rest);
    let prefix = format!("s3://{root}/_nilas/databases/");
    let mut result = Ok(());
    for location in &streams.node.page(Duration::ZERO).await?.logs {
        let Some(archive) = location.strip_prefix(&prefix) else { continue };
        let name = format!("wal_{}", archive.replace('/', "_"));
        // A database that wakes meanwhile loses nothing: its commits wait for the next `attach`.
        let is_wanted = streams.attached().contains_key(&name);
        if !is_wanted {
            result = result.and(streams.node.detach(&name, location).await);
        }
    }
    result
}
