//! Warming jobs, which load table data into the cache before clients request it. A job is started
//! by `nilas warm`, by a `[[warm]]` rule for each new state of its tables, or by `prefetch`. This
//! module selects a job's files, estimates its size and tracks its progress. `work` does the
//! reading.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nilas_base::{Clock, HashSet, UnixMillis};
use nilas_iceberg::fault::Faults;
use nilas_iceberg::state::TableState;
use nilas_service::settings::WarmRule;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use super::faults::JobFault;
use super::footers::Footers;
use super::plan;
use super::registry::{FAILURES_SHOWN_MAX, Registry, TableId};
use super::work::{Padding, Progress, Want, Work, WorkFile};

/// The number of jobs that are remembered. The oldest finished job is removed first.
const JOBS_MAX: usize = 256;
/// How often pins are renewed, and pinned data is fetched again that a restart or a limit has lost.
const PIN_INTERVAL: Duration = Duration::from_secs(60);

/// A request to warm data of one table.
#[derive(Clone, Debug)]
pub struct WarmOrder {
    pub table: TableId,
    /// The snapshot to warm, or `None` for the current one.
    pub snapshot_id: Option<i64>,
    /// The partitions and columns to warm.
    pub rule: WarmRule,
}

/// Why a request to warm was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OrderError {
    /// The table's metadata is not loaded.
    #[error("the metadata of {0} is not loaded: {1}")]
    Unread(String, String),
    #[error("{table} has no column {column:?}; it has {known}")]
    NoColumn {
        table: String,
        /// The requested column.
        column: String,
        /// The table's columns, separated by commas.
        known: String,
    },
    #[error("{0} has no snapshot {1}; omit the snapshot ID to use the current one")]
    NoSnapshot(String, i64),
    /// No file is in a matching partition.
    #[error("no partition of {0} matches the patterns; write them as name=value/name=value")]
    NoPartition(String),
    /// Too many jobs are running.
    #[error("{JOBS_MAX} warm jobs are already running; retry when one has finished")]
    Busy,
}

/// Why a job runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// `nilas warm`.
    Order,
    /// A `[[warm]]` rule.
    Rule,
    /// A commit brought files that inherit heat.
    Prefetch,
}

/// Totals over all prefetches.
#[derive(Clone, Copy, Debug, Default)]
pub struct PrefetchCounts {
    /// Prefetches that were started.
    pub begun: u64,
    /// Prefetches that a later commit cancelled.
    pub cancelled: u64,
    /// Bytes requested from the origin.
    pub origin_bytes: u64,
    /// Files that could not be read.
    pub failed_files: u64,
}

/// The progress of a job.
#[derive(Clone, Debug, PartialEq)]
pub struct Job {
    /// The job's ID.
    pub number: u64,
    pub table: TableId,
    pub cause: Cause,
    /// Whether it ended because its snapshot was superseded.
    pub is_cancelled: bool,
    pub began_at: UnixMillis,
    pub ended_at: Option<UnixMillis>,
    /// The total number of files.
    pub files: u64,
    /// The total size: exact for whole files, otherwise estimated from the fraction of columns. Zero for a prefetch.
    pub estimated_bytes: u64,
    /// Files that were read and, once the job has ended, were still resident then.
    pub files_done: u64,
    /// Bytes that have been cached.
    pub bytes_done: u64,
    /// Bytes requested from the origin.
    pub origin_bytes: u64,
    /// Files that do not fit in the cache, or in a table's allowance for prefetches.
    pub left_out: u64,
    /// Files and manifests that could not be read, and files whose columns could not be found.
    pub failed: u64,
    /// The messages of the first failures.
    pub failures: Vec<String>,
}

/// A shared handle to all jobs.
#[derive(Clone)]
pub struct Jobs(Arc<Inner>);

struct Inner {
    registry: Registry,
    footers: Footers,
    clock: Clock,
    runtime: Handle,
    rules: Mutex<Vec<WarmRule>>,
    /// The cache capacity available to jobs.
    data_bytes: u64,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    last: u64,
    prefetches: PrefetchCounts,
    jobs: BTreeMap<u64, Job>,
    /// The task for each table and rule index.
    rules: BTreeMap<(TableId, usize), Follower>,
}

/// A task that applies a rule, and its current job.
struct Follower {
    task: AbortHandle,
    job: Arc<AtomicU64>,
    pinned: Pinned,
}

/// The locations of the files that a rule has pinned.
type Pinned = Arc<Mutex<HashSet<Box<str>>>>;

/// A job that is cancelled when this is dropped.
pub(super) struct JobHandle {
    jobs: Jobs,
    number: u64,
    task: AbortHandle,
    loaded_bytes: Arc<AtomicU64>,
    pub(super) padding: Arc<Padding>,
}

