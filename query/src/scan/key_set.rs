//! The keys of a series of equality delete files, each with the rank of the last file that has it.
//! One lookup per row thus serves any number of files. A null key equals a null value.

use std::hash::BuildHasher;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, BooleanBufferBuilder, Int64Array};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::arrow::row::{RowConverter, Rows, SortField};
use datafusion::error::Result;
use datafusion::execution::memory_pool::MemoryReservation;
use foldhash::fast::FixedState;
use hashbrown::HashTable;
use nilas_base::HashMap;

/// Integer keys index an array if that needs at most this many slots per key. It is then no larger
/// than a hash table, and much faster for data that is sorted by the key.
const SLOTS_PER_KEY_MAX: u64 = 8;
/// A hash table's slot of 17 bytes, at its lowest load.
const HASHED_BYTES_PER_KEY: usize = 40;

/// The place of a delete file in its series, from 1. A key that no file has gets 0.
pub(super) type Rank = u32;

/// Some rows of a delete file: one array per key column.
pub(super) type Keys = (Rank, Vec<ArrayRef>);

pub(super) enum KeySet {
    Dense {
        first: i64,
        ranks: Vec<Rank>,
        null: Rank,
    },
    Sparse {
        ranks: HashMap<i64, Rank>,
        null: Rank,
    },
    /// The table holds indexes into `rows`.
    Encoded {
        converter: RowConverter,
        rows: Rows,
        ranks: HashTable<(usize, Rank)>,
    },
}

impl KeySet {
    /// `batches` must be in the order of their ranks. The set's memory is added to `reservation`.
    pub fn new(
        types: &[DataType],
        batches: &[Keys],
        reservation: &MemoryReservation,
    ) -> Result<Self> {
        match types {
            [DataType::Int32 | DataType::Int64] => Self::of_integers(batches, reservation),
            _ => Self::of_rows(types, batches, reservation),
        }
    }

    fn of_integers(batches: &[Keys], reservation: &MemoryReservation) -> Result<Self> {
        let batches = batches.iter().map(|(rank, columns)| Ok((*rank, integers(&columns[0])?)));
        let batches = batches.collect::<Result<Vec<_>>>()?;
        let null = batches.iter().rfind(|(_, keys)| keys.null_count() > 0).map_or(0, |keys| keys.0);
        let count: usize = batches.iter().map(|(_, keys)| keys.len()).sum();
        let pairs = || {
            batches.iter().flat_map(|(rank, keys)| keys.iter().flatten().map(|key| (key, *rank)))
        };
        let (first, last) = pairs()
            .fold((i64::MAX, i64::MIN), |(first, last), (key, _)| (first.min(key), last.max(key)));
        if last.abs_diff(first) < count as u64 * SLOTS_PER_KEY_MAX {
            let slots = last.abs_diff(first) as usize + 1;
            reservation.try_grow(slots * size_of::<Rank>())?;
            let mut ranks = vec![0; slots];
            pairs().for_each(|(key, rank)| ranks[key.abs_diff(first) as usize] = rank);
            return Ok(Self::Dense { first, ranks, null });
        }
        reservation.try_grow(count * HASHED_BYTES_PER_KEY)?;
        let mut ranks = HashMap::with_capacity_and_hasher(count, FixedState::default());
        ranks.extend(pairs());
        Ok(Self::Sparse { ranks, null })
    }

    fn of_rows(
        types: &[DataType],
        batches: &[Keys],
        reservation: &MemoryReservation,
    ) -> Result<Self> {
        let converter = RowConverter::new(types.iter().cloned().map(SortField::new).collect())?;
        let count = batches.iter().map(|(_, columns)| columns[0].len()).sum();
        reservation.try_grow(count * HASHED_BYTES_PER_KEY)?;
        let mut rows = converter.empty_rows(0, 0);
        let mut ranks = HashTable::with_capacity(count);
        for (rank, columns) in batches {
            let (start, size_before) = (rows.num_rows(), rows.size());
            converter.append(&mut rows, columns)?;
            reservation.try_grow(rows.size().saturating_sub(size_before))?;
            for index in start..rows.num_rows() {
                let is_equal = |(other, _): &(usize, Rank)| rows.row(*other) == rows.row(index);
                let entry = ranks.entry(hash(&rows, index), is_equal, |(own, _)| hash(&rows, *own));
                entry.insert((index, *rank));
            }
        }
        Ok(Self::Encoded { converter, rows, ranks })
    }

