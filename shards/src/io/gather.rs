//! The data of one file write: a buffer in which arena leases replace some ranges. The device reads
//! those bytes directly from the arena, so a fill is not copied a second time. See `parts` for data
//! that sockets send.

use crate::io::buffer::Buffer;
use crate::sys::memory::Lease;

/// The bytes of one vectored write.
#[derive(Debug)]
pub struct GatherList {
    buffer: Buffer,
    /// In order, each with the offset of the buffer's bytes that it replaces.
    leases: Vec<(usize, Lease)>,
}

impl From<Buffer> for GatherList {
    fn from(buffer: Buffer) -> GatherList {
        GatherList { buffer, leases: Vec::new() }
    }
}

impl GatherList {
    /// Writes `lease` in place of the same number of filled bytes, starting at `offset`.
    ///
    /// # Panics
    /// If those bytes are not filled, or start before the end of an earlier lease.
    pub fn replace(&mut self, offset: usize, lease: Lease) {
        assert!(self.leased_end() <= offset, "leases are in order");
        assert!(offset + lease.len() <= self.buffer.len(), "a lease replaces filled bytes");
        self.leases.push((offset, lease));
    }

    /// The buffer, to append to.
    pub(crate) fn buffer_mut(&mut self) -> &mut Buffer {
        &mut self.buffer
    }

    /// How many bytes may still be appended.
    pub(crate) fn room(&self) -> usize {
        self.buffer.room()
    }

    /// All bytes in order; no slice is empty.
    pub(crate) fn slices(&self) -> impl Iterator<Item = &[u8]> {
        let (own, mut at) = (self.buffer.filled(), 0);
        let pairs = self.leases.iter().flat_map(move |(offset, lease)| {
            let start = std::mem::replace(&mut at, offset + lease.len());
            [&own[start..*offset], lease]
        });
        pairs.chain([&own[self.leased_end()..]]).filter(|slice| !slice.is_empty())
    }

    /// A copy of all bytes.
    pub(crate) fn to_vec(&self) -> Vec<u8> {
        self.slices().collect::<Vec<_>>().concat()
    }

    /// Returns the leases to their store.
    pub(crate) fn into_buffer(self) -> Buffer {
        self.buffer
    }

    fn leased_end(&self) -> usize {
        self.leases.last().map_or(0, |(offset, lease)| offset + lease.len())
    }
}
