//! One batch of one column, in the form that the column cache holds. Arrow takes 16 bytes for each decimal and string,
//! so integers, dates and decimals are stored as narrow offsets from their minimum, repeated strings as codes, and others without views.
//! Rows can be selected in that form, so only those that pass a scan's filters are widened. The bytes of strings, and
//! all other types, are shared with the query without a copy.

use std::hash::Hash;
use std::sync::Arc;

use bytes::Bytes;
use datafusion::arrow::array::{
    Array, ArrayData, ArrayRef, ArrowNativeTypeOp, ArrowNumericType, ArrowPrimitiveType, AsArray,
    PrimitiveArray, StringBuilder, StringViewArray, UInt8Array, UInt16Array, UInt32Array,
    make_array,
};
use datafusion::arrow::buffer::{BooleanBuffer, Buffer, NullBuffer};
use datafusion::arrow::compute::{FilterPredicate, cast, max, min, take};
use datafusion::arrow::datatypes::{
    ArrowNativeType, DataType, Date32Type, Decimal128Type, Int32Type, Int64Type, TimeUnit,
    TimestampMicrosecondType, UInt8Type, UInt16Type, UInt32Type,
};
use datafusion::error::Result;
use nilas_base::HashMap;

/// Codes have at most 16 bits.
pub(super) const PACKED_ROWS_MAX: usize = 1 << 16;
/// The reference counts and headers that Arrow does not report.
const OVERHEAD_BYTES: usize = 256;
/// Stands for null among string views. No string is this long.
const NULL_VIEW: u128 = u128::MAX;
/// A view holds a string of up to this length itself.
const INLINE_BYTES_MAX: u32 = 12;
/// Batches share a block of about this size. The allocator rounds up one of several MiB by less than 2 %.
const BLOCK_BYTES: usize = 4 << 20;
/// Suits every type of Arrow.
const ALIGNMENT: usize = 16;

type Widen = Arc<dyn Fn(&dyn Array) -> ArrayRef + Send + Sync>;

/// What the elements of [`Packed::array`] are.
#[derive(Clone)]
enum Encoding {
    Values,
    Offsets(Widen),
    /// Strings with an offset of 4 bytes in place of each view.
    Text,
    /// Indexes into these values, one of which may be null.
    Codes(ArrayRef),
}

/// Clones share their memory.
#[derive(Clone)]
pub(super) struct Packed {
    /// One element for each row.
    array: ArrayRef,
    encoding: Encoding,
}

impl Packed {
    /// The values as they are.
    pub(crate) fn plain(array: ArrayRef) -> Self {
        Self { array, encoding: Encoding::Values }
    }

    /// A compact copy. It shares no buffer with `array`, whose buffers are charged to a query and may be whole pages.
    pub(crate) fn copy_of(array: &dyn Array) -> Result<Self> {
        assert!(array.len() <= PACKED_ROWS_MAX);
        let narrowed = match array.data_type() {
            DataType::Utf8View => return pack_strings(array.as_string_view()),
            DataType::Int32 => narrow::<Int32Type>(array),
            DataType::Int64 => narrow::<Int64Type>(array),
            DataType::Date32 => narrow::<Date32Type>(array),
            DataType::Decimal128(..) => narrow::<Decimal128Type>(array),
            DataType::Timestamp(TimeUnit::Microsecond, _) => {
                narrow::<TimestampMicrosecondType>(array)
            }
            _ => None,
        };
        if let Some(narrowed) = narrowed {
            return Ok(narrowed);
        }
        let mut copy = take(array, &UInt32Array::from_iter_values(0..array.len() as u32), None)?;
        copy.shrink_to_fit();
        Ok(Self::plain(copy))
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let dictionary_bytes = match &self.encoding {
            Encoding::Codes(values) => values.get_array_memory_size(),
            _ => 0,
        };
        OVERHEAD_BYTES + self.array.get_array_memory_size() + dictionary_bytes
    }

    pub(crate) fn slice(&self, offset: usize, rows: usize) -> Self {
        if rows == self.array.len() {
            return self.clone();
        }
        Self { array: self.array.slice(offset, rows), encoding: self.encoding.clone() }
    }

