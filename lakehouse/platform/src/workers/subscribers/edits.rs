//! Marks a subscriber whose output has been edited by hand, or has lost snapshots that nobody had checked for edits.
//!
//! Nothing runs again by itself: the edit may be intended, and the sources may no longer have the old rows.
//! The positions say how far each output has been checked. That point stays before an edit until it is accepted.

use jiff::Timestamp;

use super::positions::Positions;
use super::store;
use crate::shared::error::Result;
use crate::shared::postgres::notify;
use crate::shared::record::Record;
use crate::shared::tables::{History, Point};
use crate::workers::edits::{by_hand, rebuild_commands};
use crate::workers::{Workers, jobs};

const UNMARK: &str = "DELETE FROM losses WHERE deployment = $1 AND cause = ANY ($2)";
const MARK_EDIT: &str = "WITH replaced AS (DELETE FROM losses WHERE deployment = $1 AND cause = $3)
    INSERT INTO losses VALUES ($1, $2, $4) ON CONFLICT (deployment, cause) DO UPDATE SET remedy = $4";
/// An edit that was found keeps its mark when its snapshot expires.
const MARK_GAP: &str = "INSERT INTO losses SELECT $1, $3, $4
    WHERE NOT EXISTS (SELECT FROM losses WHERE deployment = $1 AND cause = $2) ON CONFLICT DO NOTHING";

/// The mark ends when the edit is rolled back, or the table is created again.
pub(crate) async fn check(workers: &Workers, name: &str) -> Result<()> {
    let Some((record, positions)) = load(workers, name).await? else { return Ok(()) };
    let mut clean = Vec::new();
    for (table, history, checked) in positions.histories() {
        let edited = format!("rows of {table} were deleted or changed by hand");
        let expired = format!(
            "rows of {table} may have been changed by hand, in snapshots that expired before the \
             platform saw them"
        );
        let is_guarded = record.guarded_outputs().any(|it| it == table);
        let edit = last_edit(workers, &record, history, checked).await?.filter(|_| is_guarded);
        let (client, remedy) = (workers.database.client().await?, remedy(&record));
        let changed = if let Some(edit) = edit {
            let remedy = format!("the last edit is {edit}; {remedy}");
            client.execute(MARK_EDIT, &[&name, &edited, &expired, &remedy]).await?
        } else if is_guarded && history.has_gap_after(checked) {
            client.execute(MARK_GAP, &[&name, &edited, &expired, &remedy]).await?
        } else {
            clean.push(table);
            client.execute(UNMARK, &[&name, &vec![edited, expired]]).await?
        };
        if changed > 0 {
            notify(&client, jobs::TOPIC).await?;
        }
    }
    positions.pass(workers, |table| clean.contains(&table)).await
}

/// Accepts the outputs as they are.
pub(super) async fn accept(workers: &Workers, name: &str) -> Result<()> {
    let Some((_, positions)) = load(workers, name).await? else { return Ok(()) };
    positions.pass(workers, |_| true).await
}

async fn load(workers: &Workers, name: &str) -> Result<Option<(Record, Positions)>> {
    let record = store::record(workers, name).await?;
    let Some(record) = record.filter(|it| it.is_subscriber() && !it.outputs.is_empty()) else {
        return Ok(None);
    };
    let positions = Positions::load(workers, &record).await?;
    Ok(Some((record, positions)))
}

/// Describes the newest edit since the worker was first deployed.
async fn last_edit(
    workers: &Workers,
    record: &Record,
    history: &History,
    checked: Point,
) -> Result<Option<String>> {
    let edits = by_hand(workers, history.removals_after(checked)).await?;
    let Some(edit) = edits.first() else { return Ok(None) };
    let select = "SELECT min((document ->> 'created_at')::timestamptz) FROM revisions WHERE position_name = $1";
    let row =
        workers.database.client().await?.query_one(select, &[&record.position_name()]).await?;
    let deployed_ms = row.get::<_, Option<Timestamp>>(0).map_or(0, |it| it.as_millisecond());
    let time = Timestamp::from_millisecond(edit.timestamp_ms).unwrap_or_default();
    let description = format!("the snapshot {} of {time:.0}", edit.snapshot_id);
    Ok((edit.timestamp_ms >= deployed_ms).then_some(description))
}

fn remedy(record: &Record) -> String {
    let otherwise = "correct the rows or leave them";
    if record.has_queue_trigger() && !record.writes_only_outputs() {
        return otherwise.to_owned();
    }
    let commands = rebuild_commands(&record.name, record.outputs.values().map(|it| &it.table));
    let expiry = if record.has_queue_trigger() { " (a queue keeps seven days)" } else { "" };
    format!(
        "if the worker can compute all rows again from what its sources still have{expiry}, run \
         {commands}; otherwise {otherwise}"
    )
}
