//! A count-min sketch (Cormode and Muthukrishnan 2005) with 4-bit counters, which estimates how often a key was seen
//! recently. As in TinyLFU (Einziger, Friedman and Manes 2017), it ages by halving all counters after a number of
//! counts, never by time. It overestimates when a key shares all its counters with other keys, and underestimates only
//! through ageing and saturation.

use crate::store::BlockId;

/// A key has one counter in each row.
const ROWS: usize = 4;
/// Columns per key in a sketch that compares keys, where a single halving separates a hot key from one seen once. With
/// eight, a scan of ten times as many keys collides so often that, after a halving, new keys look hotter than hot ones.
const COLUMNS_PER_KEY_COMPARING: usize = 16;
/// Columns per key in a sketch of fixed memory, which should remember as many keys as possible.
const COLUMNS_PER_KEY_FIXED_MEMORY: usize = 8;
/// Counters saturate at this value.
pub(crate) const COUNT_MAX: u8 = 15;
/// All counters are halved after this many counts for each key of capacity.
const SAMPLE_PER_KEY: u64 = 10;
/// The capacity of the smallest sketch.
const KEYS_MIN: usize = 16;
const COUNTERS_PER_BYTE: usize = 2;

/// The counters, and the count that triggers their next halving.
pub(crate) struct Sketch {
    /// In column-major order, two to a byte. The number of columns is a power of two.
    counters: Vec<u8>,
    columns_per_key: usize,
    counted: u64,
}

impl Sketch {
    /// Creates a sketch for comparing the frequencies of `keys` keys.
    pub(crate) fn for_keys(keys: usize) -> Sketch {
        Sketch::new(keys, COLUMNS_PER_KEY_COMPARING)
    }

    /// Creates the largest sketch that fits in `bytes`, or the smallest one if none fits.
    pub(crate) fn within(bytes: u64) -> Sketch {
        let keys = bytes as usize * COUNTERS_PER_BYTE / (COLUMNS_PER_KEY_FIXED_MEMORY * ROWS);
        // Round down to a power of two, because `new` would round up.
        Sketch::new(keys.checked_ilog2().map_or(0, |log| 1 << log), COLUMNS_PER_KEY_FIXED_MEMORY)
    }

    fn new(keys: usize, columns_per_key: usize) -> Sketch {
        let columns = keys.max(KEYS_MIN).next_power_of_two() * columns_per_key;
        Sketch {
            counters: vec![0; columns * ROWS / COUNTERS_PER_BYTE],
            columns_per_key,
            counted: 0,
        }
    }

    /// The number of keys that the sketch is sized for.
    pub(crate) fn keys(&self) -> usize {
        self.columns() / self.columns_per_key
    }

    /// Grows the sketch to a capacity of at least `keys`, and keeps the counts.
    pub(crate) fn expect_keys(&mut self, keys: usize) {
        while self.keys() < keys {
            // A key keeps its column, or moves to the same position in the second half. Both start with the old count.
            self.counters.extend_from_within(..);
        }
    }

    /// Counts one occurrence of the key.
    pub(crate) fn count(&mut self, key: Key) {
        let least = self.frequency(key);
        if least < COUNT_MAX {
            // Conservative update: increment only the lowest counters, since the others include collisions.
            for row in 0..ROWS {
                let at = self.counter(key, row);
                if self.get(at) == least {
                    self.counters[at / COUNTERS_PER_BYTE] += 1 << shift(at);
                }
            }
        }
        self.counted += 1;
        if self.counted >= SAMPLE_PER_KEY * self.keys() as u64 {
            self.halve();
        }
    }

    /// Estimates how often the key was seen.
    pub(crate) fn frequency(&self, key: Key) -> u8 {
        let counts = (0..ROWS).map(|row| self.get(self.counter(key, row)));
        counts.min().expect("there are rows")
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.counters.capacity() as u64
    }

    fn halve(&mut self) {
        // Halve both nibbles at once. The mask keeps the upper one's low bit out of the lower one.
        self.counters.iter_mut().for_each(|byte| *byte = (*byte >> 1) & 0x77);
        self.counted /= 2;
    }

    fn columns(&self) -> usize {
        self.counters.len() * COUNTERS_PER_BYTE / ROWS
    }

    /// The index of the key's counter in `row`.
    fn counter(&self, key: Key, row: usize) -> usize {
        key.column(row, self.columns()) * ROWS + row
    }

