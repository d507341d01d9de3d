//! Node IDs as the byte strings that `nilas-search` takes, which sort as the IDs do.
//! A string is its UTF-8. An integer is big-endian, with the sign bit flipped.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, Int64Array, StringViewArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Int64Type};
use serde_json::Value;

use crate::error::Result;

/// An encoded ID.
pub(crate) type Id = Vec<u8>;

/// The type of a graph's IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdKind {
    /// Of any width.
    Integer,
    /// Compared byte by byte.
    String,
}

impl IdKind {
    /// The kind of the IDs in a column of this type, if it can hold any.
    pub(crate) fn of(data_type: &DataType) -> Option<Self> {
        match data_type {
            DataType::Int32 | DataType::Int64 => Some(Self::Integer),
            DataType::Utf8 | DataType::Utf8View => Some(Self::String),
            _ => None,
        }
    }

    /// The ID that an argument names. JavaScript can send a large integer only as a string.
    pub(crate) fn parse(self, value: &Value) -> Option<Id> {
        match (self, value) {
            (Self::Integer, Value::String(digits)) => Some(encode(digits.parse().ok()?).to_vec()),
            (Self::Integer, number) => Some(encode(number.as_i64()?).to_vec()),
            (Self::String, text) => Some(text.as_str()?.as_bytes().to_vec()),
        }
    }

    /// The type in which IDs are returned.
    pub(super) fn data_type(self) -> DataType {
        match self {
            Self::Integer => DataType::Int64,
            Self::String => DataType::Utf8View,
        }
    }

    /// An ID, for a message.
    pub(super) fn display(self, id: &[u8]) -> String {
        match self {
            Self::Integer => decode(id).to_string(),
            Self::String => format!("{:?}", String::from_utf8_lossy(id)),
        }
    }

    /// An array of [`IdKind::data_type`].
    pub(super) fn array<'a>(self, ids: impl Iterator<Item = &'a [u8]>) -> ArrayRef {
        match self {
            Self::Integer => Arc::new(Int64Array::from_iter_values(ids.map(decode))),
            Self::String => {
                Arc::new(StringViewArray::from_iter_values(ids.map(String::from_utf8_lossy)))
            }
        }
    }

    /// Calls `add` with the index and the IDs of each row that has both a source and a target.
    pub(super) fn for_each_edge(
        self,
        columns: [&ArrayRef; 2],
        mut add: impl FnMut(usize, &[u8], &[u8]),
    ) -> Result<()> {
        let [sources, targets] = columns.map(|column| cast(column, &self.data_type()));
        let (sources, targets) = (sources?, targets?);
        let rows = (0..sources.len()).filter(|&row| sources.is_valid(row) && targets.is_valid(row));
        match self {
            Self::Integer => {
                let [sources, targets] =
                    [&sources, &targets].map(|it| &it.as_primitive::<Int64Type>().values()[..]);
                rows.for_each(|row| add(row, &encode(sources[row]), &encode(targets[row])));
            }
            Self::String => {
                let [sources, targets] = [&sources, &targets].map(|it| it.as_string_view());
                rows.for_each(|row| {
                    add(row, sources.value(row).as_bytes(), targets.value(row).as_bytes());
                });
            }
        }
        Ok(())
    }
}

fn encode(number: i64) -> [u8; 8] {
    (number ^ i64::MIN).to_be_bytes()
}

fn decode(id: &[u8]) -> i64 {
    i64::from_be_bytes(id.try_into().expect("an integer ID has eight bytes")) ^ i64::MIN
}