    pub(crate) fn retain(&mut self, rows: &FilterPredicate) -> Result<()> {
        // Selecting text copies its bytes, which is faster than making all views only if few rows are left.
        if matches!(self.encoding, Encoding::Text) && rows.count() > self.array.len() / 8 {
            self.unpack()?;
        }
        self.array = rows.filter(&self.array)?;
        Ok(())
    }

    /// The values, which are kept for the next call.
    pub(crate) fn unpack(&mut self) -> Result<ArrayRef> {
        match &self.encoding {
            Encoding::Values => {}
            Encoding::Text => *self = Self::plain(cast(&self.array, &DataType::Utf8View)?),
            Encoding::Offsets(widen) => *self = Self::plain(widen(&self.array)),
            Encoding::Codes(values) => *self = Self::plain(take(values, &self.array, None)?),
        }
        Ok(self.array.clone())
    }

    /// The rows whose value passes `test`, if there are so few distinct values that it pays to test each only once.
    pub(crate) fn test_distinct(
        &self,
        test: impl FnOnce(ArrayRef) -> Result<BooleanBuffer>,
    ) -> Result<Option<BooleanBuffer>> {
        let (Encoding::Codes(values), Some(codes)) =
            (&self.encoding, self.array.as_primitive_opt::<UInt8Type>())
        else {
            return Ok(None);
        };
        let mut passes = [false; 256];
        test(values.clone())?.set_indices().for_each(|code| passes[code] = true);
        Ok(Some(test_each(codes.values(), |code: u8| passes[usize::from(code)])))
    }
}

/// The batches of a chunk that is being filled. Their buffers move into a few large blocks: on its own, each would be
/// rounded up by as much as a quarter, and would keep the allocator from returning the queries' buffers around it.
#[derive(Default)]
pub(super) struct Batches {
    all: Vec<Packed>,
    /// How many of them are in blocks.
    gathered: usize,
    loose_bytes: usize,
}

impl Batches {
    pub(crate) fn push(&mut self, batch: Packed) -> Result<()> {
        self.loose_bytes += batch.memory_bytes();
        self.all.push(batch);
        if self.loose_bytes >= BLOCK_BYTES { self.gather() } else { Ok(()) }
    }

    pub(crate) fn finish(mut self) -> Result<Vec<Packed>> {
        self.gather()?;
        Ok(self.all)
    }

    fn gather(&mut self) -> Result<()> {
        let mut arrays = Vec::new();
        for Packed { array, encoding } in &mut self.all[self.gathered..] {
            arrays.push(array);
            if let Encoding::Codes(values) = encoding {
                arrays.push(values);
            }
        }
        let parts: Vec<ArrayData> = arrays.iter().map(|array| array.to_data()).collect();
        let buffers = || parts.iter().flat_map(ArrayData::buffers);
        let padded = |buffer: &Buffer| buffer.len().next_multiple_of(ALIGNMENT);
        let mut block = Vec::with_capacity(buffers().map(padded).sum());
        for buffer in buffers() {
            block.extend_from_slice(buffer);
            block.resize(block.len().next_multiple_of(ALIGNMENT), 0);
        }
        // Unlike a slice of a `Buffer`, each of these reports only its own size to the operators.
        let mut rest = Bytes::from(block);
        for (array, data) in arrays.into_iter().zip(parts) {
            let moved = data.buffers().iter().map(|it| rest.split_to(padded(it)).slice(..it.len()));
            let moved = moved.map(Buffer::from).collect();
            *array = make_array(data.into_builder().buffers(moved).align_buffers(true).build()?);
        }
        (self.gathered, self.loose_bytes) = (self.all.len(), 0);
        Ok(())
    }
}