    fn get(&self, at: usize) -> u8 {
        (self.counters[at / COUNTERS_PER_BYTE] >> shift(at)) & COUNT_MAX
    }
}

fn shift(at: usize) -> usize {
    at % COUNTERS_PER_BYTE * 4
}

/// The hash of a block, or of a piece of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Key(u64, u64);

impl Key {
    /// A whole block is counted as its piece 0.
    pub(crate) fn of(block: BlockId, piece: u64) -> Key {
        let [first, second] = [0, 8].map(|at| {
            let half = block.version[at..at + 8].try_into().expect("eight bytes are eight");
            u64::from_le_bytes(half)
        });
        let base = mixed(first ^ mixed(u64::from(block.index) ^ piece << 32));
        // The step depends on the whole key, so that two keys that collide in one row differ in the next.
        Key(base, mixed(second ^ base.rotate_left(32)))
    }

    /// The key's place in a table of any length.
    pub(crate) fn slot(self, slots: usize) -> usize {
        (self.0 % slots as u64) as usize
    }

    /// Bits that are independent of the key's slot.
    pub(crate) fn fingerprint(self) -> u32 {
        (self.1 >> 32) as u32
    }

    /// The key's column in `row`. `columns` is a power of two.
    pub(crate) fn column(self, row: usize, columns: usize) -> usize {
        let hash = self.0.wrapping_add(self.1.wrapping_mul(row as u64));
        hash as usize & (columns - 1)
    }
}

/// The finaliser of SplitMix64: every input bit affects every output bit.
fn mixed(bits: u64) -> u64 {
    let bits = (bits ^ bits >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let bits = (bits ^ bits >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
    bits ^ bits >> 31
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn key(number: u64) -> Key {
        let mut version = [0; 16];
        version[..8].copy_from_slice(&number.to_le_bytes());
        Key::of(BlockId { version, index: 7 }, 0)
    }

    proptest! {
        #[test]
        fn it_never_underestimates_before_a_halving(
            numbers in vec(0_u64..60, 0..159),
            grown in 0_usize..200,
        ) {
            let mut sketch = Sketch::for_keys(16);
            for (at, number) in numbers.iter().enumerate() {
                if at == 80 {
                    sketch.expect_keys(grown);
                }
                sketch.count(key(*number));
            }
            for number in 0..60 {
                let exact = numbers.iter().filter(|it| **it == number).count();
                prop_assert!(usize::from(sketch.frequency(key(number))) >= exact.min(15));
            }
        }

        #[test]
        fn its_memory_is_within_the_budget(bytes in 256_u64..10_000_000) {
            let sketch = Sketch::within(bytes);
            prop_assert!(sketch.memory_bytes() <= bytes && sketch.memory_bytes() * 2 > bytes);
        }
    }

    #[test]
    fn counters_are_halved_at_the_sample_size() {
        let mut sketch = Sketch::for_keys(16);
        for _ in 0..11 {
            sketch.count(key(1));
        }
        (0..148).for_each(|_| sketch.count(key(2)));
        assert_eq!((sketch.frequency(key(1)), sketch.frequency(key(2))), (11, COUNT_MAX));
        sketch.count(key(2));
        assert_eq!((sketch.frequency(key(1)), sketch.frequency(key(2))), (5, COUNT_MAX / 2));
        for _ in 0..100 {
            assert!(sketch.frequency(key(1)) <= COUNT_MAX);
            sketch.count(key(1));
        }
    }

    #[test]
    fn false_positives_are_rare() {
        let mut sketch = Sketch::for_keys(1000);
        (0..1000).for_each(|number| sketch.count(key(number)));
        let mistaken = (1000..11_000).filter(|number| sketch.frequency(key(*number)) > 0).count();
        assert!(mistaken < 500, "{mistaken} of 10000");
    }

    #[test]
    fn pieces_of_a_block_and_blocks_of_an_object_are_counted_apart() {
        let block = |index| BlockId { version: [3; 16], index };
        let mut sketch = Sketch::for_keys(64);
        sketch.count(Key::of(block(0), 0));
        for (block, piece) in [(block(0), 1), (block(1), 0), (block(1), 1)] {
            assert_eq!(sketch.frequency(Key::of(block, piece)), 0);
        }
        assert_eq!(sketch.frequency(Key::of(block(0), 0)), 1);
    }
}
