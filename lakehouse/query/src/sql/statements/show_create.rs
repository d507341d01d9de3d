//! The text of `SHOW CREATE TABLE`, which creates an empty table with the same definition when it is run.
//! Every name is quoted, so that none can be taken for a keyword or lose its letter case.

use std::collections::BTreeMap;

use iceberg::spec::{
    NestedField, NestedFieldRef, PartitionField, PrimitiveType, TableMetadata, TableProperties,
    Transform, Type,
};

use crate::lakehouse::{Table, TableName};
use crate::scan::NAME_MAPPING_PROPERTY;
use crate::sql::planning::views::stored_type;
use crate::write::{self, is_internal_property};

/// The statement. What `CREATE TABLE` cannot declare is named in a comment at its end.
pub(crate) fn statement(table: &Table) -> String {
    let Table { name, metadata, .. } = table;
    let columns = metadata.current_schema().as_struct().fields();
    let mut text =
        format!("CREATE TABLE {} {}", full_name(name), lines(columns.iter().map(column)));
    let fields = metadata.default_partition_spec().fields().iter();
    let terms: Vec<String> = fields.filter_map(|field| partition_field(columns, field)).collect();
    if !terms.is_empty() {
        text += &format!("\nPARTITIONED BY ({})", terms.join(", "));
    }
    // The name mapping and Nilas's own properties hold field IDs, which differ in a new table.
    let is_shown = |key: &str| !is_internal_property(key) && key != NAME_MAPPING_PROPERTY;
    let stored = metadata.properties().iter().map(|(key, value)| (key.as_str(), value.as_str()));
    let mut properties: BTreeMap<&str, &str> = stored.filter(|(key, _)| is_shown(key)).collect();
    let version = (table.format_version as u8).to_string();
    properties.insert(TableProperties::PROPERTY_FORMAT_VERSION, &version);
    text += &with_clause(properties);
    let left_out = left_out(metadata);
    if !left_out.is_empty() {
        text += &format!("\n/* The table also has {}. */", left_out.join(", "));
    }
    text
}

fn left_out(metadata: &TableMetadata) -> Vec<&'static str> {
    let schema = metadata.current_schema();
    let mut nested = schema.field_id_to_fields().values().filter(|field| {
        !field.field_type.is_primitive() || schema.as_struct().field_by_id(field.id).is_none()
    });
    let mut partition_fields = metadata.default_partition_spec().fields().iter();
    let mut keys = metadata.properties().keys();
    let features = [
        ("a sort order", !metadata.default_sort_order().is_unsorted()),
        ("identifier fields", schema.identifier_field_ids().len() > 0),
        ("nested column defaults", nested.any(|field| field.write_default.is_some())),
        ("an unknown transform", partition_fields.any(|it| it.transform == Transform::Unknown)),
        ("a vector index", keys.any(|key| key.starts_with(crate::service::INDEX_PROPERTY_PREFIX))),
    ];
    features.into_iter().filter(|(_, is_used)| *is_used).map(|(name, _)| name).collect()
}

pub(super) fn full_name(name: &TableName) -> String {
    [&name.catalog, &name.namespace.join("."), &name.table].map(|part| quoted(part)).join(".")
}

pub(super) fn with_clause<'a>(properties: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let pairs = properties.into_iter().map(|(key, it)| format!("{} = {}", string(key), string(it)));
    format!("\nWITH {}", lines(pairs))
}

pub(super) fn lines(items: impl Iterator<Item = String>) -> String {
    format!("(\n  {}\n)", items.collect::<Vec<_>>().join(",\n  "))
}

pub(super) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

