//! Admission policies decide which bytes from the origin are written to a full cache device. While the device has room,
//! everything is written. Like eviction policies, they are deterministic and never read a clock.

use nilas_base::ByteRange;

use crate::policy::kind::named_kinds;
use crate::policy::sketch::{Key, Sketch};
use crate::store::BlockId;

/// The granularity at which fetches are tracked: one sector of the data store.
pub(crate) const PIECE_BYTES: u64 = 64 << 10;

/// An admission policy. Its memory use is fixed.
pub trait Admission {
    /// Records that a non-empty range of a block was fetched from the origin on demand, and returns whether to store
    /// it. Call it once for each fetch.
    fn admits(&mut self, block: BlockId, bytes: ByteRange) -> bool;

    /// The memory that the policy itself uses.
    fn memory_bytes(&self) -> u64;
}

named_kinds! {
    /// The available admission policies.
    pub enum AdmissionKind {
        /// [`Always`].
        Always = "always",
        /// [`SecondTouch`].
        SecondTouch = "second-touch",
    }
}

impl AdmissionKind {
    /// Creates a policy without history. It uses at most `bytes_max` of memory, or its minimum size if that is larger,
    /// and at most `small_bytes_max` more for small objects.
    pub fn build(self, bytes_max: u64, small_bytes_max: u64) -> Box<dyn Admission> {
        match self {
            AdmissionKind::Always => Box::new(Always),
            AdmissionKind::SecondTouch => Box::new(SecondTouch::within(bytes_max, small_bytes_max)),
        }
    }
}

/// Admits everything.
pub struct Always;

impl Admission for Always {
    fn admits(&mut self, _: BlockId, _: ByteRange) -> bool {
        true
    }

    fn memory_bytes(&self) -> u64 {
        0
    }
}

/// Admits data that was also fetched recently, so a single scan is not written. A frequency sketch holds the history,
/// so there are a few false positives. They are rare for long ranges too, since most pieces of a range must be known.
pub struct SecondTouch {
    sketch: Sketch,
    /// For runs that are shorter than a piece, if that gives them a longer history. A device holds many more of them
    /// than of pieces, so the other sketch would forget an epoch that fits before it has ended.
    small: Option<Sketch>,
}

impl SecondTouch {
    /// Uses at most `bytes_max` of memory. With 16 bytes for each of `n` pieces, a piece is remembered for at least the
    /// next `2n` fetched pieces.
    pub fn within(bytes_max: u64, small_bytes_max: u64) -> SecondTouch {
        let small = (small_bytes_max > bytes_max).then(|| Sketch::within(small_bytes_max));
        SecondTouch { sketch: Sketch::within(bytes_max), small }
    }
}

impl Admission for SecondTouch {
    fn admits(&mut self, block: BlockId, bytes: ByteRange) -> bool {
        let pieces = bytes.start / PIECE_BYTES..bytes.end.div_ceil(PIECE_BYTES);
        let sketch = self.small.as_mut().filter(|_| bytes.len() < PIECE_BYTES);
        let sketch = sketch.unwrap_or(&mut self.sketch);
        let (mut known, mut all) = (0, 0);
        for piece in pieces {
            let key = Key::of(block, piece);
            known += u64::from(sketch.frequency(key) > 0);
            all += 1;
            // Count twice, because the next halving erases a count of one, however soon it comes.
            sketch.count(key);
            sketch.count(key);
        }
        known * 2 > all
    }

