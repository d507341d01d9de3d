//! Decides which table gets the next pass.
//!
//! Each round compares the catalog's state with the records, so tables that nobody writes are not polled. The due
//! tables are queued, the most read first. Passes run one at a time to leave the cores to queries, but one that takes
//! long lets the next begin, so a table that hangs does not hold up the others.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{self, JoinError, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};

use super::target::{self, Target};
use super::{Maintenance, heat, ledger, pass};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::tables::TableName;

/// After a start, the node's cache gets this long to warm, unless the interval is shorter.
const START_DELAY_MAX: Duration = Duration::from_secs(120);
/// The lease is renewed at least this often, and lasts for three such periods.
const TICK_MAX: Duration = Duration::from_secs(60);
const LEASE_TICKS: i64 = 3;
const PASSES_AT_ONCE_MAX: usize = 4;
/// Twice the time after which `nilas-query` begins no further piece of a compaction.
const PASS_PATIENCE: Duration = Duration::from_secs(20);
/// A table that has waited for this many intervals goes before hotter ones.
const WAIT_INTERVALS_MAX: i64 = 10;
const OPEN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const DROPPED_TABLES_KEPT_FOR: Duration = Duration::from_secs(7 * 86_400);

struct Scheduler {
    maintenance: Arc<Maintenance>,
    tick: Duration,
    next_round: Instant,
    /// The keys of the tables that wait.
    queue: VecDeque<String>,
    passes: JoinSet<bool>,
    /// The table and the start of each pass.
    running: BTreeMap<task::Id, (String, Instant)>,
}

/// Runs until it is dropped.
pub(crate) async fn run(maintenance: Arc<Maintenance>) {
    tokio::join!(keep_time(&maintenance), schedule(Arc::clone(&maintenance)));
}

/// A catalog keeps the time itself. Without one, the daily pass over the workers' tables still needs it.
async fn keep_time(maintenance: &Maintenance) {
    let platform = &maintenance.platform;
    if platform.catalog.is_some() {
        return;
    }
    while !platform.lake.is_open() {
        sleep(OPEN_CHECK_INTERVAL).await;
    }
    maintenance.lake_clock.run().await;
}

async fn schedule(maintenance: Arc<Maintenance>) {
    let interval = maintenance.platform.settings.maintenance_interval;
    let tick = interval.min(TICK_MAX);
    sleep((2 * interval).min(START_DELAY_MAX)).await;
    let scheduler = Scheduler {
        maintenance: Arc::clone(&maintenance),
        tick,
        next_round: Instant::now(),
        queue: VecDeque::new(),
        passes: JoinSet::new(),
        running: BTreeMap::new(),
    };
    tokio::join!(scheduler.run(), purge_dropped(&maintenance, interval));
}

async fn purge_dropped(maintenance: &Maintenance, interval: Duration) {
    let platform = &maintenance.platform;
    let Some(catalog) = platform.catalog.as_ref().filter(|_| maintenance.is_on()) else { return };
    loop {
        if platform.lake.is_open() {
            let purged = catalog.purge_dropped(DROPPED_TABLES_KEPT_FOR, interval).await;
            let purged = purged.map(drop).map_err(|it| ErrorKind::Unavailable.error(it));
            maintenance.report("delete the files of dropped tables", purged);
        }
        sleep(interval).await;
    }
}

pub(super) async fn run_daily(maintenance: &Maintenance, name: &TableName) -> Result<()> {
    let tables = maintenance.tables()?;
    let name = tables.normalise(name.clone());
    let built_in = target::list(maintenance, Duration::ZERO).await?;
    let target = match built_in.into_iter().find(|it| it.name == name) {
        Some(_) if maintenance.is_on() => None,
        Some(target) => Some(target),
        None => tables.load(&name).await?.map(|table| Target::on_other_catalog(&name, table)),
    };
    if let Some(target) = target {
        pass::run(maintenance, &target, true).await;
    }
    Ok(())
}

impl Scheduler {
    async fn run(mut self) {
        let mut next_tick = Instant::now();
        loop {
            let next_start = self.next_start();
            tokio::select! {
                () = sleep_until(next_tick) => {
                    let planned = self.plan().await;
                    self.maintenance.report("list the tables", planned);
                    next_tick = Instant::now() + self.tick;
                }
                Some(ended) = self.passes.join_next_with_id() => self.finish(ended),
                () = sleep_until(next_start.unwrap_or(next_tick)), if next_start.is_some() => self.start(),
            }
        }
    }

