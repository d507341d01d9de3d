//! The size of rows once each has its own copy of its values. It differs from the memory that an array holds:
//! a slice keeps all buffers of its batch, and many string views can share one string.

use datafusion::arrow::array::{Array, AsArray, OffsetSizeTrait, RecordBatch};
use datafusion::arrow::datatypes::DataType;

const VIEW_BYTES: usize = 16;

/// About how many bytes a copy of the values of `array` takes.
pub(crate) fn expanded_bytes(array: &dyn Array) -> usize {
    let views_bytes = array.len() * VIEW_BYTES;
    match array.data_type() {
        DataType::Utf8View => views_bytes + array.as_string_view().total_bytes_len(),
        DataType::BinaryView => views_bytes + array.as_binary_view().total_bytes_len(),
        DataType::List(_) => {
            let lists = array.as_list::<i32>();
            nested_bytes(lists.value_offsets(), lists.values())
        }
        DataType::LargeList(_) => {
            let lists = array.as_list::<i64>();
            nested_bytes(lists.value_offsets(), lists.values())
        }
        DataType::Map(..) => nested_bytes(array.as_map().value_offsets(), array.as_map().entries()),
        DataType::Struct(_) => {
            array.as_struct().columns().iter().map(|it| expanded_bytes(it)).sum()
        }
        other => match other.primitive_width() {
            Some(width) => width * array.len(),
            None => array.to_data().get_slice_memory_size().unwrap_or(0),
        },
    }
}

fn nested_bytes<T: OffsetSizeTrait>(offsets: &[T], values: &dyn Array) -> usize {
    let (Some(first), Some(last)) = (offsets.first(), offsets.last()) else { return 0 };
    let used = values.slice(first.as_usize(), last.as_usize() - first.as_usize());
    size_of_val(offsets) + expanded_bytes(&used)
}

/// How many of the first rows of `batch` fit into `bytes_max`, or nearly as many. The first row always does.
pub(crate) fn rows_within(batch: &RecordBatch, bytes_max: usize) -> usize {
    let mut rows = batch.num_rows();
    while rows > 1 {
        let columns = batch.columns().iter();
        let bytes: usize = columns.map(|column| expanded_bytes(&column.slice(0, rows))).sum();
        if bytes <= bytes_max {
            break;
        }
        rows = rows.div_ceil(bytes.div_ceil(bytes_max.max(1)));
    }
    rows
}
