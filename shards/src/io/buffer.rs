//! Buffers that move into an operation and are returned with its completion, so nothing else can
//! access one while the kernel uses it. See `parts` for outgoing data and `received` for received
//! request heads.

use bytes::Bytes;

use crate::sys::memory::SlotRoom;

/// An owned buffer: filled bytes, followed by free space for the next operation.
#[derive(Debug)]
pub struct Buffer {
    memory: Memory,
    /// Unused padding before the first aligned byte.
    skipped: usize,
    filled: usize,
    limit: usize,
    discards: bool,
}

/// The backing memory.
#[derive(Debug)]
enum Memory {
    Own(Vec<u8>),
    /// A slot of an arena.
    Slot(SlotRoom),
}

impl Memory {
    fn bytes(&self) -> &[u8] {
        match self {
            Memory::Own(bytes) => bytes,
            Memory::Slot(room) => room.bytes(),
        }
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        match self {
            Memory::Own(bytes) => bytes,
            Memory::Slot(room) => room.bytes_mut(),
        }
    }
}

impl Buffer {
    /// An empty buffer of `capacity_bytes`. Large ones are zeroed lazily by the kernel.
    pub fn with_capacity(capacity_bytes: usize) -> Buffer {
        let memory = Memory::Own(vec![0; capacity_bytes]);
        Buffer { memory, skipped: 0, filled: 0, limit: capacity_bytes, discards: false }
    }

    /// An empty buffer aligned to `alignment_bytes`, as `O_DIRECT` requires. The alignment must be
    /// a power of two.
    pub fn aligned(capacity_bytes: usize, alignment_bytes: usize) -> Buffer {
        assert!(alignment_bytes.is_power_of_two(), "an alignment is a power of two");
        let bytes = vec![0; capacity_bytes + alignment_bytes - 1];
        let skipped = bytes.as_ptr().addr().wrapping_neg() & (alignment_bytes - 1);
        Buffer {
            memory: Memory::Own(bytes),
            skipped,
            filled: 0,
            limit: capacity_bytes,
            discards: false,
        }
    }

    /// An empty buffer backed by the first `capacity_bytes` of an arena slot.
    pub(crate) fn of_slot(room: SlotRoom, capacity_bytes: usize) -> Buffer {
        assert!(capacity_bytes <= room.bytes().len(), "a slot has no more room than its size");
        Buffer {
            memory: Memory::Slot(room),
            skipped: 0,
            filled: 0,
            limit: capacity_bytes,
            discards: false,
        }
    }

    /// Returns the arena slot, if the buffer is backed by one.
    pub(crate) fn into_room(self) -> Option<SlotRoom> {
        match self.memory {
            Memory::Own(_) => None,
            Memory::Slot(room) => Some(room),
        }
    }

    /// A full buffer that holds these bytes.
    pub fn from_vec(bytes: Vec<u8>) -> Buffer {
        let filled = bytes.len();
        Buffer { memory: Memory::Own(bytes), skipped: 0, filled, limit: filled, discards: false }
    }

    /// Limits the total bytes that operations may fill, for example so that receiving a body does
    /// not consume the next request. The limit must not exceed the original capacity.
    pub fn set_limit(&mut self, limit_bytes: usize) {
        assert!(
            self.skipped + limit_bytes <= self.memory.bytes().len(),
            "a limit is within the capacity"
        );
        assert!(self.filled <= limit_bytes, "a limit is not below what is filled");
        self.limit = limit_bytes;
    }

    /// Allows TCP receives to count bytes as filled without copying them (`MSG_TRUNC`), for a reader
    /// that only needs their number. Only io_uring makes use of it.
    pub fn set_discarding(&mut self, discards: bool) {
        self.discards = discards;
    }

    pub(crate) fn discards(&self) -> bool {
        self.discards
    }

    pub fn filled(&self) -> &[u8] {
        &self.memory.bytes()[self.skipped..self.skipped + self.filled]
    }

    /// How many bytes are filled.
    pub fn len(&self) -> usize {
        self.filled
    }

    pub fn is_empty(&self) -> bool {
        self.filled == 0
    }

    /// How many bytes may still be filled.
    pub fn room(&self) -> usize {
        self.limit - self.filled
    }

    /// The free space. Call `advance` with the number of bytes written to it.
    pub fn unfilled_mut(&mut self) -> &mut [u8] {
        let (start, end) = (self.skipped + self.filled, self.skipped + self.limit);
        &mut self.memory.bytes_mut()[start..end]
    }

    /// Counts `count` more bytes as filled.
    pub fn advance(&mut self, count: usize) {
        assert!(count <= self.room(), "no more is filled than there was room for");
        self.filled += count;
    }

    /// Appends a copy of `bytes`, which must fit into the free space.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.unfilled_mut()[..bytes.len()].copy_from_slice(bytes);
        self.advance(bytes.len());
    }

    /// Empties the buffer, keeping its memory and limit.
    pub fn clear(&mut self) {
        self.filled = 0;
    }

    /// The filled bytes. They are copied only if the buffer is backed by an arena slot.
    pub fn into_bytes(self) -> Bytes {
        match self.memory {
            Memory::Own(mut bytes) => {
                bytes.truncate(self.skipped + self.filled);
                Bytes::from(bytes).slice(self.skipped..)
            }
            Memory::Slot(room) => Bytes::copy_from_slice(&room.bytes()[..self.filled]),
        }
    }
}

/// Counts `count` more bytes as filled, across buffers that were filled in order.
pub(crate) fn advance_all(buffers: &mut [Buffer], mut count: usize) {
    for buffer in buffers {
        let here = count.min(buffer.room());
        buffer.advance(here);
        count -= here;
    }
    assert_eq!(count, 0, "no more is filled than there was room for");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_aligned_buffer_begins_at_a_multiple() {
        for alignment in [1_usize, 512, 4096] {
            let mut buffer = Buffer::aligned(8192, alignment);
            assert_eq!(buffer.unfilled_mut().as_ptr().addr() % alignment, 0);
            assert_eq!(buffer.room(), 8192);
            buffer.extend_from_slice(b"abc");
            assert_eq!(&buffer.into_bytes()[..], b"abc");
        }
    }

    #[test]
    fn a_limit_bounds_the_room() {
        let mut buffer = Buffer::with_capacity(100);
        buffer.extend_from_slice(b"abc");
        buffer.set_limit(5);
        assert_eq!(buffer.unfilled_mut().len(), 2);
        buffer.advance(2);
        assert_eq!(buffer.room(), 0);
        buffer.clear();
        assert_eq!((buffer.len(), buffer.room()), (0, 5));
    }
}
