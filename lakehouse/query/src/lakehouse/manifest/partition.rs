//! Reads the partition tuple of a manifest entry. A value that is missing or of the wrong type is an error:
//! read as null, it would make filters skip the file.

use iceberg::spec::{
    Datum, Literal, PartitionField, PartitionSpec, PrimitiveLiteral, PrimitiveType, Struct,
    Transform,
};
use nilas_iceberg::manifest::{Field, Value};

use super::record::{Decoded, bytes, integer, text};
use crate::lakehouse::schema_history::{FieldTypes, avro_name, promote};

/// One value for each field of `spec`, in the newest type that it can have.
pub(super) fn partition(
    tuple: &[Field<'_>],
    spec: &PartitionSpec,
    types: &FieldTypes,
) -> Decoded<Struct> {
    let values = spec.fields().iter().map(|field| {
        if field.transform == Transform::Void {
            return Ok(None);
        }
        let name = &field.name;
        let Some(stored) = find(tuple, spec, field) else {
            return Err(format!("it lacks the partition field {name:?} (ID {})", field.field_id));
        };
        if stored.value == Value::Null {
            return Ok(None);
        }
        let types = types.of_partition(field);
        match types.iter().find_map(|primitive| literal(&stored.value, primitive)) {
            Some(value) => Ok(Some(Literal::Primitive(value))),
            None => Err(format!("a value of the partition field {name:?} is not a {}", types[0])),
        }
    });
    values.collect()
}

/// By ID. Where a writer gave no ID or one that the spec does not have, by name.
fn find<'t, 'a>(
    tuple: &'t [Field<'a>],
    spec: &PartitionSpec,
    field: &PartitionField,
) -> Option<&'t Field<'a>> {
    let is_of =
        |stored: &Field<'_>, field: &PartitionField| stored.id == Some(field.field_id.into());
    tuple.iter().find(|stored| is_of(stored, field)).or_else(|| {
        // Escaping a name that is already escaped, wholly or in part, changes nothing more.
        let name = avro_name(&field.name);
        let is_unclaimed = |stored| !spec.fields().iter().any(|other| is_of(stored, other));
        tuple.iter().find(|&stored| is_unclaimed(stored) && avro_name(stored.name) == name)
    })
}

fn literal(value: &Value<'_>, primitive: &PrimitiveType) -> Option<PrimitiveLiteral> {
    let stored = match (value, primitive) {
        (_, PrimitiveType::Int | PrimitiveType::Date) => PrimitiveLiteral::Int(integer(value)?),
        (_, PrimitiveType::String) => PrimitiveLiteral::String(text(value)?.to_owned()),
        (Value::Text(text), PrimitiveType::Uuid) => {
            PrimitiveLiteral::UInt128(uuid::Uuid::parse_str(text).ok()?.as_u128())
        }
        (Value::Bytes(bytes @ [_, ..]), PrimitiveType::Uuid | PrimitiveType::Decimal { .. }) => {
            Datum::try_from_bytes(bytes, primitive.clone()).ok()?.literal().clone()
        }
        (Value::Boolean(value), _) => PrimitiveLiteral::Boolean(*value),
        (Value::Int(value), _) => PrimitiveLiteral::Int(*value),
        (Value::Long(value), _) => PrimitiveLiteral::Long(*value),
        (Value::Float(value), _) => PrimitiveLiteral::Float((*value).into()),
        (Value::Double(value), _) => PrimitiveLiteral::Double((*value).into()),
        _ => PrimitiveLiteral::Binary(bytes(value)?.to_vec()),
    };
    promote(&stored, primitive)
}