/// One bit for each value, computed without a branch.
pub(super) fn test_each<T: Copy>(values: &[T], test: impl Fn(T) -> bool) -> BooleanBuffer {
    let byte =
        |values: &[T]| values.iter().rev().fold(0_u8, |byte, &it| byte * 2 + u8::from(test(it)));
    // With a fixed length, the compiler unrolls the loop.
    let (eights, rest) = values.as_chunks::<8>();
    let mut bytes = Vec::with_capacity(eights.len() + 1);
    bytes.extend(eights.iter().map(|eight| byte(eight)));
    bytes.push(byte(rest));
    BooleanBuffer::new(Buffer::from_slice_ref(&bytes), 0, values.len())
}

/// `None` if the values are too far apart for a narrower type.
fn narrow<T: ArrowNumericType>(array: &dyn Array) -> Option<Packed> {
    let array = array.as_primitive::<T>();
    let least = min(array).unwrap_or_default();
    let span = max(array).unwrap_or_default().sub_checked(least).ok()?.to_usize()?;
    match span {
        0..=0xff => Some(offsets::<T, UInt8Type>(array, least, span)),
        0x100..=0xffff => Some(offsets::<T, UInt16Type>(array, least, span)),
        0x1_0000..=0xffff_ffff if size_of::<T::Native>() > size_of::<u32>() => {
            Some(offsets::<T, UInt32Type>(array, least, span))
        }
        _ => None,
    }
}

fn offsets<T: ArrowPrimitiveType, Narrow: ArrowPrimitiveType>(
    array: &PrimitiveArray<T>,
    least: T::Native,
    span: usize,
) -> Packed {
    // The slot of a null can hold any number.
    let offset = |value: &T::Native| {
        Narrow::Native::usize_as(value.sub_wrapping(least).as_usize().min(span))
    };
    let offsets: Vec<Narrow::Native> = array.values().iter().map(offset).collect();
    let nulls = array.nulls().filter(|nulls| nulls.null_count() > 0).map(|nulls| {
        let bits = Buffer::from_slice_ref(nulls.inner().sliced().as_slice());
        NullBuffer::new(BooleanBuffer::new(bits, 0, nulls.len()))
    });
    let data_type = array.data_type().clone();
    let widen = move |offsets: &dyn Array| -> ArrayRef {
        let value =
            move |it: Narrow::Native| least.add_wrapping(T::Native::usize_as(it.as_usize()));
        let values = offsets.as_primitive::<Narrow>().unary::<_, T>(value);
        Arc::new(values.with_data_type(data_type.clone()))
    };
    Packed {
        array: Arc::new(PrimitiveArray::<Narrow>::new(offsets.into(), nulls)),
        encoding: Encoding::Offsets(Arc::new(widen)),
    }
}

/// The number of each key in the order of first appearance, and the row in which each first appears.
fn number_keys<K: Eq + Hash>(keys: impl ExactSizeIterator<Item = K>) -> (Vec<u16>, Vec<u32>) {
    let mut known = HashMap::with_capacity_and_hasher(keys.len(), Default::default());
    let mut first_rows = Vec::new();
    let codes = keys.enumerate().map(|(row, key)| {
        *known.entry(key).or_insert_with(|| {
            first_rows.push(row as u32);
            (first_rows.len() - 1) as u16
        })
    });
    (codes.collect(), first_rows)
}

