//! The simulated backend. All rings of a `SimulatedWorld` run on one thread, with a network, disks
//! and a clock that are driven by a seed. The same seed gives the same events in the same order.
//!
//! The world turns its reactors until all are idle, then advances the clock to the next event.
//! `network` and `disk` model delays and faults, `host` models processes and their clocks, and
//! `trace` records the events.

mod backend;
mod condition;
mod disk;
mod host;
mod network;
mod stream;
mod trace;

pub(crate) use backend::SimulatedEndpoint;
pub use condition::{LinkCondition, NetworkCondition};
pub(crate) use disk::DiskId;
pub use disk::{DiskCondition, DiskEvents};
pub use host::{ClockSkew, SimulatedHost};
pub use trace::TraceEvent;

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use nilas_base::{Clock, Monotonic, Rng, UnixMillis};

use crate::io::doorbell::Doorbell;
use crate::runtime::reactor::Reactor;
use crate::runtime::reactor::turn::Wait;
use backend::SimulatedRing;
use disk::Disks;
use network::Network;

/// Limit on the rounds of all reactors at one simulated instant. Exceeding it means that tasks wake
/// each other forever.
const ROUNDS_MAX: usize = 5_000;
/// 2025-01-01 00:00 UTC, where simulated time begins.
const START: UnixMillis = UnixMillis(1_735_689_600_000);

/// A simulated network, disks and clock, with the reactors that use them.
pub struct SimulatedWorld {
    network: Rc<RefCell<Network>>,
    disks: Rc<RefCell<Disks>>,
    clock: Clock,
    reactors: RefCell<Vec<Rc<Member>>>,
    hosts: RefCell<Vec<SimulatedHost>>,
    /// Chooses the order in which reactors turn.
    rng: RefCell<Rng>,
}

/// A reactor, and the number of its ring.
struct Member {
    ring: usize,
    reactor: Reactor,
    host: Option<SimulatedHost>,
    /// For a reactor on a host: its earliest timer after its last turn, in world time.
    deadline: Cell<Option<Monotonic>>,
}

impl Member {
    fn needs_turn(&self, network: &Network, now: Monotonic) -> bool {
        let Some(host) = &self.host else { return true };
        !host.is_paused()
            && (!self.reactor.is_asleep()
                || network.has_ready(self.ring)
                || self.deadline.get().is_some_and(|deadline| deadline <= now))
    }

    /// Returns whether the reactor had work.
    fn turn(&self) -> bool {
        let is_idle = self.reactor.turn(Wait::No).is_idle();
        let Some(host) = &self.host else { return !is_idle };
        if is_idle {
            self.deadline.set(self.reactor.next_deadline().map(|at| host.to_world_time(at)));
            self.reactor.mark_asleep();
        }
        !is_idle || !self.reactor.is_asleep()
    }

    fn next_deadline(&self) -> Option<Monotonic> {
        match &self.host {
            None => self.reactor.next_deadline(),
            Some(host) => self.deadline.get().filter(|_| !host.is_paused()),
        }
    }
}

impl SimulatedWorld {
    /// Creates a world without reactors.
    pub fn new(seed: u64) -> SimulatedWorld {
        let clock = Clock::simulated(START);
        let mut rng = Rng::from_seed(seed);
        let network = Network::new(Rng::from_seed(rng.next_u64()), clock.clone());
        SimulatedWorld {
            network: Rc::new(RefCell::new(network)),
            disks: Rc::new(RefCell::new(Disks::new(seed, clock.clone()))),
            clock,
            reactors: RefCell::default(),
            hosts: RefCell::default(),
            rng: RefCell::new(rng),
        }
    }

    pub fn clock(&self) -> Clock {
        self.clock.clone()
    }

    /// Adds a shard to this world.
    pub fn reactor(&self) -> Reactor {
        self.add_reactor(None)
    }

    fn add_reactor(&self, host: Option<&SimulatedHost>) -> Reactor {
        let ring = SimulatedRing::new(&self.network, &self.disks, host.map(SimulatedHost::ip));
        let number = ring.number();
        let clock = host.map_or_else(|| self.clock(), SimulatedHost::clock);
        let reactor = Reactor::new(Box::new(ring), clock);
        let (host, deadline) = (host.cloned(), Cell::new(Some(self.clock.now())));
        let member = Member { ring: number, reactor: reactor.clone(), host, deadline };
        self.reactors.borrow_mut().push(Rc::new(member));
        reactor
    }

