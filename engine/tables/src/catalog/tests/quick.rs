//! Runs the schedules of a cluster against a model of a catalog, its writers and its readers, on a
//! simulated clock. Run with `--nocapture` to see how late commits are noticed.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use nilas_base::{Monotonic, Rng, UnixMillis};
use nilas_cache::cluster::Place;
use nilas_iceberg::catalog::TableName;

use crate::catalog::quick::{REQUESTS_A_SECOND_MAX, TableUse};
use crate::catalog::schedule::{Ended, Intervals, Schedule, Task};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
const POLL: Duration = Duration::from_secs(30);
const LATENCY: Duration = Duration::from_millis(10);
/// A commit must be noticed within this time to leave its prefetch half of three seconds.
const AT_ONCE: Duration = Duration::from_millis(1500);

/// How a table is used. Each event first happens at a random time within its interval, and then repeats.
#[derive(Clone, Copy)]
struct Workload {
    commits_every: Option<Duration>,
    reads_every: Option<Duration>,
    /// The requests of one query.
    reads: f64,
    /// The age of its metadata at the start.
    age: Duration,
    /// Whether each query also reads a new file that is never committed.
    has_orphans: bool,
}

const IDLE: Workload =
    Workload { commits_every: None, reads_every: None, reads: 1.0, age: DAY, has_orphans: false };
const BUSY: Workload = Workload {
    commits_every: Some(MINUTE),
    reads_every: Some(Duration::from_secs(5)),
    age: Duration::ZERO,
    ..IDLE
};

enum Event {
    Commit { table: usize },
    Query { table: usize },
    Wake { node: usize },
    Response { node: usize, table: usize, version: usize },
}

struct Node {
    schedule: Schedule,
    wake_at: Option<Monotonic>,
    /// The number of commits of each table that it has seen.
    versions: Vec<usize>,
    is_hinted: Vec<bool>,
}

struct Table {
    name: TableName,
    workload: Workload,
    commits: Vec<Monotonic>,
    /// How late each node noticed each commit.
    delays: Vec<Duration>,
    polls: usize,
}

struct Lake {
    nodes: Vec<Node>,
    tables: Vec<Table>,
    events: BTreeMap<Monotonic, VecDeque<Event>>,
    now: Monotonic,
    rng: Rng,
    /// How many of the nodes serve each query.
    serving: usize,
    /// The size of a response that shows no commit.
    metadata_bytes: usize,
    /// How polls end.
    ended: Ended,
    /// When each quick poll began, and each poll that one caused on another member.
    extra: Vec<Monotonic>,
}

impl Lake {
    fn new(members: u32, poll: Duration, workloads: &[Workload]) -> Lake {
        let table = |(number, workload): (usize, &Workload)| Table {
            name: TableName::from_dotted(&format!("n.{number}")).unwrap(),
            workload: *workload,
            commits: Vec::new(),
            delays: Vec::new(),
            polls: 0,
        };
        let mut lake = Lake {
            nodes: Vec::new(),
            tables: workloads.iter().enumerate().map(table).collect(),
            events: BTreeMap::new(),
            now: Monotonic(0),
            rng: Rng::from_seed(1),
            serving: members as usize,
            metadata_bytes: 0,
            ended: Ended::Succeeded,
            extra: Vec::new(),
        };
        for position in 0..members {
            lake.add_node(Place { members, position }, poll);
        }
        for (table, workload) in workloads.iter().enumerate() {
            let commits = workload.commits_every.map(|every| (every, Event::Commit { table }));
            let queries = workload.reads_every.map(|every| (every, Event::Query { table }));
            for (every, event) in commits.into_iter().chain(queries) {
                let wait = lake.within(every);
                lake.after(wait, event);
            }
        }
        lake
    }

