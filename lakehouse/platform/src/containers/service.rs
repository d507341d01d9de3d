//! Gives each request of one container a replica. With a ready replica, that takes one lock and no other task.
//! Otherwise the request joins a queue, from which the controller serves or refuses it.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nilas_launcher::Handle;
use tokio::net::TcpStream;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, timeout};

use super::fleet::{Fleet, Mode, Phase, Replica, settings};
use super::metrics::Counters;
use crate::containers::gateway::Pool;
use crate::shared::registry::Revision;

const WAITING_MAX: usize = 1000;
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Replicas that start together become ready a little apart. For this long, the first takes only its share of a burst.
const SHARING_TIME_MAX: Duration = Duration::from_secs(1);

/// Why a request gets no replica.
#[derive(Clone, Debug)]
pub(crate) enum Refusal {
    /// No such container is deployed.
    Unknown,
    /// It is paused or overloaded. The message is for the client.
    Unavailable(String),
    /// Its replicas exit or stay unhealthy. The log has the cause.
    Failed,
}

impl Refusal {
    pub(super) fn closing() -> Refusal {
        Refusal::Unavailable("this process does not run the containers now; try again".into())
    }
}

/// The way to a running replica.
pub(super) struct Endpoint {
    pub handle: Handle,
    pub port: u16,
    pub pool: Arc<Pool>,
}

pub(super) struct Service {
    pub name: String,
    state: Mutex<State>,
    /// Wakes the controller.
    pub needs_control: Notify,
    /// Wakes the tasks of the replicas.
    pub controlled: watch::Sender<()>,
}

pub(super) struct State {
    pub fleet: Fleet,
    pub counters: Counters,
    /// By ticket, which is the order of arrival.
    waiting: BTreeMap<u64, oneshot::Sender<Result<Lease, Refusal>>>,
    tickets: u64,
    /// The highest demand since the controller last looked, so that it misses no short request.
    demand_max: usize,
}

impl State {
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    fn demand(&self) -> usize {
        self.fleet.in_flight() + self.waiting.len()
    }

    pub(crate) fn take_demand_max(&mut self) -> usize {
        let current = self.demand();
        std::mem::replace(&mut self.demand_max, current)
    }
}

enum Admission {
    Leased(Lease),
    Waiting(Ticket),
}

impl Service {
    pub(crate) fn new(revision: &Arc<Revision>) -> Service {
        let state = State {
            fleet: Fleet::new(revision),
            counters: Counters::default(),
            waiting: BTreeMap::new(),
            tickets: 0,
            demand_max: 0,
        };
        Service {
            name: revision.name.clone(),
            state: Mutex::new(state),
            needs_control: Notify::new(),
            controlled: watch::Sender::new(()),
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the fleet, and has the controller draw the consequences.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Fleet)) {
        change(&mut self.state().fleet);
        self.needs_control.notify_one();
    }

    pub(crate) async fn acquire(self: &Arc<Self>, session: Option<&str>) -> Result<Lease, Refusal> {
        let result = match self.admit(session) {
            Ok(Admission::Leased(lease)) => Ok(lease),
            Ok(Admission::Waiting(mut ticket)) => {
                match timeout(WAIT_MAX, &mut ticket.reply).await {
                    Ok(Ok(result)) => result,
                    _ => Err(self.explain_timeout()),
                }
            }
            Err(refusal) => Err(refusal),
        };
        result.inspect_err(|_| self.state().counters.refusals += 1)
    }

    fn admit(self: &Arc<Self>, session: Option<&str>) -> Result<Admission, Refusal> {
        let state = &mut *self.state();
        self.check_mode(&state.fleet)?;
        if state.waiting.len() >= WAITING_MAX {
            let message =
                format!("{WAITING_MAX} requests are waiting for {}; try again", self.name);
            return Err(Refusal::Unavailable(message));
        }
        let demand = state.demand() + 1;
        state.demand_max = state.demand_max.max(demand);
        if state.fleet.replicas_for(demand) > state.fleet.wanted {
            self.needs_control.notify_one();
        }
        if let Some(id) = session
            && let Some(replica) = state.fleet.choose_again(id)
        {
            return Ok(Admission::Leased(self.lease(replica)));
        }
        if state.waiting.is_empty()
            && let Some(replica) = state.fleet.choose()
        {
            return Ok(Admission::Leased(self.lease(replica)));
        }
        let (sender, reply) = oneshot::channel();
        state.tickets += 1;
        state.waiting.insert(state.tickets, sender);
        self.needs_control.notify_one();
        Ok(Admission::Waiting(Ticket { service: Arc::clone(self), number: state.tickets, reply }))
    }

