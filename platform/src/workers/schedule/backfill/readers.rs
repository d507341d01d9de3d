//! Finds the workers downstream of a redo or late run, and stores a step for each, which `followers` carries out.
//! Unlike subscribers, scheduled workers get no event when past rows change.

use deadpool_postgres::Transaction;
use jiff::Timestamp;

use crate::shared::error::Result;
use crate::shared::id::random_id;
use crate::shared::record::{OutputMode, Record};
use crate::shared::registry;
use crate::shared::schedule::Interval;
use crate::workers::schedule::{order, store};

/// The step absorbs the worker's earlier one in the round, unless that has made its jobs.
const ADD_STEP: &str = "
    WITH earlier AS (DELETE FROM redo_steps WHERE round = $1 AND deployment = $3 AND queued_at IS NULL RETURNING *)
    INSERT INTO redo_steps (round, origin, deployment, writers, interval_start, interval_end, reason, queued_at)
    SELECT $1, $2, $3, $4, least($5, min(interval_start)), greatest($6, max(interval_end)), $7,
        CASE WHEN $2::text = $3 AND $5 IS NOT NULL THEN now() END
    FROM earlier";

/// Why past rows of a worker have changed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    /// Its intervals have been queued again.
    Redo,
    LateRun,
}

/// A worker, and then those that read what it writes, directly or through others. Outside a cycle, each follows its
/// writers. It is empty if the worker is not deployed.
pub(super) struct Pipeline(Vec<Record>);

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

impl Pipeline {
    pub(super) async fn load(transaction: &Transaction<'_>, name: &str) -> Result<Pipeline> {
        let records = registry::all_live(transaction).await?.into_iter().map(|it| it.record);
        let (mut reached, mut others): (Vec<Record>, Vec<Record>) =
            records.partition(|it| it.name == name);
        while let Some(index) = others.iter().position(|it| reads_from(it, &reached)) {
            reached.push(others.remove(index));
        }
        let mut sorted = Vec::new();
        while !reached.is_empty() {
            let is_next = |it: &Record| it.name == name || !reads_from(it, &reached);
            sorted.push(reached.remove(reached.iter().position(is_next).unwrap_or(0)));
        }
        Ok(Pipeline(sorted))
    }

    /// The names of the later workers that write a table.
    pub(super) fn readers(&self) -> Vec<&str> {
        let writing = self.0.iter().skip(1).filter(|it| it.written_tables().next().is_some());
        writing.map(|it| it.name.as_str()).collect()
    }

    /// Stores the steps that follow a change of the first worker's rows. The range grows to whole intervals at each worker.
    pub(super) async fn plan(
        self,
        transaction: &Transaction<'_>,
        range: Interval,
        reason: Reason,
    ) -> Result<Readers> {
        let mut records = self.0.into_iter();
        let Some(record) = records.next() else { return Ok(Readers::default()) };
        let (origin, is_redone) = (record.name.clone(), reason == Reason::Redo);
        let mut steps = vec![Step { record, writers: Vec::new(), range, is_redone }];
        let mut readers = Readers::default();
        for record in records {
            let mut step = Step { record, writers: Vec::new(), range, is_redone: false };
            for earlier in &steps {
                if step.record.reads_from(&earlier.record) {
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
        let (round, reason) = match reason {
            Reason::Redo => (random_id(), "a redo"),
            // One round for all, so that the steps of a reader that nobody attends to do not pile up.
            Reason::LateRun => (format!("late/{origin}"), "a late run"),
        };
        for Step { record, writers, range, is_redone } in steps {
            let (start, end) = is_redone.then_some((range.start, range.end)).unzip();
            transaction
                .execute(
                    ADD_STEP,
                    &[&round, &origin, &record.name, &writers, &start, &end, &reason],
                )
                .await?;
        }
        Ok(readers)
    }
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

fn reads_from(reader: &Record, writers: &[Record]) -> bool {
    writers.iter().any(|writer| reader.reads_from(writer))
}