    fn add_node(&mut self, place: Place, poll: Duration) {
        let intervals = Intervals { poll, listing: DAY, in_flight_max: 4 };
        let mut schedule = Schedule::new(intervals, Rng::from_seed(self.rng.next_u64()), self.now);
        schedule.forget(&Task::List);
        schedule.quick.set_place(place, self.now, UnixMillis(1_800_000_000_000));
        for table in 0..self.tables.len() {
            let at = self.now.after(self.within(poll));
            schedule.set(Task::Load(self.tables[table].name.clone()), at);
        }
        let (versions, is_hinted) = (vec![0; self.tables.len()], vec![false; self.tables.len()]);
        self.nodes.push(Node { schedule, wake_at: None, versions, is_hinted });
        self.start_polls(self.nodes.len() - 1);
    }

    fn within(&mut self, interval: Duration) -> Duration {
        Duration::from_nanos(self.rng.below(interval.as_nanos() as u64))
    }

    fn after(&mut self, wait: Duration, event: Event) {
        self.events.entry(self.now.after(wait)).or_default().push_back(event);
    }

    fn repeat(&mut self, every: Option<Duration>, event: Event) {
        let Some(every) = every else { return };
        let wait = every * 9 / 10 + self.within(every / 5);
        self.after(wait, event);
    }

    fn run(&mut self, time: Duration) {
        let end = self.now.after(time);
        while let Some(first) = self.events.first_entry().filter(|it| *it.key() < end) {
            let events;
            (self.now, events) = first.remove_entry();
            for event in events {
                match event {
                    Event::Commit { table } => {
                        self.tables[table].commits.push(self.now);
                        self.repeat(self.tables[table].workload.commits_every, event);
                    }
                    Event::Query { table } => {
                        self.query(table);
                        self.repeat(self.tables[table].workload.reads_every, event);
                    }
                    Event::Wake { node } if self.nodes[node].wake_at == Some(self.now) => {
                        self.start_polls(node);
                    }
                    Event::Wake { .. } => {}
                    Event::Response { node, table, version } => self.respond(node, table, version),
                }
            }
        }
        self.now = end;
    }

    fn query(&mut self, table: usize) {
        for node in 0..self.serving {
            let Table { name, workload, commits, .. } = &self.tables[table];
            let version = self.nodes[node].versions[table];
            let updated = commits[..version].last();
            let used = TableUse {
                table: name.clone(),
                reads: workload.reads,
                has_unlisted: workload.has_orphans || version < commits.len(),
                metadata_age: updated
                    .map_or(workload.age + self.now.since(Monotonic(0)), |at| self.now.since(*at)),
            };
            self.nodes[node].schedule.note_use(&used, self.now);
            self.start_polls(node);
        }
    }

    fn start_polls(&mut self, node: usize) {
        while let Some(Task::Load(name)) = self.nodes[node].schedule.next(self.now) {
            let table: usize = name.name.parse().unwrap();
            let is_hinted = std::mem::take(&mut self.nodes[node].is_hinted[table]);
            if is_hinted || self.nodes[node].schedule.quick.reason(&name).is_some() {
                self.extra.push(self.now);
            }
            self.tables[table].polls += 1;
            let version = self.tables[table].commits.len();
            self.after(LATENCY, Event::Response { node, table, version });
        }
        let wake_at = self.nodes[node].schedule.wake_at();
        if std::mem::replace(&mut self.nodes[node].wake_at, wake_at) != wake_at
            && let Some(at) = wake_at
        {
            assert!(at > self.now, "the watcher would spin");
            self.after(at.since(self.now), Event::Wake { node });
        }
    }

