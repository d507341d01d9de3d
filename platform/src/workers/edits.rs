//! Marks a subscriber whose output has had rows deleted or changed by anyone but a worker.
//!
//! Nothing runs again by itself: the edit may be intended, and the sources may no longer have the old rows.
//! A schedule can repeat single intervals, so its edits make those stale instead (`schedule::tables`).

use std::collections::BTreeSet;

use jiff::Timestamp;

use crate::shared::error::Result;
use crate::shared::postgres::notify;
use crate::shared::record::Record;
use crate::shared::tables::{History, TableName, shell_word};
use crate::workers::{Workers, jobs};

const LOAD: &str = "SELECT table_uuid, snapshot_id, timestamp_ms FROM output_edits
    WHERE deployment = $1 AND table_name = $2";
const FORGET: &str = "
    WITH forgotten AS (DELETE FROM output_edits WHERE deployment = $1 AND table_name = $2)
    DELETE FROM losses WHERE deployment = $1 AND cause = $3";
/// An edit that is stored already has marked the worker before, and may have been accepted.
const MARK: &str = "
    WITH stored AS (
        INSERT INTO output_edits VALUES ($1, $2, $3, $4, $5) ON CONFLICT (deployment, table_name)
        DO UPDATE SET table_uuid = $3, snapshot_id = $4, timestamp_ms = $5 WHERE output_edits.snapshot_id <> $4
        RETURNING deployment
    ) INSERT INTO losses SELECT deployment, $6, $7 FROM stored ON CONFLICT (deployment, cause) DO UPDATE SET remedy = $7";

/// The mark ends when the edit is rolled back, or the table is created again.
pub(super) async fn check(workers: &Workers, record: &Record) -> Result<()> {
    for name in record.guarded_outputs().filter(|_| record.is_subscriber()) {
        let Some(table) = workers.tables.load(name).await? else { continue };
        let history = History::of(&table)?;
        let edit = last_edit(workers, record, &history).await?;
        let (worker, table, uuid) = (&record.name, name.to_string(), &history.table_uuid);
        let cause = format!("rows of {name} were deleted or changed by hand");
        let mut client = workers.database.client().await?;
        let transaction = client.transaction().await?;
        if let Some(row) = transaction.query_opt(LOAD, &[worker, &table]).await?
            && (row.get::<_, Option<String>>(0) != *uuid
                || history.has_undone(row.get(1), row.get(2)))
        {
            transaction.execute(FORGET, &[worker, &table, &cause]).await?;
        }
        if let Some((id, time_ms)) = edit {
            let time = Timestamp::from_millisecond(time_ms).unwrap_or_default();
            let remedy =
                format!("the last edit is the snapshot {id} of {time:.0}; {}", remedy(record));
            transaction
                .execute(MARK, &[worker, &table, uuid, &id, &time_ms, &cause, &remedy])
                .await?;
            notify(&transaction, jobs::TOPIC).await?;
        }
        transaction.commit().await?;
    }
    Ok(())
}

/// The ID and time of the newest edit since the worker was first deployed.
async fn last_edit(
    workers: &Workers,
    record: &Record,
    history: &History,
) -> Result<Option<(i64, i64)>> {
    let select = "SELECT min((document ->> 'created_at')::timestamptz) FROM revisions WHERE position_name = $1";
    let row =
        workers.database.client().await?.query_one(select, &[&record.position_name()]).await?;
    let since_ms = row.get::<_, Option<Timestamp>>(0).map_or(0, |it| it.as_millisecond());
    let is_edit = by_hand(workers, history.removals().map(|it| it.2)).await?;
    let last = history.removals().find(|it| is_edit(it.2)).filter(|it| it.1 >= since_ms);
    Ok(last.map(|(id, time_ms, _)| (id, time_ms)))
}

/// Returns a test of whether the commit with one of these idempotency keys was made by anyone but a worker.
pub(super) async fn by_hand<'a>(
    workers: &Workers,
    keys: impl Iterator<Item = Option<&'a str>>,
) -> Result<impl Fn(Option<&str>) -> bool> {
    fn author(key: Option<&str>) -> Option<&str> {
        Some(key?.split_once('/')?.0)
    }
    let authors = Vec::from_iter(BTreeSet::from_iter(keys.filter_map(author)));
    let select = "SELECT DISTINCT position_name FROM revisions WHERE position_name = ANY ($1)";
    let rows = workers.database.client().await?.query(select, &[&authors]).await?;
    let known = BTreeSet::from_iter(rows.iter().map(|row| row.get::<_, String>(0)));
    Ok(move |key: Option<&str>| author(key).is_none_or(|it| !known.contains(it)))
}

fn remedy(record: &Record) -> String {
    let (name, otherwise) = (&record.name, "correct the rows or leave them");
    if record.has_queue_trigger() && !record.writes_only_outputs() {
        return otherwise.to_owned();
    }
    let drop = |table: &TableName| {
        format!("`nilas sql {}`", shell_word(&format!("DROP TABLE {}", table.sql())))
    };
    let tables = BTreeSet::from_iter(record.outputs.values().map(|it| &it.table));
    let drops = Vec::from_iter(tables.into_iter().map(drop)).join(", ");
    let expiry = if record.has_queue_trigger() { " (a queue keeps seven days)" } else { "" };
    format!(
        "if the worker can compute all rows again from what its sources still have{expiry}, run \
         `nilas undeploy {name}`, {drops} and `nilas rollback {name}`; otherwise {otherwise}"
    )
}
