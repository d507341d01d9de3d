//! The event loop of a shard. Each turn runs tasks, fires timers and reaps completions. An idle shard spins briefly,
//! then sleeps in the ring. It sets the doorbell's sleeping flag before its last check for work, so a wake-up between
//! that check and the sleep is not lost.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use nilas_base::Monotonic;

use super::Reactor;
use crate::ring::{Completion, Outcome, RingBody, RingWait};
use crate::runtime::inbox::Reaction;
use crate::runtime::operation::Delivery;

/// The most tasks that one turn runs. The rest run after the ring has been polled again.
const TASKS_PER_TURN_MAX: usize = 256;
/// How long a shard spins before it sleeps, if the last spin found work. A wake-up from sleep costs 27–41 µs and a
/// system call, and one from a spin 0.3 µs.
const SPIN_MAX: Duration = Duration::from_micros(20);
/// How long it spins if the last spin found no work.
const SPIN_MIN: Duration = Duration::from_micros(10);
/// After this many consecutive spins without work, the shard stops spinning until one of its sleeps is short.
const FRUITLESS_SPINS_MAX: u32 = 8;
/// Checks for work between two reads of the clock.
const CHECKS_PER_CLOCK_READ: u32 = 16;
/// The most turns, of up to 20 ms each, that a closing reactor waits for cancelled operations.
const CLOSE_TURNS_MAX: usize = 500;
const CLOSE_TURN: Duration = Duration::from_millis(20);

/// Whether a turn may sleep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Never sleeps.
    No,
    /// Sleeps until something happens, if there is nothing to do.
    UntilEvent,
}

/// The work that one turn did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Turn {
    /// Task runs.
    pub tasks: usize,
    /// Timers that have fired.
    pub timers: usize,
    /// Completions that the ring gave.
    pub completions: usize,
    /// Hooks that found work.
    pub hooks: usize,
}

impl Turn {
    /// Whether nothing was done.
    pub fn is_idle(&self) -> bool {
        *self == Turn::default()
    }
}

/// The number of consecutive spins that found no work.
#[derive(Clone, Copy, Default)]
pub(crate) struct Spin {
    fruitless: u32,
}

impl Reactor {
    /// Runs one turn: hooks, ready tasks and timers, then the ring's submissions and completions. Tasks that the timers
    /// and completions wake run in the next turn.
    pub fn turn(&self, wait: Wait) -> Turn {
        self.turn_unless(wait, &|| false)
    }

    /// Runs turns until `stop` is set. The thread that sets it must ring the doorbell afterwards. Not for simulated
    /// shards, which their world drives.
    pub fn run(&self, stop: &AtomicBool) {
        self.assert_real();
        let stopped = || stop.load(Ordering::Acquire);
        while !stopped() {
            if self.turn(Wait::No).is_idle() && !self.spin() {
                let asleep = self.0.clock.now();
                self.turn_unless(Wait::UntilEvent, &stopped);
                self.learn_from_sleep(asleep);
            }
        }
    }

