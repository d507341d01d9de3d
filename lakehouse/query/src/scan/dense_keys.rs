//! Integer keys of one or more columns as a bitmap over all combinations between their bounds.
//! Data that is sorted by the key reads the bitmap in order, where a hash table would miss the processor's cache.

use datafusion::arrow::array::{BooleanBufferBuilder, Int64Array};
use datafusion::error::Result;
use datafusion::execution::memory_pool::MemoryReservation;

use super::key_set::Rank;

/// With more combinations than this for each key, the bitmap would be larger than a hash table.
const SLOTS_PER_KEY_MAX: u64 = 128;
/// The slot of a row with a value outside the bounds. It stays so when further columns are added.
const OUTSIDE: u64 = u64::MAX;

/// One column's share of a slot number: 0 for null, and then the values from `first` on.
struct Digit {
    first: i64,
    values: u64,
}

/// 64 slots.
#[derive(Clone, Default)]
struct Word {
    keys: u64,
    keys_before: usize,
}

pub(super) struct DenseKeys {
    digits: Vec<Digit>,
    words: Vec<Word>,
    /// In the order of the keys' slots.
    ranks: Vec<Rank>,
}

impl DenseKeys {
    /// `None` if the keys are too far apart. `batches` must be in the order of their ranks.
    pub(crate) fn new(
        batches: &[(Rank, Vec<Int64Array>)],
        reservation: &MemoryReservation,
    ) -> Result<Option<Self>> {
        let Some((_, columns)) = batches.first() else { return Ok(None) };
        let digits: Vec<Digit> = (0..columns.len()).map(|index| digit(batches, index)).collect();
        let count: usize = batches.iter().map(|(_, columns)| columns[0].len()).sum();
        let slots = (digits.iter())
            .fold(1_u64, |slots, digit| slots.saturating_mul(digit.values.saturating_add(1)));
        if slots > count as u64 * SLOTS_PER_KEY_MAX {
            return Ok(None);
        }
        let words = slots.div_ceil(64) as usize;
        reservation.try_grow(words * size_of::<Word>() + count * size_of::<Rank>())?;
        let mut keys = Self { digits, words: vec![Word::default(); words], ranks: vec![0; count] };
        for (_, columns) in batches {
            for slot in keys.slots(columns) {
                keys.words[(slot / 64) as usize].keys |= 1 << (slot % 64);
            }
        }
        let mut keys_before = 0;
        for word in &mut keys.words {
            word.keys_before = keys_before;
            keys_before += word.keys.count_ones() as usize;
        }
        for (rank, columns) in batches {
            for slot in keys.slots(columns) {
                if let Some(index) = keys.index_of(slot) {
                    keys.ranks[index] = *rank;
                }
            }
        }
        Ok(Some(keys))
    }

    /// Clears the bit of each row whose key has a higher rank than `after`.
    pub(crate) fn clear_deleted(
        &self,
        columns: &[Int64Array],
        after: Rank,
        keep: &mut BooleanBufferBuilder,
    ) {
        for (row, slot) in self.slots(columns).into_iter().enumerate() {
            if self.index_of(slot).is_some_and(|index| self.ranks[index] > after) {
                keep.set_bit(row, false);
            }
        }
    }

    fn slots(&self, columns: &[Int64Array]) -> Vec<u64> {
        let mut slots = vec![0_u64; columns[0].len()];
        for (&Digit { first, values }, column) in self.digits.iter().zip(columns) {
            for (slot, value) in slots.iter_mut().zip(column) {
                let digit = match value {
                    None => 0,
                    Some(value) if value >= first && value.abs_diff(first) < values => {
                        value.abs_diff(first) + 1
                    }
                    Some(_) => OUTSIDE,
                };
                *slot = slot.saturating_mul(values + 1).saturating_add(digit);
            }
        }
        slots
    }

    fn index_of(&self, slot: u64) -> Option<usize> {
        let (word, bit) = (self.words.get(usize::try_from(slot / 64).ok()?)?, 1 << (slot % 64));
        let before = || (word.keys & (bit - 1)).count_ones() as usize;
        (word.keys & bit != 0).then(|| word.keys_before + before())
    }
}

fn digit(batches: &[(Rank, Vec<Int64Array>)], column: usize) -> Digit {
    let values = batches.iter().flat_map(|(_, columns)| columns[column].iter().flatten());
    let (first, last) = values
        .fold((i64::MAX, i64::MIN), |(first, last), value| (first.min(value), last.max(value)));
    Digit { first, values: if first > last { 0 } else { last.abs_diff(first).saturating_add(1) } }
}
