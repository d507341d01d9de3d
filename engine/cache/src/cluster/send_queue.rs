//! The send queue of a peer connection. Messages keep their order. Object bytes stay in their leases until they are
//! encrypted, and streams take turns, so that a small response does not wait for a large one.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use bytes::Bytes;
use nilas_net::peer::{HEADER_BYTES, Message, opaque_header};
use nilas_shards::store::{Lease, Leases};
use tokio::sync::{Notify, oneshot};

/// The bytes of one stream's turn: one send of the requester to its client. Shorter turns would multiply those sends.
const TURN_BYTES: usize = 256 << 10;

#[derive(Default)]
pub(crate) struct SendQueue {
    items: RefCell<VecDeque<Item>>,
    bytes: Cell<usize>,
    /// The bytes that the first item has sent in its turn.
    turn_bytes: Cell<usize>,
    is_closed: Cell<bool>,
    /// Wakes the connection's writer.
    pub pushed: Notify,
    /// Counts the times that the connection has received something.
    pub receives: Cell<u64>,
}

enum Item {
    Frame(Bytes),
    Data { stream: u32, leases: Box<Leases>, taken: oneshot::Sender<()> },
}

pub(crate) enum Piece {
    /// An encoded frame, or a part of one whose rest comes next.
    Frame(Bytes),
    /// Object bytes of a stream.
    Data(u32, Lease),
}

impl SendQueue {
    /// Queues a message; false if it is too long for a frame.
    pub(crate) fn send(&self, stream: u32, message: &Message) -> bool {
        message.to_frame(stream).map(|frame| self.send_frame(frame)).is_some()
    }

    /// Queues an opaque payload; false if it is empty or too long for a frame.
    pub(crate) fn send_opaque(&self, stream: u32, payload: Bytes) -> bool {
        let Some(header) = opaque_header(stream, payload.len()) else { return false };
        self.send_frame(Bytes::copy_from_slice(&header));
        self.send_frame(payload);
        true
    }

    pub(crate) fn send_frame(&self, frame: Bytes) {
        self.push(frame.len(), Item::Frame(frame));
    }

    /// Queues object bytes and waits until the writer has taken them; false if the connection has ended.
    pub(crate) async fn send_data(&self, stream: u32, leases: Leases) -> bool {
        let bytes = leases.iter().map(|lease| HEADER_BYTES + lease.len()).sum();
        let (taken, was_taken) = oneshot::channel();
        self.push(bytes, Item::Data { stream, leases: Box::new(leases), taken });
        was_taken.await.is_ok()
    }

    fn push(&self, bytes: usize, item: Item) {
        if !self.is_closed.get() {
            self.items.borrow_mut().push_back(item);
            self.bytes.set(self.bytes.get() + bytes);
            self.pushed.notify_one();
        }
    }

    /// The queued bytes, with their headers.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.get()
    }

    pub(crate) fn pop(&self) -> Option<Piece> {
        let mut items = self.items.borrow_mut();
        let (bytes, piece) = match items.pop_front()? {
            Item::Frame(frame) => (frame.len(), Piece::Frame(frame)),
            Item::Data { stream, mut leases, taken } => {
                let lease = leases.remove(0);
                let turn_bytes = self.turn_bytes.take() + lease.len();
                if leases.is_empty() {
                    // The request may have been dropped with its shard.
                    let _ = taken.send(());
                } else if turn_bytes < TURN_BYTES {
                    self.turn_bytes.set(turn_bytes);
                    items.push_front(Item::Data { stream, leases, taken });
                } else {
                    items.push_back(Item::Data { stream, leases, taken });
                }
                (HEADER_BYTES + lease.len(), Piece::Data(stream, lease))
            }
        };
        self.bytes.set(self.bytes.get() - bytes);
        Some(piece)
    }

    /// Drops what is queued, and all that follows.
    pub(crate) fn close(&self) {
        self.is_closed.set(true);
        self.items.take();
        self.bytes.set(0);
    }
}
