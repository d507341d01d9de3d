//! Carry-over policies decide which records are rewritten when their segment is reclaimed. They are the cache device's
//! counterpart of `eviction`: the log is reclaimed oldest first, and a rewritten record counts as new. The policies are
//! deterministic and never read a clock.

use crate::policy::kind::named_kinds;
use crate::policy::sketch::{Key, Sketch};
use crate::store::BlockId;

/// The recent reads that a block needs for [`Frequent`] to carry it over.
const FREQUENCY_MIN: u8 = 2;

/// A carry-over policy. Its memory use is fixed.
pub trait CarryOver {
    /// Notes a read of one of the block's records.
    fn touch(&mut self, block: BlockId);

    /// Scores a record of the block. `uses` counts its reads, up to three, and decays with age. A record that scores
    /// zero is dropped. The others are carried over while there is room, the highest score per byte first.
    fn worth(&self, block: BlockId, uses: u8) -> u8;

    /// The memory that the policy itself uses.
    fn memory_bytes(&self) -> u64;
}

named_kinds! {
    /// The available carry-over policies.
    pub enum CarryOverKind {
        /// [`Never`].
        Never = "never",
        /// [`Touched`].
        Touched = "touched",
        /// [`Frequent`].
        Frequent = "frequent",
    }
}

impl CarryOverKind {
    /// Creates a policy without history. It uses at most `bytes_max` of memory, or its minimum size if that is larger.
    pub fn build(self, bytes_max: u64) -> Box<dyn CarryOver> {
        match self {
            CarryOverKind::Never => Box::new(Never),
            CarryOverKind::Touched => Box::new(Touched),
            CarryOverKind::Frequent => Box::new(Frequent::within(bytes_max)),
        }
    }
}

/// Carries nothing over, so the log is first in, first out.
pub struct Never;

impl CarryOver for Never {
    fn touch(&mut self, _: BlockId) {}

    fn worth(&self, _: BlockId, _: u8) -> u8 {
        0
    }

    fn memory_bytes(&self) -> u64 {
        0
    }
}

/// Scores a record by its reads, like CLOCK with a small counter.
pub struct Touched;

impl CarryOver for Touched {
    fn touch(&mut self, _: BlockId) {}

    fn worth(&self, _: BlockId, uses: u8) -> u8 {
        uses
    }

    fn memory_bytes(&self) -> u64 {
        0
    }
}

/// Carries over blocks that a frequency sketch has seen more than once recently. The sketch can count more than three
/// reads, including those from before a record was rewritten.
pub struct Frequent {
    sketch: Sketch,
}

impl Frequent {
    /// Uses at most `bytes_max` of memory, at 16 bytes for each tracked block.
    pub fn within(bytes_max: u64) -> Frequent {
        Frequent { sketch: Sketch::within(bytes_max) }
    }
}

impl CarryOver for Frequent {
    fn touch(&mut self, block: BlockId) {
        self.sketch.count(Key::of(block, 0));
    }

    fn worth(&self, block: BlockId, _: u8) -> u8 {
        let frequency = self.sketch.frequency(Key::of(block, 0));
        if frequency >= FREQUENCY_MIN { frequency } else { 0 }
    }

    fn memory_bytes(&self) -> u64 {
        self.sketch.memory_bytes()
    }
}

#[cfg(test)]
mod tests {
    use nilas_base::Rng;

    use super::*;

    const BYTES: u64 = 4 << 10;

    fn block(number: u64) -> BlockId {
        let mut version = [5; 16];
        version[..8].copy_from_slice(&number.to_le_bytes());
        BlockId { version, index: 0 }
    }

    /// Reads hot and cold blocks. After each read, collects the scores of that block and of another one.
    fn scores_of_random_reads(kind: CarryOverKind) -> Vec<u8> {
        let (mut rng, mut policy) = (Rng::from_seed(6), kind.build(BYTES));
        let mut worths = Vec::new();
        for _ in 0..10_000 {
            let blocks = if rng.chance(1, 2) { 10 } else { 5000 };
            let (read, other) = (block(rng.below(blocks)), block(rng.below(blocks)));
            policy.touch(read);
            worths.extend(
                [(read, 3), (other, 1), (other, 0)].map(|(it, uses)| policy.worth(it, uses)),
            );
            assert!(policy.memory_bytes() <= BYTES);
        }
        worths
    }

    #[test]
    fn scores_are_deterministic_and_memory_is_bounded() {
        for kind in CarryOverKind::ALL {
            assert_eq!(scores_of_random_reads(*kind), scores_of_random_reads(*kind), "{kind}");
        }
    }

    #[test]
    fn each_policy_gives_its_documented_scores() {
        for kind in CarryOverKind::ALL {
            let mut policy = kind.build(BYTES);
            (0..5).for_each(|_| policy.touch(block(1)));
            policy.touch(block(2));
            let worths = [(1, 0), (1, 3), (2, 1), (3, 0)];
            let worths = worths.map(|(number, uses)| policy.worth(block(number), uses));
            let expected = match kind {
                CarryOverKind::Never => [0, 0, 0, 0],
                CarryOverKind::Touched => [0, 3, 1, 0],
                CarryOverKind::Frequent => [5, 5, 0, 0],
            };
            assert_eq!(worths, expected, "{kind}");
        }
    }

    #[test]
    fn reads_of_other_blocks_age_out_a_frequent_block() {
        let mut policy = CarryOverKind::Frequent.build(BYTES);
        (0..15).for_each(|_| policy.touch(block(1)));
        (0..20_000).for_each(|at| policy.touch(block(2 + at % 100)));
        assert_eq!(policy.worth(block(1), 0), 0);
        assert!(policy.worth(block(2), 0) > 2);
    }

    #[test]
    fn a_policy_is_found_by_its_name() {
        for kind in CarryOverKind::ALL {
            assert_eq!(CarryOverKind::named(kind.name()), Some(*kind));
        }
        assert_eq!(CarryOverKind::named("always"), None);
    }
}
