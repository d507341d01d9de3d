//! Calls between shards. A request is sent in a box, and the same box returns with the response.
//!
//! A call reserves a slot for its reply before it is sent, so a reply never waits and never fails, and full mailboxes
//! cannot block each other. `slots` limits the calls in flight, and `lane` explains why handlers cannot deadlock on
//! those limits.

mod lane;
mod mesh;
mod queue;
mod slots;

pub(crate) use lane::HandlerTask;
pub use lane::Lane;
pub use mesh::ExchangeSeat;
pub use slots::LocalSemaphore;

use std::cell::{Cell, RefCell};
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::rc::Rc;
use std::sync::Arc;

use nilas_base::ShardId;

use crate::runtime::reactor::Reactor;
use mesh::{Mesh, Message};
use slots::Slots;

/// Calls in flight on [`Lane::Client`] from one shard to another; more wait in the order of their arrival.
pub const CALLS_IN_FLIGHT_MAX: usize = 512;

/// One shard's end of the mailboxes. Clones share the same state.
pub struct Exchange<C: Send + 'static>(Rc<State<C>>);

struct State<C: Send + 'static> {
    me: ShardId,
    mesh: Arc<Mesh<C>>,
    /// Holds only the flag, because the reactor owns this state through its hook and a handle would form a cycle.
    closing: Rc<Cell<bool>>,
    /// Calls of this shard, by the shard called and the lane.
    calls: Vec<[RefCell<Slots<C>>; Lane::ALL.len()]>,
    /// Whether a [`HandlerTask`] is being polled.
    in_handler_task: Rc<Cell<bool>>,
    /// Immediate calls that were delivered here and have no reply yet.
    immediate_calls_open: Cell<usize>,
    handler: RefCell<Option<Handler<C>>>,
}

type Handler<C> = Rc<dyn Fn(Delivered<C>)>;

/// The reactor's reference to the exchange. The shard serves calls until the reactor closes, even if every [`Exchange`]
/// has been dropped.
struct HookGuard<C: Send + 'static>(Rc<State<C>>);

impl<C: Send + 'static> Drop for HookGuard<C> {
    fn drop(&mut self) {
        // The handler may own a reference to the exchange. Drop it only after the borrow has ended.
        let handler = self.0.handler.take();
        drop(handler);
    }
}

impl<C: Send + 'static> Exchange<C> {
    /// Creates the mailboxes of `shards` shards, and returns a seat to send to each shard's thread.
    pub fn mesh(shards: usize) -> Vec<ExchangeSeat<C>> {
        mesh::create_seats(shards)
    }

    fn sit(mesh: Arc<Mesh<C>>, me: ShardId, calls_max: usize, reactor: &Reactor) -> Exchange<C> {
        let slots = |lane: Lane| RefCell::new(Slots::new(lane.calls_max().min(calls_max)));
        let calls = (0..mesh.shards()).map(|_| Lane::ALL.map(slots)).collect();
        let (handler, in_handler_task, immediate_calls_open) = Default::default();
        mesh.attach(me, reactor.doorbell());
        let closing = reactor.closing_flag();
        let state = Rc::new(State {
            me,
            mesh,
            closing,
            calls,
            in_handler_task,
            immediate_calls_open,
            handler,
        });
        let guard = HookGuard(Rc::clone(&state));
        reactor.add_hook(move || guard.0.collect());
        Exchange(state)
    }

    /// This shard.
    pub fn me(&self) -> ShardId {
        self.0.me
    }

    /// The number of shards.
    pub fn shards(&self) -> usize {
        self.0.mesh.shards()
    }

    /// Sets the handler for calls from all shards, including this one. The handler runs on this shard's thread, at the
    /// start of a turn or inside `call`, and may reply later.
    pub fn serve(&self, handler: impl Fn(Delivered<C>) + 'static) {
        *self.0.handler.borrow_mut() = Some(Rc::new(handler));
        // Requests that arrived before there was a handler are still in the queues.
        self.0.mesh.mark_all(self.0.me);
    }

    /// Sends `request` to a shard and returns it with the response. Waits for a slot of the lane first, in
    /// arrival order. If the future is dropped, the box is dropped when it returns.
    ///
    /// # Panics
    /// If a [`HandlerTask`] calls on a lane other than [`Lane::Immediate`].
    pub async fn call(&self, lane: Lane, to: ShardId, request: Box<C>) -> Box<C> {
        assert!(
            lane == Lane::Immediate || !self.0.in_handler_task.get(),
            "a handler's task may only make immediate calls, or it could wait for its own slot"
        );
        let slot = slots::reserve(self.0.slots(to, lane)).await;
        self.0.send(to, Message { lane, slot: slot.call(), content: request });
        slot.response().await
    }

    /// Sends a hint without waiting for a response, or drops it if no slot is free. The returned box is reused for the
    /// next hint, so the handler should leave nothing in it.
    pub fn notify(&self, lane: Lane, to: ShardId, notice: C) {
        let taken = self.0.slots(to, lane).borrow_mut().take_for_notice();
        let Some((slot, used)) = taken else { return };
        let content = match used {
            Some(mut used) => {
                *used = notice;
                used
            }
            None => Box::new(notice),
        };
        self.0.send(to, Message { lane, slot, content });
    }

    /// Marks a task as one that a handler may wait for.
    pub fn handler_task<F: Future>(&self, task: F) -> HandlerTask<F> {
        HandlerTask { task, is_running: Rc::clone(&self.0.in_handler_task) }
    }

    /// Checks for lanes on which calls wait for a slot while no reply arrives. Call it at a fixed interval: it returns
    /// for how many consecutive checks the worst lane has been in that state.
    pub fn check_blocked(&self) -> u64 {
        let lanes = self.0.calls.iter().flatten();
        lanes.map(|slots| slots.borrow_mut().check_blocked()).max().unwrap_or(0)
    }
}

