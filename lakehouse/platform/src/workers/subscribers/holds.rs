//! Tells maintenance which snapshots workers still need: those after a subscriber's position, and those that may have
//! the idempotency keys of an unfinished run. A worker that is not deployed holds nothing back.

use futures::future::BoxFuture;
use jiff::Timestamp;
use tokio_postgres::types::Json;

use super::plan::{Branch, Mark};
use super::subscriber::{Subscriber, metadata, with_catalog};
use super::{catch_up, store};
use crate::shared::error::Result;
use crate::shared::holds::{Hold, HoldKind, Holds};
use crate::shared::postgres::notify;
use crate::shared::registry::{self, Deployed};
use crate::shared::tables::{History, Table, TableName};
use crate::workers::{Workers, jobs};

/// A worker that is less far behind is healthy. This is the default timeout of a run.
const LAG_MINUTES_MAX: i32 = 15;
/// Needs a further condition.
const FAIL: &str = "
    UPDATE jobs SET state = 'failed', error = $2, finished_at = now(), lease_until = NULL, is_cancelling = false
    WHERE deployment = $1";

impl Holds for Workers {
    fn list<'a>(
        &'a self,
        name: &'a TableName,
        table: &'a Table,
    ) -> BoxFuture<'a, Result<Vec<Hold>>> {
        Box::pin(async move {
            registry::require_restored(self).await?;
            let mut holds = of_runs(self, name, table).await?;
            if !name.is_system() {
                holds.extend(of_subscribers(self, &with_catalog(self, name), table).await?);
            }
            Ok(holds)
        })
    }

    fn stop<'a>(
        &'a self,
        name: &'a TableName,
        hold: &'a Hold,
        cause: &'a str,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if hold.kind == HoldKind::Subscriber {
                stop_subscriber(self, &with_catalog(self, name), &hold.deployment, cause).await?;
            } else {
                let fail = format!(
                    "{FAIL} AND (state = 'waiting' OR state = 'running') AND first_started_at IS NOT NULL"
                );
                self.database.client().await?.execute(&fail, &[&hold.deployment, &cause]).await?;
            }
            notify(&self.database.client().await?, jobs::CANCEL_TOPIC).await
        })
    }
}

async fn of_runs(workers: &Workers, name: &TableName, table: &Table) -> Result<Vec<Hold>> {
    let select = "SELECT record, since FROM deployments JOIN (
            SELECT deployment, min(first_started_at) AS since FROM jobs
            WHERE state = 'waiting' OR state = 'running' GROUP BY deployment
        ) AS unfinished ON deployment = name WHERE since IS NOT NULL AND record <> 'null'";
    let rows = workers.database.client().await?.query(select, &[]).await?;
    let mut holds = Vec::new();
    for row in rows {
        let record = row.try_get::<_, Json<Deployed>>(0)?.0.record;
        let is_writer = record.written_tables().any(|it| it == name);
        if is_writer
            && let Some(since_ms) = History::of(table)?.oldest_needed_ms(row.get::<_, Timestamp>(1))
        {
            let is_stalled = is_stalled(workers, &record.name, row.get(1)).await?;
            holds.push(Hold { deployment: record.name, kind: HoldKind::Run, since_ms, is_stalled });
        }
    }
    Ok(holds)
}

async fn of_subscribers(workers: &Workers, name: &TableName, table: &Table) -> Result<Vec<Hold>> {
    let deployments = store::subscribers_of(&workers.database.client().await?, name).await?;
    if deployments.is_empty() {
        return Ok(Vec::new());
    }
    let table = metadata(name, table)?;
    let (main, mut holds) = (Branch::of(&table), Vec::new());
    for deployment in deployments {
        let Some(record) = store::record(workers, &deployment).await? else { continue };
        let Some(mut subscriber) = Subscriber::load(workers, &record, name).await? else {
            continue;
        };
        let oldest = match main.index_after(&subscriber.locate(&main).await?) {
            Some(next) => (next < main.snapshots.len()).then(|| next.saturating_sub(1)),
            // A reset needs only the snapshot that it reads, and a later retry can take another.
            None if subscriber.is_stopped() => None,
            None => subscriber.head()?.and_then(|head| main.index_of(&head.mark)),
        };
        // The clocks of writers can differ.
        let times = oldest.map(|index| main.snapshots[index..].iter().map(|it| it.timestamp_ms));
        if let Some(since_ms) = times.and_then(Iterator::min) {
            let is_stalled = subscriber.is_stopped()
                || is_stalled(workers, &deployment, subscriber.waiting_since()).await?;
            holds.push(Hold { deployment, kind: HoldKind::Subscriber, since_ms, is_stalled });
        }
    }
    Ok(holds)
}

/// Whether the worker is paused, or has taken too long over work that began at `since`.
async fn is_stalled(workers: &Workers, deployment: &str, since: Timestamp) -> Result<bool> {
    let select = "SELECT FROM deployments WHERE name = $1 AND (paused OR $2 < now() - make_interval(mins => $3))";
    let client = workers.database.client().await?;
    Ok(client.query_opt(select, &[&deployment, &since, &LAG_MINUTES_MAX]).await?.is_some())
}

/// Fails the stream's first job and gives up the position, so that a retry gets a reset.
async fn stop_subscriber(
    workers: &Workers,
    name: &TableName,
    deployment: &str,
    cause: &str,
) -> Result<()> {
    let fail = format!(
        "{FAIL} AND state <> 'succeeded' AND id = (
            SELECT id FROM open_commits WHERE deployment = $1 AND stream = $3 ORDER BY precedence, id LIMIT 1)"
    );
    workers
        .database
        .client()
        .await?
        .execute(&fail, &[&deployment, &cause, &name.to_string()])
        .await?;
    let Some(record) = store::record(workers, deployment).await? else { return Ok(()) };
    let Some(mut subscriber) = Subscriber::load(workers, &record, name).await? else {
        return Ok(());
    };
    let Some(table) = workers.tables.load(name).await? else { return Ok(()) };
    let table = metadata(name, &table)?;
    let mark = subscriber.locate(&Branch::of(&table)).await?;
    subscriber.move_to(Mark::unknown(&mark.table_uuid, mark.epoch)).await?;
    catch_up::request(&workers.database.client().await?, name).await
}
