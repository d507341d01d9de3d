//! Bytes received into the ring's own buffers. They are read in place, and the buffer is returned
//! on drop. When most buffers are in use, the bytes are copied out, so that slow readers cannot
//! exhaust the pool.

use std::cell::Cell;
use std::ops::Deref;
use std::rc::Rc;

use crate::io::parts::HeadBuffer;
use crate::sys::provided::HeldBuffer;

/// The bytes of one receive. Empty if the peer has closed its side.
#[derive(Debug)]
pub struct Received(Kind);

#[derive(Debug)]
enum Kind {
    End,
    Held(HeldBuffer),
    Copied(CountedCopy),
}

/// A copy that counts towards its shard's total until it is dropped.
#[derive(Debug)]
struct CountedCopy {
    buffer: HeadBuffer,
    total_bytes: Rc<Cell<usize>>,
}

impl Drop for CountedCopy {
    fn drop(&mut self) {
        self.total_bytes.update(|total| total - self.buffer.capacity());
    }
}

impl Received {
    pub(crate) fn new(buffer: HeldBuffer) -> Received {
        Received(Kind::Held(buffer))
    }

    pub(crate) fn end() -> Received {
        Received(Kind::End)
    }

    /// Copies the bytes to `copy`, if they fit, and returns the ring's buffer to its pool. The copy's memory
    /// counts in `total_bytes`.
    pub(crate) fn detach(self, mut copy: HeadBuffer, total_bytes: &Rc<Cell<usize>>) -> Received {
        match self.0 {
            Kind::Held(buffer) if copy.write(buffer.bytes()).is_ok() => {
                total_bytes.update(|total| total + copy.capacity());
                let total_bytes = Rc::clone(total_bytes);
                Received(Kind::Copied(CountedCopy { buffer: copy, total_bytes }))
            }
            kind => Received(kind),
        }
    }
}

impl Deref for Received {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.0 {
            Kind::End => &[],
            Kind::Held(buffer) => buffer.bytes(),
            Kind::Copied(copy) => copy.buffer.filled(),
        }
    }
}
