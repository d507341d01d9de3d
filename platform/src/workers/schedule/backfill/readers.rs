//! Finds the workers downstream of a redo or late run, and stores a step for each, which `followers` carries out.
//! Unlike subscribers, scheduled workers get no event when past rows change.

use deadpool_postgres::Transaction;
use jiff::Timestamp;

use super::missed;
use crate::shared::error::Result;
use crate::shared::id::random_id;
use crate::shared::record::{Kind, OutputMode, Record};
use crate::shared::registry::{self, Revision, State};
use crate::shared::schedule::Interval;
use crate::workers::schedule::{order, store, upstream};

/// The step absorbs the worker's earlier one in the round, unless that has made its jobs.
const ADD_STEP: &str = "
    WITH earlier AS (DELETE FROM redo_steps WHERE round = $1 AND deployment = $3 AND queued_at IS NULL RETURNING *)
    INSERT INTO redo_steps (round, origin, deployment, writers, interval_start, interval_end, reason, queued_at)
    SELECT $1, $2, $3, $4, least($5, min(interval_start)), greatest($6, max(interval_end)), $7,
        CASE WHEN $2::text = $3 AND $5 IS NOT NULL THEN now() END
    FROM earlier";
/// Of the worker `$1`. `first_start` is where the intervals begin that it has had from `$2` on, if that is known.
const SCHEDULE: &str = "
    SELECT *, now(), CASE WHEN (forgotten_until > $2) IS NOT TRUE THEN least(interval_start, (
        SELECT min(interval_start) FROM jobs WHERE deployment = $1 AND interval_end > $2
    )) END AS first_start FROM schedules WHERE deployment = $1 AND state <> 'removed'";

/// Why past rows have changed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason<'a> {
    /// The intervals of the pipeline's first worker have been queued again.
    Redo,
    LateRun,
    /// Either has happened to `origin` while the first worker was undeployed.
    Missed {
        origin: &'a str,
        text: &'a str,
    },
}

/// A worker, and those that read what it writes, directly or through others.
pub(super) struct Pipeline {
    /// The worker comes first. Outside a cycle, each follows its writers.
    deployed: Vec<Record>,
    /// Those that are undeployed, or are reached only through such a worker.
    interrupted: Vec<Record>,
}

/// The scheduled workers downstream, each after its writers.
#[derive(Default)]
pub(super) struct Readers {
    /// Those that run again by themselves.
    pub followers: Vec<String>,
    /// For the others.
    pub commands: Vec<String>,
}

/// A worker that a redo reaches, and the time for which its rows may change.
struct Step<'a> {
    record: &'a Record,
    writers: Vec<&'a str>,
    range: Interval,
    is_redone: bool,
}

/// A scheduled worker's intervals that a change affects.
struct Affected {
    all: Interval,
    /// Without those from before its first.
    known: Interval,
}

impl Pipeline {
    pub(super) async fn load(transaction: &Transaction<'_>, name: &str) -> Result<Pipeline> {
        let (mut reached, mut others, mut away) = (Vec::new(), Vec::new(), Vec::new());
        let mut all = registry::all_latest(transaction).await?;
        upstream::add_senders(transaction, all.iter_mut().map(|it| &mut it.record).collect())
            .await?;
        for Revision { state, record, .. } in all {
            if record.name == name {
                reached.push(record);
            } else if state != State::Undeployed {
                others.push(record);
            } else if record.kind == Kind::Worker {
                away.push(record);
            }
        }
        add_readers(&mut reached, &mut others);
        let count = reached.len();
        others.append(&mut away);
        add_readers(&mut reached, &mut others);
        let (interrupted, mut deployed) = (reached.split_off(count), Vec::new());
        while !reached.is_empty() {
            let is_next = |it: &Record| it.name == name || !reads_from(it, &reached);
            deployed.push(reached.remove(reached.iter().position(is_next).unwrap_or(0)));
        }
        Ok(Pipeline { deployed, interrupted })
    }

    /// The names of the later workers that write a table.
    pub(super) fn readers(&self) -> Vec<&str> {
        let later = self.deployed.iter().skip(1).chain(&self.interrupted);
        later.filter(|it| it.written_tables().next().is_some()).map(|it| it.name.as_str()).collect()
    }

