//! A shard's large buffers for receiving from peers. Frames are decrypted in such a buffer and passed on as slices of
//! it, so the buffer can be used again only when the last of those slices has been dropped.

use std::cell::RefCell;
use std::collections::VecDeque;

use bytes::Bytes;
use nilas_net::peer::FRAME_BYTES_MAX;
use nilas_net::tls::RECORD_BYTES_MAX;
use nilas_shards::Buffer;

/// A peer's largest send, behind an incomplete record.
const BUFFER_BYTES: usize = FRAME_BYTES_MAX + 2 * RECORD_BYTES_MAX;
/// A busy connection receives into one buffer while its readers copy from another. Buffers beyond these are freed when
/// connections pause, and clearing new ones costs about as much as a copy.
const BUFFERS_MAX: usize = 4;

/// Whether the received bytes are too few to justify holding their buffer for long.
pub(super) fn is_sparse(filled_bytes: usize) -> bool {
    2 * filled_bytes < BUFFER_BYTES
}

/// Whole buffers; the most recently used comes first.
#[derive(Default)]
pub(crate) struct SpareBuffers(RefCell<VecDeque<Bytes>>);

impl SpareBuffers {
    /// An empty buffer.
    pub(super) fn take(&self) -> Buffer {
        let mut spares = self.0.borrow_mut();
        let unused = spares.iter().position(Bytes::is_unique).and_then(|at| spares.remove(at));
        let Some(unused) = unused else { return Buffer::with_capacity(BUFFER_BYTES) };
        let mut buffer = Buffer::from_vec(unused.into());
        buffer.clear();
        buffer
    }

    /// Takes a buffer back, and returns its filled bytes. If those are [sparse](is_sparse), the caller copies what it keeps.
    pub(super) fn share(&self, mut buffer: Buffer) -> Bytes {
        let length = buffer.len();
        buffer.advance(buffer.room());
        let whole = buffer.into_bytes();
        let mut spares = self.0.borrow_mut();
        // While readers lag, each further receive of a few bytes would hold one more buffer.
        let filled = match is_sparse(length) && !spares.iter().all(Bytes::is_unique) {
            true => Bytes::copy_from_slice(&whole[..length]),
            false => whole.slice(..length),
        };
        spares.truncate(BUFFERS_MAX - 1);
        spares.push_front(whole);
        filled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_shared_without_a_copy_and_reused_after_its_last_slice() {
        let spares = SpareBuffers::default();
        let mut buffer = spares.take();
        buffer.extend_from_slice(&vec![7; FRAME_BYTES_MAX]);
        let address = buffer.filled().as_ptr();
        let shared = spares.share(buffer);
        assert_eq!((shared.as_ptr(), shared.len()), (address, FRAME_BYTES_MAX));
        assert_ne!(spares.take().filled().as_ptr(), address);
        drop(shared);
        let buffer = spares.take();
        assert_eq!((buffer.filled().as_ptr(), buffer.room()), (address, BUFFER_BYTES));
    }

    #[test]
    fn a_small_receive_is_copied_only_while_another_buffer_is_still_read() {
        let spares = SpareBuffers::default();
        let receive = |byte, expects_copy| {
            let mut buffer = spares.take();
            buffer.extend_from_slice(&[byte; 100]);
            let address = buffer.filled().as_ptr();
            let bytes = spares.share(buffer);
            assert_eq!(bytes.as_ptr() != address, expects_copy);
            bytes
        };
        let unread: Vec<Bytes> = (0..20).map(|byte| receive(byte, byte > 0)).collect();
        assert_eq!(spares.0.borrow().len(), 2);
        for (byte, bytes) in (0_u8..).zip(unread) {
            assert_eq!(bytes[..], [byte; 100]);
        }
        drop(receive(0, false));
    }
}
