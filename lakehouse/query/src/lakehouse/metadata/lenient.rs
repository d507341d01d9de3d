//! Table metadata that other readers accept and `iceberg` refuses. The document is adjusted in memory until the
//! library takes it. Commits send only changes, so the catalog's copy stays as it is.

use iceberg::spec::{MAIN_BRANCH, Schema, TableMetadata, Transform};
use serde::Deserialize;
use serde_json::{Value, json};

const FIRST_PARTITION_FIELD_ID: usize = 1000;

/// Parses a document that `iceberg` has refused as it is.
pub(super) fn parse(json: &[u8]) -> serde_json::Result<TableMetadata> {
    let mut document: Value = serde_json::from_slice(json)?;
    if !document.is_object() {
        return TableMetadata::deserialize(&document);
    }
    complete_optional_parts(&mut document);
    adjust_partition_specs(&mut document);
    adjust_history(&mut document);
    remove_expired_references(&mut document);
    TableMetadata::deserialize(&document).or_else(|error| {
        // PyIceberg gives tables of any version column defaults, which the library allows only in version 3.
        if !matches!(document["format-version"].as_u64(), Some(1 | 2)) {
            return Err(error);
        }
        document["format-version"] = 3.into();
        document["next-row-id"] = 0.into();
        set_default(&mut document, "last-sequence-number", 0.into());
        TableMetadata::deserialize(&document).map_err(|_| error)
    })
}

/// The objects in a list of `parent`.
fn objects<'a>(parent: &'a mut Value, name: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    let items = parent.get_mut(name).and_then(Value::as_array_mut);
    items.into_iter().flatten().filter(|item| item.is_object())
}

fn set_default(object: &mut Value, name: &str, value: Value) {
    if object[name].is_null() {
        object[name] = value;
    }
}

fn remove_nulls(object: &mut Value) {
    if let Some(members) = object.as_object_mut() {
        members.retain(|_, value| !value.is_null());
    }
}

/// Turns the numbers and booleans in a map of strings into strings.
fn make_text(map: &mut Value) {
    remove_nulls(map);
    for value in map.as_object_mut().into_iter().flat_map(|members| members.values_mut()) {
        if !value.is_string() {
            *value = value.to_string().into();
        }
    }
}

fn complete_optional_parts(document: &mut Value) {
    remove_nulls(document);
    make_text(&mut document["properties"]);
    // SeaweedFS writes `"properties": null` for a statistics blob that has none.
    for file in objects(document, "statistics") {
        objects(file, "blob-metadata").for_each(remove_nulls);
    }
    set_default(document, "sort-orders", json!([]));
    set_default(document, "default-sort-order-id", 0.into());
    // The ID 0 is reserved for unsorted tables. Sort orders are not used here.
    for order in objects(document, "sort-orders").filter(|order| order["order-id"] == 0) {
        order["fields"] = json!([]);
    }
}

fn adjust_partition_specs(document: &mut Value) {
    let current_id = document["current-schema-id"].clone();
    let current = objects(document, "schemas").find(|schema| schema["schema-id"] == current_id);
    let schema = current.and_then(|schema| Schema::deserialize(&*schema).ok());
    let default_id = document["default-spec-id"].clone();
    for spec in objects(document, "partition-specs") {
        let is_default = spec["spec-id"] == default_id;
        for (index, field) in objects(spec, "fields").enumerate() {
            set_default(field, "field-id", (FIRST_PARTITION_FIELD_ID + index).into());
            if let Some([only]) = field["source-ids"].as_array().cloned().as_deref() {
                set_default(field, "source-id", only.clone());
            }
            if Transform::deserialize(&field["transform"]).is_err() {
                field["transform"] = "unknown".into();
            }
            if let Some(schema) = schema.as_ref().filter(|_| is_default) {
                replace_dropped_source(field, schema);
            }
        }
    }
    // Version 1 repeats the default spec here.
    if document["partition-specs"].is_array() {
        document["partition-spec"] = Value::Null;
    }
}

/// Version 1 keeps a dropped partition field as a `void` one, whose column may be dropped in turn.
/// Neither that transform nor an unknown one reads its source, so any column will do.
fn replace_dropped_source(field: &mut Value, schema: &Schema) {
    let source = field["source-id"].as_i64().and_then(|id| i32::try_from(id).ok());
    if source.is_some_and(|id| schema.field_by_id(id).is_none())
        && let Some(column) = schema.as_struct().fields().first()
    {
        field["source-id"] = column.id.into();
        if field["transform"] != "void" {
            field["transform"] = "unknown".into();
        }
    }
}