    /// Runs turns until `future` completes, and returns its output. Simulated shards use `SimulatedWorld::block_on`
    /// instead.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.assert_real();
        let woken = Arc::new(Woken { flag: AtomicBool::new(true), doorbell: self.doorbell() });
        let waker = Waker::from(Arc::clone(&woken));
        let mut future = pin!(future);
        loop {
            if woken.flag.swap(false, Ordering::AcqRel)
                && let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker))
            {
                return output;
            }
            self.turn_unless(Wait::UntilEvent, &|| woken.flag.load(Ordering::Acquire));
        }
    }

    /// Drops all tasks, cancels the operations in flight and waits for them. Call it when the shard stops: tasks hold
    /// handles to the reactor, so the reference cycle would otherwise leak both.
    pub fn close(&self) {
        self.0.closing.set(true);
        self.0.executor.close();
        let hooks = std::mem::take(&mut *self.0.hooks.borrow_mut());
        drop(hooks);
        let tokens: Vec<_> = self.0.operations.borrow().in_flight().collect();
        tokens.into_iter().for_each(|token| self.cancel(token));
        for _ in 0..CLOSE_TURNS_MAX {
            if self.0.operations.borrow().in_flight().next().is_none() {
                return;
            }
            self.turn_ring(RingWait::UpTo(Some(CLOSE_TURN)));
        }
    }

    fn assert_real(&self) {
        assert!(
            self.ring_body() != RingBody::Simulated,
            "a simulated shard is turned by its world"
        );
    }

    fn turn_unless(&self, wait: Wait, interrupted: &dyn Fn() -> bool) -> Turn {
        self.0.turn_time.set(self.0.clock.now());
        let mut turn = Turn {
            hooks: self.run_hooks(),
            tasks: self.0.executor.run(TASKS_PER_TURN_MAX),
            timers: self.fire_timers(),
            completions: 0,
        };
        self.feed_starved();
        let has_work = || self.0.executor.has_ready() || self.0.pacer.has_waiters();
        let ring_wait = if wait == Wait::No || has_work() {
            RingWait::No
        } else {
            self.fall_asleep(interrupted)
        };
        turn.completions = self.turn_ring(ring_wait);
        self.0.doorbell.wake_up();
        // After the completions, so that the requests which they wake run first.
        self.0.pacer.next_turn();
        turn
    }

    /// Sets the sleeping flag, checks for work once more, and returns how long to sleep.
    fn fall_asleep(&self, interrupted: &dyn Fn() -> bool) -> RingWait {
        self.0.doorbell.fall_asleep();
        if interrupted() || self.run_hooks() > 0 || self.0.executor.has_ready() {
            return RingWait::No;
        }
        let deadline = self.0.timers.borrow().next_deadline();
        RingWait::UpTo(deadline.map(|deadline| deadline.since(self.0.clock.now())))
    }

    fn turn_ring(&self, wait: RingWait) -> usize {
        let mut completions = self.0.completions.take();
        let turned = self.0.ring.borrow_mut().turn(wait, &mut completions);
        turned.expect("the kernel takes turns on a ring that it has made");
        let count = completions.len();
        if count > 0 {
            completions.drain(..).for_each(|completion| self.dispatch(completion));
        }
        self.0.completions.set(completions);
        count
    }

    fn dispatch(&self, completion: Completion) {
        let more = completion.more;
        let delivery = self.0.operations.borrow_mut().complete(completion);
        let (reaction, waker) = match delivery {
            Delivery::Wake(waker) => (Reaction::None, waker),
            Delivery::Drop(outcome, keeper) => {
                drop(outcome);
                drop(keeper);
                (Reaction::None, None)
            }
            Delivery::Socket(core, Outcome::Head(result)) => {
                let scarce = self.0.ring.borrow().head_buffers_are_scarce();
                let result = result.map(|it| if scarce { self.copy_to_backlog(it) } else { it });
                let (reaction, waker) = core.heads.deliver(result, more);
                if scarce {
                    self.limit_backlog();
                }
                if reaction == Reaction::Starved {
                    self.0.starved.borrow_mut().push_back(Rc::downgrade(&core));
                }
                (reaction, waker)
            }
            Delivery::Listener(core, Outcome::Accepted(result)) => {
                core.connections.deliver(result, more)
            }
            Delivery::Socket(_, other) | Delivery::Listener(_, other) => {
                unreachable!("not an outcome of a repeating operation: {other:?}")
            }
        };
        if let Reaction::Cancel(token) = reaction {
            self.cancel(token);
        }
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Restarts the receives of as many starved sockets as there are free buffers.
    fn feed_starved(&self) {
        if self.0.starved.borrow().is_empty() {
            return;
        }
        for _ in 0..self.0.ring.borrow().free_head_buffers() {
            let Some(core) = self.0.starved.borrow_mut().pop_front() else { return };
            if let Some(waker) = core.upgrade().and_then(|core| core.heads.feed()) {
                waker.wake();
            }
        }
    }

    fn run_hooks(&self) -> usize {
        let hooks = Rc::clone(&self.0.hooks.borrow());
        hooks.iter().filter(|hook| hook()).count()
    }

    fn fire_timers(&self) -> usize {
        let now = self.turn_time();
        let mut count = 0;
        loop {
            let Some(waker) = self.0.timers.borrow_mut().fire(now) else { return count };
            waker.wake();
            count += 1;
        }
    }

    /// Spins briefly, and returns whether there is work.
    fn spin(&self) -> bool {
        let Spin { fruitless } = self.0.spin.get();
        if fruitless >= FRUITLESS_SPINS_MAX {
            return false;
        }
        let longest = if fruitless == 0 { SPIN_MAX } else { SPIN_MIN };
        let begin = self.0.clock.now();
        let end = begin.after(longest);
        let deadline = self.0.timers.borrow().next_deadline();
        let found = loop {
            if (0..CHECKS_PER_CLOCK_READ).any(|_| self.check_for_work()) {
                break true;
            }
            let now = self.0.clock.now();
            if deadline.is_some_and(|deadline| now >= deadline) {
                break true;
            }
            if now >= end {
                break false;
            }
        };
        self.0.spin.set(Spin { fruitless: if found { 0 } else { fruitless + 1 } });
        found
    }

    fn check_for_work(&self) -> bool {
        std::hint::spin_loop();
        self.0.executor.has_ready()
            || self.0.ring.borrow_mut().has_completions()
            || self.run_hooks() > 0
    }

    /// Enables spinning again after a sleep so short that a spin would have been cheaper.
    fn learn_from_sleep(&self, asleep: Monotonic) {
        if self.0.clock.now().since(asleep) < SPIN_MAX {
            self.0.spin.set(Spin::default());
        }
    }

    /// Marks a simulated shard as asleep, until its doorbell rings or one of its tasks is woken.
    pub(crate) fn mark_asleep(&self) {
        self.0.doorbell.fall_asleep();
    }

    /// Whether nothing has woken it since [`Reactor::mark_asleep`].
    pub(crate) fn is_asleep(&self) -> bool {
        self.0.doorbell.is_asleep() && !self.0.executor.has_ready()
    }

    /// When the earliest timer fires.
    pub(crate) fn next_deadline(&self) -> Option<Monotonic> {
        self.0.timers.borrow().next_deadline()
    }
}

struct Woken {
    flag: AtomicBool,
    doorbell: crate::io::doorbell::Doorbell,
}

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.flag.store(true, Ordering::Release);
        self.doorbell.ring();
    }
}
