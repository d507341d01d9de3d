//! Divides a read into *parts*, each of which is one origin request. Long parts save requests, which S3 charges for.
//! Several parts save time, because each connection to S3 is slow.

use nilas_base::{ByteRange, MIB};

use crate::mutation::ReadAheadMutation;

/// How many blocks are fetched ahead of the one being read, unless the client has shown that it is faster than that.
pub const BLOCKS_AHEAD_MAX: u32 = 16;

const PART_BLOCKS_MAX: u64 = 4;
const PART_BYTES_MAX: u64 = 8 * MIB;

/// The length of the longest part.
pub(crate) fn part_bytes_max(block_bytes: u64) -> u64 {
    (PART_BLOCKS_MAX * block_bytes).min(PART_BYTES_MAX)
}

/// The parts of a range, in order. They meet at the borders of sectors.
#[derive(Clone, Copy, Debug)]
pub struct Parts {
    rest: ByteRange,
    part_bytes: u64,
    sector_bytes: u64,
}

impl Parts {
    /// Divides `range` as suits a client's request of `read_bytes`. That request may cost a quarter more than one origin
    /// request plus one for each longest part, and is spread evenly over those.
    #[inline]
    pub fn new(range: ByteRange, read_bytes: u64, block_bytes: u64, sector_bytes: u64) -> Parts {
        let longest = part_bytes_max(block_bytes);
        let part_bytes = if ReadAheadMutation::RequestForEachSector.is_planted() {
            sector_bytes
        } else if read_bytes > u64::from(BLOCKS_AHEAD_MAX) * block_bytes {
            longest
        } else {
            let count = (longest + read_bytes) * 5 / 4 / longest;
            let share = (read_bytes + sector_bytes).div_ceil(count);
            share.next_multiple_of(sector_bytes).clamp(block_bytes, longest)
        };
        Parts { rest: range, part_bytes, sector_bytes }
    }

    /// Leaves out the parts that end beyond `limit`.
    #[inline]
    #[must_use]
    pub fn up_to(mut self, limit: u64) -> Parts {
        if self.rest.end > limit {
            let start = self.sector_start();
            let end = start + limit.saturating_sub(start) / self.part_bytes * self.part_bytes;
            self.rest.end = end.max(self.rest.start);
        }
        self
    }

    /// As [`Parts::up_to`], but keeps a first part that starts at `position`, where the reader is.
    #[inline]
    #[must_use]
    pub fn within(self, position: u64, limit: u64) -> Parts {
        let first_end = self.sector_start() + self.part_bytes;
        self.up_to(if self.rest.start == position { limit.max(first_end) } else { limit })
    }

    /// The bytes of the parts that are left.
    pub fn rest(&self) -> ByteRange {
        self.rest
    }

    fn sector_start(&self) -> u64 {
        self.rest.start / self.sector_bytes * self.sector_bytes
    }
}

impl Iterator for Parts {
    type Item = ByteRange;

    #[inline]
    fn next(&mut self) -> Option<ByteRange> {
        if self.rest.is_empty() {
            return None;
        }
        let end = self.rest.end.min(self.sector_start() + self.part_bytes);
        Some(ByteRange::new(std::mem::replace(&mut self.rest.start, end), end))
    }
}

#[cfg(test)]
mod tests {
    use nilas_base::KIB;
    use proptest::prelude::*;

    use super::*;

    const BLOCK: u64 = 2 * MIB;
    const SECTOR: u64 = 64 * KIB;

    fn parts(start: u64, length: u64) -> Parts {
        Parts::new(ByteRange::new(start, start + length), length, BLOCK, SECTOR)
    }

    #[test]
    fn a_longer_read_has_more_and_longer_parts() {
        let count = |mib| parts(3 * MIB + 5, mib * MIB).count();
        assert_eq!([1, 4, 8, 16, 32, 1024].map(count), [1, 1, 2, 3, 6, 129]);
    }

    proptest! {
        #[test]
        fn parts_cover_their_range_within_the_limit_on_requests(start in 0..9 * MIB, length in 1..99 * MIB) {
            let parts: Vec<ByteRange> = parts(start, length).collect();
            prop_assert_eq!((parts[0].start, parts[parts.len() - 1].end), (start, start + length));
            prop_assert!(parts.windows(2).all(|it| it[0].end == it[1].start && it[0].end % SECTOR == 0));
            prop_assert!(parts.iter().all(|part| part.len() <= PART_BYTES_MAX));
            prop_assert!(parts.len() as u64 * 4 * PART_BYTES_MAX <= 5 * (PART_BYTES_MAX + length));
        }

        #[test]
        fn a_limit_cuts_no_part(start in 0..9 * MIB, length in 1..99 * MIB, limit in 0..99 * MIB) {
            let all = parts(start, length);
            prop_assert!(all.up_to(limit).eq(all.filter(|part| part.end <= limit)));
        }
    }
}
