//! A hash table that numbers distinct keys. A large table spends its time waiting for memory, so this one works on a
//! batch in passes whose loads do not depend on each other: fetch the slots, match by hash, and then compare the keys.
//! A slot has eight bytes, and growing the table reads no key.

mod columns;
mod format;

use std::hint::black_box;

use datafusion::arrow::array::ArrayRef;
use datafusion::error::Result;

use self::columns::Column;
pub(crate) use self::format::{Format, Keys};

/// A table must be emptied at this size, so that 32 bits can address its slots.
pub(crate) const KEYS_MAX: usize = 1 << 30;
/// A smaller table stays in the processor's cache, and gains nothing from fetching ahead.
const CACHED_KEYS_MAX: usize = 8 << 10;

/// Gives keys the IDs 0, 1, 2 and so on. Nulls equal each other, and floats are compared by their bits.
pub(crate) struct Table {
    format: Format,
    /// Zero, or a hash in the upper half and its key's ID plus one in the lower. At most half are in use.
    slots: Vec<u64>,
    columns: Vec<Box<dyn Column>>,
    count: usize,
}

/// What [`Table::insert`] found.
pub(crate) struct Inserted {
    /// The ID of each row's key.
    pub ids: Vec<usize>,
    /// One row for each key that was not in the table.
    pub new_rows: Vec<usize>,
}

impl Table {
    pub(crate) fn new(format: &Format) -> Self {
        Self { format: format.clone(), slots: Vec::new(), columns: format.columns(), count: 0 }
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn bytes(&self) -> usize {
        size_of_val(&self.slots[..]) + self.columns.iter().map(|it| it.bytes()).sum::<usize>()
    }

    /// Inserts every row of `columns`, and returns their IDs.
    pub(crate) fn insert_all(&mut self, columns: &[ArrayRef]) -> Result<Vec<usize>> {
        let keys = self.format.encode(columns)?;
        Ok(self.insert(&keys, &Vec::from_iter(0..keys.hashes.len())).ids)
    }

    /// Inserts some rows of `keys`, which come from this table's format.
    pub(crate) fn insert(&mut self, keys: &Keys, rows: &[usize]) -> Inserted {
        self.reserve(rows.len());
        let is_large = self.count > CACHED_KEYS_MAX;
        if is_large {
            let slots = rows.iter().map(|&row| self.slots[self.home(keys.hashes[row])]);
            black_box(slots.fold(0, u64::wrapping_add));
        }
        let mut new_rows = Vec::new();
        let match_by_hash = |&row: &usize| {
            self.find(keys.hashes[row], |_| true).unwrap_or_else(|free| {
                new_rows.push(row);
                self.occupy(free, keys.hashes[row])
            })
        };
        let mut ids: Vec<usize> = rows.iter().map(match_by_hash).collect();
        let mut collisions = Vec::new();
        for (column, values) in self.columns.iter_mut().zip(&keys.columns) {
            column.append(values, &new_rows);
            if new_rows.len() < rows.len() {
                if is_large {
                    column.fetch(&ids);
                }
                column.compare(values, rows, &ids, &mut collisions);
            }
        }
        for position in collisions {
            ids[position] = self.insert_exactly(keys, rows[position], &mut new_rows);
        }
        Inserted { ids, new_rows }
    }

    /// For the rare key that has the hash of another.
    fn insert_exactly(&mut self, keys: &Keys, row: usize, new_rows: &mut Vec<usize>) -> usize {
        let is_equal = |id: usize| {
            let mut unequal = Vec::new();
            for (column, values) in self.columns.iter().zip(&keys.columns) {
                column.compare(values, &[row], &[id], &mut unequal);
            }
            unequal.is_empty()
        };
        self.find(keys.hashes[row], is_equal).unwrap_or_else(|free| {
            for (column, values) in self.columns.iter_mut().zip(&keys.columns) {
                column.append(values, &[row]);
            }
            new_rows.push(row);
            self.occupy(free, keys.hashes[row])
        })
    }

    /// The upper bits choose the slot, so growing writes the new slots in order.
    #[inline]
    fn home(&self, hash: u32) -> usize {
        ((u64::from(hash) * self.slots.len() as u64) >> 32) as usize
    }

    /// The ID of a key, or else the free slot for it.
    #[inline]
    fn find(&self, hash: u32, is_equal: impl Fn(usize) -> bool) -> Result<usize, usize> {
        let mut position = self.home(hash);
        while self.slots[position] != 0 {
            let (stored, id) = unpack(self.slots[position]);
            if stored == hash && is_equal(id) {
                return Ok(id);
            }
            position = (position + 1) & (self.slots.len() - 1);
        }
        Err(position)
    }

    #[inline]
    fn occupy(&mut self, position: usize, hash: u32) -> usize {
        self.count += 1;
        self.slots[position] = (u64::from(hash) << 32) | self.count as u64;
        self.count - 1
    }

    fn reserve(&mut self, keys: usize) {
        assert!(self.count + keys <= 2 * KEYS_MAX, "a full table was not emptied");
        let wanted = (2 * (self.count + keys)).next_power_of_two();
        if wanted <= self.slots.len() {
            return;
        }
        for slot in std::mem::replace(&mut self.slots, vec![0; wanted]) {
            if slot != 0
                && let Err(free) = self.find(unpack(slot).0, |_| false)
            {
                self.slots[free] = slot;
            }
        }
    }

    /// The hash of each key, by ID. Its lower bits are free to choose a file or a shard.
    pub(crate) fn hashes(&self) -> Vec<u32> {
        let mut hashes = vec![0; self.count];
        for (hash, id) in self.slots.iter().copied().filter(|&slot| slot != 0).map(unpack) {
            hashes[id] = hash;
        }
        hashes
    }

    /// Copies of the keys with these IDs.
    pub(crate) fn keys(&self, ids: &[usize]) -> Result<Vec<ArrayRef>> {
        self.format.decode(self.columns.iter().map(|it| it.take(ids)).collect::<Result<_>>()?)
    }
}

#[inline]
fn unpack(slot: u64) -> (u32, usize) {
    ((slot >> 32) as u32, slot as u32 as usize - 1)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use datafusion::arrow::array::{BooleanArray, Int64Array, StringArray};
    use datafusion::arrow::datatypes::DataType;
    use proptest::collection::vec;
    use proptest::option::of;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn keys_whose_hashes_collide_stay_apart(
            rows in vec((of(0_i64..3), of("(a long prefix )?[ab]?"), any::<Option<bool>>()), 0..60),
        ) {
            let format = Format::new(&[DataType::Int64, DataType::Utf8, DataType::Boolean], 0).unwrap();
            let (mut table, mut new_rows) = (Table::new(&format), 0);
            for batch in rows.chunks(17) {
                let columns: Vec<ArrayRef> = vec![
                    Arc::new(batch.iter().map(|row| row.0).collect::<Int64Array>()),
                    Arc::new(batch.iter().map(|row| row.1.clone()).collect::<StringArray>()),
                    Arc::new(batch.iter().map(|row| row.2).collect::<BooleanArray>()),
                ];
                let mut keys = format.encode(&columns).unwrap();
                keys.hashes.iter_mut().for_each(|hash| *hash |= !3);
                let inserted = table.insert(&keys, &Vec::from_iter(0..batch.len()));
                new_rows += inserted.new_rows.len();
                prop_assert_eq!(table.keys(&inserted.ids).unwrap(), columns);
            }
            let distinct = BTreeSet::from_iter(rows).len();
            prop_assert_eq!((table.count(), new_rows), (distinct, distinct));
        }
    }
}
