//! The Avro schema of a manifest's entries, as JSON text. All names in it are plain identifiers.

use iceberg::spec::{FormatVersion, PrimitiveType, Type};

use crate::error::Result;

const INT: &str = r#""int""#;
const LONG: &str = r#""long""#;
const STRING: &str = r#""string""#;
const BYTES: &str = r#""bytes""#;

/// `partition` is the type of the partition tuple.
pub(super) fn entry_schema(version: FormatVersion, partition: &str) -> String {
    let mut fields = vec![field(0, "status", INT)];
    if version == FormatVersion::V1 {
        fields.push(field(1, "snapshot_id", LONG));
    } else {
        fields.push(optional_field(1, "snapshot_id", LONG));
        fields.push(optional_field(3, "sequence_number", LONG));
        fields.push(optional_field(4, "file_sequence_number", LONG));
    }
    fields.push(field(2, "data_file", &record("r2", &file_fields(version, partition))));
    record("manifest_entry", &fields)
}

fn file_fields(version: FormatVersion, partition: &str) -> Vec<String> {
    let mut fields = Vec::new();
    if version > FormatVersion::V1 {
        fields.push(field(134, "content", INT));
    }
    fields.extend([
        field(100, "file_path", STRING),
        field(101, "file_format", STRING),
        field(102, "partition", partition),
        field(103, "record_count", LONG),
        field(104, "file_size_in_bytes", LONG),
    ]);
    if version == FormatVersion::V1 {
        fields.push(field(105, "block_size_in_bytes", LONG));
    }
    fields.extend([
        optional_field(108, "column_sizes", &map(117, 118, LONG)),
        optional_field(109, "value_counts", &map(119, 120, LONG)),
        optional_field(110, "null_value_counts", &map(121, 122, LONG)),
        optional_field(137, "nan_value_counts", &map(138, 139, LONG)),
        optional_field(125, "lower_bounds", &map(126, 127, BYTES)),
        optional_field(128, "upper_bounds", &map(129, 130, BYTES)),
        optional_field(131, "key_metadata", BYTES),
        optional_field(132, "split_offsets", &list(133, LONG)),
        optional_field(140, "sort_order_id", INT),
    ]);
    if version > FormatVersion::V1 {
        fields.push(optional_field(135, "equality_ids", &list(136, INT)));
        fields.push(optional_field(143, "referenced_data_file", STRING));
    }
    if version > FormatVersion::V2 {
        fields.push(optional_field(142, "first_row_id", LONG));
        fields.push(optional_field(144, "content_offset", LONG));
        fields.push(optional_field(145, "content_size_in_bytes", LONG));
    }
    fields
}

pub(super) fn record(name: &str, fields: &[String]) -> String {
    format!(r#"{{"type":"record","name":"{name}","fields":[{}]}}"#, fields.join(","))
}

fn field(id: i32, name: &str, avro_type: &str) -> String {
    format!(r#"{{"name":"{name}","type":{avro_type},"field-id":{id}}}"#)
}

pub(super) fn optional_field(id: i32, name: &str, avro_type: &str) -> String {
    format!(r#"{{"name":"{name}","type":["null",{avro_type}],"default":null,"field-id":{id}}}"#)
}

fn list(element_id: i32, items: &str) -> String {
    format!(r#"{{"type":"array","items":{items},"element-id":{element_id}}}"#)
}

/// Avro's maps have string keys, so a map from field IDs is a list of pairs.
fn map(key_id: i32, value_id: i32, value_type: &str) -> String {
    let fields = [field(key_id, "key", INT), field(value_id, "value", value_type)];
    let pair = record(&format!("k{key_id}_v{value_id}"), &fields);
    format!(r#"{{"type":"array","items":{pair},"logicalType":"map"}}"#)
}

/// Avro allows one definition of each name, so a named type includes its field's ID.
pub(super) fn primitive_type(primitive: &PrimitiveType, field_id: i32) -> Result<String> {
    let fixed = |size: u64, attributes: &str| {
        format!(r#"{{"type":"fixed","name":"fixed_{field_id}","size":{size}{attributes}}}"#)
    };
    let timestamp = |unit: &str, is_utc: bool| {
        format!(r#"{{"type":"long","logicalType":"timestamp-{unit}","adjust-to-utc":{is_utc}}}"#)
    };
    Ok(match primitive {
        PrimitiveType::Boolean => r#""boolean""#.into(),
        PrimitiveType::Int => INT.into(),
        PrimitiveType::Long => LONG.into(),
        PrimitiveType::Float => r#""float""#.into(),
        PrimitiveType::Double => r#""double""#.into(),
        PrimitiveType::String => STRING.into(),
        PrimitiveType::Binary => BYTES.into(),
        PrimitiveType::Date => r#"{"type":"int","logicalType":"date"}"#.into(),
        PrimitiveType::Time => r#"{"type":"long","logicalType":"time-micros"}"#.into(),
        PrimitiveType::Timestamp => timestamp("micros", false),
        PrimitiveType::Timestamptz => timestamp("micros", true),
        PrimitiveType::TimestampNs => timestamp("nanos", false),
        PrimitiveType::TimestamptzNs => timestamp("nanos", true),
        PrimitiveType::Uuid => fixed(16, r#","logicalType":"uuid""#),
        PrimitiveType::Fixed(size) => fixed(*size, ""),
        PrimitiveType::Decimal { precision, scale } => fixed(
            Type::decimal_required_bytes(*precision)?.into(),
            &format!(r#","logicalType":"decimal","precision":{precision},"scale":{scale}"#),
        ),
    })
}
