//! What the leader knows about one database, and who may use its server when.
//!
//! The phases go round: asleep, starting, running, stopping. Only the step out of `Asleep` spawns a task, and only the
//! end of that task returns there, so a process never has two servers for a database. A sleeping one has no task.
//!
//! Users hold an [`Awake`]. It is handed out under the same lock as an idle server is chosen to stop, so a client either
//! prevents the stop or waits for the next start.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::activity::Activity;
use super::lifecycle::Lifecycle;
use super::roles;
use super::server::{Server, Source};
use crate::databases::Databases;
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::record::Record;

/// Waiting and connected, so that one database cannot take the whole port.
const CLIENTS_MAX: usize = 1000;
/// For this long, clients get the error of a failed start without another attempt.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    #[default]
    Asleep,
    Starting,
    Running,
    Stopping,
}

#[derive(Default)]
pub(crate) struct State {
    pub phase: Phase,
    /// Present from when Postgres accepts connections until it has stopped.
    pub instance: Option<Arc<Instance>>,
    /// The users whose roles the instance has.
    pub users: BTreeSet<String>,
    /// Left by a server that has gone to sleep, for the next one.
    pub(super) checked_roles: Option<roles::Checked>,
    /// Why the last start or server failed. A successful start clears it.
    pub error: Option<ApiError>,
    pub start_failed_at: Option<Instant>,
    pub starts_succeeded: u64,
    pub starts_failed: u64,
    /// Whether an [`Exclusive`] exists.
    pub is_reserved: bool,
    /// Ends the current task.
    stop: CancellationToken,
}

/// A started server.
pub(crate) struct Instance {
    pub server: Server,
    pub usage: watch::Sender<Usage>,
    pub(super) activity: Activity,
}

#[derive(Clone, Copy)]
pub(crate) struct Usage {
    /// The number of [`Awake`]s.
    pub holders: usize,
    /// The end of the start, or the last request of a session that has ended.
    pub used_at: Instant,
}

pub(crate) struct Slot {
    pub state: watch::Sender<State>,
    places: Semaphore,
}

impl Default for Slot {
    fn default() -> Slot {
        Slot { state: watch::Sender::default(), places: Semaphore::new(CLIENTS_MAX) }
    }
}

impl Slot {
    /// Counts a client until the result is dropped.
    pub(crate) fn admit(&self) -> Result<SemaphorePermit<'_>> {
        self.places.try_acquire().map_err(|_| {
            let message = format!("the database has {CLIENTS_MAX} clients already; use a pool");
            ErrorKind::QueueFull.error(message)
        })
    }

    pub(crate) fn clients(&self) -> usize {
        CLIENTS_MAX - self.places.available_permits()
    }

    pub(crate) fn instance(&self) -> Option<Arc<Instance>> {
        self.state.borrow().instance.clone()
    }

    /// Like [`Self::instance`], but it waits for a start that is in progress.
    pub(crate) async fn started_instance(&self) -> Option<Arc<Instance>> {
        self.until(|state| state.instance.is_some() || state.phase != Phase::Starting).await;
        self.instance()
    }

    pub(crate) async fn until(&self, condition: impl FnMut(&State) -> bool) {
        let _ = self.state.subscribe().wait_for(condition).await;
    }

    /// Waits until [`Self::wake`] no longer returns that server.
    pub(crate) async fn until_stopping(&self, awake: &Awake) {
        let is_same = |instance: &Arc<Instance>| Arc::ptr_eq(instance, &awake.instance);
        self.until(|it| it.phase != Phase::Running || !it.instance.as_ref().is_some_and(is_same))
            .await;
    }

    /// Starts the server if necessary, and waits until it runs and has the role of `user`.
    pub(crate) async fn wake(
        self: &Arc<Self>,
        databases: &Arc<Databases>,
        record: &Record,
        user: Option<&str>,
    ) -> Result<Awake> {
        let arrived_at = Instant::now();
        let mut changes = self.state.subscribe();
        loop {
            let mut outcome = None;
            self.state.send_if_modified(|state| {
                let phase = state.phase;
                let has_failed =
                    state.start_failed_at.is_some_and(|at| arrived_at < at + RETRY_PAUSE);
                outcome = match phase {
                    _ if state.is_reserved => None,
                    _ if has_failed => Some(Err(state.failure())),
                    Phase::Running if user.is_none_or(|it| state.users.contains(it)) => {
                        state.keep_awake().map(Ok)
                    }
                    Phase::Asleep => self.start_latest(state, databases, record).err().map(Err),
                    _ => None,
                };
                state.phase != phase
            });
            if let Some(outcome) = outcome {
                return outcome;
            }
            let _ = changes.changed().await;
        }
    }

    /// The database may have been recovered or deleted while the caller waited.
    fn start_latest(
        self: &Arc<Self>,
        state: &mut State,
        databases: &Arc<Databases>,
        record: &Record,
    ) -> Result<()> {
        let latest = super::find(databases, &record.name)?;
        if latest.record.database().id != record.database().id {
            return Err(super::unknown(&record.name));
        }
        self.start(state, databases, latest.record.clone(), Source::Existing)
    }

    fn start(
        self: &Arc<Self>,
        state: &mut State,
        databases: &Arc<Databases>,
        record: Record,
        source: Source,
    ) -> Result<()> {
        assert_eq!(state.phase, Phase::Asleep, "a database has one server at a time");
        let stop = databases.term()?.child_token();
        state.stop = stop.clone();
        state.phase = Phase::Starting;
        let (databases, slot) = (Arc::clone(databases), Arc::clone(self));
        tokio::spawn(async move { Lifecycle { databases, slot, record, stop }.run(source).await });
        Ok(())
    }
}

