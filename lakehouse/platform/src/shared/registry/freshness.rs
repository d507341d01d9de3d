//! Whether Postgres is known to have all revisions. One that was restored from a backup would run replaced code.
//!
//! Each reconnect puts that in doubt. The journal's comparison settles it, but needs `nilas-query`. So that other workers
//! need not wait for that, the catalog can confirm it too: revisions are numbered without gaps, and each is one row.

use std::time::Duration;

use serde_json::Value;
use tokio::sync::watch;

use super::system_table;
use crate::shared::error::Result;
use crate::shared::{Context, request};

const RETRY: Duration = Duration::from_millis(500);

/// The database's latest epoch in which it had all revisions.
#[derive(Default)]
pub(crate) struct Freshness(watch::Sender<Option<u64>>);

impl Freshness {
    pub(crate) fn is_confirmed(&self, epoch: u64) -> bool {
        *self.0.borrow() == Some(epoch)
    }

    /// Changes with each confirmation.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<u64>> {
        self.0.subscribe()
    }

    pub(super) fn confirm(&self, epoch: u64) {
        self.0.send_modify(|latest| *latest = Some(epoch).max(*latest));
    }
}

/// Returns when to ask again. The journal's comparison meets the same errors, and logs them.
pub(super) async fn ask_catalog(context: &Context) -> Result<Option<Duration>> {
    let (freshness, epoch) = (&context.journal.freshness, context.database.epoch());
    if !freshness.is_confirmed(epoch) && !has_all_revisions(context).await.unwrap_or(false) {
        return Ok(Some(RETRY));
    }
    freshness.confirm(epoch);
    Ok(None)
}

async fn has_all_revisions(context: &Context) -> Result<bool> {
    let Some(table) = context.tables.load(&system_table::name()).await? else { return Ok(true) };
    let metadata: Value = request::parse(&table.metadata)?;
    let select = "SELECT coalesce(max(sequence), 0) FROM revisions";
    let last: i64 = context.database.client().await?.query_one(select, &[]).await?.get(0);
    Ok(row_count(&metadata) == Some(last))
}

fn row_count(metadata: &Value) -> Option<i64> {
    let mut snapshots = metadata["snapshots"].as_array()?.iter();
    let current = snapshots.find(|it| it["snapshot-id"] == metadata["current-snapshot-id"])?;
    current["summary"]["total-records"].as_str()?.parse().ok()
}
