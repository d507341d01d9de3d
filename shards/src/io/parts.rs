//! The data of one vectored send: a response head and slices of leased memory, owned until the
//! kernel has finished with them. Both come from pools, so a cache hit allocates nothing.

use crate::io::zero_copy::Hold;
use crate::sys::memory::Lease;
use crate::sys::message::Message;
use arrayvec::ArrayVec;
use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::io;
use std::ops::Range;
use std::rc::Rc;

/// Enough for a head, the sixteen leases of one slice, and some framing.
pub const PARTS_MAX: usize = 20;
/// Limit on a head buffer. It fits an S3 response head with 2 KiB of user metadata, escaped twice.
pub(crate) const HEAD_BUFFER_BYTES: usize = 16 << 10;
/// The initial capacity of a head buffer: enough for a head without user metadata.
const HEAD_BUFFER_BYTES_MIN: usize = 1 << 10;
/// Responses for which a shard pools memory: one per connection at the default connection limit.
/// Pools grow only to their peak use.
pub const POOLED_RESPONSES_MAX: usize = 4096;
const POOLED_HEAD_BYTES_MAX: usize = POOLED_RESPONSES_MAX * HEAD_BUFFER_BYTES_MIN;

/// The memory of a send with a head of the usual size, without its body.
pub(crate) const SEND_BYTES: usize = size_of::<PartsBody>() + HEAD_BUFFER_BYTES_MIN;

/// Owned pieces of one send, in order.
pub struct Parts {
    body: Option<Box<PartsBody>>,
    pools: Rc<Pools>,
}

pub(crate) struct PartsBody {
    parts: ArrayVec<Part, PARTS_MAX>,
    bytes: usize,
    /// Whether all parts may be kept after the send has completed.
    may_outlive_send: bool,
    /// Whether the send waits for room in the socket. Otherwise it ends with the bytes that fit at once.
    waits: bool,
    path: SendPath,
    message: Message<PARTS_MAX>,
}

/// How the bytes get into the socket.
pub(crate) enum SendPath {
    Copy,
    /// Spliced, except for this many leading bytes (the head), which are copied.
    Splice(usize),
    ZeroCopy(Hold),
}

enum Part {
    Head(HeadBuffer),
    Lease(Lease),
    Bytes(Bytes),
    Static(&'static [u8]),
}

impl Part {
    #[inline]
    fn bytes(&self) -> &[u8] {
        match self {
            Part::Head(head) => head.filled(),
            Part::Lease(lease) => lease,
            Part::Bytes(bytes) => bytes,
            Part::Static(bytes) => bytes,
        }
    }
}

impl Parts {
    #[inline]
    pub fn push_head(&mut self, head: HeadBuffer) {
        self.push(Part::Head(head));
    }

    /// Appends leased memory, which is returned to its owner when the send has ended.
    #[inline]
    pub fn push_lease(&mut self, lease: Lease) {
        self.body_mut().may_outlive_send &= lease.may_outlive_send();
        self.push(Part::Lease(lease));
    }

    /// Appends shared bytes.
    pub fn push_bytes(&mut self, bytes: Bytes) {
        self.body_mut().may_outlive_send = false;
        self.push(Part::Bytes(bytes));
    }

    /// As `push_bytes`, for memory that may stay in use until the peer has acknowledged it, long
    /// after the send completes.
    pub fn push_spare_bytes(&mut self, bytes: Bytes) {
        self.push(Part::Bytes(bytes));
    }

    pub fn push_static(&mut self, bytes: &'static [u8]) {
        self.push(Part::Static(bytes));
    }