impl JobHandle {
    /// The bytes that the job has cached or found cached, once it has finished.
    pub(super) fn loaded_bytes(&self) -> u64 {
        self.loaded_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn is_running(&self) -> bool {
        !self.task.is_finished()
    }
}

impl Drop for JobHandle {
    fn drop(&mut self) {
        self.task.abort();
        let known = &mut *self.jobs.known();
        if let Some(job) = known.jobs.get_mut(&self.number).filter(|job| job.ended_at.is_none()) {
            (job.ended_at, job.is_cancelled) = (Some(self.jobs.0.clock.wall()), true);
            known.prefetches.cancelled += 1;
        }
    }
}

impl Jobs {
    pub(super) fn new(
        registry: Registry,
        footers: Footers,
        (clock, runtime): (Clock, Handle),
        (rules, data_bytes): (Vec<WarmRule>, u64),
    ) -> Jobs {
        let (known, rules) = (Mutex::default(), Mutex::new(rules));
        Jobs(Arc::new(Inner { registry, footers, clock, runtime, rules, data_bytes, known }))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the current progress of a job.
    pub fn get(&self, number: u64) -> Option<Job> {
        self.known().jobs.get(&number).cloned()
    }

    /// Returns all remembered jobs, oldest first.
    pub fn all(&self) -> Vec<Job> {
        self.known().jobs.values().cloned().collect()
    }

    /// Starts a job, and returns it with its size estimate.
    pub fn begin(&self, order: &WarmOrder) -> Result<Job, OrderError> {
        let work = Work { is_for_all_zones: true, ..self.work(order, self.0.data_bytes)? };
        let job = self.enter(&order.table, Cause::Order, &work)?;
        let (jobs, number) = (self.clone(), job.number);
        self.0.runtime.spawn(async move { jobs.run(number, work).await });
        Ok(job)
    }

    pub(super) fn prefetch(&self, table: &TableId, work: Work) -> Result<JobHandle, OrderError> {
        let (jobs, number) = (self.clone(), self.enter(table, Cause::Prefetch, &work)?.number);
        self.known().prefetches.begun += 1;
        let loaded_bytes = Arc::<AtomicU64>::default();
        let (result, padding) = (Arc::clone(&loaded_bytes), Arc::clone(&work.padding));
        let task = self.0.runtime.spawn(async move {
            jobs.run(number, work).await;
            result.store(jobs.get(number).map_or(0, |job| job.bytes_done), Ordering::Relaxed);
        });
        Ok(JobHandle {
            jobs: self.clone(),
            number,
            task: task.abort_handle(),
            loaded_bytes,
            padding,
        })
    }

    /// Returns the totals over all prefetches.
    pub fn prefetches(&self) -> PrefetchCounts {
        self.known().prefetches
    }

    /// Replaces the rules. The pins of rules that are gone end, and the others are renewed.
    pub(super) fn set_rules(&self, new: &[WarmRule]) {
        let mut rules = self.0.rules.lock().unwrap_or_else(PoisonError::into_inner);
        if *rules == new {
            return;
        }
        let old = std::mem::replace(&mut *rules, new.to_vec());
        let mut unpinned = Vec::new();
        let known = &mut *self.known();
        for ((_, index), follower) in std::mem::take(&mut known.rules) {
            follower.task.abort();
            known.jobs.remove(&follower.job.load(Ordering::Relaxed));
            if !new.contains(&old[index]) {
                unpinned
                    .extend(follower.pinned.lock().unwrap_or_else(PoisonError::into_inner).drain());
            }
        }
        let jobs = self.clone();
        self.0.runtime.spawn(async move {
            for location in unpinned {
                jobs.0.footers.reader.unpin(&location).await;
            }
            for (table, _) in jobs.0.registry.states() {
                jobs.begin_rules(&table);
            }
        });
    }

    /// Restarts the jobs of the rules that match a changed table.
    pub(super) fn begin_rules(&self, table: &TableId) {
        let text = table.to_string();
        // Held throughout, so that every follower belongs to the current rules.
        let rules = self.0.rules.lock().unwrap_or_else(PoisonError::into_inner);
        for (index, rule) in rules.iter().enumerate() {
            if !rule.tables.iter().any(|glob| glob.matches(&text)) {
                continue;
            }
            let order = WarmOrder { table: table.clone(), snapshot_id: None, rule: rule.clone() };
            let (jobs, job) = (self.clone(), Arc::<AtomicU64>::default());
            let of_task = Arc::clone(&job);
            let pinned =
                self.known().rules.get(&(table.clone(), index)).map(|it| it.pinned.clone());
            let (is_first, pinned) = (pinned.is_none(), pinned.unwrap_or_default());
            let files = Arc::clone(&pinned);
            let follow = async move { jobs.follow_rule(order, (&of_task, &files), is_first).await };
            let task = self.0.runtime.spawn(follow);
            let follower = Follower { task: task.abort_handle(), job, pinned };
            let mut known = self.known();
            if let Some(before) = known.rules.insert((table.clone(), index), follower) {
                before.task.abort();
                known.jobs.remove(&before.job.load(Ordering::Relaxed));
            }
        }
    }

    /// Applies a rule once, or periodically if it pins data. `job` holds the number of the latest job.
    async fn follow_rule(
        self,
        order: WarmOrder,
        (job, pinned): (&AtomicU64, &Pinned),
        is_first: bool,
    ) {
        loop {
            let taken = self.taken_bytes(job.load(Ordering::Relaxed));
            let room_bytes = self.0.data_bytes.saturating_sub(taken);
            let work = self.work(&order, room_bytes);
            if order.rule.pins {
                self.replace_pinned(pinned, work.as_ref().map_or(&[], |work| &work.files)).await;
            }
            let work = match work {
                Ok(work) => Work { pins: order.rule.pins, ..work },
                Err(OrderError::NoPartition(table)) if is_first => {
                    tracing::warn!(
                        table,
                        "warm.partitions {:?} matches no partition, so the rule warms nothing yet; write \
                         field=value/field=value, and use ** to cover further fields",
                        order.rule.partitions
                    );
                    return;
                }
                // A later state of the table may have matching files.
                Err(OrderError::Unread(..) | OrderError::NoPartition(_)) => return,
                Err(error) => {
                    let table = &order.table;
                    tracing::warn!(%table, %error, "cannot apply a [[warm]] rule; correct it");
                    return;
                }
            };
            self.known().jobs.remove(&job.load(Ordering::Relaxed));
            let Ok(entered) = self.enter(&order.table, Cause::Rule, &work) else {
                tokio::time::sleep(PIN_INTERVAL).await;
                continue;
            };
            job.store(entered.number, Ordering::Relaxed);
            self.run(entered.number, work).await;
            if !order.rule.pins {
                return;
            }
            tokio::time::sleep(PIN_INTERVAL).await;
        }
    }

    /// Notes the files that a rule is about to pin, and unpins its others, such as those that a compaction has replaced.
    async fn replace_pinned(&self, pinned: &Pinned, files: &[WorkFile]) {
        let lock = || pinned.lock().unwrap_or_else(PoisonError::into_inner);
        let current: HashSet<Box<str>> = files.iter().map(|file| file.location().into()).collect();
        let stale: Vec<Box<str>> = lock().difference(&current).cloned().collect();
        for location in stale {
            self.0.footers.reader.unpin(&location).await;
            // One at a time, because the next commit may abort this task.
            lock().remove(&location);
        }
        *lock() = current;
    }

    /// The estimated bytes of all rules' jobs, except the job `but_for`.
    fn taken_bytes(&self, but_for: u64) -> u64 {
        let known = self.known();
        let numbers = known.rules.values().map(|follower| follower.job.load(Ordering::Relaxed));
        let jobs = numbers.filter(|number| *number != but_for).filter_map(|it| known.jobs.get(&it));
        jobs.map(|job| job.estimated_bytes).sum()
    }

    fn work(&self, order: &WarmOrder, room_bytes: u64) -> Result<Work, OrderError> {
        let text = order.table.to_string();
        let unread = |cause: &str| OrderError::Unread(text.clone(), cause.to_owned());
        let state = self.0.registry.with(&order.table, |table| {
            let cause = table.trouble.clone();
            table.state.clone().ok_or_else(|| cause.unwrap_or_else(|| "try again soon".to_owned()))
        });
        let state = state
            .ok_or_else(|| unread("no watched catalog lists the table"))?
            .map_err(|it| unread(&it))?;
        let metadata = state.metadata();
        if let Some(id) = order.snapshot_id
            && metadata.snapshot(id).is_none()
        {
            return Err(OrderError::NoSnapshot(text.clone(), id));
        }
        let ids = plan::field_ids(metadata, &order.rule.columns).map_err(|column| {
            let names = metadata.fields.iter().filter(|field| field.current);
            let known = names.map(|field| &*field.path).collect::<Vec<_>>().join(", ");
            OrderError::NoColumn { table: text.clone(), column, known }
        })?;
        let work = self.listed(&state, order, (ids, room_bytes));
        if work.files.is_empty()
            && work.left_out == 0
            && work.failed == 0
            && !order.rule.partitions.is_empty()
        {
            return Err(OrderError::NoPartition(text));
        }
        Ok(work)
    }

    /// Selects the files of a request, as many as fit in `room_bytes`.
    fn listed(
        &self,
        state: &TableState,
        order: &WarmOrder,
        (ids, room_bytes): (HashSet<i32>, u64),
    ) -> Work {
        let share = plan::share_of_columns(state.metadata(), &ids);
        let (ids, names) = (Arc::new(ids), state.metadata().name_mapping());
        let unread = plan::unread_manifests(state, order.snapshot_id);
        let failures = unread.iter().take(FAILURES_SHOWN_MAX).map(|path| {
            match state.faults().iter().find(|fault| fault.path() == *path) {
                Some(fault) => format!("{fault}; the files that it lists are not warmed"),
                None => format!("{path}: not loaded, so the files that it lists are not warmed"),
            }
        });
        let (failed, failures) = (unread.len() as u64, failures.collect());
        let mut work = Work { room_bytes, failed, failures, ..Work::default() };
        for file in plan::files(state, order.snapshot_id, &order.rule) {
            let has_columns = !ids.is_empty() && plan::has_columns(&file);
            let share = if has_columns { share } else { 1.0 };
            let bytes = (file.size as f64 * share) as u64;
            if work.estimated_bytes.saturating_add(bytes) > room_bytes {
                work.left_out += 1;
                continue;
            }
            work.estimated_bytes += bytes;
            work.files.push(WorkFile::new(&file, names.clone(), Want::Columns(Arc::clone(&ids))));
        }
        work
    }

    fn enter(&self, table: &TableId, cause: Cause, work: &Work) -> Result<Job, OrderError> {
        let mut known = self.known();
        if known.jobs.len() >= JOBS_MAX {
            let ended = known.jobs.values().find(|job| job.ended_at.is_some());
            let ended = ended.map(|job| job.number).ok_or(OrderError::Busy)?;
            known.jobs.remove(&ended);
        }
        known.last += 1;
        let job = Job {
            number: known.last,
            table: table.clone(),
            cause,
            is_cancelled: false,
            began_at: self.0.clock.wall(),
            ended_at: None,
            files: work.files.len() as u64,
            estimated_bytes: work.estimated_bytes,
            files_done: 0,
            bytes_done: 0,
            origin_bytes: 0,
            left_out: work.left_out,
            failed: work.failed,
            failures: work.failures.clone(),
        };
        known.jobs.insert(job.number, job.clone());
        Ok(job)
    }

    async fn run(&self, number: u64, work: Work) {
        // A prefetch is speculative, so its failures are recorded only in the job, not as faults of the table.
        let table =
            self.get(number).filter(|job| job.cause != Cause::Prefetch).map(|job| job.table);
        let known =
            table.as_ref().and_then(|id| self.0.registry.with(id, |it| it.job_faults.clone()));
        let mut retried = known.unwrap_or_default();
        retried.retain(|fault| work.files.iter().any(|file| file.repeats(fault)));
        let found: Arc<Mutex<Vec<JobFault>>> = Arc::default();
        let (jobs, faults) = (self.clone(), Arc::clone(&found));
        work.run(self.0.footers.clone(), move |progress| {
            if let Progress::Failed(_, Some(fault)) = &progress {
                let mut faults = faults.lock().unwrap_or_else(PoisonError::into_inner);
                if faults.len() < Faults::FAULTS_MAX {
                    faults.push(fault.clone());
                }
            }
            jobs.known().note(number, progress);
        })
        .await;
        if let Some(id) = table {
            let found = std::mem::take(&mut *found.lock().unwrap_or_else(PoisonError::into_inner));
            self.0.registry.with(&id, |table| table.replace_job_faults(&retried, found));
        }
        let now = self.0.clock.wall();
        if let Some(job) = self.known().jobs.get_mut(&number) {
            job.ended_at = Some(now);
        }
    }
}

impl Known {
    fn note(&mut self, number: u64, progress: Progress) {
        let Some(job) = self.jobs.get_mut(&number) else { return };
        let mut others = PrefetchCounts::default();
        let counts = if job.cause == Cause::Prefetch { &mut self.prefetches } else { &mut others };
        match progress {
            Progress::Read { bytes, origin_bytes } => {
                job.bytes_done += bytes;
                job.origin_bytes += origin_bytes;
                counts.origin_bytes += origin_bytes;
            }
            Progress::Done => job.files_done += 1,
            Progress::LeftOut => job.left_out += 1,
            Progress::Evicted { bytes, was_done } => {
                job.bytes_done -= bytes;
                job.files_done -= u64::from(was_done);
                job.left_out += u64::from(was_done);
            }
            Progress::Failed(why, _) => {
                job.failed += 1;
                counts.failed_files += 1;
                if job.failures.len() < FAILURES_SHOWN_MAX {
                    job.failures.push(why);
                }
            }
        }
    }
}