pub(super) fn string(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

fn column(field: &NestedFieldRef) -> String {
    let default = default(field).map(|value| format!(" DEFAULT {value}"));
    member(field) + &default.unwrap_or_default()
}

fn default(field: &NestedField) -> Option<String> {
    let json = field.write_default.clone()?.try_into_json(&field.field_type).ok()?;
    Some(match (field.field_type.as_primitive_type()?, json.as_str()) {
        (PrimitiveType::Binary | PrimitiveType::Fixed(_), Some(digits)) => format!("X'{digits}'"),
        (_, Some(text)) => string(text),
        (_, None) => json.to_string(),
    })
}

fn member(field: &NestedFieldRef) -> String {
    let comment = field.doc.as_ref().map(|doc| format!(" COMMENT {}", string(doc)));
    format!("{} {}{}", quoted(&field.name), part(field), comment.unwrap_or_default())
}

fn part(field: &NestedField) -> String {
    format!("{}{}", sql_type(&field.field_type), if field.required { " NOT NULL" } else { "" })
}

fn sql_type(field_type: &Type) -> String {
    match field_type {
        Type::Primitive(PrimitiveType::Decimal { precision, scale }) => {
            format!("DECIMAL({precision}, {scale})")
        }
        Type::Primitive(PrimitiveType::Fixed(bytes)) => format!("FIXED({bytes})"),
        Type::Primitive(PrimitiveType::TimestampNs) => "TIMESTAMP_NS".to_owned(),
        Type::Primitive(PrimitiveType::TimestamptzNs) => "TIMESTAMPTZ_NS".to_owned(),
        Type::Primitive(PrimitiveType::Uuid) => "UUID".to_owned(),
        Type::Struct(members) => {
            format!(
                "STRUCT<{}>",
                members.fields().iter().map(member).collect::<Vec<_>>().join(", ")
            )
        }
        Type::List(list) => format!("ARRAY<{}>", part(&list.element_field)),
        Type::Map(map) => {
            format!("MAP<{}, {}>", sql_type(&map.key_field.field_type), part(&map.value_field))
        }
        // The other types have the names that `DESCRIBE` shows.
        Type::Primitive(_) | Type::Variant(_) => stored_type(field_type).to_uppercase(),
    }
}

/// None for a field that was dropped.
fn partition_field(columns: &[NestedFieldRef], field: &PartitionField) -> Option<String> {
    let path = path_of(columns, field.source_id)?;
    let source = path.iter().map(|name| quoted(name)).collect::<Vec<_>>().join(".");
    let term = match field.transform {
        Transform::Void | Transform::Unknown => return None,
        Transform::Identity => source,
        Transform::Bucket(count) => format!("bucket({count}, {source})"),
        Transform::Truncate(width) => format!("truncate({width}, {source})"),
        time => format!("{time}({source})"),
    };
    if field.name == write::default_name(&path.join("."), field.transform) {
        return Some(term);
    }
    Some(format!("{term} AS {}", quoted(&field.name)))
}

fn path_of(fields: &[NestedFieldRef], id: i32) -> Option<Vec<&str>> {
    fields.iter().find_map(|field| match &*field.field_type {
        _ if field.id == id => Some(vec![field.name.as_str()]),
        Type::Struct(members) => {
            Some([vec![&*field.name], path_of(members.fields(), id)?].concat())
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::parse::{self, Command, Define};
    use super::*;

    proptest! {
        #[test]
        fn any_name_and_comment_is_parsed_back(name in "(?s).{1,8}|[\"'`\\\\;*/$?-]{1,6}", doc in "[\"'\\\\\n a]{0,6}") {
            let inner = NestedField::required(2, &name, PrimitiveType::Int.into()).with_doc(doc);
            let members = Type::Struct(iceberg::spec::StructType::new(vec![inner.into()]));
            let column = member(&NestedField::optional(1, &name, members).into());
            let parsed = parse::statement(&format!("CREATE TABLE t ({column})"));
            let Ok((Command::Define(Define::CreateTable(table)), 0)) = parsed else {
                panic!("{column}");
            };
            prop_assert_eq!(&table.columns[0].name.value, &name);
        }
    }
}
