//! Decides when each catalog request is sent. The schedule does no I/O and reads no clock: the
//! caller passes in the time and gets back the tasks that are due.
//!
//! Each task has its own due time, with jitter. A failed task backs off exponentially, so an error
//! delays only the table that got it. Some errors point to the whole catalog instead: a failed
//! authentication or connection, a 429, a 503, or the eighth error in a row. All tasks then pause,
//! and afterwards run one at a time until the catalog has recovered.
//!
//! A quick poll starts a table's poll ahead of its time, but never while the table or the catalog
//! backs off.

use std::collections::BTreeSet;
use std::time::Duration;

use nilas_base::{HashMap, Monotonic, Rng, doubled};
use nilas_iceberg::catalog::TableName;

use super::quick::{QuickPolls, Reason, TableUse, earlier};

/// The longest backoff of a failing task, unless its regular interval is longer.
const BACK_OFF_MAX: Duration = Duration::from_secs(15 * 60);
/// The first and the longest pause after the whole catalog has failed.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);
/// After this many consecutive failures of any tasks, the whole catalog is considered to have failed.
const FAILURES_IN_A_ROW_MAX: u32 = 8;
/// The minimum time between a table's last response and a poll that a hint triggers.
const HINT_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// Jitter lengthens or shortens a wait by up to `1 / JITTER_PART`.
const JITTER_PART: u64 = 10;

/// A unit of work for the watcher.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Task {
    /// Fetch `/v1/config` and list all tables.
    List,
    /// Poll a table.
    Load(TableName),
    /// Renew a table's vended credentials.
    Renew(TableName),
}

