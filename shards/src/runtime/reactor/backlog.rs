//! Bounds the bytes that a shard has received, and that no task has asked for yet: pipelined requests, and the start of
//! bodies that wait for memory.
//!
//! A multishot receive empties its socket before a cancellation can reach it, so a limit for each socket is not enough.
//! When the backlog of all sockets is full, every multishot receive is therefore cancelled. Until the backlog has
//! halved, a socket receives one buffer each time that its task asks, and the rest stays in the kernel. That costs a
//! submission for each request, but nobody waits for the clients that have filled the backlog.

use std::cell::Cell;
use std::rc::Rc;

use super::Reactor;
use crate::io::received::Received;

const FULL_BYTES: usize = 2 << 20;
/// A full backlog, and what the ring's buffers bring in the two turns until the cancellations have taken effect.
pub const RECEIVE_BACKLOG_BYTES_MAX: usize = FULL_BYTES + (4 << 20);

#[derive(Default)]
pub(super) struct Backlog {
    /// The memory of the receives that were copied out of the ring's buffers.
    bytes: Rc<Cell<usize>>,
    is_full: Cell<bool>,
}

impl Reactor {
    /// The memory of received bytes that wait outside the ring's buffers.
    pub fn receive_backlog_bytes(&self) -> usize {
        self.0.backlog.bytes.get()
    }

    /// Whether a new receive may be multishot.
    pub(crate) fn may_receive_ahead(&self) -> bool {
        let Backlog { bytes, is_full } = &self.0.backlog;
        is_full.set(is_full.get() && bytes.get() > FULL_BYTES / 2);
        !is_full.get()
    }

    pub(super) fn copy_to_backlog(&self, received: Received) -> Received {
        received.detach(self.head_buffer(), &self.0.backlog.bytes)
    }

    /// Cancels all multishot receives if the backlog has just become full.
    pub(super) fn limit_backlog(&self) {
        let Backlog { bytes, is_full } = &self.0.backlog;
        if bytes.get() < FULL_BYTES || is_full.replace(true) {
            return;
        }
        let operations = self.0.operations.borrow();
        let running = operations.receiving_heads().filter_map(|socket| socket.heads.end());
        running.for_each(|token| self.cancel(token));
    }
}
