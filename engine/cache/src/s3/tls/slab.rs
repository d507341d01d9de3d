//! Slabs: reused buffers that TLS records are encrypted into and sent from. A connection holds one
//! only while it sends, or until the kernel releases a send that it did not copy.
//!
//! Half of the slabs are *spare*, and may wait for a client. The others are filled only with what the socket takes at
//! once, so slow clients leave them to the rest. A connection whose socket is full, or that finds all slabs taken, gets a
//! buffer of one record instead.

use std::cell::{Cell, RefCell};

use bytes::BytesMut;
use nilas_net::tls::RECORD_BYTES_MAX;
use nilas_shards::{Parts, Reactor, Socket};

/// A response head and 256 KiB of body.
const SLAB_BYTES: usize = 17 * RECORD_BYTES_MAX;

/// The slabs of one shard, allocated on first use.
pub struct Slabs {
    free: RefCell<Vec<BytesMut>>,
    /// Slabs that the kernel still sends from. They count as taken.
    unreleased: RefCell<Vec<BytesMut>>,
    taken: Cell<usize>,
    taken_max: usize,
}

/// A buffer that returns to its pool when it is dropped.
pub(crate) struct Slab<'a> {
    bytes: BytesMut,
    pool: Option<&'a Slabs>,
    is_spare: bool,
}

impl Slabs {
    pub fn new(bytes_max: u64) -> Slabs {
        let taken_max = bytes_max as usize / SLAB_BYTES;
        Slabs {
            free: RefCell::default(),
            unreleased: RefCell::default(),
            taken: Cell::new(0),
            taken_max,
        }
    }

    /// Takes an empty buffer for the next of `plaintext_bytes` that go to `socket`.
    pub(crate) fn take_for(&self, socket: &Socket, plaintext_bytes: usize) -> Slab<'_> {
        self.take(|| if plaintext_bytes > RECORD_BYTES_MAX { socket.send_room_bytes() } else { 0 })
    }

    fn take(&self, room_bytes: impl FnOnce() -> usize) -> Slab<'_> {
        self.take_back_released();
        let taken = self.taken.get() + 1;
        if taken > self.taken_max {
            return Slab::of_one_record();
        }
        let is_spare = taken <= self.taken_max / 2;
        let capacity = if is_spare { SLAB_BYTES } else { room_bytes() };
        if capacity <= RECORD_BYTES_MAX {
            return Slab::of_one_record();
        }
        self.taken.set(taken);
        let bytes = self.free.borrow_mut().pop();
        let mut bytes = bytes.unwrap_or_else(|| BytesMut::with_capacity(SLAB_BYTES));
        if capacity < SLAB_BYTES {
            drop(bytes.split_off(capacity));
        }
        Slab { bytes, pool: Some(self), is_spare }
    }

    fn take_back_released(&self) {
        let mut unreleased = self.unreleased.borrow_mut();
        for bytes in unreleased.extract_if(.., |bytes| bytes.try_reclaim(SLAB_BYTES)) {
            self.taken.set(self.taken.get() - 1);
            self.free.borrow_mut().push(bytes);
        }
    }

    pub fn taken_bytes(&self) -> u64 {
        self.take_back_released();
        (self.taken.get() * SLAB_BYTES) as u64
    }

    pub fn bytes_max(&self) -> u64 {
        (self.taken_max * SLAB_BYTES) as u64
    }
}

impl Slab<'_> {
    /// A buffer outside the pool, which counts as memory of its connection.
    pub(crate) fn of_one_record() -> Self {
        Slab { bytes: BytesMut::with_capacity(RECORD_BYTES_MAX), pool: None, is_spare: false }
    }

    /// The buffer, which must not grow.
    pub(crate) fn records(&mut self) -> &mut BytesMut {
        &mut self.bytes
    }

    /// Moves the records into a send. The slab is reused only after that send has dropped them.
    pub(crate) fn take_records(&mut self, reactor: &Reactor) -> Parts {
        let (mut parts, records) = (reactor.parts(), self.bytes.split().freeze());
        if self.is_spare {
            parts.push_spare_bytes(records)
        } else {
            parts.push_bytes(records)
        }
        parts
    }
}

impl Drop for Slab<'_> {
    fn drop(&mut self) {
        if let Some(pool) = self.pool {
            let mut bytes = std::mem::take(&mut self.bytes);
            bytes.clear();
            if bytes.try_reclaim(SLAB_BYTES) {
                pool.taken.set(pool.taken.get() - 1);
                pool.free.borrow_mut().push(bytes);
            } else {
                pool.unreleased.borrow_mut().push(bytes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send(slabs: &Slabs) -> bytes::Bytes {
        let mut slab = slabs.take(|| usize::MAX);
        let bytes = slab.records();
        bytes.extend_from_slice(b"record");
        bytes.split().freeze()
    }

    #[test]
    fn a_slab_is_reused_once_its_send_has_completed() {
        let slabs = Slabs::new(SLAB_BYTES as u64);
        let address = send(&slabs).as_ptr();
        assert_eq!(slabs.taken_bytes(), 0);
        let in_flight = send(&slabs);
        assert_eq!((in_flight.as_ptr(), slabs.taken_bytes()), (address, SLAB_BYTES as u64));
        assert_ne!(send(&slabs).as_ptr(), address);
    }

    #[test]
    fn beyond_the_limit_a_send_gets_one_record() {
        let slabs = Slabs::new(2 * SLAB_BYTES as u64 - 1);
        let first = slabs.take(|| usize::MAX);
        assert_eq!(slabs.take(|| usize::MAX).records().capacity(), RECORD_BYTES_MAX);
        assert_eq!(slabs.taken_bytes(), slabs.bytes_max());
        drop(first);
        assert_eq!(slabs.take(|| usize::MAX).records().capacity(), SLAB_BYTES);
    }

    #[test]
    fn the_second_half_of_the_slabs_holds_only_what_the_socket_takes() {
        let slabs = Slabs::new(2 * SLAB_BYTES as u64);
        let mut stalled = slabs.take(|| 0);
        assert_eq!(stalled.records().capacity(), SLAB_BYTES);
        for (room_bytes, capacity) in
            [(0, RECORD_BYTES_MAX), (50_000, 50_000), (1 << 20, SLAB_BYTES)]
        {
            assert_eq!(slabs.take(|| room_bytes).records().capacity(), capacity);
            assert_eq!(slabs.taken_bytes(), SLAB_BYTES as u64);
        }
    }
}