    /// How many more parts fit.
    pub fn room(&self) -> usize {
        PARTS_MAX - self.body().parts.len()
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.body().bytes
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The bytes, part by part.
    pub fn slices(&self) -> impl Iterator<Item = &[u8]> {
        self.body().parts.iter().map(Part::bytes)
    }

    /// As [`Parts::slices`], without the first `skipped_bytes`. Some slices may be empty.
    pub fn slices_from(&self, mut skipped_bytes: usize) -> impl Iterator<Item = &[u8]> {
        self.slices().map(move |slice| {
            let skipped = skipped_bytes.min(slice.len());
            skipped_bytes -= skipped;
            &slice[skipped..]
        })
    }

    pub(crate) fn may_outlive_send(&self) -> bool {
        self.body().may_outlive_send
    }

    #[inline]
    pub(crate) fn waits(&self) -> bool {
        self.body().waits
    }

    /// Makes the send end when the socket is full, and release all parts.
    pub(crate) fn forbid_waiting(&mut self) {
        let body = self.body_mut();
        (body.waits, body.may_outlive_send) = (false, false);
    }

    /// The length of the parts before the first lease, which cannot be read again from a store.
    pub fn head_bytes(&self) -> usize {
        let head = self.body().parts.iter().take_while(|part| !matches!(part, Part::Lease(_)));
        head.map(|part| part.bytes().len()).sum()
    }

    /// Copies a range of the bytes.
    pub(crate) fn copy(&self, range: Range<usize>) -> Bytes {
        let mut copy = Vec::with_capacity(range.len());
        for slice in self.slices_from(range.start) {
            copy.extend_from_slice(&slice[..slice.len().min(range.len() - copy.len())]);
        }
        copy.into()
    }

    pub(crate) fn path(&self) -> &SendPath {
        &self.body().path
    }

    pub(crate) fn set_path(&mut self, path: SendPath) {
        self.body_mut().path = path;
    }

    /// Chooses the path for a large send that the kernel would copy. It is spliced if everything
    /// after the head is in hot slots. Otherwise the copy counts towards making those slots hot.
    pub(crate) fn splice_if_hot(&mut self) {
        let PartsBody { parts, path, .. } = &mut **self.body_mut();
        let (start, body) = match &mut parts[..] {
            [Part::Head(head), body @ ..] => (head.len(), body),
            body => (0, body),
        };
        if body.iter().all(|part| matches!(part, Part::Lease(lease) if lease.is_zero_copy())) {
            *path = SendPath::Splice(start);
            return;
        }
        for part in body {
            if let Part::Lease(lease) = part {
                lease.note_large_copy();
            }
        }
    }

    /// Moves all parts out, for the ring to hold until the kernel releases them. The bytes
    /// themselves do not move.
    pub(crate) fn take_until_release(&mut self) -> Parts {
        let empty = self.pools.parts();
        std::mem::replace(self, empty).freed_if(crate::mutation::frees_leases_before_release())
    }

    /// Builds the `sendmsg` message for all bytes after the first `skipped_bytes`. The message
    /// points into this value's box and parts, which do not move while the value is alive.
    pub(crate) fn message(&mut self, skipped_bytes: usize) -> &mut Message<PARTS_MAX> {
        let PartsBody { parts, message, .. } = &mut **self.body_mut();
        message.fill(parts.iter().map(Part::bytes), skipped_bytes);
        message
    }

    /// An injected bug for testing the simulator: lets the leased memory be reused while the send
    /// is in flight.
    pub(crate) fn freed_early_if_planted(self) -> Parts {
        self.freed_if(crate::mutation::frees_leases_at_submit())
    }

    fn freed_if(mut self, is_planted: bool) -> Parts {
        for part in &mut self.body_mut().parts {
            if is_planted && let Part::Lease(lease) = part {
                lease.free_early();
            }
        }
        self
    }

    #[inline]
    fn push(&mut self, part: Part) {
        let body = self.body_mut();
        assert!(!body.parts.is_full(), "a send has at most {PARTS_MAX} parts");
        body.bytes += part.bytes().len();
        body.parts.push(part);
    }

    #[inline]
    fn body(&self) -> &PartsBody {
        self.body.as_ref().expect("present until dropped")
    }

    #[inline]
    fn body_mut(&mut self) -> &mut Box<PartsBody> {
        self.body.as_mut().expect("present until dropped")
    }
}

impl Drop for Parts {
    fn drop(&mut self) {
        let mut body = self.body.take().expect("present until dropped");
        body.parts.clear();
        (body.bytes, body.path) = (0, SendPath::Copy);
        (body.may_outlive_send, body.waits) = (true, true);
        let mut pool = self.pools.parts.borrow_mut();
        if pool.len() < POOLED_RESPONSES_MAX {
            pool.push(body);
        }
    }
}

impl fmt::Debug for Parts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Parts({} bytes in {})", self.len(), PARTS_MAX - self.room())
    }
}

