//! Slabs: reused buffers that TLS records are encrypted into and sent from. A connection holds one
//! only while it sends, or until the kernel releases a send that it did not copy. When all are taken it gets a
//! buffer of one record instead, so stalled clients can slow others down but never block them.

use std::cell::{Cell, RefCell};

use bytes::BytesMut;
use nilas_net::tls::RECORD_BYTES_MAX;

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
pub struct Slab<'a> {
    bytes: BytesMut,
    pool: Option<&'a Slabs>,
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

    pub fn take(&self) -> Slab<'_> {
        self.take_back_released();
        if self.taken.get() == self.taken_max {
            return Slab::of_one_record();
        }
        self.taken.set(self.taken.get() + 1);
        let bytes = self.free.borrow_mut().pop();
        Slab {
            bytes: bytes.unwrap_or_else(|| BytesMut::with_capacity(SLAB_BYTES)),
            pool: Some(self),
        }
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
        Slab { bytes: BytesMut::new(), pool: None }
    }

    /// Whether the pool can do without it until a zero-copy send is released: half of the slabs stay for the others.
    pub(crate) fn is_spare(&self) -> bool {
        self.pool.is_some_and(|pool| pool.taken.get() <= pool.taken_max / 2)
    }

    /// The buffer, empty and at full capacity. It is the same memory as before, unless the kernel
    /// still holds that for a send that is being cancelled.
    pub fn reset(&mut self) -> &mut BytesMut {
        let capacity = if self.pool.is_some() { SLAB_BYTES } else { RECORD_BYTES_MAX };
        self.bytes.clear();
        if !self.bytes.try_reclaim(capacity) {
            self.bytes = BytesMut::with_capacity(capacity);
        }
        &mut self.bytes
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
        let mut slab = slabs.take();
        let bytes = slab.reset();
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
        let first = slabs.take();
        assert_eq!(slabs.take().reset().capacity(), RECORD_BYTES_MAX);
        assert_eq!(slabs.taken_bytes(), slabs.bytes_max());
        drop(first);
        assert_eq!(slabs.take().reset().capacity(), SLAB_BYTES);
    }
}