    /// Clears the bit of each row whose key is in a file of a higher rank than `after`.
    pub fn clear_deleted(
        &self,
        columns: &[ArrayRef],
        after: Rank,
        keep: &mut BooleanBufferBuilder,
    ) -> Result<()> {
        match self {
            Self::Dense { first, ranks, null } => {
                let slot = |key: i64| ranks.get(key.wrapping_sub(*first) as usize);
                let is_deleted = |key| slot(key).is_some_and(|rank| *rank > after);
                clear_integers(&integers(&columns[0])?, is_deleted, *null > after, keep);
            }
            Self::Sparse { ranks, null } => {
                let is_deleted = |key| ranks.get(&key).is_some_and(|rank| *rank > after);
                clear_integers(&integers(&columns[0])?, is_deleted, *null > after, keep);
            }
            Self::Encoded { converter, rows, ranks } => {
                let keys = converter.convert_columns(columns)?;
                // A hit misses the processor's cache three times. In separate loops, the misses of many rows overlap.
                let slots: Vec<_> = (0..keys.num_rows())
                    .filter_map(|index| Some((index, ranks.find(hash(&keys, index), |_| true)?)))
                    .collect();
                let candidates: Vec<_> = slots
                    .iter()
                    .map(|&(index, &(own, rank))| (index, rows.row(own), rank))
                    .collect();
                for (index, candidate, rank) in candidates {
                    let key = keys.row(index);
                    let other = || ranks.find(hash(&keys, index), |(own, _)| rows.row(*own) == key);
                    let rank = if candidate == key { rank } else { other().map_or(0, |it| it.1) };
                    if rank > after {
                        keep.set_bit(index, false);
                    }
                }
            }
        }
        Ok(())
    }
}

fn clear_integers(
    keys: &Int64Array,
    is_deleted: impl Fn(i64) -> bool,
    is_null_deleted: bool,
    keep: &mut BooleanBufferBuilder,
) {
    for (index, key) in keys.iter().enumerate() {
        if key.map_or(is_null_deleted, &is_deleted) {
            keep.set_bit(index, false);
        }
    }
}

fn integers(column: &ArrayRef) -> Result<Int64Array> {
    Ok(cast(column, &DataType::Int64)?.as_primitive::<Int64Type>().clone())
}

fn hash(rows: &Rows, index: usize) -> u64 {
    FixedState::default().hash_one(rows.row(index).data())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use datafusion::execution::memory_pool::{MemoryConsumer, MemoryPool, UnboundedMemoryPool};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn keys() -> impl Strategy<Value = Vec<Option<i64>>> {
        let key = prop_oneof![30 => -8..8_i64, 1 => Just(i64::MIN), 1 => Just(i64::MAX)];
        vec(proptest::option::weighted(0.9, key), 0..8)
    }

    proptest! {
        #[test]
        fn a_row_is_deleted_exactly_if_a_later_file_has_its_key(
            files in vec(keys(), 0..4),
            rows in keys(),
            after in 0..4_u32,
            data_type in prop_oneof![Just(DataType::Int64), Just(DataType::Utf8View)],
        ) {
            let column = |keys: &[Option<i64>]| {
                vec![cast(&Int64Array::from(keys.to_vec()), &data_type).unwrap()]
            };
            let batches: Vec<Keys> = (1..).zip(files.iter().map(|keys| column(keys))).collect();
            let pool: Arc<dyn MemoryPool> = Arc::new(UnboundedMemoryPool::default());
            let reservation = MemoryConsumer::new("test").register(&pool);
            let set = KeySet::new(std::slice::from_ref(&data_type), &batches, &reservation).unwrap();
            let mut keep = BooleanBufferBuilder::new(rows.len());
            keep.append_n(rows.len(), true);
            set.clear_deleted(&column(&rows), after, &mut keep).unwrap();
            for (index, key) in rows.iter().enumerate() {
                let is_deleted = files.iter().skip(after as usize).any(|file| file.contains(key));
                prop_assert_eq!(keep.get_bit(index), !is_deleted);
            }
        }
    }
}
