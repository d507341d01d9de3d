//! The rules that follow from a worker's record, schedule and position, without I/O: which intervals a commit makes
//! stale, which a backfill runs, which run by themselves, and the commands for the others.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::intervals::Interval;
use super::position::Position;
use super::ranges::Ranges;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::mutation::{Mutation, is_planted};
use crate::shared::record::{OutputMode, Record};
use crate::shared::registry::adoption::INTERVALS_PREFIX;
use crate::shared::schedule::{Catchup, Schedule};

/// The intervals that get their jobs at once. A year has 8,784 hours at most.
pub(crate) const INTERVALS_MAX: usize = 10_000;

/// A deployed worker with a cron trigger.
#[derive(Clone)]
pub(crate) struct Scheduled {
    pub record: Record,
    pub schedule: Schedule,
    pub position: Position,
    /// The interval that gets the next tick.
    pub next: Interval,
    /// The job that must succeed before a sequential schedule continues.
    pub awaited_job: Option<i64>,
    /// Intervals that ended by this time may have run although they have no job.
    pub forgotten_until: Option<Timestamp>,
    /// Whether it has values in `/v1/state`.
    pub has_state: bool,
    /// When this was loaded, by the database's clock.
    pub now: Timestamp,
}

/// The times that a position lacks, and that have no job.
pub(crate) struct Holes {
    /// These run by themselves.
    pub automatic: Ranges,
    pub missing: Ranges,
    pub stale: Ranges,
    pub inherited: Ranges,
    /// Why a merge may have left outdated rows.
    pub outdated_merge: Option<String>,
}

impl Scheduled {
    /// The table property to which each commit adds its interval.
    pub(crate) fn property(record: &Record) -> String {
        format!("{INTERVALS_PREFIX}{}", record.position_name())
    }

    /// The schedule as it treats the intervals that it has missed.
    pub(crate) fn catching_up(&self) -> Schedule {
        let mut schedule = self.schedule.clone();
        let fills = self.record.fills_holes() && !is_planted(Mutation::HoleForgotten);
        if schedule.catchup == Catchup::None && fills {
            schedule.catchup = Catchup::Parallel;
        }
        schedule
    }

    /// Notes that rows of these times have changed in a table that the worker's rows depend on.
    pub(crate) fn make_stale(&mut self, changed: &Ranges) {
        let Scheduled { record, schedule, position, .. } = self;
        if changed.intersection(&position.known()).is_empty() || is_planted(Mutation::StaleIgnored)
        {
            return;
        }
        if record.keeps_intervals() {
            position.touch(changed, schedule);
        } else {
            let last = schedule.last_of(&position.past().union(&position.owed));
            position.stale.add(&Ranges::from_iter(last));
        }
    }

    /// The times whose rows a run of the interval replaces.
    pub(crate) fn replaced_by(&self, interval: Interval) -> Ranges {
        if self.record.keeps_intervals() { interval.into() } else { Ranges::before(interval.end) }
    }

    /// The times among `past` that have to run with `times` and after them, since older rows would overwrite theirs.
    /// Whoever forces a merge says that intervals which have never run share no key with the later ones.
    pub(crate) fn later(&self, times: &Ranges, past: &Ranges, is_forced: bool) -> Ranges {
        let Scheduled { record, schedule, position, .. } = self;
        let is_exempt = is_forced && !record.has_mode(OutputMode::Replace);
        let ordered = if is_exempt { past.union(&position.lost) } else { Ranges::all() };
        let first = times.intersection(&ordered).span().filter(|_| record.overwrites_rows());
        let Some(Interval { start, .. }) = first else { return Ranges::default() };
        let later = past.intersection(&Ranges::since(start));
        if record.keeps_intervals() { later } else { Ranges::from_iter(schedule.last_of(&later)) }
    }

    /// `busy` are the times of unfinished and failed jobs. Those of `cancelled` jobs never run by themselves.
    pub(crate) fn holes(&self, busy: &Ranges, cancelled: &Ranges, follows: bool) -> Holes {
        let Scheduled { record, position, .. } = self;
        let open =
            if record.writes_tables() { Ranges::all().minus(busy) } else { Ranges::default() };
        let outdated = position.outdated().intersection(&open);
        let mut automatic = position.owed.intersection(&open);
        if follows {
            automatic.add(&outdated.minus(&position.doubtful));
        } else if !record.can_repeat() {
            automatic.remove(&outdated);
        }
        automatic.remove(cancelled);
        let mut missing = position.missing();
        if !record.keeps_intervals() {
            // It skips intervals, but a table that was created again is empty until one has run.
            let last = self.schedule.last_of(&position.lost).filter(|_| position.past().is_empty());
            missing = missing.intersection(&Ranges::from_iter(last));
        }
        let missing = missing.intersection(&open).minus(&automatic);
        let inherited = position.inherited.intersection(&open).minus(&automatic);
        let stale = outdated.minus(&automatic);
        Holes { missing, inherited, stale, automatic, outdated_merge: None }
    }