    /// Stores the steps that follow a change of rows within the range.
    pub(super) async fn plan(
        &self,
        transaction: &Transaction<'_>,
        range: Interval,
        reason: Reason<'_>,
    ) -> Result<Readers> {
        let Some(first) = self.deployed.first() else { return Ok(Readers::default()) };
        let (mut steps, readers) = self.steps(transaction, range, reason).await?;
        let (round, origin, text) = match reason {
            Reason::Redo => (random_id(), &*first.name, "a redo"),
            // One round for all, so that the steps of a reader that nobody attends to do not pile up.
            Reason::LateRun => (format!("late/{}", first.name), &*first.name, "a late run"),
            Reason::Missed { origin, text } => (random_id(), origin, text),
        };
        for record in &self.interrupted {
            let step = Step::after(&steps, record, range);
            if !step.writers.is_empty() {
                missed::add(transaction, &record.name, origin, text, step.range).await?;
            }
        }
        while steps.last().is_some_and(|it| !it.is_redone) {
            steps.pop();
        }
        for Step { record, writers, range, is_redone } in steps {
            let (start, end) = is_redone.then_some((range.start, range.end)).unzip();
            transaction
                .execute(ADD_STEP, &[&round, &origin, &record.name, &writers, &start, &end, &text])
                .await?;
        }
        Ok(readers)
    }

    /// The range grows to whole intervals at each worker.
    async fn steps(
        &self,
        transaction: &Transaction<'_>,
        range: Interval,
        reason: Reason<'_>,
    ) -> Result<(Vec<Step<'_>>, Readers)> {
        let (mut steps, mut readers) = (Vec::new(), Readers::default());
        for record in &self.deployed {
            let mut step = Step::after(&steps, record, range);
            if steps.is_empty() && !matches!(reason, Reason::Missed { .. }) {
                step.is_redone = reason == Reason::Redo;
            } else if let Some(own) = ended_intervals(transaction, record, step.range).await? {
                if can_follow(record) {
                    readers.followers.push(record.name.clone());
                } else if own.known.start < own.known.end {
                    readers.commands.push(command(record, own.known));
                }
                step.range = span(step.range, own.all);
                // An interval that has not ended yet may still run before the redo is finished.
                step.is_redone = record.written_tables().next().is_some();
            }
            steps.push(step);
        }
        Ok((steps, readers))
    }
}

impl<'a> Step<'a> {
    /// Its range covers `range`, and those of its writers among the `earlier` steps.
    fn after(earlier: &[Step<'a>], record: &'a Record, range: Interval) -> Step<'a> {
        let mut step = Step { record, writers: Vec::new(), range, is_redone: false };
        for writer in earlier.iter().filter(|it| record.reads_from(it.record)) {
            step.writers.push(&writer.record.name);
            step.range = span(step.range, writer.range);
        }
        step
    }
}

/// Moves those of `others` to `reached` that read from it, directly or through each other.
fn add_readers(reached: &mut Vec<Record>, others: &mut Vec<Record>) {
    while let Some(index) = others.iter().position(|it| reads_from(it, reached)) {
        reached.push(others.remove(index));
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
) -> Result<Option<Affected>> {
    let row = transaction.query_opt(SCHEDULE, &[&reader.name, &range.start]).await?;
    let Some(row) = row else { return Ok(None) };
    let (schedule, now) = (store::schedule(&row)?, row.get::<_, Timestamp>("now"));
    let start = schedule.last_ended(range.start).end;
    let covering = schedule.first_from(range.end).start;
    let latest = schedule.last_ended(now).end;
    let end = if reader.overwrites_rows() { latest } else { covering.min(latest) };
    let first = row.get::<_, Option<Timestamp>>("first_start").map_or(start, |it| it.max(start));
    Ok(Some(Affected { all: Interval { start, end }, known: Interval { start: first, end } }))
}

fn reads_from(reader: &Record, writers: &[Record]) -> bool {
    writers.iter().any(|writer| reader.reads_from(writer))
}