/// A pooled buffer for one head, of up to [`HEAD_BUFFER_BYTES`].
pub struct HeadBuffer {
    bytes: Vec<u8>,
    pools: Rc<Pools>,
}

/// The head does not fit into its buffer. Nothing of the failed write was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the head does not fit into {HEAD_BUFFER_BYTES} bytes")]
pub struct HeadFull;

impl HeadBuffer {
    /// Appends `bytes`, or nothing when they do not all fit.
    #[inline]
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), HeadFull> {
        if self.bytes.len() + bytes.len() > HEAD_BUFFER_BYTES {
            return Err(HeadFull);
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    pub fn filled(&self) -> &[u8] {
        &self.bytes
    }

    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
    }

    pub(crate) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }
}

impl io::Write for HeadBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        HeadBuffer::write(self, bytes).map_err(|_| io::ErrorKind::WriteZero)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for HeadBuffer {
    fn drop(&mut self) {
        let pooled_bytes = self.pools.head_bytes.get() + self.bytes.capacity();
        if pooled_bytes <= POOLED_HEAD_BYTES_MAX {
            self.bytes.clear();
            self.pools.head_bytes.set(pooled_bytes);
            self.pools.heads.borrow_mut().push(std::mem::take(&mut self.bytes));
        }
    }
}

impl fmt::Debug for HeadBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HeadBuffer({} bytes)", self.len())
    }
}

/// One shard's free lists of send descriptors and head buffers.
#[derive(Default)]
pub(crate) struct Pools {
    #[expect(clippy::vec_box, reason = "the boxes move in and out of operations without a copy")]
    parts: RefCell<Vec<Box<PartsBody>>>,
    heads: RefCell<Vec<Vec<u8>>>,
    /// The capacity of all `heads`.
    head_bytes: Cell<usize>,
}

impl Pools {
    pub(crate) fn parts(self: &Rc<Self>) -> Parts {
        let body = self.parts.borrow_mut().pop().unwrap_or_else(|| {
            Box::new(PartsBody {
                parts: ArrayVec::new(),
                bytes: 0,
                may_outlive_send: true,
                waits: true,
                path: SendPath::Copy,
                message: Message::empty(),
            })
        });
        Parts { body: Some(body), pools: Rc::clone(self) }
    }

    pub(crate) fn head_buffer(self: &Rc<Self>) -> HeadBuffer {
        let pooled = self.heads.borrow_mut().pop();
        self.head_bytes.update(|all| all - pooled.as_ref().map_or(0, Vec::capacity));
        let bytes = pooled.unwrap_or_else(|| Vec::with_capacity(HEAD_BUFFER_BYTES_MIN));
        HeadBuffer { bytes, pools: Rc::clone(self) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_that_does_not_fit_is_refused_whole() {
        let mut head = Rc::new(Pools::default()).head_buffer();
        head.write(&[7; HEAD_BUFFER_BYTES - 1]).expect("one byte less than the room");
        assert_eq!(head.write(b"ab"), Err(HeadFull));
        assert_eq!(head.len(), HEAD_BUFFER_BYTES - 1);
        assert_eq!(head.write(b"a"), Ok(()));
    }

    #[test]
    fn the_pool_of_heads_is_bounded_in_bytes() {
        let pools = Rc::new(Pools::default());
        for _ in 0..2 {
            let mut heads: Vec<_> = (0..300).map(|_| pools.head_buffer()).collect();
            heads.iter_mut().for_each(|head| head.write(&[7; HEAD_BUFFER_BYTES]).unwrap());
            drop(heads);
            assert_eq!(pools.heads.borrow().len(), POOLED_HEAD_BYTES_MAX / HEAD_BUFFER_BYTES);
        }
    }

    #[test]
    fn dropped_boxes_are_used_again() {
        let pools = Rc::new(Pools::default());
        let mut parts = pools.parts();
        let head = pools.head_buffer();
        let address = head.filled().as_ptr();
        parts.push_head(head);
        parts.push_static(b"body");
        assert_eq!(parts.len(), 4);
        drop(parts);
        assert_eq!(pools.parts.borrow().len(), 1);
        assert_eq!(pools.head_buffer().filled().as_ptr(), address);
    }
}
