//! Sorts rows by packing their keys and their number into one integer each. A number or time takes only the bits of its
//! range, and any other value is replaced by its rank. When the next key does not fit, the rows are sorted by the keys so
//! far, which are then replaced by one rank. The order is Arrow's, and equal rows keep their order.

use datafusion::arrow::array::{Array, ArrayRef, BooleanArray};
use datafusion::arrow::compute::{SortOptions, filter, sort_to_indices};
use datafusion::arrow::datatypes::{ArrowNativeType, DataType};
use datafusion::error::Result;

use crate::memory;
use crate::operators::keys::{Format, Table};

const SIGN: u64 = 1 << 63;

pub(crate) struct Order {
    /// Each has a row's number in its lowest `row_bits`, and the row's keys in the `key_bits` above.
    entries: Vec<u128>,
    row_bits: u32,
    key_bits: u32,
    /// The entries are already in the order of so many leading bits of their keys.
    sorted_bits: u32,
}

fn bits(value: u64) -> u32 {
    u64::BITS - value.leading_zeros()
}

impl Order {
    pub(crate) fn new(rows: usize) -> Self {
        assert!(u32::try_from(rows).is_ok(), "a run has too many rows");
        let entries = (0..rows).map(|row| row as u128).collect();
        Self { entries, row_bits: bits(rows as u64), key_bits: 0, sorted_bits: 0 }
    }

    /// Orders the rows that are equal so far. `arrays` have the values of all rows between them.
    pub(crate) fn add_key(&mut self, arrays: &[ArrayRef], options: SortOptions) -> Result<()> {
        let mut codes = match numeric_codes(arrays) {
            Some(codes) => codes,
            None => self.ranks(arrays)?,
        };
        if arrays.iter().any(|array| array.null_count() > 0) {
            let mut validity = Vec::with_capacity(codes.len());
            for array in arrays {
                match array.nulls() {
                    Some(nulls) => validity.extend(nulls.iter()),
                    None => validity.resize(validity.len() + array.len(), true),
                }
            }
            self.append(1, |row| u64::from(validity[row] == options.nulls_first));
            // All nulls get one code, which does not widen the range.
            let filler = validity.iter().position(|&it| it).map_or(0, |row| codes[row]);
            for (code, is_valid) in codes.iter_mut().zip(validity) {
                *code = if is_valid { *code } else { filler };
            }
        }
        let (low, high) =
            codes.iter().fold((u64::MAX, 0), |(low, high), &it| (it.min(low), it.max(high)));
        let offset =
            |row: usize| if options.descending { high - codes[row] } else { codes[row] - low };
        self.append(bits(high.saturating_sub(low)), offset);
        Ok(())
    }

    /// The numbers of the rows, in order.
    pub(crate) fn finish(mut self) -> Vec<u32> {
        self.sort();
        let row_mask = self.row_mask();
        self.entries.iter().map(|entry| (entry & row_mask) as u32).collect()
    }

    fn row_mask(&self) -> u128 {
        (1 << self.row_bits) - 1
    }

    fn append(&mut self, width: u32, code: impl Fn(usize) -> u64) {
        if self.row_bits + self.key_bits + width > u128::BITS {
            self.replace_keys_by_rank();
        }
        let (row_bits, row_mask) = (self.row_bits, self.row_mask());
        for entry in &mut self.entries {
            let row = *entry & row_mask;
            *entry = ((*entry - row) << width) | (u128::from(code(row as usize)) << row_bits) | row;
        }
        self.key_bits += width;
    }

    fn sort(&mut self) {
        let unsorted_bits = self.row_bits + self.key_bits - self.sorted_bits;
        if self.sorted_bits > 0 {
            let ties = self.entries.chunk_by_mut(|one, other| (one ^ other) >> unsorted_bits == 0);
            ties.for_each(<[u128]>::sort_unstable);
        } else if unsorted_bits <= u64::BITS {
            let mut narrow = Vec::from_iter(self.entries.iter().map(|&entry| entry as u64));
            narrow.sort_unstable();
            self.entries.clear();
            self.entries.extend(narrow.into_iter().map(u128::from));
        } else {
            self.entries.sort_unstable();
        }
    }

    /// Returns for each row whether another has the same keys.
    fn replace_keys_by_rank(&mut self) -> Vec<bool> {
        self.sort();
        let (row_bits, row_mask) = (self.row_bits, self.row_mask());
        let (mut is_tied, mut rank) = (vec![false; self.entries.len()], 0_u64);
        for tie in self.entries.chunk_by_mut(|one, other| (one ^ other) <= row_mask) {
            if tie.len() > 1 {
                tie.iter().for_each(|entry| is_tied[(entry & row_mask) as usize] = true);
            }
            for entry in tie {
                *entry = (u128::from(rank) << row_bits) | (*entry & row_mask);
            }
            rank += 1;
        }
        self.key_bits = bits(rank);
        self.sorted_bits = self.key_bits;
        is_tied
    }

