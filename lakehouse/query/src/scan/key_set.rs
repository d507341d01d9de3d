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

use super::dense_keys::DenseKeys;

/// A hash table's slot of 17 bytes, at its lowest load.
const HASHED_BYTES_PER_KEY: usize = 40;

/// The place of a delete file in its series, from 1. A key that no file has gets 0.
pub(super) type Rank = u32;

/// Some rows of a delete file: one array per key column.
pub(super) type Keys = (Rank, Vec<ArrayRef>);

pub(super) enum KeySet {
    Dense(DenseKeys),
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
    pub(crate) fn new(
        types: &[DataType],
        batches: &[Keys],
        reservation: &MemoryReservation,
    ) -> Result<Self> {
        if !types.iter().all(|it| matches!(it, DataType::Int32 | DataType::Int64)) {
            return Self::of_rows(types, batches, reservation);
        }
        let widened = batches.iter().map(|(rank, columns)| Ok((*rank, integers(columns)?)));
        let widened = widened.collect::<Result<Vec<_>>>()?;
        match DenseKeys::new(&widened, reservation)? {
            Some(keys) => Ok(Self::Dense(keys)),
            None if types.len() == 1 => Self::of_integers(&widened, reservation),
            None => Self::of_rows(types, batches, reservation),
        }
    }

    fn of_integers(
        batches: &[(Rank, Vec<Int64Array>)],
        reservation: &MemoryReservation,
    ) -> Result<Self> {
        let batches = || batches.iter().map(|(rank, columns)| (*rank, &columns[0]));
        let null = batches().rfind(|(_, keys)| keys.null_count() > 0).map_or(0, |keys| keys.0);
        let count: usize = batches().map(|(_, keys)| keys.len()).sum();
        reservation.try_grow(count * HASHED_BYTES_PER_KEY)?;
        let mut ranks = HashMap::with_capacity_and_hasher(count, FixedState::default());
        ranks.extend(
            batches().flat_map(|(rank, keys)| keys.iter().flatten().map(move |key| (key, rank))),
        );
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
    pub(crate) fn clear_deleted(
        &self,
        columns: &[ArrayRef],
        after: Rank,
        keep: &mut BooleanBufferBuilder,
    ) -> Result<()> {
        match self {
            Self::Dense(keys) => keys.clear_deleted(&integers(columns)?, after, keep),
            Self::Sparse { ranks, null } => {
                for (index, key) in integers(columns)?[0].iter().enumerate() {
                    if key
                        .map_or(Some(null), |key| ranks.get(&key))
                        .is_some_and(|rank| *rank > after)
                    {
                        keep.set_bit(index, false);
                    }
                }
            }
            Self::Encoded { converter, rows, ranks } => {
                let keys = converter.convert_columns(columns)?;
                for (index, key) in keys.iter().enumerate() {
                    let found = ranks.find(hash(&keys, index), |(own, _)| rows.row(*own) == key);
                    if found.is_some_and(|(_, rank)| *rank > after) {
                        keep.set_bit(index, false);
                    }
                }
            }
        }
        Ok(())
    }
}

fn integers(columns: &[ArrayRef]) -> Result<Vec<Int64Array>> {
    let widened = columns.iter().map(|column| cast(column, &DataType::Int64));
    widened.map(|column| Ok(column?.as_primitive::<Int64Type>().clone())).collect()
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

    type Key = [Option<i64>; 2];

    fn keys() -> impl Strategy<Value = Vec<Key>> {
        let value = || {
            let value = prop_oneof![60 => -3..3_i64, 5 => 0..40_i64, 1 => Just(i64::MIN), 1 => Just(i64::MAX)];
            proptest::option::weighted(0.9, value)
        };
        vec([value(), value()], 0..8)
    }

    proptest! {
        #[test]
        fn a_row_is_deleted_exactly_if_a_later_file_has_its_key(
            files in vec(keys(), 0..4),
            rows in keys(),
            after in 0..4_u32,
            width in 1..=2_usize,
            data_type in prop_oneof![Just(DataType::Int64), Just(DataType::Utf8View)],
        ) {
            let columns = |keys: &[Key]| -> Vec<ArrayRef> {
                let column = |index: usize| keys.iter().map(|key| key[index]).collect::<Int64Array>();
                (0..width).map(|index| cast(&column(index), &data_type).unwrap()).collect()
            };
            let batches: Vec<Keys> = (1..).zip(files.iter().map(|keys| columns(keys))).collect();
            let pool: Arc<dyn MemoryPool> = Arc::new(UnboundedMemoryPool::default());
            let reservation = MemoryConsumer::new("test").register(&pool);
            let set = KeySet::new(&vec![data_type.clone(); width], &batches, &reservation).unwrap();
            let mut keep = BooleanBufferBuilder::new(rows.len());
            keep.append_n(rows.len(), true);
            set.clear_deleted(&columns(&rows), after, &mut keep).unwrap();
            for (index, key) in rows.iter().enumerate() {
                let mut deleted = files.iter().skip(after as usize).flatten();
                let is_deleted = deleted.any(|other| other[..width] == key[..width]);
                prop_assert_eq!(keep.get_bit(index), !is_deleted);
            }
        }
    }
}
