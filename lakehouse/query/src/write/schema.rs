//! Iceberg fields for Arrow fields, for new tables and new columns.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use iceberg::spec::{
    ListType, MapType, NestedField, NestedFieldRef, PrimitiveType, StructType, Type,
};
use nilas_base::HashSet;

use crate::error::{ErrorKind, Result};

const DECIMAL_DIGITS_MAX: i32 = 38;

/// Numbers the fields before their children, as catalogs do when they assign IDs themselves.
pub(crate) fn struct_fields(fields: &[FieldRef], last_id: &mut i32) -> Result<Vec<NestedFieldRef>> {
    if fields.is_empty() {
        return Err(ErrorKind::InvalidInput.error("a table or struct needs at least one column"));
    }
    let mut names = HashSet::default();
    // Most engines ignore letter case, and cannot open a table whose names differ only in it.
    if let Some(field) = fields
        .iter()
        .find(|field| field.name().is_empty() || !names.insert(field.name().to_lowercase()))
    {
        return Err(ErrorKind::InvalidInput.error(format!(
            "the column name \"{}\" is empty or repeated (ignoring case); rename the column",
            field.name()
        )));
    }
    let first_id = *last_id + 1;
    *last_id += fields.len() as i32;
    let convert = |(field, id): (&FieldRef, i32)| {
        Ok(Arc::new(NestedField::new(
            id,
            field.name(),
            field_type(field, last_id)?,
            !field.is_nullable(),
        )))
    };
    fields.iter().zip(first_id..).map(convert).collect()
}

/// The type of a field, whose children get IDs after `last_id`.
pub(crate) fn field_type(field: &Field, last_id: &mut i32) -> Result<Type> {
    use DataType::{FixedSizeList, LargeList, LargeListView, List, ListView};
    if *field.data_type() == crate::type_names::variant_type() {
        let message =
            format!("the variant column \"{}\" cannot be written; use Spark", field.name());
        return Err(ErrorKind::Unsupported.error(message));
    }
    let id = *last_id + 1;
    Ok(match field.data_type() {
        DataType::Struct(fields) => Type::Struct(StructType::new(struct_fields(fields, last_id)?)),
        List(item) | LargeList(item) | FixedSizeList(item, _) | ListView(item) | LargeListView(item) => {
            *last_id += 1;
            let element = NestedField::list_element(id, field_type(item, last_id)?, !item.is_nullable());
            Type::List(ListType::new(element.into()))
        }
        DataType::Map(entry, _) if let DataType::Struct(pair) = entry.data_type() && pair.len() == 2 => {
            *last_id += 2;
            let key = NestedField::map_key_element(id, field_type(&pair[0], last_id)?);
            let value = NestedField::map_value_element(id + 1, field_type(&pair[1], last_id)?, !pair[1].is_nullable());
            Type::Map(MapType::new(key.into(), value.into()))
        }
        DataType::FixedSizeBinary(16) if field.extension_type_name() == Some("arrow.uuid") => PrimitiveType::Uuid.into(),
        other => Type::Primitive(primitive(other).ok_or_else(|| {
            ErrorKind::Unsupported.error(format!(
                "Iceberg has no type for the column \"{}\" of type {other}; cast it to another type",
                field.name()
            ))
        })?),
    })
}

fn primitive(data_type: &DataType) -> Option<PrimitiveType> {
    use DataType::*;
    Some(match data_type {
        Boolean => PrimitiveType::Boolean,
        Int8 | Int16 | Int32 | UInt8 | UInt16 => PrimitiveType::Int,
        Int64 | UInt32 | UInt64 => PrimitiveType::Long,
        Float16 | Float32 => PrimitiveType::Float,
        Float64 => PrimitiveType::Double,
        Decimal32(precision, scale)
        | Decimal64(precision, scale)
        | Decimal128(precision, scale)
        | Decimal256(precision, scale) => {
            // A negative scale stands for zeros before the point.
            let precision = i32::from(*precision) - i32::from(*scale).min(0);
            let scale = (*scale).max(0) as u32;
            (precision <= DECIMAL_DIGITS_MAX)
                .then_some(PrimitiveType::Decimal { precision: precision as u32, scale })?
        }
        Date32 | Date64 => PrimitiveType::Date,
        Time32(_) | Time64(_) => PrimitiveType::Time,
        Timestamp(_, None) => PrimitiveType::Timestamp,
        Timestamp(_, Some(_)) => PrimitiveType::Timestamptz,
        Utf8 | LargeUtf8 | Utf8View => PrimitiveType::String,
        Binary | LargeBinary | BinaryView => PrimitiveType::Binary,
        FixedSizeBinary(length) => PrimitiveType::Fixed(u64::try_from(*length).ok()?),
        Dictionary(_, values) => primitive(values)?,
        _ => return None,
    })
}
