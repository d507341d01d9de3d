//! Lanes are the classes of calls between shards. Each has its own slots, so a full lane never delays another. A single
//! pool of slots could deadlock, whatever its size.
//!
//! Two rules, which `Exchange` asserts on every call, rule out a deadlock at any load and any limit:
//! 1. The handler of an [`Lane::Immediate`] call replies before it returns, so those slots always come back.
//! 2. A task that a handler may wait for ([`HandlerTask`]) calls on no other lane.

use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use super::CALLS_IN_FLIGHT_MAX;

/// A class of calls, by what their handlers may wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// A client's read. The handler may wait for memory, the cache device or the origin.
    Client,
    /// An invalidation. The handler may wait until the journal is durable.
    Journal,
    /// Work that no client waits for. The handler may take any time.
    Background,
    /// The handler never waits.
    Immediate,
    /// A read for another node. Clients' reads wait for other nodes, so two nodes would deadlock if both kinds shared
    /// their slots.
    Peer,
}

impl Lane {
    /// Every lane, in the order of its discriminant.
    pub const ALL: [Lane; 5] =
        [Lane::Client, Lane::Journal, Lane::Background, Lane::Immediate, Lane::Peer];

    /// Calls in flight on this lane from one shard to another; more wait in arrival order.
    pub const fn calls_max(self) -> usize {
        match self {
            Lane::Client => CALLS_IN_FLIGHT_MAX,
            Lane::Journal | Lane::Immediate | Lane::Peer => 128,
            Lane::Background => 32,
        }
    }

    /// Calls in flight on all lanes from one shard to another.
    pub fn total_calls_max() -> usize {
        Lane::ALL.into_iter().map(Lane::calls_max).sum()
    }
}

pin_project_lite::pin_project! {
    /// A task that a handler may wait for. It panics if it calls on a lane other than [`Lane::Immediate`].
    pub struct HandlerTask<F> {
        #[pin]
        pub(super) task: F,
        pub(super) is_running: Rc<Cell<bool>>,
    }
}

impl<F: Future> Future for HandlerTask<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        let was_running = this.is_running.replace(true);
        let polled = this.task.poll(context);
        this.is_running.set(was_running);
        polled
    }
}
