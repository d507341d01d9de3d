//! Finds the workers downstream of a redo, and stores a step for each, which `followers` carries out.
//! Unlike subscribers, scheduled workers get no event when past rows change.

use deadpool_postgres::Transaction;
use jiff::Timestamp;

use crate::shared::error::Result;
use crate::shared::id::random_id;
use crate::shared::record::{OutputMode, Record};
use crate::shared::registry;
use crate::shared::schedule::Interval;
use crate::workers::schedule::{order, store};

const ADD_STEP: &str = "
    INSERT INTO redo_steps (round, origin, deployment, writers, interval_start, interval_end, queued_at)
    VALUES ($1, $2, $3, $4, $5, $6, CASE WHEN $2::text = $3::text THEN now() END)";

/// The scheduled workers downstream, each after its writers.
#[derive(Default)]
pub(super) struct Readers {
    /// Those that run again by themselves.
    pub followers: Vec<String>,
    /// For the others.
    pub commands: Vec<String>,
}

/// A worker that a redo reaches, and the time for which its rows may change.
struct Step {
    record: Record,
    writers: Vec<String>,
    range: Interval,
    is_redone: bool,
}

/// Stores the steps that follow a redo of `origin`. The range grows to whole intervals at each worker.
pub(super) async fn plan(
    transaction: &Transaction<'_>,
    origin: &Record,
    range: Interval,
) -> Result<Readers> {
    let records: Vec<Record> =
        registry::all_live(transaction).await?.into_iter().map(|it| it.record).collect();
    let mut steps =
        vec![Step { record: origin.clone(), writers: Vec::new(), range, is_redone: true }];
    let mut readers = Readers::default();
    for record in downstream(records, &origin.name) {
        let mut step = Step { record, writers: Vec::new(), range, is_redone: false };
        for earlier in &steps {
            if reads_from(&step.record, std::slice::from_ref(&earlier.record)) {
                step.writers.push(earlier.record.name.clone());
                step.range = span(step.range, earlier.range);
            }
        }
        if let Some(own) = ended_intervals(transaction, &step.record, step.range).await? {
            if can_follow(&step.record) {
                readers.followers.push(step.record.name.clone());
            } else if own.start < own.end {
                readers.commands.push(command(&step.record, own));
            }
            step.range = span(step.range, own);
            // An interval that has not ended yet may still run before the redo is finished.
            step.is_redone = step.record.written_tables().next().is_some();
        }
        steps.push(step);
    }
    while steps.last().is_some_and(|it| !it.is_redone) {
        steps.pop();
    }
    let round = random_id();
    for Step { record, writers, range, is_redone } in steps {
        let (start, end) = is_redone.then_some((range.start, range.end)).unzip();
        transaction
            .execute(ADD_STEP, &[&round, &origin.name, &record.name, &writers, &start, &end])
            .await?;
    }
    Ok(readers)
}

/// Whether running an interval again only replaces its rows. Grants alone cannot show that, since any program may read
/// its outputs, change its state and emit events.
pub(super) fn can_follow(record: &Record) -> bool {
    let has_other_effects =
        adds_rows(record) || may_count_twice(record) || !record.grants.databases.is_empty();
    record.follow_redo && !record.outputs.is_empty() && !has_other_effects
}

/// Whether the grants suggest a running total, in the worker or in a receiver of its messages.
pub(super) fn may_count_twice(record: &Record) -> bool {
    let grants = &record.grants;
    !grants.queues.is_empty() || record.written_tables().any(|it| grants.read.contains(it))
}

pub(super) fn command(record: &Record, Interval { start, end }: Interval) -> String {
    let mut command = format!("nilas backfill {} --from {start} --to {end} --redo", record.name);
    if adds_rows(record) {
        command += "  # first delete its rows of that range, and add --force";
    } else if may_count_twice(record) {
        command += "  # first undo what those intervals added or sent, and add --force";
    } else if !record.outputs.is_empty() {
        command += "  # if it keeps a running total, first undo what those intervals added";
    }
    command
}

fn adds_rows(record: &Record) -> bool {
    order::has_mode(record, OutputMode::Append) || !record.grants.write.is_empty()
}

fn span(first: Interval, second: Interval) -> Interval {
    Interval { start: first.start.min(second.start), end: first.end.max(second.end) }
}

/// The reader's intervals that overlap the range, and all later ones if their order matters. `None` without a schedule.
async fn ended_intervals(
    transaction: &Transaction<'_>,
    reader: &Record,
    range: Interval,
) -> Result<Option<Interval>> {
    let select = "SELECT *, now() FROM schedules WHERE deployment = $1 AND state <> 'removed'";
    let Some(row) = transaction.query_opt(select, &[&reader.name]).await? else { return Ok(None) };
    let (schedule, now) = (store::schedule(&row)?, row.get::<_, Timestamp>("now"));
    let start = schedule.last_ended(range.start).end;
    let covering = schedule.first_from(range.end).start;
    let latest = schedule.last_ended(now).end;
    let end = if reader.overwrites_rows() { latest } else { covering.min(latest) };
    Ok(Some(Interval { start, end }))
}

/// The workers that read what `name` writes, directly or through others. Outside a cycle, each follows its writers.
fn downstream(records: Vec<Record>, name: &str) -> Vec<Record> {
    let (mut reached, mut others): (Vec<Record>, Vec<Record>) =
        records.into_iter().partition(|it| it.name == name);
    while let Some(index) = others.iter().position(|it| reads_from(it, &reached)) {
        reached.push(others.remove(index));
    }
    reached.retain(|it| it.name != name);
    let mut sorted = Vec::new();
    while !reached.is_empty() {
        let index = reached.iter().position(|it| !reads_from(it, &reached)).unwrap_or(0);
        sorted.push(reached.remove(index));
    }
    sorted
}

fn reads_from(reader: &Record, writers: &[Record]) -> bool {
    let others = writers.iter().filter(|it| it.name != reader.name);
    others.flat_map(Record::written_tables).any(|table| reader.grants.read.contains(table))
}
