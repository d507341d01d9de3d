//! Brings a position up to date with the tables that the worker writes and reads.
//!
//! The tables are read first, and the findings are applied later under the position's lock. A finding is dropped if
//! another process has moved that table's state in the position meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use serde::Deserialize;
use serde_json::json;

use super::store::{self, Stored};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::mutation::{Mutation, is_planted};
use crate::shared::record::Record;
use crate::shared::registry::{RowTime, row_time};
use crate::shared::schedule::{Position, Ranges};
use crate::shared::tables::{Column, Seen, TableName, Timeline};
use crate::workers::Workers;

const READ_TIME_MAX: Duration = Duration::from_secs(300);

/// What has happened to the tables since a position was loaded.
pub(super) struct Findings {
    base: Stored,
    /// `None` while one of the tables does not exist.
    outputs: Option<BTreeMap<TableName, Output>>,
    /// Each table's state, and the times of the rows that have changed.
    sources: BTreeMap<TableName, (Seen, Ranges)>,
    /// Why a source is not among those.
    pub trouble: Option<String>,
}

struct Output {
    seen: Seen,
    /// From the table's property.
    covered: Ranges,
    /// The intervals whose commits have been rolled back.
    undone: Ranges,
}

#[derive(Deserialize)]
struct Times {
    /// In seconds, with both ends included.
    ranges: Vec<[i64; 2]>,
}

pub(super) fn property(record: &Record) -> String {
    format!("nilas.intervals.{}", record.position_name())
}

/// The UUID of each table that the position describes.
pub(super) fn uuids(position: &Position) -> BTreeMap<TableName, String> {
    position.outputs.iter().flatten().map(|(name, it)| (name.clone(), it.uuid.clone())).collect()
}

impl Findings {
    pub async fn of_outputs(workers: &Workers, base: Stored) -> Result<Findings> {
        let outputs = load_outputs(workers, &base).await?;
        Ok(Findings { base, outputs, sources: BTreeMap::new(), trouble: None })
    }

    /// A source that cannot be read keeps its place in the position, so a later check still finds its commits.
    pub async fn of_all(workers: &Workers, base: Stored) -> Result<Findings> {
        let mut findings = Findings::of_outputs(workers, base).await?;
        for name in findings.base.record.followed_tables() {
            match load_source(workers, &findings.base, name).await {
                Ok(found) => findings.sources.extend(found.map(|it| (name.clone(), it))),
                Err(error) => {
                    findings.trouble =
                        Some(format!("the commits of {name} cannot be read: {error}"));
                }
            }
        }
        Ok(findings)
    }

    pub fn has_all_outputs(&self) -> bool {
        self.outputs.is_some()
    }

    /// Returns whether the position now reflects all tables as they were found.
    pub fn apply(&self, stored: &mut Stored) -> bool {
        if stored.record != self.base.record {
            return false;
        }
        let mut is_complete = self.trouble.is_none();
        if let Some(outputs) = &self.outputs {
            if stored.position.outputs == self.base.position.outputs {
                apply_outputs(stored, outputs);
            } else {
                is_complete = false;
            }
            let (known, position) = (uuids(&stored.position), &mut stored.position);
            for (name, output) in outputs {
                if known.get(name) == Some(&output.seen.uuid) {
                    position.cover(&output.covered.minus(&position.covered));
                }
            }
        }
        let Stored { record, position, .. } = stored;
        position.sources.retain(|name, _| record.followed_tables().any(|it| it == name));
        for (name, (seen, changed)) in &self.sources {
            if stored.position.sources.get(name) == self.base.position.sources.get(name) {
                stored.position.sources.insert(name.clone(), seen.clone());
                make_stale(stored, changed);
            } else {
                is_complete = false;
            }
        }
        is_complete
    }
}

