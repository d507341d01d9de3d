//! Finds out what has happened to the tables that a scheduled worker writes and reads.
//! It only reads, and holds no lock. `findings` applies the result to the position.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use serde::Deserialize;
use serde_json::json;

use super::changes::{Seen, Timeline};
use super::findings::{Findings, FoundOutput};
use super::ranges::Ranges;
use super::scheduled::Scheduled;
use super::{predecessor, store};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::{OutputMode, Record};
use crate::shared::registry::adoption::{INTERVALS_PREFIX, SCHEDULE, find_abandoned};
use crate::shared::registry::{RowTime, row_time};
use crate::shared::tables::{Column, History, TableName};
use crate::workers::{Workers, edits};

const READ_TIME_MAX: Duration = Duration::from_secs(300);

#[derive(Deserialize)]
struct Times {
    /// In seconds, with both ends included.
    ranges: Vec<[i64; 2]>,
    has_nulls: bool,
}

/// A source that cannot be read keeps its place in the position, so a later check still finds its commits.
pub(super) async fn find_all(workers: &Workers, base: Scheduled) -> Result<Findings> {
    let mut findings = find_outputs(workers, base).await?;
    for name in findings.base.record.followed_tables() {
        match load_source(workers, &findings.base, name).await {
            Ok(found) => findings.sources.extend(found.map(|it| (name.clone(), it))),
            Err(error) => findings.trouble = Some(format!("{name} cannot be followed: {error}")),
        }
    }
    Ok(findings)
}

pub(super) async fn find_outputs(workers: &Workers, base: Scheduled) -> Result<Findings> {
    let (Scheduled { record, position, .. }, mut outputs) = (&base, BTreeMap::new());
    let mut inherited = None;
    if let Some(former) = position.worker.as_deref().filter(|it| *it != record.name) {
        let other =
            predecessor::if_different(workers, record, record.position_name(), Some(former));
        inherited = other.await?.map(|name| (name, position.past()));
    }
    for name in record.written_tables() {
        let Some(table) = workers.tables.load(name).await? else { continue };
        let timeline = Timeline::of(&table)?;
        let seen = timeline.seen();
        let (mut undone, mut has_gap) = (Ranges::default(), false);
        let mut all_earlier = position.outputs.iter().flat_map(|all| all.values());
        if let Some(earlier) = all_earlier.find(|it| it.uuid == seen.uuid && **it != seen) {
            let history = History::of(&table)?;
            undone = rolled_back(workers, record, &timeline, earlier).await?;
            undone.add(&edited(workers, &base, name, &history, earlier).await?);
            has_gap = record.guarded_outputs().any(|it| it == name)
                && history.has_gap_after(earlier.point());
        }
        // The next commit replaces a value that is damaged.
        let parse = |text: &String| serde_json::from_str::<Ranges>(text).unwrap_or_default();
        let mut covered = table.properties.get(&Scheduled::property(record)).map(parse);
        if covered.is_none()
            && position.covered.is_empty()
            && let Some((property, text)) =
                find_abandoned(workers, name, &table.properties, SCHEDULE).await?
        {
            let owner = property.trim_start_matches(INTERVALS_PREFIX);
            let other = predecessor::if_different(workers, record, owner, None).await?;
            inherited = other.map(|name| (name, parse(text))).or(inherited);
            covered = Some(parse(text));
        }
        let covered = covered.unwrap_or_default();
        outputs.insert(name.clone(), FoundOutput { seen, covered, undone, has_gap });
    }
    let has_all = record.written_tables().all(|name| outputs.contains_key(name));
    let outputs = has_all.then_some(outputs);
    Ok(Findings { base, outputs, sources: BTreeMap::new(), trouble: None, inherited })
}

/// A commit of the worker whose job has been deleted may belong to any interval.
async fn rolled_back(
    workers: &Workers,
    record: &Record,
    table: &Timeline,
    earlier: &Seen,
) -> Result<Ranges> {
    if !table.has_gone_back(earlier) {
        return Ok(Ranges::default());
    }
    let Some(mut keys) = table.since(earlier).map(|it| it.undone_keys) else {
        return Ok(Ranges::all());
    };
    keys.retain(|key| key.split('/').next() == Some(record.position_name()));
    let (intervals, has_all) = intervals_of(workers, &keys).await?;
    Ok(if has_all { intervals } else { Ranges::all() })
}

