//! Each caller's running and waiting queries: their limits, their list, and their cancellation.
//! Queries start in the order of their arrival, and one caller's queue never delays another's.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nilas_base::{HashMap, Monotonic};
use nilas_config::{QueryConfig, duration_text};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

use super::Control;
use crate::error::{ErrorKind, Result};

/// Bytes of a statement that are kept for the list of queries.
const DESCRIPTION_BYTES_MAX: usize = 4096;

/// What a query has done so far.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// Data files that were opened.
    pub files_read: AtomicU64,
    /// Bytes that were read from them.
    pub bytes_read: AtomicU64,
    /// Rows that were sent to the client.
    pub rows_returned: AtomicU64,
    /// Vectors that an index build has inserted into its graph.
    pub vectors_indexed: AtomicU64,
    /// Vectors that the build inserts in all.
    pub vectors_to_index: AtomicU64,
}

/// A query in the list.
pub(crate) struct Entry {
    /// Unique among all processes.
    pub id: String,
    /// The start of the statement, or the kind of request.
    pub description: String,
    /// When the request arrived.
    pub arrival: Monotonic,
    /// False while it waits in the queue.
    pub is_running: AtomicBool,
    /// Its counters.
    pub progress: Arc<Progress>,
    /// Stops it.
    pub control: Arc<Control>,
}

/// Exists only while the caller has queries.
struct CallerQueries {
    turns: Arc<Semaphore>,
    entries: Vec<Arc<Entry>>,
}

#[derive(Clone, Default)]
struct Callers(Arc<Mutex<HashMap<String, CallerQueries>>>);

impl Callers {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, CallerQueries>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The queries of all callers.
pub(crate) struct Admission {
    callers: Callers,
    running_max: usize,
    queued_max: usize,
    admitted: AtomicU64,
}

/// Numbers of queries, for the metrics.
pub(crate) struct Counts {
    /// Since the process started.
    pub admitted: u64,
    /// Now.
    pub running: usize,
    /// Now.
    pub queued: usize,
}

impl Admission {
    pub(super) fn new(config: &QueryConfig) -> Self {
        Self {
            callers: Callers::default(),
            running_max: config.running_per_caller as usize,
            queued_max: config.queued_per_caller as usize,
            admitted: AtomicU64::new(0),
        }
    }

    /// Lists a query as queued, unless the caller's queue is full.
    pub(super) fn enter(&self, caller_id: &str, text: String, now: Monotonic) -> Result<Ticket> {
        let entry = Arc::new(Entry {
            id: uuid::Uuid::new_v4().to_string(),
            description: text[..text.floor_char_boundary(DESCRIPTION_BYTES_MAX)].to_owned(),
            arrival: now,
            is_running: AtomicBool::new(false),
            progress: Arc::default(),
            control: Control::current(),
        });
        let mut callers = self.callers.lock();
        let queries = callers.entry(caller_id.to_owned()).or_insert_with(|| CallerQueries {
            turns: Arc::new(Semaphore::new(self.running_max)),
            entries: Vec::new(),
        });
        if queries.entries.len() >= self.running_max + self.queued_max {
            return Err(ErrorKind::QueueFull.error(format!(
                "these credentials have reached query.running_per_caller ({}) and \
                 query.queued_per_caller ({}); retry when one of their queries has ended",
                self.running_max, self.queued_max
            )));
        }
        queries.entries.push(Arc::clone(&entry));
        entry.control.query_id.get_or_init(|| entry.id.clone());
        self.admitted.fetch_add(1, Relaxed);
        Ok(Ticket {
            entry,
            callers: self.callers.clone(),
            caller_id: caller_id.to_owned(),
            turns: Arc::clone(&queries.turns),
            turn: None,
            timer: JoinSet::new(),
        })
    }

    /// A caller's queries, oldest first.
    pub(crate) fn list(&self, caller_id: &str) -> Vec<Arc<Entry>> {
        self.callers.lock().get(caller_id).map(|it| it.entries.clone()).unwrap_or_default()
    }

    /// The queries of all callers.
    pub(crate) fn all(&self) -> Vec<Arc<Entry>> {
        self.callers.lock().values().flat_map(|queries| queries.entries.clone()).collect()
    }

    /// The totals over all callers.
    pub(crate) fn counts(&self) -> Counts {
        let callers = self.callers.lock();
        let entries = || callers.values().flat_map(|queries| &queries.entries);
        let running = entries().filter(|entry| entry.is_running.load(Relaxed)).count();
        let queued = entries().count() - running;
        Counts { admitted: self.admitted.load(Relaxed), running, queued }
    }
}

/// A query's place in the list and, once it runs, its turn. Dropping it frees both.
pub(super) struct Ticket {
    pub(super) entry: Arc<Entry>,
    callers: Callers,
    caller_id: String,
    turns: Arc<Semaphore>,
    turn: Option<OwnedSemaphorePermit>,
    /// A set aborts its task when it is dropped.
    timer: JoinSet<()>,
}

impl Ticket {
    /// Waits for at most `timeout`, and then lets the query run for as long again.
    pub(super) async fn wait_for_turn(&mut self, timers: &Handle, timeout: Duration) -> Result<()> {
        let limit = duration_text(timeout);
        let turn = tokio::time::timeout(timeout, Arc::clone(&self.turns).acquire_owned());
        let turn = tokio::select! {
            biased;
            reason = self.entry.control.stopped() => return Err(reason),
            turn = turn => turn,
        };
        let Ok(Ok(turn)) = turn else {
            return Err(ErrorKind::QueueFull.error(format!(
                "the query waited for query.timeout ({limit}) behind other queries of these \
                 credentials; retry later, or raise query.running_per_caller"
            )));
        };
        self.turn = Some(turn);
        self.entry.is_running.store(true, Relaxed);
        let control = Arc::clone(&self.entry.control);
        let expiry = async move {
            tokio::time::sleep(timeout).await;
            let problem = format!("the query ran for longer than query.timeout ({limit})");
            control.stop(super::query::too_large(&problem));
        };
        self.timer.spawn_on(expiry, timers);
        Ok(())
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut callers = self.callers.lock();
        let Some(queries) = callers.get_mut(&self.caller_id) else { return };
        queries.entries.retain(|entry| !Arc::ptr_eq(entry, &self.entry));
        if queries.entries.is_empty() {
            callers.remove(&self.caller_id);
        }
    }
}