    /// Why the worker is incomplete, if it is. The first command of each cause repairs it.
    pub(crate) fn mark(&self, holes: &Holes) -> Option<String> {
        let name = &self.record.name;
        let mut causes = Vec::from_iter(self.position.trouble.clone());
        if let Some(Interval { start, end }) = self.first_range(&holes.missing) {
            causes.push(format!(
                "its tables lack intervals from {start} on; run `nilas backfill {name} --from {start} \
                 --to {end}`, or do without them with `nilas skip {name}`"
            ));
        }
        let force = if self.record.can_repeat() { "" } else { " --force" };
        if let Some(range) = self.first_range(&holes.stale) {
            let first = self.preparation(range).map(|it| it + ", and then ").unwrap_or_default();
            let reason = if holes.stale.intersection(&self.position.doubtful).is_empty() {
                "a table that it reads or writes has changed since they ran"
            } else {
                "snapshots of an output expired before the platform could check them for edits by hand"
            };
            causes.push(format!(
                "intervals are stale, because {reason}; {first}run `{}{force}`, or keep their rows \
                 with `nilas skip {name}`",
                self.redo(range)
            ));
        }
        if let Some(range) = self.first_range(&holes.inherited) {
            let state =
                if self.has_state { "delete the state that it has taken over, and " } else { "" };
            causes.push(format!(
                "it skips the intervals in the position of {0}, which had other code or settings; if \
                 it loads other rows than {0}, {state}run `{1}{force}`; otherwise confirm with \
                 `nilas skip {name}`",
                self.position.predecessor,
                self.redo(range)
            ));
        }
        causes.extend(holes.outdated_merge.clone());
        (!causes.is_empty()).then(|| causes.join(". Also, "))
    }

    /// As much of `times` as one backfill can run, without reaching times that nobody has asked for.
    fn first_range(&self, times: &Ranges) -> Option<Interval> {
        let around = self.position.known().iter().find(|it| times.overlaps(*it))?;
        let span = times.intersection(&around.into()).span()?;
        let last = self.schedule.cut(&span.into()).take(INTERVALS_MAX).last()?;
        Some(Interval { start: span.start, end: last.end })
    }

    fn redo(&self, Interval { start, end }: Interval) -> String {
        format!("nilas backfill {} --from {start} --to {end} --redo", self.record.name)
    }

    /// What only the worker's author can do, and has to do before a redo.
    fn preparation(&self, Interval { start, end }: Interval) -> Option<String> {
        let (record, intervals) = (&self.record, format!("its intervals from {start} to {end}"));
        let appending = record.outputs.values().filter(|it| it.mode == OutputMode::Append);
        let tables = appending.map(|it| &it.table).chain(&record.grants.write);
        let tables =
            Vec::from_iter(BTreeSet::from_iter(tables.map(ToString::to_string))).join(", ");
        if record.adds_rows() {
            Some(format!(
                "first delete the rows that {intervals} have added to {tables} (the platform cannot \
                 tell which those are)"
            ))
        } else if record.may_count_twice() {
            Some(format!("first undo what {intervals} have added or sent"))
        } else {
            (self.has_state || !record.grants.databases.is_empty()).then(|| {
                format!("if it keeps a running total outside its tables, first undo what {intervals} have added")
            })
        }
    }

    /// A script may run this line unread, so it never has `--force` outside its comment.
    pub(crate) fn redo_command(&self, times: &Ranges) -> Option<String> {
        let range = self.first_range(times)?;
        let force = if self.record.can_repeat() { "" } else { ", and add --force" };
        let comment = self.preparation(range).map(|it| format!("  # {it}{force}"));
        Some(self.redo(range) + &comment.unwrap_or_default())
    }

    /// Refuses a redo that could write rows or count them twice.
    pub(crate) fn allow_redo(&self) -> Result<()> {
        let (record, name) = (&self.record, &self.record.name);
        let appending = record.outputs.values().find(|output| output.mode == OutputMode::Append);
        match appending.map(|output| &output.table).or(record.grants.write.first()) {
        Some(table) => Err(ErrorKind::Conflict.error(format!(
            "{name} could add the intervals' rows to {table} a second time; deploy it with \
             outputs of the mode replace_interval or merge, or delete those rows and add --force"
        ))),
        None if record.may_count_twice() => Err(ErrorKind::Conflict.error(format!(
            "{name} reads its own output or uses queues, so the intervals could count twice; undo \
             what they added or sent, and add --force"
        ))),
        None => Ok(()),
    }
    }

    /// The intervals that start in a range and have ended. There is at least one.
    pub(crate) fn intervals_between(&self, from: &str, to: &str) -> Result<Vec<Interval>> {
        let Scheduled { schedule, position, now, .. } = self;
        let (from, to) = (schedule.parse_time(from)?, schedule.parse_time(to)?);
        let (first, last) =
            (schedule.first_from(from).start, schedule.first_from(to.min(*now)).start);
        let mut times = Ranges::between(first, last.min(schedule.containing(*now).start));
        // After a change of the expression, a hole can begin or end between two ticks.
        let holes = [position.missing(), position.outdated()];
        let starts = holes.iter().flat_map(|it| it.iter().map(|hole| hole.start));
        let start = starts.filter(|it| (from..to).contains(it)).fold(first, Timestamp::min);
        times.add(&position.known().intersection(&Ranges::between(start, last)));
        let intervals = Vec::from_iter(schedule.cut(&times).take(INTERVALS_MAX + 1));
        if intervals.is_empty() {
            return Err(ErrorKind::InvalidInput.error(format!(
                "no interval that has ended starts from {from} to before {to}; the range must \
                 begin before it ends, and cover the start of a past interval"
            )));
        }
        if let Some(Interval { start, .. }) = intervals.get(INTERVALS_MAX) {
            return Err(ErrorKind::InvalidInput.error(format!(
                "the range has more than {INTERVALS_MAX} intervals; split it at {start}"
            )));
        }
        Ok(intervals)
    }
}
