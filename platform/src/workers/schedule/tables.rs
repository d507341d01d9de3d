//! Finds out what has happened to the tables that a scheduled worker writes and reads.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use serde::Deserialize;
use serde_json::json;

use super::changes::{Seen, Timeline};
use super::findings::{Findings, FoundOutput};
use super::ranges::Ranges;
use super::scheduled::Scheduled;
use super::store;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::Record;
use crate::shared::registry::adoption::{SCHEDULE, find_abandoned};
use crate::shared::registry::{RowTime, row_time};
use crate::shared::tables::{Column, TableName};
use crate::workers::Workers;

const READ_TIME_MAX: Duration = Duration::from_secs(300);

#[derive(Deserialize)]
struct Times {
    /// In seconds, with both ends included.
    ranges: Vec<[i64; 2]>,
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
    let mut findings = Findings { base, outputs: None, sources: BTreeMap::new(), trouble: None };
    let (Scheduled { record, position, .. }, mut outputs) = (&findings.base, BTreeMap::new());
    for name in record.written_tables() {
        let Some(table) = workers.tables.load(name).await? else { continue };
        let timeline = Timeline::of(&table)?;
        let mut all_earlier = position.outputs.iter().flat_map(|all| all.values());
        let gone_back = all_earlier.find(|it| timeline.has_gone_back(it));
        let undone = match gone_back.map(|earlier| timeline.since(earlier)) {
            Some(Some(difference)) => undone(workers, record, difference.undone_keys).await?,
            Some(None) => Ranges::all(),
            None => Ranges::default(),
        };
        // The next commit replaces a value that is damaged.
        let mut text = table.properties.get(&Scheduled::property(record));
        if text.is_none() && position.covered.is_empty() {
            text = find_abandoned(workers, name, &table.properties, SCHEDULE).await?.map(|it| it.1);
        }
        let covered = text.and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default();
        outputs.insert(name.clone(), FoundOutput { seen: timeline.seen(), covered, undone });
    }
    let has_all = record.written_tables().all(|name| outputs.contains_key(name));
    findings.outputs = has_all.then_some(outputs);
    Ok(findings)
}

/// A commit of the worker whose job has been deleted may belong to any interval.
async fn undone(workers: &Workers, record: &Record, mut keys: Vec<&str>) -> Result<Ranges> {
    keys.retain(|key| key.split('/').next() == Some(record.position_name()));
    let (intervals, has_all) = intervals_of(workers, &keys).await?;
    Ok(if has_all { intervals } else { Ranges::all() })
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
                    changed.add(&read_times(workers, base, name, &column, delta).await?);
                }
                changed
            }
            (_, Some(it)) => {
                intervals_of(workers, &[it.undone_keys, it.added_keys].concat()).await?.0
            }
        };
    Ok(Some((seen, changed)))
}

/// Changes that cannot be read may have touched any time.
async fn read_times(
    workers: &Workers,
    base: &Scheduled,
    name: &TableName,
    column: &Column,
    (since, until): (Option<i64>, i64),
) -> Result<Ranges> {
    let route = format!("/v1/tables/{}/delta/times", workers.tables.path_segment(name));
    let body = json!({ "since": since, "until": until, "column": column.name });
    let found = match workers.tables.call::<Times>(&route, &body, READ_TIME_MAX).await {
        Err(error) if matches!(error.kind, ErrorKind::Gone | ErrorKind::InvalidInput) => {
            tracing::warn!("all intervals of {} are stale: {error}", base.record.name);
            return Ok(Ranges::all());
        }
        found => found?.ranges,
    };
    let step = if column.is_date() { 86_400 } else { 1 };
    let micros =
        |[first, last]: [i64; 2]| [first, last + step].map(|it| it.saturating_mul(1_000_000));
    let times = Ranges::from(Vec::from_iter(found.into_iter().map(micros)));
    Ok(if column.is_date() { base.schedule.times_of_dates(&times) } else { times })
}