    fn check_mode(&self, fleet: &Fleet) -> Result<(), Refusal> {
        let name = &self.name;
        match fleet.mode {
            Mode::Active => Ok(()),
            Mode::Paused => {
                Err(Refusal::Unavailable(format!("{name} is paused; run `nilas resume {name}`")))
            }
            Mode::Undeployed => Err(Refusal::Unknown),
            Mode::Closing => Err(Refusal::closing()),
        }
    }

    fn lease(self: &Arc<Self>, replica: &mut Replica) -> Lease {
        replica.in_flight += 1;
        Lease {
            service: Arc::clone(self),
            replica: replica.number,
            session: settings(&replica.revision).session_affinity.then(|| replica.id.clone()),
            endpoint: replica.endpoint.clone().expect("a ready replica has been started"),
            revision: Arc::clone(&replica.revision),
        }
    }

    /// Gives the waiting requests to ready replicas, or refuses them if none is to be expected.
    pub(crate) fn serve_waiting(self: &Arc<Self>, state: &mut State, now: Instant) {
        let fleet = &state.fleet;
        let has_prospect = !fleet.latest.is_backing_off(now)
            || fleet.previous.as_ref().is_some_and(|it| !it.is_backing_off(now))
            || fleet.replicas.iter().any(|it| it.phase.is_active());
        let failure = (!has_prospect).then_some(Refusal::Failed);
        let refusal = self.check_mode(fleet).err().or(failure);
        let sharers = fleet.count(Phase::Ready) + fleet.count(Phase::Starting);
        let share = state.demand().div_ceil(sharers.max(1));
        let has_room =
            |it: &Replica| it.in_flight < share || now - it.phase_since >= SHARING_TIME_MAX;
        while let Some(first) = state.waiting.first_entry() {
            let result = match (&refusal, state.fleet.choose()) {
                (Some(refusal), _) => Err(refusal.clone()),
                (None, Some(replica)) if has_room(replica) => Ok(self.lease(replica)),
                (None, _) => return,
            };
            // Dropping a lease here would deadlock. It cannot happen, as a ticket takes the lock before it closes `reply`.
            let _ = first.remove().send(result);
        }
    }

    fn explain_timeout(&self) -> Refusal {
        let fleet = &self.state().fleet;
        if fleet.replicas.iter().any(|it| it.problem.is_some()) {
            return Refusal::Failed;
        }
        let reason = match fleet.count(Phase::Queued) {
            0 => "is still starting",
            _ => "waits for room within platform.memory_max and platform.cpu_max",
        };
        Refusal::Unavailable(format!("{} {reason}; try again", self.name))
    }
}

/// A request's place in the queue, until it is dropped.
struct Ticket {
    service: Arc<Service>,
    number: u64,
    reply: oneshot::Receiver<Result<Lease, Refusal>>,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.service.state().waiting.remove(&self.number);
    }
}

/// Counts as one request in flight on a replica, until it is dropped.
pub(crate) struct Lease {
    service: Arc<Service>,
    replica: u64,
    session: Option<String>,
    endpoint: Arc<Endpoint>,
    revision: Arc<Revision>,
}

impl Lease {
    /// Opens a new connection to the replica.
    pub(crate) async fn connect(&self) -> io::Result<TcpStream> {
        self.endpoint.handle.connect(self.endpoint.port).await
    }

    /// The replica's idle connections.
    pub(crate) fn pool(&self) -> &Arc<Pool> {
        &self.endpoint.pool
    }

    /// The replica's ID, if the client is to come back to it.
    pub(crate) fn session(&self) -> Option<&str> {
        self.session.as_deref()
    }

    /// The newest revision that the replica serves.
    pub(crate) fn revision(&self) -> &Revision {
        &self.revision
    }

    /// Keeps requests from the replica until it passes a health check.
    pub(crate) fn report_unreachable(&self) {
        self.service.update(|fleet| fleet.mark_unhealthy(self.replica, Instant::now()));
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let state = &mut *self.service.state();
        let Some(replica) = state.fleet.find(self.replica) else { return };
        replica.in_flight -= 1;
        replica.session_used_at = self.session.is_some().then(Instant::now);
        if replica.phase != Phase::Ready || !state.waiting.is_empty() {
            self.service.needs_control.notify_one();
        }
    }
}
