//! The Arrow types and values of Iceberg's types and literals.
//! Lists and maps get DataFusion's own field names, so that they mix with those built in SQL.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, ListArray, MapArray, StructArray, new_empty_array};
use datafusion::arrow::buffer::OffsetBuffer;
use datafusion::arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef, TimeUnit};
use datafusion::common::ScalarValue;
use iceberg::spec::{
    Literal, MapType, NestedField, NestedFieldRef, PrimitiveLiteral, PrimitiveType, StructType,
    Type,
};

use crate::error::{ErrorKind, Result};

const UUID_BYTES: i32 = 16;

/// The columns that a scan in `schema` returns, without field IDs.
pub(crate) fn arrow_schema(schema: &iceberg::spec::Schema) -> Result<SchemaRef> {
    let columns = schema.as_struct().fields().iter().map(|field| column(field));
    Ok(Arc::new(Schema::new(columns.collect::<Result<Fields>>()?)))
}

/// A top-level column. Its strings are views, which Parquet decodes without copying.
pub(super) fn column(field: &NestedField) -> Result<Field> {
    let column = named(&field.name, field)?;
    Ok(match column.data_type() {
        DataType::Utf8 => column.with_data_type(DataType::Utf8View),
        _ => column,
    })
}

/// The fields directly within a type.
pub(crate) fn children(field_type: &Type) -> Vec<NestedFieldRef> {
    match field_type {
        Type::Struct(members) => members.fields().to_vec(),
        Type::List(list) => vec![list.element_field.clone()],
        Type::Map(map) => vec![map.key_field.clone(), map.value_field.clone()],
        _ => Vec::new(),
    }
}

fn named(name: &str, field: &NestedField) -> Result<Field> {
    Ok(Field::new(name, arrow_type(&field.field_type)?, !field.required))
}

fn struct_fields(members: &StructType) -> Result<Fields> {
    members.fields().iter().map(|field| named(&field.name, field)).collect()
}

fn entry_fields(map: &MapType) -> Result<Fields> {
    Ok(vec![named("key", &map.key_field)?, named("value", &map.value_field)?].into())
}

/// The Arrow type of a nested field of this type.
pub(crate) fn arrow_type(field_type: &Type) -> Result<DataType> {
    Ok(match field_type {
        Type::Primitive(primitive) => primitive_type(primitive)?,
        Type::Struct(members) => DataType::Struct(struct_fields(members)?),
        Type::List(list) => DataType::List(Arc::new(named("item", &list.element_field)?)),
        Type::Map(map) => {
            DataType::Map(Arc::new(Field::new_struct("entries", entry_fields(map)?, false)), false)
        }
        Type::Variant(_) => crate::type_names::variant_type(),
    })
}

fn primitive_type(primitive: &PrimitiveType) -> Result<DataType> {
    let too_wide = || ErrorKind::Unsupported.error(format!("the type {primitive} is too wide"));
    let utc = || Some("UTC".into());
    Ok(match primitive {
        PrimitiveType::Boolean => DataType::Boolean,
        PrimitiveType::Int => DataType::Int32,
        PrimitiveType::Long => DataType::Int64,
        PrimitiveType::Float => DataType::Float32,
        PrimitiveType::Double => DataType::Float64,
        PrimitiveType::Decimal { precision: precision @ 1..=38, scale: scale @ 0..=38 } => {
            DataType::Decimal128(*precision as u8, *scale as i8)
        }
        PrimitiveType::Decimal { .. } => return Err(too_wide()),
        PrimitiveType::Date => DataType::Date32,
        PrimitiveType::Time => DataType::Time64(TimeUnit::Microsecond),
        PrimitiveType::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, None),
        PrimitiveType::Timestamptz => DataType::Timestamp(TimeUnit::Microsecond, utc()),
        PrimitiveType::TimestampNs => DataType::Timestamp(TimeUnit::Nanosecond, None),
        PrimitiveType::TimestamptzNs => DataType::Timestamp(TimeUnit::Nanosecond, utc()),
        PrimitiveType::String => DataType::Utf8,
        PrimitiveType::Uuid => DataType::FixedSizeBinary(UUID_BYTES),
        PrimitiveType::Fixed(bytes) => {
            DataType::FixedSizeBinary(i32::try_from(*bytes).map_err(|_| too_wide())?)
        }
        PrimitiveType::Binary => DataType::Binary,
    })
}

