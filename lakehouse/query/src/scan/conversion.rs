//! Converts a column from the type in which a file stores it to the type of the table's schema.
//! As an expression, a conversion also hides the column's Parquet statistics from DataFusion.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, ListArray, MapArray, RecordBatch, StructArray,
};
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{DataType, FieldRef, Fields, Float32Type, Float64Type, Schema};
use datafusion::common::ScalarValue;
use datafusion::error::Result;
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_expr::PhysicalExpr;

/// How to get an array of the table's type from one of the file's type.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Conversion {
    Primitive(DataType),
    Struct(Fields, Vec<Member>),
    List(FieldRef, Box<Conversion>),
    /// The conversion is that of the struct of key and value.
    Map(FieldRef, Box<Conversion>),
}

/// Where the values of a column or struct member come from.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Member {
    /// The field with this index among its siblings in the file.
    Stored(usize, Conversion),
    /// The file lacks the field.
    Constant(ScalarValue),
}

impl Conversion {
    fn data_type(&self) -> DataType {
        match self {
            Self::Primitive(data_type) => data_type.clone(),
            Self::Struct(fields, _) => DataType::Struct(fields.clone()),
            Self::List(item, _) => DataType::List(item.clone()),
            Self::Map(entries, _) => DataType::Map(entries.clone(), false),
        }
    }

    fn apply(&self, array: &dyn Array) -> Result<ArrayRef> {
        let nulls = array.nulls().cloned();
        Ok(match self {
            Self::Primitive(data_type) => {
                let options = CastOptions { safe: false, ..CastOptions::default() };
                with_positive_nan(cast_with_options(array, data_type, &options)?)
            }
            Self::Struct(fields, members) => {
                let columns = members.iter().map(|member| match member {
                    Member::Stored(index, inner) => inner.apply(array.as_struct().column(*index)),
                    Member::Constant(value) => value.to_array_of_size(array.len()),
                });
                let (fields, columns) = (fields.clone(), columns.collect::<Result<_>>()?);
                Arc::new(StructArray::try_new_with_length(fields, columns, nulls, array.len())?)
            }
            Self::List(item, inner) => {
                let list = array.as_list::<i32>();
                let values = inner.apply(list.values())?;
                Arc::new(ListArray::try_new(item.clone(), list.offsets().clone(), values, nulls)?)
            }
            Self::Map(field, inner) => {
                let offsets = array.as_map().offsets().clone();
                let entries = inner.apply(array.as_map().entries())?.as_struct().clone();
                Arc::new(MapArray::try_new(field.clone(), offsets, entries, nulls, false)?)
            }
        })
    }
}

/// Iceberg has one NaN, above all numbers. DataFusion would sort one with a sign bit below them.
pub(crate) fn with_positive_nan(array: ArrayRef) -> ArrayRef {
    if let Some(floats) = array.as_primitive_opt::<Float64Type>()
        && floats.values().iter().any(|x| x.is_nan())
    {
        Arc::new(floats.unary::<_, Float64Type>(|x| if x.is_nan() { f64::NAN } else { x }))
    } else if let Some(floats) = array.as_primitive_opt::<Float32Type>()
        && floats.values().iter().any(|x| x.is_nan())
    {
        Arc::new(floats.unary::<_, Float32Type>(|x| if x.is_nan() { f32::NAN } else { x }))
    } else {
        array
    }
}

/// A [`Conversion`] of a file's column.
#[derive(Debug, Eq)]
pub(super) struct Converted {
    pub column: Arc<dyn PhysicalExpr>,
    pub conversion: Conversion,
}

// Deriving these fails for a field of type `Arc<dyn PhysicalExpr>`.
impl PartialEq for Converted {
    fn eq(&self, other: &Self) -> bool {
        self.column.eq(&other.column) && self.conversion == other.conversion
    }
}

impl Hash for Converted {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.column.hash(state);
        self.conversion.hash(state);
    }
}

impl fmt::Display for Converted {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "convert({})", self.column)
    }
}

impl PhysicalExpr for Converted {
    fn data_type(&self, _: &Schema) -> Result<DataType> {
        Ok(self.conversion.data_type())
    }

    fn nullable(&self, schema: &Schema) -> Result<bool> {
        self.column.nullable(schema)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        let array = self.column.evaluate(batch)?.into_array(batch.num_rows())?;
        Ok(ColumnarValue::Array(self.conversion.apply(&array)?))
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        vec![&self.column]
    }

    fn with_new_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn PhysicalExpr>>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        Ok(Arc::new(Self { column: children[0].clone(), conversion: self.conversion.clone() }))
    }

    fn fmt_sql(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}