fn pack_strings(strings: &StringViewArray) -> Result<Packed> {
    // Long strings have equal views only if they come from a Parquet dictionary.
    let are_inline = strings.lengths().all(|bytes| bytes <= INLINE_BYTES_MAX);
    let (codes, mut first_rows) = if are_inline {
        let views = strings.views().iter().enumerate();
        number_keys(views.map(|(row, &view)| if strings.is_null(row) { NULL_VIEW } else { view }))
    } else {
        number_keys(strings.iter())
    };
    // Codes would take as much memory as so few repeats, and time to unpack.
    if first_rows.len() > strings.len() - strings.len() / 8 {
        let bytes: usize = strings.lengths().map(|bytes| bytes as usize).sum();
        if !are_inline && i32::try_from(bytes).is_ok() {
            let mut texts = StringBuilder::with_capacity(strings.len(), bytes);
            texts.extend(strings);
            return Ok(Packed { array: Arc::new(texts.finish()), encoding: Encoding::Text });
        }
        first_rows = (0..strings.len() as u32).collect();
    }
    let values = take(strings, &UInt32Array::from(first_rows), None)?;
    let values: ArrayRef = Arc::new(values.as_string_view().gc());
    let array: ArrayRef = match values.len() {
        distinct if distinct == strings.len() => return Ok(Packed::plain(values)),
        0..=256 => Arc::new(UInt8Array::from_iter_values(codes.iter().map(|&code| code as u8))),
        _ => Arc::new(UInt16Array::from(codes)),
    };
    Ok(Packed { array, encoding: Encoding::Codes(values) })
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::{BooleanArray, Int64Array};
    use datafusion::arrow::compute::{FilterBuilder, is_null};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn selected_rows_unpack_to_their_values(
            rows in vec((proptest::option::weighted(0.9, any::<i64>()), any::<bool>()), 1..400),
            shift in 0..64_u32,
            base in prop::sample::select(vec![0, -1000, i64::from(i32::MAX), i64::MAX]),
            data_type in prop::sample::select(vec![
                DataType::Int32,
                DataType::Int64,
                DataType::Float64,
                DataType::Decimal128(30, 1),
                DataType::Timestamp(TimeUnit::Microsecond, None),
                DataType::Utf8View,
            ]),
        ) {
            let numbers: Int64Array =
                rows.iter().map(|row| row.0.map(|it| base.saturating_add(it >> shift))).collect();
            let values = cast(&numbers, &data_type).unwrap();
            let kept = BooleanArray::from(rows[1..].iter().map(|row| row.1).collect::<Vec<_>>());
            let filter = FilterBuilder::new(&kept).build();
            let expected = filter.filter(&values.slice(1, kept.len())).unwrap();
            let mut batches = Batches::default();
            for _ in 0..2 {
                batches.push(Packed::copy_of(&values).unwrap()).unwrap();
            }
            let mut packed = batches.finish().unwrap()[1].slice(1, kept.len());
            packed.retain(&filter).unwrap();
            let nulls = |array: ArrayRef| is_null(&array).unwrap().values().clone();
            if let Some(found) = packed.test_distinct(|array| Ok(nulls(array))).unwrap() {
                prop_assert_eq!(found, nulls(expected.clone()));
            }
            prop_assert_eq!(packed.unpack().unwrap().to_data(), expected.to_data());
        }
    }

    #[test]
    fn a_copy_holds_a_repeated_string_once_and_nothing_else_of_its_page() {
        let page = StringViewArray::from_iter_values(["a".repeat(10_000), "b".repeat(1 << 20)]);
        let rows = take(&page, &UInt32Array::from(vec![0; 8192]), None).unwrap();
        assert!((18_192..20_000).contains(&Packed::copy_of(&rows).unwrap().memory_bytes()));
    }

    #[test]
    fn equal_strings_are_held_once_even_without_a_dictionary() {
        let rows =
            StringViewArray::from_iter_values((0..8192).map(|row| format!("{:032}", row / 8)));
        assert!(Packed::copy_of(&rows).unwrap().memory_bytes() < 8192 * 9);
    }

    #[test]
    fn distinct_strings_share_a_block_and_need_no_views() {
        let rows = StringViewArray::from_iter_values((0..8192).map(|row| format!("{row:0100}")));
        let (copy, mut batches) = (Packed::copy_of(&rows).unwrap(), Batches::default());
        (0..7).for_each(|_| batches.push(copy.clone()).unwrap());
        for mut batch in batches.finish().unwrap() {
            assert!((8192 * 104..8192 * 105).contains(&batch.memory_bytes()));
            assert_eq!(batch.unpack().unwrap().as_string_view(), &rows);
        }
        for step in [2, 100] {
            let kept = BooleanArray::from(Vec::from_iter((0..8000).map(|row| row % step == 0)));
            let (filter, mut batch) = (FilterBuilder::new(&kept).build(), copy.slice(5, 8000));
            batch.retain(&filter).unwrap();
            assert_eq!(&batch.unpack().unwrap(), &filter.filter(&rows.slice(5, 8000)).unwrap());
        }
    }
}