impl State {
    /// Returns `None` unless the server is running.
    pub(crate) fn keep_awake(&self) -> Option<Awake> {
        let instance = self.instance.clone().filter(|_| self.phase == Phase::Running)?;
        instance.usage.send_modify(|usage| usage.holders += 1);
        Some(Awake { instance, used_at: None })
    }

    /// A start without an error was interrupted by the end of the term.
    fn failure(&self) -> ApiError {
        self.error.clone().unwrap_or_else(super::not_leading)
    }
}

/// Keeps a server from going to sleep. A crash, an [`Exclusive`] or the end of the term still stops it.
pub(crate) struct Awake {
    instance: Arc<Instance>,
    /// If set, the server stays awake for its idle time from then on.
    pub(super) used_at: Option<Instant>,
}

impl Awake {
    pub(super) fn activity(&self) -> &Activity {
        &self.instance.activity
    }

    pub(crate) fn server(&self) -> &Server {
        &self.instance.server
    }
}

impl Drop for Awake {
    fn drop(&mut self) {
        self.instance.usage.send_modify(|usage| {
            usage.holders -= 1;
            usage.used_at = usage.used_at.max(self.used_at.unwrap_or(usage.used_at));
        });
    }
}

/// The sole right to start and stop a database. Clients wait until it is dropped.
pub(crate) struct Exclusive {
    databases: Arc<Databases>,
    slot: Arc<Slot>,
}

/// Stops the server, which ends its sessions.
pub(crate) async fn exclusive(databases: &Arc<Databases>, record: &Record) -> Result<Exclusive> {
    let slot = databases.slot(record);
    if !slot.state.send_if_modified(|state| !std::mem::replace(&mut state.is_reserved, true)) {
        return Err(ErrorKind::Conflict.error(format!(
            "the database {} is being created, recovered or deleted; wait until that has ended",
            record.name
        )));
    }
    let exclusive = Exclusive { databases: Arc::clone(databases), slot };
    exclusive.stop().await;
    Ok(exclusive)
}

impl Exclusive {
    pub(crate) async fn stop(&self) {
        self.slot.state.borrow().stop.cancel();
        self.slot.until(|state| state.phase == Phase::Asleep).await;
    }

    pub(crate) fn has_stopped_cleanly(&self) -> bool {
        self.slot.state.borrow().error.is_none()
    }

    /// Starts a new server, and waits until it runs.
    pub(crate) async fn start(&self, record: Record, source: Source) -> Result<Awake> {
        self.stop().await;
        let (slot, mut started) = (&self.slot, Ok(()));
        slot.state
            .send_modify(|state| started = slot.start(state, &self.databases, record, source));
        started?;
        slot.until(|state| matches!(state.phase, Phase::Running | Phase::Asleep)).await;
        let state = slot.state.borrow();
        state.keep_awake().ok_or_else(|| state.failure())
    }
}

impl Drop for Exclusive {
    fn drop(&mut self) {
        self.slot.state.send_modify(|state| state.is_reserved = false);
    }
}
