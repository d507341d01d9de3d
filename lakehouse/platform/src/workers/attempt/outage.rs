//! Tells an outage of Nilas from a fault of the program, which sees only a request that failed.
//! An outage interrupts a job once: its retries do not start the program before the parts that it needs respond again.

use std::time::Duration;

use bytes::Bytes;
use http::Request;
use object_store::ObjectStoreExt;

use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::Record;
use crate::shared::runner::table_modes;
use crate::workers::Workers;

/// A part that takes longer counts as down.
const PROBE_TIME_MAX: Duration = Duration::from_secs(30);
/// A retry keeps its slot for this many probes, so that a long queue of jobs does not spin during an outage.
const PROBES_MAX: u32 = 15;
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Why the record's program cannot work now, if it cannot.
pub(super) async fn find(workers: &Workers, record: &Record) -> Option<String> {
    match tokio::time::timeout(PROBE_TIME_MAX, Box::pin(probe(workers, record))).await {
        Ok(result) => {
            result.err().filter(|it| it.kind == ErrorKind::Unavailable).map(|it| it.message)
        }
        Err(_) => Some(format!(
            "the bucket, the catalog or nilas-query did not respond within {PROBE_TIME_MAX:?}"
        )),
    }
}

/// The same, after waiting a while for the outage to end.
pub(super) async fn wait(workers: &Workers, record: &Record) -> Option<String> {
    for _ in 1..PROBES_MAX {
        find(workers, record).await?;
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
    find(workers, record).await
}

async fn probe(workers: &Workers, record: &Record) -> Result<()> {
    workers.database.client().await?.execute("SELECT 1", &[]).await?;
    let (platform, grants) = (&workers.platform, &record.grants);
    let tables: Vec<_> = table_modes(record).into_keys().collect();
    if tables.is_empty() && grants.read_files.is_empty() && grants.write_files.is_empty() {
        return Ok(());
    }
    require_response(workers, "nilas-query", &format!("{}/healthz", platform.settings.query))
        .await?;
    // The bucket's client retries, and so would hide a node that is restarting.
    require_response(workers, "the node", &format!("{}/", platform.config.query.node)).await?;
    match platform.storage.uncached().head(&platform.storage.path("_nilas/lake.json")).await {
        Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
        Err(error) => {
            return Err(ErrorKind::Unavailable.error(format!("the bucket cannot be read: {error}")));
        }
    }
    for name in tables {
        workers.tables.load(name).await?;
    }
    Ok(())
}

async fn require_response(workers: &Workers, server: &str, url: &str) -> Result<()> {
    let request = Request::get(url).body(Bytes::new().into());
    let request = request.map_err(|error| ErrorKind::Internal.error(error.to_string()))?;
    let cause = match workers.platform.transport.clone().send(request).await {
        Ok(response) if matches!(response.status().as_u16(), 502..=504) => {
            response.status().to_string()
        }
        Ok(_) => return Ok(()),
        Err(error) => error.to_string(),
    };
    Err(ErrorKind::Unavailable.error(format!("{server} does not respond at {url} ({cause})")))
}