    fn respond(&mut self, node: usize, table: usize, version: usize) {
        let (now, name) = (self.now, self.tables[table].name.clone());
        let Node { schedule, versions, .. } = &mut self.nodes[node];
        schedule.done(&Task::Load(name.clone()), self.ended, now);
        if self.ended == Ended::Succeeded && versions[table] < version {
            let Table { commits, delays, .. } = &mut self.tables[table];
            delays.extend(commits[versions[table]..version].iter().map(|at| now.since(*at)));
            versions[table] = version;
            if schedule.quick.found_commit(&name, now) {
                for peer in (0..self.nodes.len()).filter(|peer| *peer != node) {
                    self.nodes[peer].is_hinted[table] = true;
                    self.nodes[peer].schedule.expedite(Task::Load(name.clone()), now);
                    self.start_polls(peer);
                }
            }
        } else if self.ended == Ended::Succeeded {
            schedule.quick.found_nothing(&name, self.metadata_bytes);
        }
        self.start_polls(node);
    }

    /// The median and the longest delay of these tables.
    fn delays(&self, tables: std::ops::Range<usize>) -> (Duration, Duration) {
        let tables = self.tables[tables].iter();
        let mut delays: Vec<Duration> = tables.flat_map(|it| it.delays.clone()).collect();
        delays.sort_unstable();
        (delays[delays.len() / 2], delays[delays.len() - 1])
    }

    /// Checks every ten seconds, in which each member may also have one commit's polls on credit.
    fn assert_within_budget(&self) {
        let allowed = 10 * REQUESTS_A_SECOND_MAX as usize + self.nodes.len().pow(2);
        for window in self.extra.windows(allowed + 1) {
            assert!(window[allowed].since(window[0]) >= 10 * SECOND, "at {:?}", window[0]);
        }
    }

    /// Runs on, and returns how many polls of all kinds began meanwhile.
    fn polls_in(&mut self, time: Duration) -> usize {
        let polls = |lake: &Lake| lake.tables.iter().map(|table| table.polls).sum::<usize>();
        let before = polls(self);
        self.run(time);
        polls(self) - before
    }
}

#[test]
fn a_large_catalog_stays_within_the_budget_and_its_most_read_tables_come_first() {
    const TIME: Duration = Duration::from_secs(180);
    let mut workloads = vec![IDLE; 10_000];
    for (rank, workload) in workloads[..200].iter_mut().enumerate() {
        *workload = Workload { reads: 1000.0 / (rank + 1) as f64, ..BUSY };
    }
    // These get their first commit in an hour. One is among the most read, and the others are the least read.
    workloads[200..220].fill(Workload { commits_every: None, age: HOUR, ..BUSY });
    workloads[200].reads = 2000.0;
    for members in [1, 3] {
        let mut lake = Lake::new(members, POLL, &workloads);
        lake.run(10 * SECOND);
        lake.tables.iter_mut().for_each(|table| table.delays.clear());
        for table in 200..220 {
            let wait = lake.within(TIME - 2 * POLL);
            lake.after(wait, Event::Commit { table });
        }
        let polls = lake.polls_in(TIME);
        lake.assert_within_budget();
        let regular = 10_000 * members * (TIME.as_secs() / POLL.as_secs()) as u32;
        assert!(polls as u32 <= regular + REQUESTS_A_SECOND_MAX * TIME.as_secs() as u32, "{polls}");
        let [top, busy, first_of_top, first] =
            [0..3, 0..200, 200..201, 201..220].map(|it| lake.delays(it));
        println!(
            "{members} members, {:.1} extra requests a second; median and longest delay: three most read {top:.1?}, \
             all busy {busy:.1?}; first commit in an hour: most read {first_of_top:.1?}, least read {first:.1?}",
            lake.extra.len() as f64 / lake.now.since(Monotonic(0)).as_secs_f64()
        );
        assert!(top.0 <= AT_ONCE && first_of_top.0 <= 2 * AT_ONCE);
        assert!(busy.1.max(first.1) <= POLL * 12 / 10, "no table is polled less often than before");
    }
}