impl<C: Send + 'static> State<C> {
    fn slots(&self, to: ShardId, lane: Lane) -> &RefCell<Slots<C>> {
        &self.calls[to.index()][lane as usize]
    }

    fn send(self: &Rc<Self>, to: ShardId, message: Message<C>) {
        if to == self.me {
            self.deliver(self.me, message);
        } else {
            self.mesh.send_request(self.me, to, message);
        }
    }

    fn deliver(self: &Rc<Self>, from: ShardId, message: Message<C>) {
        // Clone the handler, because it may make a call that re-enters this function, or be replaced.
        let handler = self.handler.borrow().clone();
        let handler = handler.expect("a shard serves before it calls itself");
        let Message { lane, slot, content } = message;
        let open = &self.immediate_calls_open;
        let open_before = open.replace(open.get() + usize::from(lane == Lane::Immediate));
        handler(Delivered { state: Rc::clone(self), from, lane, slot, content: Some(content) });
        assert!(
            open.get() <= open_before,
            "the handler of an immediate call must not defer its reply"
        );
    }

    /// Drains the incoming queues: responses go to their callers, and requests to the handler. Returns whether there
    /// were any.
    fn collect(self: &Rc<Self>) -> bool {
        let mut found = false;
        self.mesh.for_each_marked(self.me, |from| {
            while let Some(Message { lane, slot, content }) = self.mesh.take_response(from, self.me)
            {
                slots::fill(self.slots(from, lane), slot, content);
                found = true;
            }
            while self.handler.borrow().is_some()
                && let Some(request) = self.mesh.take_request(from, self.me)
            {
                self.deliver(from, request);
                found = true;
            }
        });
        found
    }
}

impl<C: Send + 'static> Clone for Exchange<C> {
    fn clone(&self) -> Exchange<C> {
        Exchange(Rc::clone(&self.0))
    }
}

impl<C: Send + 'static> fmt::Debug for Exchange<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Exchange({} of {})", self.me().0, self.shards())
    }
}

/// A request on the shard that handles it. The handler reads it, writes the response into it, and replies.
pub struct Delivered<C: Send + 'static> {
    state: Rc<State<C>>,
    from: ShardId,
    lane: Lane,
    slot: u32,
    content: Option<Box<C>>,
}

impl<C: Send + 'static> Delivered<C> {
    /// The calling shard.
    pub fn from(&self) -> ShardId {
        self.from
    }

    /// Sends the box back. This never waits and never fails, because its slot is reserved.
    pub fn reply(mut self) {
        self.send_back();
    }

    fn send_back(&mut self) {
        let Some(content) = self.content.take() else { return };
        let Delivered { ref state, from, lane, slot, .. } = *self;
        if lane == Lane::Immediate {
            state.immediate_calls_open.set(state.immediate_calls_open.get() - 1);
        }
        if from == state.me {
            slots::fill(state.slots(from, lane), slot, content);
        } else {
            state.mesh.send_response(state.me, from, Message { lane, slot, content });
        }
    }
}

impl<C: Send + 'static> Deref for Delivered<C> {
    type Target = C;

    fn deref(&self) -> &C {
        self.content.as_ref().expect("present until replied")
    }
}

impl<C: Send + 'static> DerefMut for Delivered<C> {
    fn deref_mut(&mut self) -> &mut C {
        self.content.as_mut().expect("present until replied")
    }
}

impl<C: Send + 'static> Drop for Delivered<C> {
    fn drop(&mut self) {
        // A closing shard drops its handlers' tasks; its callers are closing too.
        if self.content.is_some() && !self.state.closing.get() {
            debug_assert!(std::thread::panicking(), "every question is answered");
            self.send_back();
        }
    }
}