/// The times whose rows have lost a column, or have been deleted or changed by anyone but a worker.
async fn edited(
    workers: &Workers,
    base: &Scheduled,
    name: &TableName,
    table: &History,
    earlier: &Seen,
) -> Result<Ranges> {
    if table.schemas.has_replaced_column(earlier.schema_id) {
        return Ok(Ranges::all());
    }
    let (record, mut times) = (&base.record, Ranges::default());
    let output = record.outputs.values().find(|it| it.table == *name);
    let Some(output) = output.filter(|_| record.guarded_outputs().any(|it| it == name)) else {
        return Ok(times);
    };
    for edit in edits::by_hand(workers, table.removals_after(earlier.point())).await? {
        // The time in a merged row need not be that of its run.
        let (OutputMode::Append | OutputMode::ReplaceInterval, RowTime::Column(column)) =
            (output.mode, row_time(workers, record, name, &table.schemas).await?)
        else {
            return Ok(Ranges::all());
        };
        let delta = (edit.parent_id, edit.snapshot_id);
        let (changed, has_nulls) = read_times(workers, base, name, &column, delta).await?;
        // Any run may have appended a row whose time lies in no interval.
        let is_outside = has_nulls || !changed.minus(&base.position.known()).is_empty();
        if is_outside && output.mode == OutputMode::Append {
            return Ok(Ranges::all());
        }
        times.add(&changed);
    }
    Ok(times)
}

/// The intervals of the runs that have these idempotency keys, and whether each key has a job.
async fn intervals_of(workers: &Workers, keys: &[&str]) -> Result<(Ranges, bool)> {
    let select = "SELECT id, interval_start, interval_end FROM unnest($1::text[]) AS key
        LEFT JOIN jobs ON identity = split_part(key, '/', 2)";
    let rows = workers.database.client().await?.query(select, &[&keys]).await?;
    let scheduled =
        rows.iter().filter(|it| it.get::<_, Option<Timestamp>>("interval_end").is_some());
    let has_all = rows.iter().all(|it| it.get::<_, Option<i64>>("id").is_some());
    Ok((scheduled.map(store::interval).collect(), has_all))
}

async fn load_source(
    workers: &Workers,
    base: &Scheduled,
    name: &TableName,
) -> Result<Option<(Seen, Ranges)>> {
    let Some(table) = workers.tables.load(name).await? else { return Ok(None) };
    let timeline = Timeline::of(&table)?;
    let seen = timeline.seen();
    let Some(earlier) = base
        .position
        .sources
        .get(name)
        .filter(|it| **it != seen && !base.position.known().is_empty())
    else {
        return Ok(Some((seen, Ranges::default())));
    };
    let difference = timeline
        .since(earlier)
        .filter(|_| !timeline.schemas.has_replaced_column(earlier.schema_id));
    let changed =
        match (row_time(workers, &base.record, name, &timeline.schemas).await?, difference) {
            (RowTime::Unknown, None) => Ranges::default(),
            (_, None) => Ranges::all(),
            (RowTime::Column(column), Some(difference)) => {
                let mut changed = Ranges::default();
                for delta in difference.deltas {
                    changed.add(&read_times(workers, base, name, &column, delta).await?.0);
                }
                changed
            }
            (_, Some(it)) => {
                intervals_of(workers, &[it.undone_keys, it.added_keys].concat()).await?.0
            }
        };
    let lookback = Duration::from_millis(base.record.lookback_ms.unwrap_or_default());
    Ok(Some((seen, base.schedule.prolong(&changed, lookback))))
}

/// Also returns whether a row had no time. Changes that cannot be read may have touched any time.
async fn read_times(
    workers: &Workers,
    base: &Scheduled,
    name: &TableName,
    column: &Column,
    (since, until): (Option<i64>, i64),
) -> Result<(Ranges, bool)> {
    let route = format!("/v1/tables/{}/delta/times", workers.tables.path_segment(name));
    let body = json!({ "since": since, "until": until, "column": column.name });
    let found = match workers.tables.call::<Times>(&route, &body, READ_TIME_MAX).await {
        Err(error) if matches!(error.kind, ErrorKind::Gone | ErrorKind::InvalidInput) => {
            tracing::warn!("all intervals of {} are stale: {error}", base.record.name);
            return Ok((Ranges::all(), true));
        }
        found => found?,
    };
    let step = if column.is_date() { 86_400 } else { 1 };
    // Ranges begin in 1970, and a lookback can reach the rows before that.
    let micros = |[first, last]: [i64; 2]| {
        [first, last.max(0) + step].map(|it| it.saturating_mul(1_000_000))
    };
    let times = Ranges::from(Vec::from_iter(found.ranges.into_iter().map(micros)));
    Ok((
        if column.is_date() { base.schedule.times_of_dates(&times) } else { times },
        found.has_nulls,
    ))
}
