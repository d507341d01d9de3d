//! Turns keys of any type into the integers and byte strings that a table stores, and back.
//! Numbers, times and text keep their buffers. Other types go through Arrow's row format.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, make_array};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Decimal128Type, DecimalType, Int32Type, Int64Type};
use datafusion::arrow::row::{RowConverter, SortField};
use datafusion::common::hash_utils::{RandomState, create_hashes};
use datafusion::error::Result;

use super::columns::{Bytes, Column, Integers};

/// 2^64 divided by the golden ratio. Multiplying by it spreads all bits over the upper ones.
const MIXER: u64 = 0x9e37_79b9_7f4a_7c15;

/// The keys of a batch, ready to be inserted.
pub(crate) struct Keys {
    pub(super) columns: Vec<ArrayRef>,
    pub hashes: Vec<u32>,
}

enum Encoding {
    /// The same bits under this type.
    Integer(DataType),
    Text,
    Rows(RowConverter),
}

/// The types of a key's columns, and its hash function.
#[derive(Clone)]
pub(crate) struct Format {
    columns: Arc<[(DataType, Encoding)]>,
    seed: u64,
}

impl Format {
    /// Keys that were selected by their hash need a table with another `seed`.
    pub(crate) fn new(types: &[DataType], seed: u64) -> Result<Self> {
        let mut columns = Vec::new();
        for data_type in types {
            let encoding = match (data_type, data_type.primitive_width()) {
                (DataType::Decimal128(..), _) => Encoding::Integer(Decimal128Type::DEFAULT_TYPE),
                (_, Some(4)) => Encoding::Integer(DataType::Int32),
                (_, Some(8)) => Encoding::Integer(DataType::Int64),
                (DataType::Utf8 | DataType::Utf8View, _) => Encoding::Text,
                _ => Encoding::Rows(RowConverter::new(vec![SortField::new(data_type.clone())])?),
            };
            columns.push((data_type.clone(), encoding));
        }
        Ok(Self { columns: columns.into(), seed: (seed + 1).wrapping_mul(MIXER) })
    }

    pub(crate) fn types(&self) -> Vec<DataType> {
        self.columns.iter().map(|(data_type, _)| data_type.clone()).collect()
    }

    pub(super) fn columns(&self) -> Vec<Box<dyn Column>> {
        let column = |(_, encoding): &(DataType, Encoding)| -> Box<dyn Column> {
            match encoding {
                Encoding::Integer(DataType::Int32) => Box::new(Integers::<Int32Type>::new()),
                Encoding::Integer(DataType::Int64) => Box::new(Integers::<Int64Type>::new()),
                Encoding::Integer(_) => Box::new(Integers::<Decimal128Type>::new()),
                Encoding::Text | Encoding::Rows(_) => Box::new(Bytes::default()),
            }
        };
        self.columns.iter().map(column).collect()
    }

    /// There must be at least one column.
    pub(crate) fn encode(&self, arrays: &[ArrayRef]) -> Result<Keys> {
        let mut columns: Vec<ArrayRef> = Vec::new();
        for (array, (_, encoding)) in arrays.iter().zip(self.columns.iter()) {
            columns.push(match encoding {
                Encoding::Integer(stored) => reinterpret(array, stored)?,
                Encoding::Text => {
                    let views = cast(array, &DataType::Utf8View)?;
                    Arc::new(views.as_string_view().clone().to_binary_view())
                }
                Encoding::Rows(converter) => {
                    let rows = converter.convert_columns(std::slice::from_ref(array))?;
                    cast(&rows.try_into_binary()?, &DataType::BinaryView)?
                }
            });
        }
        let mut hashes = vec![0_u64; arrays[0].len()];
        create_hashes(&columns, &RandomState::with_seed(self.seed), &mut hashes)?;
        let hashes = hashes.iter().map(|hash| (hash.wrapping_mul(MIXER) >> 32) as u32).collect();
        Ok(Keys { columns, hashes })
    }

    pub(super) fn decode(&self, mut arrays: Vec<ArrayRef>) -> Result<Vec<ArrayRef>> {
        for (array, (data_type, encoding)) in arrays.iter_mut().zip(self.columns.iter()) {
            *array = match encoding {
                Encoding::Integer(_) => reinterpret(array, data_type)?,
                Encoding::Text => {
                    cast(&array.as_binary_view().clone().to_string_view()?, data_type)?
                }
                Encoding::Rows(converter) => {
                    let parser = converter.parser();
                    let rows = array.as_binary_view().iter().flatten().map(|it| parser.parse(it));
                    cast(&converter.convert_rows(rows)?[0], data_type)?
                }
            };
        }
        Ok(arrays)
    }
}

fn reinterpret(array: &ArrayRef, data_type: &DataType) -> Result<ArrayRef> {
    let builder = array.to_data().into_builder().data_type(data_type.clone());
    Ok(make_array(builder.align_buffers(true).build()?))
}