fn apply_outputs(stored: &mut Stored, outputs: &BTreeMap<TableName, Output>) {
    let seen = outputs.iter().map(|(name, it)| (name.clone(), it.seen.clone())).collect();
    let Some(earlier) = stored.position.outputs.replace(seen) else {
        // After a loss of Postgres, the schedule has continued at the present time.
        let last = outputs.values().filter_map(|it| it.covered.span()).map(|it| it.end).max();
        if let Some(last) =
            last.filter(|_| stored.row.get::<_, Option<Timestamp>>("forgotten_until").is_some())
        {
            let since = stored.schedule.start.map_or(last, |start| start.max(last));
            let until = store::interval(&stored.row).start.min(stored.row.get("now"));
            stored.position.wanted.add(&Ranges::between(since, until));
        }
        return;
    };
    let is_new = |output: &Output| earlier.values().all(|it| it.uuid != output.seen.uuid);
    // The receivers of messages keep what they have got, so that case needs the care of a redo.
    if !outputs.is_empty() && outputs.values().all(is_new) && stored.record.grants.queues.is_empty()
    {
        return stored.position.lose_all();
    }
    for (name, output) in outputs {
        let is_output = stored.record.outputs.values().any(|it| it.table == *name);
        if is_new(output) && (is_output || earlier.contains_key(name)) {
            make_stale(stored, &stored.position.past().minus(&output.covered));
        }
        make_stale(stored, &output.undone);
    }
}

fn make_stale(stored: &mut Stored, changed: &Ranges) {
    let Stored { record, schedule, position, .. } = stored;
    if changed.intersection(&position.known()).is_empty() || is_planted(Mutation::StaleIgnored) {
        return;
    }
    if record.keeps_intervals() {
        position.touch(changed, schedule);
    } else {
        let last = schedule.last_of(&position.past().union(&position.owed));
        position.stale.add(&Ranges::from_iter(last));
    }
}

async fn load_outputs(
    workers: &Workers,
    base: &Stored,
) -> Result<Option<BTreeMap<TableName, Output>>> {
    let (property, mut outputs) = (property(&base.record), BTreeMap::new());
    for name in base.record.written_tables() {
        let Some(table) = workers.tables.load(name).await? else { return Ok(None) };
        let timeline = Timeline::of(&table)?;
        let seen = timeline.seen();
        let mut earlier = base.position.outputs.iter().flat_map(|all| all.values());
        let mut undone = Ranges::default();
        if let Some(earlier) = earlier.find(|it| it.uuid == seen.uuid && timeline.has_gone_back(it))
        {
            undone = match timeline.since(earlier) {
                Some(difference) => {
                    undone_intervals(workers, &base.record, difference.undone_keys).await?
                }
                None => Ranges::all(),
            };
        }
        // The next commit replaces a value that is damaged.
        let covered = table.properties.get(&property).and_then(|it| serde_json::from_str(it).ok());
        outputs.insert(name.clone(), Output { seen, covered: covered.unwrap_or_default(), undone });
    }
    Ok(Some(outputs))
}

/// A commit of the worker whose job has been deleted may belong to any interval.
async fn undone_intervals(
    workers: &Workers,
    record: &Record,
    mut keys: Vec<&str>,
) -> Result<Ranges> {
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
    base: &Stored,
    name: &TableName,
) -> Result<Option<(Seen, Ranges)>> {
    let Some(table) = workers.tables.load(name).await? else { return Ok(None) };
    let timeline = Timeline::of(&table)?;
    let seen = timeline.seen();
    let Some(earlier) = base.position.sources.get(name).filter(|it| **it != seen) else {
        return Ok(Some((seen, Ranges::default())));
    };
    let difference = timeline.since(earlier).filter(|_| !timeline.has_replaced_column(earlier));
    let changed = match (row_time(workers, &base.record, name, &timeline).await?, difference) {
        (RowTime::Unknown, None) => Ranges::default(),
        (_, None) => Ranges::all(),
        (RowTime::Column(column), Some(difference)) => {
            let mut changed = Ranges::default();
            for delta in difference.deltas {
                changed.add(&read_times(workers, base, name, &column, delta).await?);
            }
            changed
        }
        (_, Some(it)) => intervals_of(workers, &[it.undone_keys, it.added_keys].concat()).await?.0,
    };
    Ok(Some((seen, changed)))
}

/// Changes that cannot be read may have touched any time.
async fn read_times(
    workers: &Workers,
    base: &Stored,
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
