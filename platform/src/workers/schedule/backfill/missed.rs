//! Keeps a redo or late run for a worker that is undeployed, and continues it from that worker when it returns.
//! The workers after it do not wait meanwhile, since it may never return.

use deadpool_postgres::{GenericClient, Transaction};

use super::followers;
use super::readers::{Pipeline, Reason};
use crate::shared::error::Result;
use crate::shared::postgres::notify;
use crate::shared::schedule::Interval;
use crate::workers::schedule::store;
use crate::workers::{Workers, jobs};

const WIDEN: &str = "ON CONFLICT (deployment, origin, reason) DO UPDATE SET
    interval_start = least(missed_changes.interval_start, excluded.interval_start),
    interval_end = greatest(missed_changes.interval_end, excluded.interval_end)";
/// A subscriber's step has no range, but the steps that wait for it have one that covers it.
const MOVE_STEPS: &str = "
    WITH moved AS (DELETE FROM redo_steps WHERE deployment = $1 RETURNING *)
    INSERT INTO missed_changes SELECT $1, moved.origin, moved.reason, min(ranged.interval_start), max(ranged.interval_end)
    FROM moved JOIN redo_steps AS ranged USING (round)
    WHERE moved.origin <> $1 AND ranged.interval_start IS NOT NULL AND (ranged.id = moved.id OR moved.interval_start IS NULL)
    GROUP BY moved.origin, moved.reason";
const RETURNED: &str =
    "SELECT DISTINCT deployment FROM missed_changes JOIN deployments ON name = deployment";

/// Notes that rows which the worker has read have changed within the range.
pub(super) async fn add(
    client: &impl GenericClient,
    name: &str,
    origin: &str,
    reason: &str,
    range: Interval,
) -> Result<()> {
    let insert = format!("INSERT INTO missed_changes VALUES ($1, $2, $3, $4, $5) {WIDEN}");
    client.execute(&insert, &[&name, &origin, &reason, &range.start, &range.end]).await?;
    // It may have been deployed meanwhile.
    notify(client, followers::TOPIC).await
}

/// Takes the unfinished steps of a worker that is undeployed.
pub(crate) async fn keep_steps(client: &impl GenericClient, name: &str) -> Result<()> {
    client.execute(&format!("{MOVE_STEPS} {WIDEN}"), &[&name]).await?;
    notify(client, followers::TOPIC).await
}

/// Makes steps of the changes whose workers are deployed again. One that fails does not hold up the others.
pub(super) async fn plan_returned(workers: &Workers) -> Result<()> {
    let mut client = workers.database.client().await?;
    let mut outcome = Ok(());
    for row in client.query(RETURNED, &[]).await? {
        outcome = outcome.and(plan(client.transaction().await?, row.get(0)).await);
    }
    outcome
}

async fn plan(transaction: Transaction<'_>, name: &str) -> Result<()> {
    let pipeline = Pipeline::load(&transaction, name).await?;
    let take = "DELETE FROM missed_changes WHERE deployment = $1 RETURNING *";
    for row in transaction.query(take, &[&name]).await? {
        let reason = Reason::Missed { origin: row.get("origin"), text: row.get("reason") };
        pipeline.plan(&transaction, store::interval(&row), reason).await?;
    }
    notify(&transaction, jobs::TOPIC).await?;
    Ok(transaction.commit().await?)
}