    /// Stops a shard immediately, as `kill -9` does: its tasks are dropped, its sockets are closed,
    /// and its writes in flight may be partly applied. To simulate a power cut, also call
    /// [`SimulatedWorld::crash_disk`] afterwards. Clones of the reactor are no longer turned.
    pub fn remove_reactor(&self, reactor: &Reactor) {
        let mut reactors = self.reactors.borrow_mut();
        let place = reactors.iter().position(|member| member.reactor.is(reactor));
        let member = reactors.remove(place.expect("a reactor of this world, removed once"));
        // Release the borrow first, because destructors of the reactor's tasks may call the world.
        drop(reactors);
        member.reactor.close();
        self.network.borrow_mut().remove_ring(member.ring);
    }

    /// Sets the network's delays and faults from now on.
    pub fn set_network(&self, condition: NetworkCondition) {
        self.network.borrow_mut().condition = condition;
    }

    /// From now on, sends of at least `bytes_min` may use zero copy. They are released late and in
    /// any order.
    pub fn send_without_copy(&self, bytes_min: usize) {
        self.network.borrow_mut().zero_copy_bytes_min = Some(bytes_min);
    }

    /// Skips `duration`, as if the machine had been suspended. Nothing runs in between, and
    /// everything that became due is due at the end.
    pub fn leap(&self, duration: Duration) {
        self.settle();
        self.advance_to(self.clock.now().after(duration));
    }

    /// Turns all reactors until they are idle, then advances the clock to the next event. Returns
    /// false if no event is pending.
    pub fn step(&self) -> bool {
        self.settle();
        self.next_event().is_some_and(|next| {
            self.advance_to(next);
            true
        })
    }

    /// Runs the world for `duration`.
    pub fn run_for(&self, duration: Duration) {
        let end = self.clock.now().after(duration);
        self.settle();
        while let Some(next) = self.next_event().filter(|&next| next <= end) {
            self.advance_to(next);
            self.settle();
        }
        self.advance_to(end);
        self.settle();
    }

    /// Runs the world until `future` completes, and returns its output. Panics if the future is
    /// waiting and no event is pending.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        let waker = Waker::from(Arc::clone(&woken));
        let mut future = pin!(future);
        loop {
            if woken.0.swap(false, Ordering::Relaxed) {
                let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
                if let Poll::Ready(output) = polled {
                    return output;
                }
            } else if !self.turn_all() {
                let next = self.next_event();
                self.advance_to(next.expect("something happens while a future waits"));
            }
        }
    }

    /// Adds a custom event to the trace.
    pub fn note(&self, what: &'static str, number: u64) {
        self.network.borrow_mut().trace.note(what, number, 0);
    }

    /// A hash of all events so far: the same for the same seed and the same tasks.
    pub fn trace_hash(&self) -> u64 {
        self.network.borrow().trace.hash()
    }

    /// Records events from now on, for [`SimulatedWorld::trace`].
    pub fn keep_trace(&self) {
        self.network.borrow_mut().trace.keep();
    }

    /// The events recorded so far.
    pub fn trace(&self) -> Vec<TraceEvent> {
        self.network.borrow().trace.events().to_vec()
    }

    fn settle(&self) {
        for _ in 0..ROUNDS_MAX {
            if !self.turn_all() {
                return;
            }
        }
        panic!("tasks wake each other for ever at {:?}", self.clock.now());
    }

    /// Turns each reactor once, in a seeded order. Returns whether any had work.
    fn turn_all(&self) -> bool {
        let mut reactors: Vec<Rc<Member>> = {
            let (network, now) = (self.network.borrow(), self.clock.now());
            let all = self.reactors.borrow();
            all.iter().filter(|member| member.needs_turn(&network, now)).cloned().collect()
        };
        let mut busy = false;
        while !reactors.is_empty() {
            let next = self.rng.borrow_mut().below(reactors.len() as u64) as usize;
            busy |= reactors.swap_remove(next).turn();
        }
        // Only packets sent without a delay can be due here.
        let mut network = self.network.borrow_mut();
        busy |= network.next_event().is_some_and(|at| at <= self.clock.now());
        network.process_due();
        busy
    }

    fn next_event(&self) -> Option<Monotonic> {
        let reactors = self.reactors.borrow();
        let timers = reactors.iter().filter_map(|member| member.next_deadline()).min();
        let network = self.network.borrow().next_event();
        let disks = self.disks.borrow().next_event();
        timers.into_iter().chain(network).chain(disks).min()
    }

    fn advance_to(&self, time: Monotonic) {
        let time = time.max(self.clock.now());
        self.clock.advance_to(time);
        self.hosts.borrow().iter().for_each(|host| host.follow(time));
        let mut network = self.network.borrow_mut();
        network.process_due();
        self.disks.borrow_mut().process_due(&mut network);
    }
}

impl Drop for SimulatedWorld {
    fn drop(&mut self) {
        let reactors = self.reactors.take();
        reactors.iter().for_each(|member| member.reactor.close());
    }
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Simulated shards never sleep, because the world turns them, so they need no real doorbell.
fn silent_doorbell() -> Doorbell {
    Doorbell::unattached()
}
