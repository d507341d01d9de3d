//! A Bloom filter of the keys that may have a mapping in the journal.
//!
//! A key is added when its mapping is appended, and each checkpoint rebuilds the filter. Its memory is fixed. A false
//! positive makes a write wait for the disk once, but never causes a wrong result.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::object::identity::HomeHash;

/// Bits that are set per key.
const BITS_PER_KEY: u64 = 4;
/// The filter's fraction of the mapping budget: two bytes for a mapping of typical length.
const BUDGET_DIVISOR: u64 = 64;
const WORDS_MIN: usize = 512;
/// Separates the hashes of buckets from those of keys.
const BUCKET_SEED: u64 = 0x6275_636b_6574;

/// The keys and buckets that may have a journaled mapping.
#[derive(Debug)]
pub struct KeptKeys {
    /// Additions since the last completed checkpoint began.
    now: Bits,
    /// Additions since the running checkpoint began.
    next: Option<Bits>,
    /// The bucket that was added last, which is in both filters.
    last_bucket: Option<u64>,
    /// Set if the journal's content is unknown.
    is_unknown: bool,
}

#[derive(Debug)]
struct Bits(Box<[u64]>);

impl KeptKeys {
    /// An empty filter, sized for a mapping budget of `mapping_bytes`.
    pub fn new(mapping_bytes: u64) -> KeptKeys {
        KeptKeys {
            now: Bits::new(words(mapping_bytes)),
            next: None,
            last_bucket: None,
            is_unknown: false,
        }
    }

    /// The memory of both filters, which exist together during a checkpoint.
    pub fn bytes_max(mapping_bytes: u64) -> u64 {
        2 * (words(mapping_bytes) * size_of::<u64>()) as u64
    }

    /// Empties the filter. Only valid if no later start can recover the journal's mappings.
    pub fn clear(&mut self) {
        self.now.0.fill(0);
        self.last_bucket = None;
    }

    /// Makes every key match until the next checkpoint ends.
    pub(crate) fn set_unknown(&mut self) {
        self.is_unknown = true;
    }

    /// Records that a mapping of this key was appended.
    pub fn add(&mut self, hash: HomeHash, bucket: &str) {
        self.set(hash.0);
        let bucket = of_bucket(bucket);
        if self.last_bucket.replace(bucket) != Some(bucket) {
            self.set(bucket);
        }
    }

    fn set(&mut self, hash: u64) {
        self.now.set(hash);
        if let Some(next) = &mut self.next {
            next.set(hash);
        }
    }

    /// Whether a key may have a journaled mapping.
    pub fn may_have(&self, hash: HomeHash) -> bool {
        self.is_unknown || self.now.has(hash.0)
    }

    /// Whether any key of a bucket may have a journaled mapping.
    pub(crate) fn may_have_any(&self, bucket: &str) -> bool {
        self.is_unknown || self.now.has(of_bucket(bucket))
    }

    /// Starts a second filter, for a checkpoint that begins.
    pub fn begin(&mut self) {
        self.last_bucket = None;
        self.next = Some(Bits::new(self.now.0.len()));
    }

    /// Switches to the second filter, once the checkpoint has ended and the journal has no older entries.
    pub fn finish(&mut self) {
        if let Some(next) = self.next.take() {
            self.now = next;
            self.is_unknown = false;
        }
    }
}

fn words(mapping_bytes: u64) -> usize {
    let words = mapping_bytes / BUDGET_DIVISOR / size_of::<u64>() as u64 / 2;
    // A power of two, so that a mask selects the word.
    (words as usize).next_power_of_two().max(WORDS_MIN)
}

fn of_bucket(bucket: &str) -> u64 {
    xxh3_64_with_seed(bucket.as_bytes(), BUCKET_SEED)
}

impl Bits {
    fn new(words: usize) -> Bits {
        Bits(vec![0; words].into_boxed_slice())
    }

    fn set(&mut self, hash: u64) {
        let words = self.0.len();
        places(hash, words).for_each(|(word, bit)| self.0[word] |= bit);
    }

    fn has(&self, hash: u64) -> bool {
        places(hash, self.0.len()).all(|(word, bit)| self.0[word] & bit != 0)
    }
}

/// The word and bit positions of a hash. The hash is mixed first, because its low bits chose the shard.
fn places(hash: u64, words: usize) -> impl Iterator<Item = (usize, u64)> {
    let mixed = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let step = mixed.rotate_left(32) | 1;
    (0..BITS_PER_KEY).map(move |number| {
        let place = (mixed >> 20).wrapping_add(number.wrapping_mul(step >> 7 | 1));
        ((place as usize / 64) & (words - 1), 1 << (place % 64))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(number: u64) -> HomeHash {
        // Like the hashes on one of two shards.
        HomeHash(xxh3_64_with_seed(&number.to_le_bytes(), 7) & !1)
    }

    #[test]
    fn the_filter_has_no_false_negatives_and_few_false_positives() {
        let mapping_bytes = 8 << 20;
        let mut kept = KeptKeys::new(mapping_bytes);
        let usual = mapping_bytes / 230;
        (0..usual).for_each(|number| kept.add(hash(number), "lake"));
        assert!((0..usual).all(|number| kept.may_have(hash(number))));
        assert!(kept.may_have_any("lake") && !kept.may_have_any("pond"));
        let mistaken = (usual..3 * usual).filter(|number| kept.may_have(hash(*number))).count();
        assert!(mistaken as u64 * 20 < 2 * usual, "{mistaken} of {}", 2 * usual);
    }

    #[test]
    fn a_checkpoint_leaves_what_was_added_since_it_began() {
        let mut kept = KeptKeys::new(0);
        kept.add(hash(1), "old");
        kept.begin();
        kept.add(hash(2), "new");
        assert!(kept.may_have(hash(1)) && kept.may_have(hash(2)), "until it has ended");
        kept.finish();
        assert!(!kept.may_have(hash(1)) && kept.may_have(hash(2)));
        assert!(!kept.may_have_any("old") && kept.may_have_any("new"));
        kept.set_unknown();
        assert!(kept.may_have(hash(1)) && kept.may_have_any("old"));
        kept.begin();
        kept.finish();
        assert!(!kept.may_have(hash(1)) && !kept.may_have_any("old"));
        kept.add(hash(3), "new");
        kept.clear();
        assert!(!kept.may_have(hash(3)) && !kept.may_have_any("new"));
    }

    #[test]
    fn it_takes_a_small_part_of_the_memory_for_mappings() {
        for mapping_bytes in [1 << 20, 8 << 20, 100 << 20, 5 << 30] {
            assert!(KeptKeys::bytes_max(mapping_bytes) * 32 <= mapping_bytes, "{mapping_bytes}");
        }
    }
}