    async fn plan(&mut self) -> Result<()> {
        let maintenance = Arc::clone(&self.maintenance);
        let is_round = maintenance.is_on() && self.next_round <= Instant::now();
        let has_news = {
            let state = maintenance.state();
            // Another process may have got further with a blocked table, or it may have been dropped.
            state.is_dirty || state.records.values().any(|it| it.blocked_since_ms.is_some())
        };
        let is_busy = !self.queue.is_empty() || !self.running.is_empty();
        if !is_round && !has_news && !is_busy {
            return Ok(());
        }
        let targets = target::list(&maintenance, self.tick).await?;
        if is_round {
            self.next_round = Instant::now() + maintenance.platform.settings.maintenance_interval;
        }
        let has_work = is_busy || (is_round && !self.due(&targets).is_empty());
        if !has_work && !has_news {
            return Ok(());
        }
        let lease_ms = has_work.then_some(LEASE_TICKS * self.tick.as_millis() as i64);
        let exchanged = ledger::exchange(&maintenance, &targets, lease_ms).await;
        let may_work = exchanged.unwrap_or_else(|error| {
            tracing::warn!("maintenance goes on without storing its progress: {error}");
            true
        });
        if !may_work {
            self.enqueue(Vec::new()).await;
            // The lease may be that of this process's predecessor, which ends long before the next round.
            if has_work {
                self.next_round = Instant::now();
            }
        } else if is_round {
            self.enqueue(self.due(&targets)).await;
        }
        Ok(())
    }

    fn due<'a>(&self, targets: &'a [Target]) -> Vec<&'a Target> {
        let (state, now_ms) = (self.maintenance.state(), self.maintenance.now_ms());
        let is_due = |target: &&Target| {
            let record = state.records.get(&target.key);
            record.is_none_or(|it| it.is_due(&target.metadata_location, now_ms))
                && self.running.values().all(|(key, _)| *key != target.key)
        };
        targets.iter().filter(is_due).collect()
    }

    /// Replaces the queue.
    async fn enqueue(&mut self, mut due: Vec<&Target>) {
        let maintenance = &self.maintenance;
        let heat = if due.len() > 1 { heat::by_table(maintenance).await } else { BTreeMap::new() };
        let (mut state, now_ms) = (maintenance.state(), maintenance.now_ms());
        let earlier = std::mem::take(&mut state.waiting_since_ms);
        for key in due.iter().map(|it| &it.key).chain(self.running.values().map(|it| &it.0)) {
            state.waiting_since_ms.insert(key.clone(), earlier.get(key).copied().unwrap_or(now_ms));
        }
        due.sort_by_cached_key(|target| {
            let waited = (now_ms - state.waiting_since_ms[&target.key]) / maintenance.interval_ms();
            let is_blocked =
                state.records.get(&target.key).is_some_and(|it| !it.problems.is_empty());
            rank(waited, is_blocked, heat.get(&target.name).copied().unwrap_or(0))
        });
        self.queue = due.into_iter().map(|it| it.key.clone()).collect();
    }

    fn next_start(&self) -> Option<Instant> {
        if self.queue.is_empty() || self.running.len() >= PASSES_AT_ONCE_MAX {
            return None;
        }
        let last_start = self.running.values().map(|(_, start)| *start).max();
        Some(last_start.map_or_else(Instant::now, |start| start + PASS_PATIENCE))
    }

    fn start(&mut self) {
        let Some(key) = self.queue.pop_front() else { return };
        let (maintenance, wanted) = (Arc::clone(&self.maintenance), key.clone());
        let handle = self.passes.spawn(async move {
            // While it waited, the table may have been renamed, or dropped and registered. The next round reports
            // a catalog that fails.
            let targets = target::list(&maintenance, Duration::ZERO).await.unwrap_or_default();
            let Some(target) = targets.into_iter().find(|it| it.key == wanted) else {
                return false;
            };
            pass::run(&maintenance, &target, false).await
        });
        self.running.insert(handle.id(), (key, Instant::now()));
    }

    fn finish(&mut self, ended: Result<(task::Id, bool), JoinError>) {
        let id = ended.as_ref().map_or_else(JoinError::id, |it| it.0);
        let (key, _) = self.running.remove(&id).expect("every pass is listed");
        // After a panic the table keeps waiting, and so becomes overdue.
        let Ok((_, has_more)) = ended else { return };
        self.maintenance.state().waiting_since_ms.remove(&key);
        if has_more {
            self.queue.push_back(key);
        }
    }
}

/// The lowest goes first.
fn rank(waited_intervals: i64, is_blocked: bool, heat_bytes: u64) -> impl Ord {
    let excess = (waited_intervals - WAIT_INTERVALS_MAX).max(0);
    (Reverse(excess), is_blocked, Reverse(heat_bytes), Reverse(waited_intervals))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hot_tables_go_first_and_failing_ones_last_but_none_waits_for_ever() {
        let order = [
            (20, true, 0),
            (11, false, 0),
            (0, false, 9),
            (5, false, 1),
            (4, false, 1),
            (9, true, 99),
        ];
        let ranks = order.map(|(waited, is_blocked, heat)| rank(waited, is_blocked, heat));
        assert!(ranks.is_sorted_by(|first, second| first < second));
    }
}