    fn memory_bytes(&self) -> u64 {
        self.sketch.memory_bytes() + self.small.as_ref().map_or(0, Sketch::memory_bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use nilas_base::Rng;

    use super::*;

    fn block(number: u64) -> BlockId {
        let mut version = [9; 16];
        version[..8].copy_from_slice(&number.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_le_bytes());
        BlockId { version, index: number as u32 % 5 }
    }

    /// Draws a random range of a 2 MiB block.
    fn draw(rng: &mut Rng) -> (BlockId, ByteRange) {
        let blocks = if rng.chance(1, 2) { 20 } else { 100_000 };
        let start = rng.below(31) * PIECE_BYTES;
        let bytes = 1 + rng.below(32 * PIECE_BYTES - start);
        (block(rng.below(blocks)), ByteRange::new(start, start + bytes))
    }

    /// When each piece was last fetched, measured in fetched pieces.
    #[derive(Default)]
    struct History {
        last: BTreeMap<(BlockId, u64), u64>,
        pieces: u64,
    }

    impl History {
        /// Records a fetch, and returns whether its pieces were fetched before.
        fn note(&mut self, block: BlockId, bytes: ByteRange) -> Known {
            let mut ages = Vec::new();
            for at in bytes.start / PIECE_BYTES..=(bytes.end - 1) / PIECE_BYTES {
                let last = self.last.insert((block, at), self.pieces);
                ages.push(last.map(|last| self.pieces - last));
                self.pieces += 1;
            }
            let recent = ages.iter().flatten().filter(|age| **age <= PIECES).count();
            match (recent * 2 > ages.len(), ages.iter().flatten().count()) {
                (true, _) => Known::Recently,
                (false, 0) => Known::Never,
                (false, _) => Known::Partly,
            }
        }
    }

    enum Known {
        /// Most of the pieces were fetched recently.
        Recently,
        /// Only some were, or they were fetched long ago.
        Partly,
        Never,
    }

    const BYTES: u64 = 16 << 10;
    /// A piece is remembered for at least this many later pieces.
    const PIECES: u64 = BYTES / 16 * 2;

    #[test]
    fn admission_agrees_with_an_exact_history() {
        for kind in AdmissionKind::ALL {
            let (mut rng, mut history) = (Rng::from_seed(4), History::default());
            let mut policy = kind.build(BYTES, 0);
            let (mut strangers, mut mistaken) = (0, 0);
            for _ in 0..50_000 {
                let (block, bytes) = draw(&mut rng);
                let (known, admits) = (history.note(block, bytes), policy.admits(block, bytes));
                match (kind, known) {
                    (AdmissionKind::Always, _) => assert!(admits),
                    (AdmissionKind::SecondTouch, Known::Recently) => assert!(admits),
                    // The sketch may or may not remember the range.
                    (AdmissionKind::SecondTouch, Known::Partly) => {}
                    (AdmissionKind::SecondTouch, Known::Never) => {
                        strangers += 1;
                        mistaken += u32::from(admits);
                    }
                }
            }
            assert!(mistaken * 50 <= strangers, "{kind}: {mistaken} of {strangers}");
        }
    }

    #[test]
    fn admission_is_deterministic() {
        for kind in AdmissionKind::ALL {
            let decisions = || {
                let (mut rng, mut policy) = (Rng::from_seed(11), kind.build(BYTES, 0));
                let mut next = || {
                    let (block, bytes) = draw(&mut rng);
                    policy.admits(block, bytes)
                };
                (0..20_000).map(|_| next()).collect::<Vec<bool>>()
            };
            assert_eq!(decisions(), decisions());
        }
    }

    #[test]
    fn memory_stays_within_the_budget() {
        for kind in AdmissionKind::ALL {
            let (mut rng, mut policy) = (Rng::from_seed(2), kind.build(BYTES, 0));
            for _ in 0..20_000 {
                let (block, bytes) = draw(&mut rng);
                policy.admits(block, bytes);
                assert!(policy.memory_bytes() <= BYTES);
            }
        }
    }

    #[test]
    fn a_scan_is_admitted_only_on_its_second_pass() {
        let whole = ByteRange::new(0, PIECE_BYTES);
        let mut policy = AdmissionKind::SecondTouch.build(16 << 10, 0);
        let mut admitted =
            || (0..1000).filter(|number| policy.admits(block(*number), whole)).count();
        assert!(admitted() < 30);
        assert_eq!(admitted(), 1000);
    }

    #[test]
    fn small_objects_have_a_longer_history_of_their_own() {
        let mut policy = AdmissionKind::SecondTouch.build(BYTES, 8 * BYTES);
        let mut admitted = |count: u64, length: u64| {
            let whole = ByteRange::new(0, length);
            (0..count).filter(|number| policy.admits(block(*number), whole)).count() as u64
        };
        assert!(admitted(8 * PIECES, 8 << 10) < PIECES / 4);
        admitted(100 * PIECES, PIECE_BYTES);
        assert_eq!(admitted(8 * PIECES, 8 << 10), 8 * PIECES);
        assert!(policy.memory_bytes() <= 9 * BYTES);
    }

    #[test]
    fn old_fetches_are_forgotten() {
        let whole = ByteRange::new(0, PIECE_BYTES);
        let mut policy = AdmissionKind::SecondTouch.build(4 << 10, 0);
        let forgotten = (1..100).filter(|round: &u64| {
            for number in 1..2000 {
                policy.admits(block(round * 10_000 + number), whole);
            }
            !policy.admits(block(round * 10_000 + 1), whole)
        });
        assert!(forgotten.count() > 80);
    }

    #[test]
    fn pieces_of_a_block_are_tracked_separately() {
        let mut policy = AdmissionKind::SecondTouch.build(BYTES, 0);
        let mut admitted = || {
            let pieces = (0..32).map(|at| ByteRange::new(at * PIECE_BYTES, (at + 1) * PIECE_BYTES));
            pieces.filter(|piece| policy.admits(block(1), *piece)).count()
        };
        assert_eq!(admitted(), 0);
        assert_eq!(admitted(), 32);
    }

    #[test]
    fn a_policy_is_found_by_its_name() {
        for kind in AdmissionKind::ALL {
            assert_eq!(AdmissionKind::named(kind.name()), Some(*kind));
        }
        assert_eq!(AdmissionKind::named("lru"), None);
    }
}