#[test]
fn the_commits_under_a_dashboard_are_noticed_at_once() {
    for (members, serving, tables) in [(1, 1, 8), (3, 3, 5), (3, 1, 2)] {
        for commits_every in [5 * MINUTE, HOUR] {
            let dashboard = Workload {
                commits_every: Some(commits_every),
                reads_every: Some(5 * MINUTE),
                age: HOUR / 2,
                ..IDLE
            };
            let mut lake = Lake { serving, ..Lake::new(members, POLL, &vec![dashboard; tables]) };
            lake.run(5 * MINUTE);
            lake.tables.iter_mut().for_each(|table| table.delays.clear());
            lake.run(commits_every * 2);
            lake.assert_within_budget();
            let delays = lake.delays(0..tables);
            println!(
                "{serving} of {members} members, {tables} tables, commits every {commits_every:?}: {delays:.1?}"
            );
            assert!(delays.0 <= SECOND && delays.1 <= AT_ONCE, "{delays:?}");
        }
    }
}

#[test]
fn a_table_that_is_not_both_read_and_written_gets_only_regular_polls() {
    let unread = Workload { reads_every: None, ..BUSY };
    let unwritten = Workload { commits_every: None, age: DAY, ..BUSY };
    let mut lake = Lake::new(1, POLL, &[IDLE, unread, unwritten]);
    lake.run(HOUR);
    assert_eq!(lake.extra, []);
}

#[test]
fn quick_polls_end_after_the_last_read_or_the_last_commit() {
    let mut lake = Lake::new(1, POLL, &[BUSY; 2]);
    assert!(lake.polls_in(MINUTE) > 100);
    lake.tables[0].workload.reads_every = None;
    lake.tables[1].workload.commits_every = None;
    lake.run(2 * HOUR + 2 * MINUTE);
    lake.extra.clear();
    lake.run(HOUR);
    assert_eq!(lake.extra, []);
}

#[test]
fn a_longer_poll_interval_than_the_default_turns_quick_polls_off() {
    let mut lake = Lake::new(1, POLL + SECOND, &[BUSY]);
    lake.run(10 * MINUTE);
    assert_eq!(lake.extra, []);
}

#[test]
fn the_first_commit_in_a_day_is_noticed_at_its_first_read() {
    let workload = Workload { reads_every: Some(SECOND), ..IDLE };
    let mut lake = Lake::new(3, POLL, &[workload]);
    lake.after(10 * MINUTE, Event::Commit { table: 0 });
    lake.run(11 * MINUTE);
    assert!(lake.delays(0..1).1 <= AT_ONCE);
}

#[test]
fn files_that_are_never_committed_cost_only_a_few_polls() {
    let workload = Workload { reads_every: Some(SECOND / 5), has_orphans: true, ..IDLE };
    let mut lake = Lake::new(1, POLL, &[workload]);
    lake.run(HOUR);
    assert!((1..=8).contains(&lake.extra.len()), "{:?}", lake.extra);
}

#[test]
fn a_throttling_catalog_gets_no_quick_polls_until_well_after_it_has_recovered() {
    let mut lake = Lake::new(1, POLL, &[BUSY; 20]);
    assert!(lake.polls_in(MINUTE) > 500);
    lake.ended = Ended::CatalogFailed(None);
    lake.run(SECOND);
    lake.extra.clear();
    assert!(lake.polls_in(20 * SECOND) <= 4);
    lake.ended = Ended::Succeeded;
    lake.run(POLL);
    assert_eq!(lake.extra, []);
    lake.run(MINUTE);
    assert!(lake.polls_in(MINUTE) > 500);
}

#[test]
fn a_busy_table_that_fails_backs_off() {
    let mut lake = Lake::new(1, POLL, &[BUSY]);
    lake.run(MINUTE);
    lake.ended = Ended::Refused;
    assert!(lake.polls_in(10 * MINUTE) <= 6);
}

#[test]
fn large_responses_count_as_several_requests() {
    let mut lake = Lake::new(1, POLL, &[BUSY; 20]);
    lake.metadata_bytes = 4 << 20;
    lake.run(MINUTE);
    lake.extra.clear();
    lake.run(MINUTE);
    assert!((100..=140).contains(&lake.extra.len()), "{}", lake.extra.len());
}
