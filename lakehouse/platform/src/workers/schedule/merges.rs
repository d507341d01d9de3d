//! Notices when a merge runs an interval again without a key of its earlier run, whose old row then stays.
//!
//! Postgres has the hash of each key, with the interval whose run wrote or deleted it last. Another run of that interval
//! *abandons* the keys that it lacks, and any later run that has such a key takes it over. The worker is marked while a
//! key is abandoned. The row cannot just be deleted, since an earlier interval may have another row for its key.

use std::collections::BTreeMap;

use deadpool_postgres::GenericClient;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::intervals::Interval;
use super::position::Position;
use super::ranges::Ranges;
use super::scheduled::Scheduled;
use crate::shared::error::Result;
use crate::shared::harness::{CLEARED, MergedKeys};
use crate::shared::record::{OutputMode, Record};
use crate::shared::tables::TableName;
use crate::workers::attempt::{Attempt, keys};
use crate::workers::edits::rebuild_commands;

/// For each table of a worker.
const KEYS_MAX: i64 = 1_000_000;
/// The hash that is abandoned in place of keys that are not known.
const UNKNOWN: i64 = 1;
const OF_TABLE: &str = "position_name = $1 AND table_uuid = $2";
/// If a table has more than `$3` keys, forgets the older half, and returns the end of their intervals.
const FORGET_OLDEST: &str = "
    WITH kept AS NOT MATERIALIZED (SELECT times FROM merged_keys WHERE position_name = $1 AND table_uuid = $2),
    middle AS (
        SELECT upper(times) AS until FROM kept WHERE (SELECT count(*) FROM kept) > $3 ORDER BY 1 OFFSET $3 / 2 LIMIT 1
    ), forgotten AS (
        DELETE FROM merged_keys
        WHERE position_name = $1 AND table_uuid = $2 AND NOT is_abandoned AND upper(times) <= (SELECT until FROM middle)
            AND EXISTS (SELECT FROM middle)
    ) SELECT until FROM middle";

/// The part of a position that says what `merged_keys` lacks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Merges {
    /// By the table's UUID, the times whose runs may have written other keys than those stored.
    unknown: BTreeMap<String, Ranges>,
    /// The identity of the job that has begun and not stored its keys. A worker that merges runs one at a time.
    open_job: Option<String>,
    open_times: Ranges,
}

impl Merges {
    /// Notes intervals that the tables have without a run having reported them, as after a restore of Postgres.
    pub(crate) fn add_unreported(&mut self, times: &Ranges) {
        let times = times.minus(&self.open_times);
        self.unknown.values_mut().for_each(|it| it.add(&times));
    }
}

/// The name, the table and the table's UUID of each output that merges.
fn outputs<'a>(
    record: &'a Record,
    position: &Position,
) -> Vec<(&'a String, &'a TableName, String)> {
    let uuids = position.table_uuids();
    let merging = record.outputs.iter().filter(|it| it.1.mode == OutputMode::Merge);
    merging
        .filter_map(|(name, it)| Some((name, &it.table, uuids.get(&it.table)?.clone())))
        .collect()
}

/// Whether the previous run has ended between its commit and `finish`.
pub(super) async fn has_lost_keys(attempt: &Attempt<'_>, position: &Position) -> Result<bool> {
    let Some(identity) = &position.merges.open_job else { return Ok(false) };
    // If the job has been deleted, its commit cannot be older than the end of its interval.
    let select = "SELECT coalesce(min(first_started_at), $3) FROM jobs WHERE deployment = $1 AND identity = $2";
    let end = position.merges.open_times.span().map(|it| it.end).unwrap_or_default();
    let name = &attempt.deployed.record.name;
    let row =
        attempt.workers.database.client().await?.query_one(select, &[name, identity, &end]).await?;
    keys::has_written_since(&Attempt { identity, ..*attempt }, row.get(0)).await
}

pub(super) fn begin(worker: &mut Scheduled, identity: &str, own: Interval, has_lost_keys: bool) {
    let Scheduled { record, position, .. } = worker;
    let mut earlier = std::mem::take(&mut position.merges);
    for (_, table, uuid) in outputs(record, position) {
        let is_empty = position.outputs.as_ref().is_some_and(|it| it[table].snapshot_id.is_none());
        let initial = || if is_empty { Ranges::default() } else { position.past() };
        let mut unknown = earlier.unknown.remove(&uuid).unwrap_or_else(initial);
        if has_lost_keys && !is_empty {
            unknown.add(&earlier.open_times);
        }
        position.merges.unknown.insert(uuid, unknown);
        position.merges.open_job = Some(identity.to_owned());
        position.merges.open_times = own.into();
    }
}

