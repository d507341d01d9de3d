//! The types that a table's fields have had, from all of its schemas. A manifest may be older than a type
//! promotion, a dropped column or a replacement of the table, and its own header is not reliable.

use iceberg::metadata_columns as columns;
use iceberg::spec::{
    Datum, PartitionField, PrimitiveLiteral, PrimitiveType, SchemaRef, TableMetadata, Transform,
};
use nilas_base::HashMap;

/// For partition values whose column is in no schema any more, or whose transform is not known.
const ANY_TYPE: &[PrimitiveType] = &[
    PrimitiveType::Int,
    PrimitiveType::Long,
    PrimitiveType::Float,
    PrimitiveType::Double,
    PrimitiveType::Boolean,
    PrimitiveType::String,
    PrimitiveType::Binary,
];

/// The primitive types of each field ID, newest first.
pub(crate) struct FieldTypes(HashMap<i32, Vec<PrimitiveType>>);

/// A table's schemas: the current one, and then the others from new to old.
pub(crate) fn schemas_newest_first(metadata: &TableMetadata) -> Vec<&SchemaRef> {
    let mut schemas: Vec<_> = metadata.schemas_iter().collect();
    schemas.sort_by_key(|schema| {
        let id = schema.schema_id();
        (id != metadata.current_schema_id(), std::cmp::Reverse(id))
    });
    schemas
}

impl FieldTypes {
    pub(super) fn new(metadata: &TableMetadata) -> Self {
        let mut types = HashMap::<i32, Vec<PrimitiveType>>::default();
        for schema in schemas_newest_first(metadata) {
            for (id, field) in schema.field_id_to_fields() {
                let Some(primitive) = field.field_type.as_primitive_type() else { continue };
                let known = types.entry(*id).or_default();
                if !known.contains(primitive) {
                    known.push(primitive.clone());
                }
            }
        }
        // The columns of position delete files, and those of row lineage.
        for field in [
            columns::delete_file_path_field(),
            columns::delete_file_pos_field(),
            columns::row_id_field(),
            columns::last_updated_sequence_number_field(),
        ] {
            types.insert(field.id, Vec::from_iter(field.field_type.as_primitive_type().cloned()));
        }
        Self(types)
    }

    /// The types that values of a partition field may have, newest first. There is at least one.
    pub(crate) fn of_partition(&self, field: &PartitionField) -> &[PrimitiveType] {
        match field.transform {
            Transform::Bucket(_) | Transform::Year | Transform::Month | Transform::Hour => {
                &[PrimitiveType::Int]
            }
            Transform::Day => &[PrimitiveType::Date],
            Transform::Identity | Transform::Truncate(_) | Transform::Void => {
                self.0.get(&field.source_id).map_or(ANY_TYPE, Vec::as_slice)
            }
            Transform::Unknown => ANY_TYPE,
        }
    }

    /// A column bound in the newest type that can have these bytes. A bound that fits no type is of no use.
    pub(super) fn bound(&self, id: i32, bytes: &[u8]) -> Option<Datum> {
        self.0.get(&id)?.iter().find_map(|primitive| {
            let has_valid_length = match primitive {
                PrimitiveType::Boolean => bytes.len() == 1,
                PrimitiveType::Decimal { .. } => !bytes.is_empty(),
                _ => true,
            };
            Datum::try_from_bytes(bytes, primitive.clone()).ok().filter(|_| has_valid_length)
        })
    }
}

/// `value` as a value of `primitive`, if it is one or can be promoted to one.
pub(crate) fn promote(
    value: &PrimitiveLiteral,
    primitive: &PrimitiveType,
) -> Option<PrimitiveLiteral> {
    match (value, primitive) {
        (PrimitiveLiteral::Int(value), PrimitiveType::Long) => {
            Some(PrimitiveLiteral::Long((*value).into()))
        }
        (PrimitiveLiteral::Float(value), PrimitiveType::Double) => {
            Some(PrimitiveLiteral::Double(f64::from(value.0).into()))
        }
        (PrimitiveLiteral::Binary(bytes), PrimitiveType::Fixed(length)) => {
            (bytes.len() as u64 == *length).then(|| value.clone())
        }
        _ => primitive.compatible(value).then(|| value.clone()),
    }
}

/// A partition field's name as the Iceberg libraries escape it for Avro. They leave letters outside ASCII as
/// they are, which not every Avro reader accepts.
pub(crate) fn avro_name(name: &str) -> String {
    let escaped = name.chars().enumerate().map(|(index, character)| match character {
        '0'..='9' if index == 0 => format!("_{character}"),
        'a'..='z' | 'A'..='Z' | '0'..='9' | '_' => character.to_string(),
        _ => format!("_x{:X}", u32::from(character)),
    });
    escaped.collect()
}

/// Whether a null value of this field may stand for another value. Release `28b3ed13` read the values of fields
/// with escaped names as null, and wrote those nulls into new manifests.
pub(crate) fn may_have_false_nulls(field: &PartitionField) -> bool {
    field.transform != Transform::Void && avro_name(&field.name) != field.name
}
