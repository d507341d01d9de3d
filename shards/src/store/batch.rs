//! Leases for several sends at once, for a reader on another shard, to whom each read costs a call. A reader that stalls
//! keeps its whole batch, so batches are given only while leases are plentiful.

use nilas_base::ByteRange;

use super::{
    BlockId, LEASES_PER_READ_MAX, Leases, READ_BYTES_MAX, Read, ReadKind, Store,
    ZERO_COPY_READ_BYTES_MAX,
};

impl Store {
    /// As [`Store::read`], but may return all [`LEASES_PER_READ_MAX`] leases, whatever their size. [`take_send`] splits
    /// them.
    pub fn read_batch(&mut self, id: BlockId, want: ByteRange, kind: ReadKind) -> Read {
        if want.len() > READ_BYTES_MAX {
            self.arena.take_returns();
            if self.arena.has_ample_leases(LEASES_PER_READ_MAX as u32) {
                return self.read_up_to(id, want, kind, want.len());
            }
        }
        self.read(id, want, kind)
    }
}

/// Takes the leases of the next send from a batch: the bytes of one [`Store::read`], up to the end of their last lease.
pub fn take_send(batch: &mut Leases) -> Leases {
    let is_zero_copy = batch.first().is_some_and(|lease| lease.is_zero_copy());
    let bytes_max = if is_zero_copy { ZERO_COPY_READ_BYTES_MAX } else { READ_BYTES_MAX };
    let (mut count, mut bytes) = (0, 0);
    while count < batch.len() && bytes < bytes_max {
        bytes += batch[count].len() as u64;
        count += 1;
    }
    if count == batch.len() { batch.take() } else { batch.drain(..count).collect() }
}