/// Stores the keys of a run that has succeeded. `merged` is `None` if its program had nothing left to do.
pub(super) async fn finish(
    client: &impl GenericClient,
    record: &Record,
    position: &mut Position,
    own: Interval,
    merged: Option<&MergedKeys>,
) -> Result<()> {
    (position.merges.open_job, position.merges.open_times) = Default::default();
    let Some(merged) = merged else { return Ok(()) };
    let (owner, past) = (record.position_name(), position.past().union(&own.into()));
    let abandon = format!(
        "UPDATE merged_keys SET is_abandoned = true WHERE {OF_TABLE} AND times && tstzrange($3, $4)"
    );
    let insert = "INSERT INTO merged_keys SELECT $1, $2, unnest($5::bigint[]), tstzrange($3, $4), $6
        ON CONFLICT (position_name, table_uuid, hash) DO UPDATE SET times = excluded.times, is_abandoned = $6";
    let merging = outputs(record, position);
    if !merging.is_empty() {
        // If a dropped table returns, its keys count as unknown.
        let delete = "DELETE FROM merged_keys WHERE position_name = $1 AND table_uuid <> ALL ($2) AND NOT is_abandoned";
        client.execute(delete, &[&owner, &Vec::from_iter(merging.iter().map(|it| &it.2))]).await?;
    }
    for (name, _, uuid) in merging {
        let Some(unknown) = position.merges.unknown.get_mut(&uuid) else { continue };
        let (hashes, Interval { start, end }) = (merged.get(name), own);
        if hashes.is_some_and(|it| it.contains(&CLEARED)) {
            let delete = format!("DELETE FROM merged_keys WHERE {OF_TABLE}");
            client.execute(&delete, &[&owner, &uuid]).await?;
            *unknown = Ranges::default();
        }
        let had_keys = client.execute(&abandon, &[&owner, &uuid, &start, &end]).await? > 0;
        if unknown.overlaps(own) || had_keys && hashes.is_none() {
            client.execute(insert, &[&owner, &uuid, &start, &end, &vec![UNKNOWN], &true]).await?;
        }
        let Some(hashes) = hashes else {
            unknown.add(&own.into());
            continue;
        };
        unknown.remove(&own.into());
        client.execute(insert, &[&owner, &uuid, &start, &end, hashes, &false]).await?;
        if let Some(row) = client.query_opt(FORGET_OLDEST, &[&owner, &uuid, &KEYS_MAX]).await? {
            unknown.add(&past.intersection(&Ranges::before(row.get(0))));
        }
    }
    Ok(())
}

/// The cause for the worker's mark, if a key is abandoned.
pub(super) async fn mark(
    client: &impl GenericClient,
    worker: &Scheduled,
) -> Result<Option<String>> {
    let (record, name) = (&worker.record, &worker.record.name);
    let select = format!(
        "SELECT hash, lower(times) FROM merged_keys WHERE {OF_TABLE} AND is_abandoned ORDER BY hash <> $3, 2 LIMIT 1"
    );
    for (_, table, uuid) in outputs(record, &worker.position) {
        let row = client.query_opt(&select, &[&record.position_name(), &uuid, &UNKNOWN]).await?;
        let Some(row) = row else { continue };
        let start: Timestamp = row.get(1);
        let cause = if row.get::<_, i64>(0) == UNKNOWN {
            "and the platform cannot tell whether it has written all keys of its earlier run"
        } else {
            "without some keys of its earlier run, and a merge leaves their rows as they are"
        };
        let commands = rebuild_commands(name, [table]);
        return Ok(Some(format!(
            "{table} may have outdated rows: the interval from {start} has run again {cause}; if \
             the worker can compute all the table's rows again, run {commands}, and then the \
             backfill that its next mark shows; otherwise correct the rows, and confirm with `nilas skip {name}`"
        )));
    }
    Ok(None)
}

/// Accepts the rows of the abandoned keys.
pub(super) async fn dismiss(client: &impl GenericClient, record: &Record) -> Result<()> {
    let delete = "DELETE FROM merged_keys WHERE position_name = $1 AND is_abandoned";
    client.execute(delete, &[&record.position_name()]).await?;
    Ok(())
}