/// A default or partition value, of the type that [`arrow_type`] gives. `None` is null.
pub(crate) fn literal_value(literal: Option<&Literal>, field_type: &Type) -> Result<ScalarValue> {
    let data_type = arrow_type(field_type)?;
    let Some(literal) = literal else { return Ok(ScalarValue::try_new_null(&data_type)?) };
    let value = match (literal, field_type, &data_type) {
        (Literal::Primitive(literal), ..) => primitive_value(literal, &data_type),
        (Literal::Struct(values), Type::Struct(members), DataType::Struct(fields)) => {
            // The default of a struct leaves its members to their own defaults.
            let columns = values.iter().zip(members.fields()).map(|(value, member)| {
                array([value.or(member.initial_default.as_ref())], &member.field_type)
            });
            let columns = columns.collect::<Result<_>>()?;
            let row = StructArray::try_new_with_length(fields.clone(), columns, None, 1)?;
            Some(ScalarValue::Struct(Arc::new(row)))
        }
        (Literal::List(items), Type::List(list), DataType::List(field)) => {
            let values = array(items.iter().map(Option::as_ref), &list.element_field.field_type)?;
            let offsets = OffsetBuffer::from_lengths([items.len()]);
            let row = ListArray::try_new(field.clone(), offsets, values, None)?;
            Some(ScalarValue::List(Arc::new(row)))
        }
        (Literal::Map(pairs), Type::Map(map), DataType::Map(field, _)) => {
            let pairs: Vec<_> = pairs.clone().into_iter().collect();
            let keys = array(pairs.iter().map(|pair| Some(&pair.0)), &map.key_field.field_type)?;
            let values = pairs.iter().map(|pair| pair.1.as_ref());
            let values = array(values, &map.value_field.field_type)?;
            let entries = StructArray::try_new(entry_fields(map)?, vec![keys, values], None)?;
            let offsets = OffsetBuffer::from_lengths([pairs.len()]);
            let row = MapArray::try_new(field.clone(), offsets, entries, None, false)?;
            Some(ScalarValue::Map(Arc::new(row)))
        }
        _ => None,
    };
    value.ok_or_else(|| {
        ErrorKind::Internal.error(format!(
            "the table's metadata is damaged: {literal:?} is not a value of type {field_type}"
        ))
    })
}

fn array<'a>(
    literals: impl IntoIterator<Item = Option<&'a Literal>>,
    field_type: &Type,
) -> Result<ArrayRef> {
    let values = literals.into_iter().map(|literal| literal_value(literal, field_type));
    let values = values.collect::<Result<Vec<_>>>()?;
    if values.is_empty() {
        return Ok(new_empty_array(&arrow_type(field_type)?));
    }
    Ok(ScalarValue::iter_to_array(values)?)
}

/// `literal` as a value of `data_type`, which may be an older or newer type of its field.
pub(super) fn primitive_value(
    literal: &PrimitiveLiteral,
    data_type: &DataType,
) -> Option<ScalarValue> {
    use PrimitiveLiteral::{Binary, Boolean, Double, Float, Int, Int128, Long, String, UInt128};
    Some(match (literal, data_type) {
        (Boolean(value), DataType::Boolean) => (*value).into(),
        (Int(value), DataType::Int32) => (*value).into(),
        (Int(value), DataType::Int64) => i64::from(*value).into(),
        (Long(value), DataType::Int32) => i32::try_from(*value).ok()?.into(),
        (Int(days), DataType::Date32) => ScalarValue::Date32(Some(*days)),
        (Long(value), DataType::Int64) => (*value).into(),
        (Long(value), DataType::Time64(_)) => ScalarValue::Time64Microsecond(Some(*value)),
        (Long(value), DataType::Timestamp(TimeUnit::Microsecond, zone)) => {
            ScalarValue::TimestampMicrosecond(Some(*value), zone.clone())
        }
        (Long(value), DataType::Timestamp(TimeUnit::Nanosecond, zone)) => {
            ScalarValue::TimestampNanosecond(Some(*value), zone.clone())
        }
        (_, DataType::Float32) if literal.is_nan() => f32::NAN.into(),
        (_, DataType::Float64) if literal.is_nan() => f64::NAN.into(),
        (Float(value), DataType::Float32) => value.0.into(),
        (Float(value), DataType::Float64) => f64::from(value.0).into(),
        (Double(value), DataType::Float32) => (value.0 as f32).into(),
        (Double(value), DataType::Float64) => value.0.into(),
        (Int128(value), DataType::Decimal128(precision, scale)) => {
            ScalarValue::Decimal128(Some(*value), *precision, *scale)
        }
        (String(text), DataType::Utf8) => ScalarValue::Utf8(Some(text.clone())),
        (String(text), DataType::Utf8View) => ScalarValue::Utf8View(Some(text.clone())),
        (Binary(bytes), DataType::Binary) => ScalarValue::Binary(Some(bytes.clone())),
        (Binary(bytes), DataType::FixedSizeBinary(size)) if bytes.len() == *size as usize => {
            ScalarValue::FixedSizeBinary(*size, Some(bytes.clone()))
        }
        (UInt128(uuid), DataType::FixedSizeBinary(UUID_BYTES)) => {
            ScalarValue::FixedSizeBinary(UUID_BYTES, Some(uuid.to_be_bytes().to_vec()))
        }
        _ => return None,
    })
}