/// How a task ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ended {
    Succeeded,
    /// The task failed, possibly for a transient reason.
    Failed,
    /// The catalog refused the request, which shows that the catalog itself is healthy.
    Refused,
    /// The whole catalog has failed. Holds its `Retry-After`, if any.
    CatalogFailed(Option<Duration>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum When {
    At(Monotonic),
    Running {
        /// The task was scheduled again while it was running.
        is_wanted_again: bool,
        /// The task was removed while it was running.
        is_forgotten: bool,
    },
}

#[derive(Debug)]
struct Entry {
    when: When,
    failures: u32,
    ended: Option<Monotonic>,
}

/// How often tasks are done.
#[derive(Clone, Copy, Debug)]
pub(super) struct Intervals {
    pub(super) poll: Duration,
    pub(super) listing: Duration,
    pub(super) in_flight_max: usize,
}

/// The tasks of one catalog.
pub(super) struct Schedule {
    intervals: Intervals,
    rng: Rng,
    tasks: HashMap<Task, Entry>,
    due: BTreeSet<(Monotonic, Task)>,
    /// Expedited tasks that have not started yet. They alternate with the other tasks, however overdue those are.
    expedited: BTreeSet<Task>,
    was_last_expedited: bool,
    /// Quick polls take the turns that expedited tasks leave unused.
    pub(super) quick: QuickPolls,
    in_flight: usize,
    paused_until: Option<Monotonic>,
    pauses: u32,
    failures_in_a_row: u32,
}

impl Schedule {
    /// A schedule that begins with a listing.
    pub(super) fn new(intervals: Intervals, rng: Rng, now: Monotonic) -> Schedule {
        let mut schedule = Schedule {
            intervals,
            rng,
            tasks: HashMap::default(),
            due: BTreeSet::default(),
            expedited: BTreeSet::default(),
            was_last_expedited: false,
            quick: QuickPolls::new(intervals.poll),
            in_flight: 0,
            paused_until: None,
            pauses: 0,
            failures_in_a_row: 0,
        };
        schedule.set(Task::List, now);
        schedule
    }

    /// Returns the next task to start, or `None` if no task may start now.
    pub(super) fn next(&mut self, now: Monotonic) -> Option<Task> {
        if self.pause(now).is_some() || self.in_flight >= self.in_flight_limit() {
            return None;
        }
        let first = self.due.first().filter(|(at, _)| *at <= now).map(|(_, task)| task.clone());
        let is_turn_of_first = first.is_some() && self.was_last_expedited;
        let urgent = if is_turn_of_first { None } else { self.next_urgent(now) };
        let is_urgent = urgent.is_some();
        let (task, reason) = urgent.or(first.map(|task| (task, None)))?;
        self.was_last_expedited = is_urgent;
        self.expedited.remove(&task);
        let entry = self.tasks.get_mut(&task).expect("what is due is known");
        let When::At(at) = entry.when else { unreachable!("a running task is not due") };
        entry.when = When::Running { is_wanted_again: false, is_forgotten: false };
        self.due.remove(&(at, task.clone()));
        self.in_flight += 1;
        if let Task::Load(table) = &task {
            self.quick.began(table, reason, now);
        }
        Some(task)
    }

    /// An expedited task that is due, or else a quick poll with its reason.
    fn next_urgent(&mut self, now: Monotonic) -> Option<(Task, Option<Reason>)> {
        let is_due = |task: &&Task| {
            self.tasks.get(*task).is_some_and(|it| matches!(it.when, When::At(at) if at <= now))
        };
        if let Some(task) = self.expedited.iter().find(is_due) {
            return Some((task.clone(), None));
        }
        if self.pauses > 0 {
            return None;
        }
        self.quick.next(now).map(|(table, reason)| (Task::Load(table), Some(reason)))
    }

    /// Records what clients have done with a table.
    pub(super) fn note_use(&mut self, used: &TableUse, now: Monotonic) {
        let is_free = self.is_free(&Task::Load(used.table.clone()));
        self.quick.note_use(used, is_free, now);
    }

    /// Whether a task only waits for its regular time.
    fn is_free(&self, task: &Task) -> bool {
        let waits = |entry: &Entry| matches!(entry.when, When::At(_)) && entry.failures == 0;
        self.tasks.get(task).is_some_and(waits) && !self.expedited.contains(task)
    }

    /// When to call [`Schedule::next`] again, unless a task finishes first.
    pub(super) fn wake_at(&self) -> Option<Monotonic> {
        if self.in_flight >= self.in_flight_limit() {
            return None;
        }
        let quick = self.quick.wake_at().filter(|_| self.pauses == 0);
        let due = earlier(self.due.first().map(|(at, _)| *at), quick)?;
        Some(self.paused_until.map_or(due, |until| until.max(due)))
    }

    /// The limit on requests in flight, which is one while the catalog is failing.
    fn in_flight_limit(&self) -> usize {
        if self.pauses > 0 { 1 } else { self.intervals.in_flight_max }
    }

    /// The remaining time of the catalog's pause, if it is paused.
    pub(super) fn pause(&self, now: Monotonic) -> Option<Duration> {
        self.paused_until.filter(|until| now < *until).map(|until| until.since(now))
    }

    /// Whether a task is scheduled or running, and has not been removed.
    pub(super) fn has(&self, task: &Task) -> bool {
        let is_kept =
            |entry: &Entry| !matches!(entry.when, When::Running { is_forgotten: true, .. });
        self.tasks.get(task).is_some_and(is_kept)
    }

    /// Schedules a task. If the task is running, it runs again after it has finished.
    pub(super) fn set(&mut self, task: Task, at: Monotonic) {
        let new = Entry { when: When::At(at), failures: 0, ended: None };
        let entry = self.tasks.entry(task.clone()).or_insert(new);
        match &mut entry.when {
            When::Running { is_wanted_again, is_forgotten } => {
                (*is_wanted_again, *is_forgotten) = (true, false);
                return;
            }
            When::At(before) => {
                self.due.remove(&(*before, task.clone()));
                *before = at;
            }
        }
        self.due.insert((at, task));
    }

    /// Schedules a task as soon as possible, but no sooner than `HINT_INTERVAL_MIN` after its last run.
    pub(super) fn expedite(&mut self, task: Task, now: Monotonic) {
        self.expedited.insert(task.clone());
        if let Task::Load(table) = &task {
            self.quick.set_free(table, false, now);
        }
        let entry = self.tasks.get(&task);
        let last = entry.and_then(|entry| entry.ended).map(|at| at.after(HINT_INTERVAL_MIN));
        let at = last.map_or(now, |earliest| earliest.max(now));
        match entry.map(|entry| entry.when) {
            Some(When::At(due)) if due <= at => {}
            _ => self.set(task, at),
        }
    }

    /// Removes a task. If the task is running, it finishes and is not rescheduled.
    pub(super) fn forget(&mut self, task: &Task) {
        self.expedited.remove(task);
        if let Task::Load(table) = task {
            self.quick.forget(table);
        }
        let Some(entry) = self.tasks.get_mut(task) else { return };
        match &mut entry.when {
            When::Running { is_forgotten, .. } => *is_forgotten = true,
            When::At(due) => {
                self.due.remove(&(*due, task.clone()));
                self.tasks.remove(task);
            }
        }
    }

    /// Records a task's result and reschedules it. After a successful renewal, the caller schedules the next one.
    pub(super) fn done(&mut self, task: &Task, ended: Ended, now: Monotonic) {
        self.in_flight -= 1;
        self.update_pause(ended, now);
        let Some(mut entry) = self.tasks.remove(task) else { return };
        let When::Running { is_wanted_again, is_forgotten } = entry.when else { return };
        if is_forgotten {
            return;
        }
        entry.ended = Some(now);
        entry.failures = match ended {
            Ended::Succeeded => 0,
            Ended::Failed | Ended::Refused => entry.failures.saturating_add(1),
            Ended::CatalogFailed(_) => entry.failures,
        };
        let at = match ended {
            _ if is_wanted_again => now.after(HINT_INTERVAL_MIN),
            Ended::CatalogFailed(_) => self.paused_until.unwrap_or(now),
            Ended::Succeeded if matches!(task, Task::Renew(_)) => return,
            Ended::Succeeded | Ended::Failed | Ended::Refused => {
                let mut wait = self.wait(task, entry.failures);
                // One forbidden namespace must not delay new tables in the others.
                if *task == Task::List && ended == Ended::Refused {
                    wait = wait.min(self.intervals.listing);
                }
                now.after(self.jittered(wait))
            }
        };
        entry.when = When::At(at);
        self.due.insert((at, task.clone()));
        self.tasks.insert(task.clone(), entry);
        if let Task::Load(table) = task {
            self.quick.set_free(table, self.is_free(task), now);
        }
    }

    fn update_pause(&mut self, ended: Ended, now: Monotonic) {
        let is_paused = self.pause(now).is_some();
        let retry_after = match ended {
            Ended::Succeeded | Ended::Refused => {
                self.failures_in_a_row = 0;
                // A request that was in flight when the pause began does not show that the catalog has recovered.
                if !is_paused {
                    (self.pauses, self.paused_until) = (0, None);
                }
                return;
            }
            Ended::Failed => {
                self.failures_in_a_row += 1;
                if self.failures_in_a_row < FAILURES_IN_A_ROW_MAX {
                    return;
                }
                None
            }
            Ended::CatalogFailed(retry_after) => retry_after,
        };
        let asked = retry_after.map(|wait| now.after(wait));
        let until = if is_paused {
            self.paused_until
        } else {
            self.failures_in_a_row = 0;
            let first = PAUSE_MIN.min(self.intervals.poll);
            let wait = doubled(first, self.pauses, PAUSE_MAX);
            self.pauses = self.pauses.saturating_add(1);
            Some(now.after(self.jittered(wait)))
        };
        self.paused_until = until.max(asked);
        // A catalog that throttles would otherwise get the whole budget again after one success.
        self.quick.hold(self.paused_until.unwrap_or(now).after(self.intervals.poll));
    }

    fn wait(&self, task: &Task, failures: u32) -> Duration {
        let interval = match task {
            Task::List if failures == 0 => self.intervals.listing,
            Task::List => self.intervals.poll.min(self.intervals.listing),
            Task::Load(_) | Task::Renew(_) => self.intervals.poll,
        };
        doubled(interval, failures.saturating_sub(1), BACK_OFF_MAX)
    }

    fn jittered(&mut self, wait: Duration) -> Duration {
        let nanos = u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX / 2);
        let part = nanos / JITTER_PART;
        Duration::from_nanos(nanos - part + self.rng.below(2 * part + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLL: Duration = Duration::from_secs(30);
    const SECOND: Duration = Duration::from_secs(1);

    fn schedule() -> Schedule {
        let intervals =
            Intervals { poll: POLL, listing: Duration::from_secs(300), in_flight_max: 4 };
        Schedule::new(intervals, Rng::from_seed(7), Monotonic(0))
    }

    fn load(name: &str) -> Task {
        Task::Load(TableName::from_dotted(&format!("n.{name}")).expect("a full name"))
    }

    fn at(after: Duration) -> Monotonic {
        Monotonic(0).after(after)
    }

    /// Starts all tasks that are due, and returns them in order.
    fn drain(schedule: &mut Schedule, now: Monotonic) -> Vec<Task> {
        std::iter::from_fn(|| schedule.next(now)).collect()
    }

    #[test]
    fn a_listing_runs_first_and_tables_are_polled_with_jitter() {
        let mut schedule = schedule();
        assert_eq!(drain(&mut schedule, at(Duration::ZERO)), [Task::List]);
        schedule.set(load("a"), at(SECOND));
        schedule.done(&Task::List, Ended::Succeeded, at(SECOND));
        let mut now = at(SECOND);
        let mut waits = Vec::new();
        for _ in 0..9 {
            assert_eq!(drain(&mut schedule, now), [load("a")]);
            schedule.done(&load("a"), Ended::Succeeded, now);
            let next = schedule.wake_at().expect("it comes again");
            waits.push(next.since(now));
            assert_eq!(drain(&mut schedule, Monotonic(next.0 - 1)), []);
            now = next;
        }
        let within = |wait: &Duration| *wait >= POLL * 9 / 10 && *wait <= POLL * 11 / 10;
        assert!(waits.iter().all(within), "{waits:?}");
        assert!(waits.iter().any(|wait| wait != &waits[0]), "by chance: {waits:?}");
    }

    #[test]
    fn tasks_in_flight_are_limited() {
        let mut schedule = schedule();
        (0..9).for_each(|number| schedule.set(load(&number.to_string()), at(Duration::ZERO)));
        assert_eq!(drain(&mut schedule, at(SECOND)).len(), 4);
        assert_eq!(schedule.wake_at(), None, "only an end makes room");
        schedule.done(&Task::List, Ended::Succeeded, at(SECOND));
        assert_eq!(drain(&mut schedule, at(SECOND)).len(), 1);
    }

    #[test]
    fn a_table_that_fails_waits_twice_as_long_each_time_and_the_others_do_not() {
        let mut schedule = schedule();
        schedule.set(load("bad"), at(Duration::ZERO));
        schedule.set(load("good"), at(Duration::ZERO));
        let (mut waits, mut good) = (Vec::new(), 0);
        let mut now = at(Duration::ZERO);
        while waits.len() < 8 {
            for task in drain(&mut schedule, now) {
                let ended = if task == load("bad") { Ended::Failed } else { Ended::Succeeded };
                good += u32::from(task == load("good"));
                schedule.done(&task, ended, now);
                if task == load("bad") {
                    let When::At(next) = schedule.tasks[&task].when else { panic!("it ended") };
                    waits.push(next.since(now).as_secs_f64() / POLL.as_secs_f64());
                }
            }
            now = schedule.wake_at().expect("something comes");
        }
        for (wait, about) in waits.iter().zip([1.0, 2.0, 4.0, 8.0, 16.0, 30.0, 30.0, 30.0]) {
            assert!((wait / about - 1.0).abs() < 0.11, "{waits:?}");
        }
        assert!(good > 80, "{good}");
        schedule.expedite(load("bad"), now);
        assert!(schedule.due.iter().any(|(due, task)| *task == load("bad") && *due <= now));
    }

    #[test]
    fn a_failing_catalog_is_paused_and_then_probed_with_one_request() {
        let mut schedule = schedule();
        (0..3).for_each(|number| schedule.set(load(&number.to_string()), at(Duration::ZERO)));
        let tasks = drain(&mut schedule, at(Duration::ZERO));
        for task in &tasks {
            schedule.done(task, Ended::CatalogFailed(None), at(Duration::ZERO));
        }
        assert_eq!(drain(&mut schedule, at(SECOND / 2)), [], "it is left alone");
        let mut now = schedule.wake_at().expect("it is tried again");
        assert!(now.since(Monotonic(0)) <= SECOND * 11 / 10, "four at once are one failure");
        let mut pauses = Vec::new();
        for _ in 0..12 {
            let tried = drain(&mut schedule, now);
            assert_eq!(tried.len(), 1);
            schedule.done(&tried[0], Ended::CatalogFailed(None), now);
            let next = schedule.wake_at().expect("it is tried again");
            pauses.push(next.since(now));
            now = next;
        }
        assert!(pauses.windows(2).all(|pair| pair[1] > pair[0].mul_f64(0.7)), "{pauses:?}");
        assert!(pauses.last().expect("twelve") <= &(PAUSE_MAX * 11 / 10), "{pauses:?}");
        let tried = drain(&mut schedule, now);
        schedule.done(&tried[0], Ended::Succeeded, now);
        assert_eq!(drain(&mut schedule, now).len(), 3, "all at once again");
    }

    #[test]
    fn a_pause_lasts_until_retry_after() {
        let mut schedule = schedule();
        let tasks = drain(&mut schedule, at(Duration::ZERO));
        let asked = Duration::from_secs(77);
        schedule.done(&tasks[0], Ended::CatalogFailed(Some(asked)), at(Duration::ZERO));
        assert_eq!(schedule.wake_at(), Some(at(asked)));
        schedule.expedite(load("hinted"), at(SECOND));
        assert_eq!(drain(&mut schedule, at(asked - SECOND)), []);
        assert_eq!(drain(&mut schedule, at(asked)).len(), 1);
    }

    #[test]
    fn consecutive_failures_pause_the_catalog() {
        let mut schedule = schedule();
        (0..20).for_each(|number| schedule.set(load(&number.to_string()), at(Duration::ZERO)));
        let mut ended = 0;
        while let Some(task) = schedule.next(at(SECOND)) {
            schedule.done(&task, Ended::Failed, at(SECOND));
            ended += 1;
        }
        assert_eq!(ended, FAILURES_IN_A_ROW_MAX);
    }

    #[test]
    fn hints_during_a_poll_cause_one_more_poll() {
        let mut schedule = schedule();
        schedule.set(load("a"), at(Duration::ZERO));
        let now = at(SECOND);
        assert_eq!(drain(&mut schedule, now).len(), 2);
        for _ in 0..5 {
            schedule.expedite(load("a"), now);
        }
        assert_eq!(drain(&mut schedule, now), []);
        schedule.done(&load("a"), Ended::Succeeded, now);
        schedule.done(&Task::List, Ended::Succeeded, now);
        let again = schedule.wake_at().expect("once more");
        assert_eq!(again.since(now), HINT_INTERVAL_MIN);
        assert_eq!(drain(&mut schedule, again), [load("a")]);
        schedule.done(&load("a"), Ended::Succeeded, again);
        assert!(schedule.wake_at().expect("later").since(again) > POLL / 2);
    }

    #[test]
    fn hinted_tables_take_turns_with_overdue_ones() {
        let mut schedule = schedule();
        ["a", "b", "y", "z"].into_iter().for_each(|it| schedule.set(load(it), at(Duration::ZERO)));
        ["y", "z"].into_iter().for_each(|it| schedule.expedite(load(it), at(POLL)));
        assert_eq!(drain(&mut schedule, at(POLL)), [load("y"), Task::List, load("z"), load("a")]);
    }

    #[test]
    fn a_removed_task_is_not_rescheduled() {
        let mut schedule = schedule();
        schedule.set(load("a"), at(Duration::ZERO));
        schedule.set(load("b"), at(POLL));
        assert_eq!(drain(&mut schedule, at(SECOND)).len(), 2);
        schedule.forget(&load("a"));
        schedule.forget(&load("b"));
        assert!(!schedule.has(&load("a")) && !schedule.has(&load("b")));
        schedule.done(&load("a"), Ended::Succeeded, at(SECOND));
        schedule.done(&Task::List, Ended::Succeeded, at(SECOND));
        let far = at(Duration::from_secs(9999));
        assert_eq!(drain(&mut schedule, far), [Task::List]);
    }

    #[test]
    fn a_listing_that_is_partly_refused_is_repeated_within_its_interval() {
        let (mut schedule, mut now) = (schedule(), at(Duration::ZERO));
        for _ in 0..10 {
            assert_eq!(drain(&mut schedule, now), [Task::List]);
            schedule.done(&Task::List, Ended::Refused, now);
            let next = schedule.wake_at().expect("it is repeated");
            assert!(next.since(now) <= schedule.intervals.listing * 11 / 10);
            now = next;
        }
    }
}
