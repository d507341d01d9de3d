//! Gives a shard's uploads to one bucket their turns: those that somebody waits for first, then the oldest. While the origin
//! is down, one upload at a time finds out whether it still is.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_cache::shard::Shard;
use nilas_shards::Reactor;
use tokio::sync::{Mutex, Notify, oneshot};

/// The weight of the uploads in flight. Urgent ones may add as much again.
const WEIGHT_MAX: usize = 64;
/// That of the others while a takeover is due. It changes the layout at the origin, which must not be saturated then.
const YIELDING_WEIGHT_MAX: usize = STAGED_WEIGHT;
/// What an upload from fragments weighs; it holds about 1.5 MiB. Any other weighs one.
pub(crate) const STAGED_WEIGHT: usize = 4;
/// The time between two tries while the origin is down.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// The time between two warnings about keys that keep failing, which all of them may do at once.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// An upload's place in the queue; the least goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// Whether nobody waits for it.
    pub(crate) is_patient: bool,
    /// Since when its key has been dirty.
    pub(crate) since_ms: u64,
}

type Waiter = (usize, oneshot::Sender<Turn>);

/// See the module.
pub(crate) struct Gate {
    reactor: Reactor,
    waiting: RefCell<BTreeMap<(Rank, u64), Waiter>>,
    arrivals: Cell<u64>,
    weight: Cell<usize>,
    is_yielding: Cell<bool>,
    /// While the origin is down, when it is tried next.
    next_probe: Cell<Option<Monotonic>>,
    next_warning: Cell<Option<Monotonic>>,
    changed: Notify,
    /// Wakes the uploads that pause after a failure, when one such has succeeded.
    pub(crate) recovered: Notify,
    /// Held during the retry of a declined upload. Pauses end in any order, so without it young keys would take all turns
    /// when the origin recovers. It is not ranked, because an old key that always fails must not keep the others out.
    pub(crate) retry: Mutex<()>,
}

/// The right to send, until it is dropped.
pub(crate) struct Turn(Rc<Gate>, usize);

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.weight.update(|weight| weight - self.1);
        self.0.changed.notify_one();
    }
}

impl Gate {
    pub(crate) fn start(shard: &Shard) -> Rc<Gate> {
        let gate = Rc::new(Gate {
            reactor: shard.reactor.clone(),
            waiting: RefCell::default(),
            arrivals: Cell::new(0),
            weight: Cell::new(0),
            is_yielding: Cell::new(false),
            next_probe: Cell::new(None),
            next_warning: Cell::new(None),
            changed: Notify::new(),
            recovered: Notify::new(),
            retry: Mutex::new(()),
        });
        shard.spawn(Rc::clone(&gate).give_turns());
        gate
    }

    pub(crate) async fn turn(&self, rank: Rank, weight: usize) -> Turn {
        let (sender, turn) = oneshot::channel();
        self.arrivals.update(|arrivals| arrivals + 1);
        self.waiting.borrow_mut().insert((rank, self.arrivals.get()), (weight, sender));
        self.changed.notify_one();
        turn.await.expect("the gate keeps every sender until its turn")
    }

    /// Holds back the uploads that nobody waits for, or stops doing so.
    pub(crate) fn set_yielding(&self, is_yielding: bool) {
        self.is_yielding.set(is_yielding);
        self.changed.notify_one();
    }

    /// Records whether an upload has reached the origin.
    pub(crate) fn note_origin(&self, is_up: bool) {
        let next_probe =
            self.next_probe.get().unwrap_or(self.reactor.clock().now().after(PROBE_INTERVAL));
        self.next_probe.set((!is_up).then_some(next_probe));
        self.changed.notify_one();
    }

    /// Whether a key that keeps failing may be logged now.
    pub(crate) fn take_warning(&self) -> bool {
        let now = self.reactor.clock().now();
        let is_due = self.next_warning.get().is_none_or(|next| next <= now);
        if is_due {
            self.next_warning.set(Some(now.after(WARNING_INTERVAL)));
        }
        is_due
    }

    /// A task of its own, so that uploads that are woken together are ranked together.
    async fn give_turns(self: Rc<Self>) {
        loop {
            while let Some((weight, sender)) = self.next() {
                self.weight.update(|total| total + weight);
                drop(sender.send(Turn(Rc::clone(&self), weight)));
            }
            match self.next_probe.get().filter(|_| !self.waiting.borrow().is_empty()) {
                Some(_) => {
                    let _ = self.reactor.timeout(PROBE_INTERVAL, self.changed.notified()).await;
                }
                None => self.changed.notified().await,
            }
        }
    }

    fn next(&self) -> Option<Waiter> {
        let (mut waiting, now) = (self.waiting.borrow_mut(), self.reactor.clock().now());
        while waiting.first_key_value()?.1.1.is_closed() {
            waiting.pop_first();
        }
        let first = waiting.first_entry()?;
        let is_patient = first.key().0.is_patient;
        let limit = match (is_patient, self.is_yielding.get()) {
            (true, true) => YIELDING_WEIGHT_MAX,
            (true, false) => WEIGHT_MAX,
            (false, _) => 2 * WEIGHT_MAX,
        };
        (self.weight.get() + first.get().0 <= limit).then_some(())?;
        if let Some(next_probe) = self.next_probe.get().filter(|_| is_patient) {
            (now >= next_probe).then_some(())?;
            self.next_probe.set(Some(now.after(PROBE_INTERVAL)));
        }
        Some(first.remove())
    }
}