fn adjust_history(document: &mut Value) {
    // Snapshots from before an upgrade may lack what later versions require.
    for snapshot in objects(document, "snapshots") {
        set_default(snapshot, "sequence-number", 0.into());
        if !snapshot["summary"].is_object() {
            snapshot["summary"] = json!({});
        }
        make_text(&mut snapshot["summary"]);
        // The operation that promises the least.
        set_default(&mut snapshot["summary"], "operation", "overwrite".into());
    }
    // The library refuses logs whose writers' clocks differed by more than a minute.
    // Of the metadata log only the files are used: they must not be taken for orphans.
    let files = objects(document, "metadata-log").filter(|it| it["metadata-file"].is_string());
    let log: Value =
        files.map(|it| json!({"metadata-file": it["metadata-file"], "timestamp-ms": 0})).collect();
    document["metadata-log"] = log;
    let mut latest_ms = 0;
    for entry in objects(document, "snapshot-log") {
        if let Some(logged_ms) = entry["timestamp-ms"].as_i64() {
            latest_ms = latest_ms.max(logged_ms);
            entry["timestamp-ms"] = latest_ms.into();
        }
    }
    if document["last-updated-ms"].as_i64().is_some_and(|updated_ms| updated_ms < latest_ms) {
        document["last-updated-ms"] = latest_ms.into();
    }
}

/// Some catalogs keep a tag or branch whose snapshot they have removed.
fn remove_expired_references(document: &mut Value) {
    let ids: Vec<_> = objects(document, "snapshots").map(|it| it["snapshot-id"].clone()).collect();
    if let Some(refs) = document.get_mut("refs").and_then(Value::as_object_mut) {
        refs.retain(|name, it| name == MAIN_BRANCH || ids.contains(&it["snapshot-id"]));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn document() -> Value {
        let column =
            json!({"id": 1, "name": "a", "required": false, "type": "int", "initial-default": 7});
        let field = json!({"name": "p", "transform": "void", "source-ids": [2]});
        json!({
            "format-version": 2, "table-uuid": uuid::Uuid::nil().to_string(), "location": "s3://b/t",
            "last-sequence-number": 0, "last-updated-ms": 1, "last-column-id": 2, "last-partition-id": 1000,
            "schemas": [{"type": "struct", "schema-id": 0, "fields": [column]}], "current-schema-id": 0,
            "partition-specs": [{"spec-id": 0, "fields": [field]}], "default-spec-id": 0,
            "snapshots": [{"snapshot-id": 1, "timestamp-ms": 1, "manifest-list": "s3://b/t/list"}],
            "snapshot-log": [{"snapshot-id": 1, "timestamp-ms": 1_000_000}], "properties": {"n": 1},
            "metadata-log": [{"metadata-file": "s3://b/t/0.metadata.json", "timestamp-ms": 2_000_000}],
        })
    }

    fn pointers(value: &Value, at: String) -> Vec<String> {
        let children: Vec<(String, &Value)> = match value {
            Value::Object(members) => members.iter().map(|(key, it)| (key.clone(), it)).collect(),
            Value::Array(items) => (0..).zip(items).map(|(at, it)| (format!("{at}"), it)).collect(),
            _ => Vec::new(),
        };
        let inner = children.into_iter().flat_map(|(key, it)| pointers(it, format!("{at}/{key}")));
        inner.chain([at.clone()]).collect()
    }

    #[test]
    fn a_document_with_every_departure_is_parsed_and_keeps_its_default() {
        let metadata = parse(document().to_string().as_bytes()).unwrap();
        assert!(metadata.current_schema().field_by_id(1).unwrap().initial_default.is_some());
        assert_eq!(metadata.metadata_log().len(), 1);
    }

    proptest! {
        #[test]
        fn a_value_of_another_type_gives_an_error_or_the_same_table(
            pointer in prop::sample::select(pointers(&document(), String::new())),
            value in prop::sample::select(vec![json!(null), json!(-1), json!("x"), json!([[]]), json!({})]),
        ) {
            let mut changed = document();
            *changed.pointer_mut(&pointer).unwrap() = value;
            if let Ok(metadata) = parse(changed.to_string().as_bytes()) {
                prop_assert!(metadata.uuid().is_nil());
            }
        }
    }
}
