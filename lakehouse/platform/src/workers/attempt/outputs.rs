//! Tells the harness how to commit a record's outputs in one attempt.
//! The interval that an output replaces comes from the event, so it is the same in every attempt.

use std::collections::BTreeMap;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::Deserialize;

use super::Attempt;
use crate::shared::harness::{Destination, Failure, ReplacedInterval, WriteOptions};
use crate::shared::mutation::{self, Mutation};
use crate::shared::record::OutputMode;

#[derive(Deserialize)]
struct Event {
    data: Times,
}

#[derive(Deserialize)]
struct Times {
    interval_start: Timestamp,
    interval_end: Timestamp,
    timezone: Option<String>,
}

fn has_keys() -> bool {
    !mutation::is_planted(Mutation::CommitWithoutKey)
}

/// The key that says that all outputs are committed.
pub(super) fn transaction_key(attempt: &Attempt<'_>) -> Option<String> {
    has_keys().then(|| attempt.all_outputs_key())
}

pub(super) fn destinations(
    attempt: &Attempt<'_>,
) -> Result<BTreeMap<String, Destination>, Failure> {
    let mut destinations = BTreeMap::new();
    for (name, output) in &attempt.deployed.record.outputs {
        let mut table = output.table.clone();
        table.catalog.get_or_insert_with(|| attempt.workers.tables.default_catalog().to_owned());
        let interval = output.interval_column.as_ref().map(|column| interval(attempt, column));
        let destination = Destination {
            table: output.table.to_string(),
            options: WriteOptions {
                table: table.to_string(),
                replace: output.mode == OutputMode::Replace,
                interval: interval.transpose()?,
                merge_key: output.key.clone(),
                new_columns: output.new_columns,
                intervals: attempt.intervals.and_then(|all| all.get(&output.table)).cloned(),
            },
            idempotency_key: has_keys().then(|| attempt.output_key(name)),
            position: attempt.positions.and_then(|all| all.get(&output.table)).cloned(),
            reports_keys: output.mode == OutputMode::Merge && attempt.intervals.is_some(),
        };
        destinations.insert(name.clone(), destination);
    }
    Ok(destinations)
}

fn interval(attempt: &Attempt<'_>, column: &str) -> Result<ReplacedInterval, Failure> {
    let Ok(Event { data }) = serde_json::from_str(attempt.event) else {
        return Err(Failure::fatal(
            "an output replaces the run's interval, but the event's data lacks the times \
             interval_start and interval_end; use `nilas backfill`, or give them with --data",
        ));
    };
    let scheduled = attempt.deployed.record.cron().map(|it| it.timezone.as_str());
    let zone = data.timezone.as_deref().or(scheduled).map_or(Ok(TimeZone::UTC), TimeZone::get);
    let zone = zone.map_err(|error| Failure::fatal(format!("the event's timezone: {error}")))?;
    let local = |time: Timestamp| time.display_with_offset(zone.to_offset(time)).to_string();
    let (start, end) = (local(data.interval_start), local(data.interval_end));
    Ok(ReplacedInterval { column: column.to_owned(), start, end })
}
