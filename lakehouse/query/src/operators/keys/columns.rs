//! The keys of a table, stored column by column and indexed by ID.
//! Each method handles many rows, so that its loop is compiled for one type.

use std::hint::black_box;
use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, BinaryViewArray, BinaryViewBuilder, ByteView, PrimitiveArray,
};
use datafusion::arrow::buffer::NullBuffer;
use datafusion::arrow::datatypes::{ArrowNativeType, ArrowPrimitiveType};
use datafusion::error::Result;

/// Arrow keeps a string of up to this length in its view.
const INLINE_BYTES_MAX: u32 = 12;
/// An empty string with padding that no valid view has.
const NULL_VIEW: u128 = 1 << 127;
const BLOCK_BYTES_MIN: usize = 1 << 10;
const BLOCK_BYTES_MAX: usize = 1 << 20;

pub(crate) trait Column: Send {
    fn append(&mut self, values: &ArrayRef, rows: &[usize]);

    /// Loads these keys into the processor's cache.
    fn fetch(&self, ids: &[usize]);

    /// Adds each position to `unequal` at which the row differs from the key.
    fn compare(&self, values: &ArrayRef, rows: &[usize], ids: &[usize], unequal: &mut Vec<usize>);

    fn take(&self, ids: &[usize]) -> Result<ArrayRef>;

    fn bytes(&self) -> usize;
}

pub(crate) struct Integers<T: ArrowPrimitiveType> {
    values: Vec<T::Native>,
    /// Keys beyond its end are not null, so it stays empty in most tables.
    is_null: Vec<bool>,
}

impl<T: ArrowPrimitiveType> Integers<T> {
    pub(crate) fn new() -> Self {
        Self { values: Vec::new(), is_null: Vec::new() }
    }

    fn get(&self, id: usize) -> Option<T::Native> {
        (self.is_null.get(id) != Some(&true)).then(|| self.values[id])
    }
}

impl<T: ArrowPrimitiveType> Column for Integers<T> {
    fn append(&mut self, values: &ArrayRef, rows: &[usize]) {
        let values = values.as_primitive::<T>();
        if values.null_count() > 0 {
            self.is_null.resize(self.values.len(), false);
            self.is_null.extend(rows.iter().map(|&row| values.is_null(row)));
        }
        self.values.extend(rows.iter().map(|&row| values.value(row)));
    }

    fn fetch(&self, ids: &[usize]) {
        black_box(ids.iter().fold(0, |all, &id| all ^ self.values[id].as_usize()));
    }

    fn compare(&self, values: &ArrayRef, rows: &[usize], ids: &[usize], unequal: &mut Vec<usize>) {
        let values = values.as_primitive::<T>();
        let has_nulls = values.null_count() > 0 || !self.is_null.is_empty();
        for (position, (&row, &id)) in rows.iter().zip(ids).enumerate() {
            let is_equal = match has_nulls {
                true => self.get(id) == values.is_valid(row).then(|| values.value(row)),
                false => self.values[id] == values.value(row),
            };
            if !is_equal {
                unequal.push(position);
            }
        }
    }

    fn take(&self, ids: &[usize]) -> Result<ArrayRef> {
        let values: Vec<_> = ids.iter().map(|&id| self.values[id]).collect();
        let nulls = (!self.is_null.is_empty())
            .then(|| ids.iter().map(|&id| self.get(id).is_some()).collect::<NullBuffer>());
        Ok(Arc::new(PrimitiveArray::<T>::try_new(values.into(), nulls)?))
    }

    fn bytes(&self) -> usize {
        self.values.capacity() * size_of::<T::Native>() + self.is_null.capacity()
    }
}

/// Byte strings in the layout of Arrow's views. A block never moves.
#[derive(Default)]
pub(crate) struct Bytes {
    views: Vec<u128>,
    blocks: Vec<Vec<u8>>,
    block_bytes: usize,
}

#[inline]
fn is_long(view: u128) -> bool {
    view as u32 > INLINE_BYTES_MAX
}

#[inline]
fn view_at(values: &BinaryViewArray, row: usize) -> u128 {
    if values.is_null(row) { NULL_VIEW } else { values.views()[row] }
}

impl Bytes {
    #[inline]
    fn long_value(&self, view: u128) -> &[u8] {
        let view = ByteView::from(view);
        &self.blocks[view.buffer_index as usize][view.offset as usize..][..view.length as usize]
    }

    /// Copies a long value, and returns its view with the new place.
    fn store(&mut self, view: u128, value: &[u8]) -> u128 {
        if self.blocks.last().is_none_or(|block| block.capacity() - block.len() < value.len()) {
            let bytes = self.block_bytes.clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX).max(value.len());
            self.blocks.push(Vec::with_capacity(bytes));
            self.block_bytes += bytes;
        }
        let last = self.blocks.len() - 1;
        let offset = self.blocks[last].len() as u32;
        self.blocks[last].extend_from_slice(value);
        ByteView::from(view).with_buffer_index(last as u32).with_offset(offset).as_u128()
    }
}

impl Column for Bytes {
    fn append(&mut self, values: &ArrayRef, rows: &[usize]) {
        let values = values.as_binary_view();
        for &row in rows {
            let view = view_at(values, row);
            let view = if is_long(view) { self.store(view, values.value(row)) } else { view };
            self.views.push(view);
        }
    }

    fn fetch(&self, ids: &[usize]) {
        let views = ids.iter().map(|&id| self.views[id]);
        black_box(views.clone().fold(0, u128::wrapping_add));
        let values = views.filter(|&view| is_long(view)).map(|view| self.long_value(view));
        black_box(values.fold(0_u8, |all, value| all ^ value[0] ^ value[value.len() - 1]));
    }

    fn compare(&self, values: &ArrayRef, rows: &[usize], ids: &[usize], unequal: &mut Vec<usize>) {
        let values = values.as_binary_view();
        for (position, (&row, &id)) in rows.iter().zip(ids).enumerate() {
            let (view, stored) = (view_at(values, row), self.views[id]);
            let is_equal = match is_long(view) {
                true => is_long(stored) && self.long_value(stored) == values.value(row),
                false => view == stored,
            };
            if !is_equal {
                unequal.push(position);
            }
        }
    }

    fn take(&self, ids: &[usize]) -> Result<ArrayRef> {
        let views = ids.iter().map(|&id| self.views[id]);
        let lengths = views.clone().filter(|&view| is_long(view)).map(|view| view as u32);
        let bytes = lengths.fold(0, u32::saturating_add).clamp(1, BLOCK_BYTES_MAX as u32);
        let mut values = BinaryViewBuilder::with_capacity(ids.len()).with_fixed_block_size(bytes);
        for view in views {
            match view {
                NULL_VIEW => values.append_null(),
                _ if is_long(view) => values.append_value(self.long_value(view)),
                _ => values.append_value(&view.to_le_bytes()[4..][..view as u32 as usize]),
            }
        }
        Ok(Arc::new(values.finish()))
    }

    fn bytes(&self) -> usize {
        self.views.capacity() * size_of::<u128>() + self.block_bytes
    }
}