    /// Sorts only the distinct values. A key that merely breaks ties is read only in the rows that are tied.
    fn ranks(&mut self, arrays: &[ArrayRef]) -> Result<Vec<u64>> {
        let is_needed = match self.key_bits > self.row_bits {
            true => self.replace_keys_by_rank(),
            false => vec![true; self.entries.len()],
        };
        let is_needed = BooleanArray::from(is_needed);
        let mut table = Table::new(&Format::new(&[arrays[0].data_type().clone()], 0)?);
        let (mut codes, mut start) = (vec![0_u64; self.entries.len()], 0);
        for array in arrays {
            let rows = is_needed.slice(start, array.len());
            let ids = table.insert_all(&[filter(array, &rows)?])?;
            for (row, id) in rows.values().set_indices().zip(ids) {
                codes[start + row] = id as u64;
            }
            start += array.len();
            memory::check()?;
        }
        let values = table.keys(&Vec::from_iter(0..table.count()))?.remove(0);
        drop(table);
        let mut rank_of_id = vec![0_u32; values.len().max(1)];
        for (rank, &id) in sort_to_indices(&values, None, None)?.values().iter().enumerate() {
            rank_of_id[id as usize] = rank as u32;
        }
        codes.iter_mut().for_each(|code| *code = rank_of_id[*code as usize].into());
        Ok(codes)
    }
}

/// Unsigned integers in the order of the values, if the type has such.
fn numeric_codes(arrays: &[ArrayRef]) -> Option<Vec<u64>> {
    let signed = |value: i64| value as u64 ^ SIGN;
    match arrays[0].data_type() {
        DataType::Int32 | DataType::Date32 => Some(mapped(arrays, |it: i32| signed(it.into()))),
        DataType::Int64 | DataType::Timestamp(..) => Some(mapped(arrays, signed)),
        DataType::UInt64 => Some(mapped(arrays, |it: u64| it)),
        DataType::Float64 => {
            Some(mapped(arrays, |it: u64| if it < SIGN { it | SIGN } else { !it }))
        }
        DataType::Decimal128(..) => {
            let mut all_fit = true;
            let codes = mapped(arrays, |it: i128| {
                all_fit &= i64::try_from(it).is_ok();
                signed(it as i64)
            });
            all_fit.then_some(codes)
        }
        _ => None,
    }
}

fn mapped<T: ArrowNativeType>(arrays: &[ArrayRef], mut code: impl FnMut(T) -> u64) -> Vec<u64> {
    let mut codes = Vec::with_capacity(arrays.iter().map(|array| array.len()).sum());
    for array in arrays {
        codes.extend(array.to_data().buffer::<T>(0)[..array.len()].iter().map(|&it| code(it)));
    }
    codes
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use datafusion::arrow::array::Int64Array;
    use datafusion::arrow::compute::{LexicographicalComparator, SortColumn, cast};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    const ROWS: usize = 40;

    fn key() -> impl Strategy<Value = SortColumn> {
        let value = select(vec![None, Some(i64::MIN), Some(-1), Some(0), Some(i64::MAX)]);
        let data_type = select(vec![
            DataType::Int32,
            DataType::Int64,
            DataType::Float64,
            DataType::Decimal128(30, 2),
            DataType::Utf8,
            DataType::Boolean,
        ]);
        (vec(value, ROWS), data_type, any::<(bool, bool)>()).prop_map(|(values, to, flags)| {
            let values: ArrayRef = Arc::new(Int64Array::from(values));
            let options = Some(SortOptions::new(flags.0, flags.1));
            SortColumn { values: cast(&values, &to).unwrap(), options }
        })
    }

    proptest! {
        #[test]
        fn the_order_is_that_of_a_stable_sort(keys in vec(key(), 1..6), cut in 1..ROWS) {
            let mut order = Order::new(ROWS);
            for SortColumn { values, options } in &keys {
                let arrays = [values.slice(0, cut), values.slice(cut, ROWS - cut)];
                order.add_key(&arrays, options.unwrap()).unwrap();
            }
            let comparator = LexicographicalComparator::try_new(&keys).unwrap();
            let mut expected = Vec::from_iter(0..ROWS as u32);
            expected.sort_by(|&one, &other| comparator.compare(one as usize, other as usize));
            prop_assert_eq!(order.finish(), expected);
        }
    }
}
