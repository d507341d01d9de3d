//! Commits to metadata documents. The `iceberg` crate, which `nilas-query` reads tables with, must accept each result.
//! The end-to-end tests compare whole sequences with PyIceberg.

use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::error::Kind;

const NOW_MS: i64 = 1_800_000_000_000;

fn creation(version: u8) -> Value {
    let list = json!({"type": "list", "element-id": 3, "element": "decimal(9, 2)", "element-required": true});
    json!({
        "name": "t",
        "schema": {"type": "struct", "identifier-field-ids": [7], "fields": [
            {"id": 9, "name": "prices", "required": false, "type": list},
            {"id": 7, "name": "id", "required": true, "type": "long"},
        ]},
        "partition-spec": {"fields": [{"name": "part", "source-id": 7, "transform": "bucket[4]"}]},
        "write-order": {"fields": [
            {"source-id": 7, "transform": "identity", "direction": "asc", "null-order": "nulls-last"},
        ]},
        "properties": {"format-version": version.to_string()},
    })
}

fn create(request: &[u8]) -> Option<Metadata> {
    let changes = serde_json::from_slice::<Creation>(request).ok()?.into_changes().ok()?;
    changes.create(NOW_MS, |_| "s3://lake/t".to_owned()).ok()
}

fn table(version: u8) -> Metadata {
    create(creation(version).to_string().as_bytes()).unwrap()
}

/// Goes through the file, as a commit after a restart does.
fn commit(base: &Metadata, updates: &[Value]) -> Result<Metadata, Kind> {
    let changes: Changes = serde_json::from_str(&json!({"updates": updates}).to_string()).unwrap();
    let next = changes.apply(base, NOW_MS).map_err(|it| it.kind)?.unwrap_or_else(|| base.clone());
    assert_eq!(Metadata::parse(&next.to_json()).as_ref(), Ok(&next));
    Ok(next)
}

fn snapshot(id: i64, parent: Option<i64>, sequence_number: i64) -> Value {
    json!({"action": "add-snapshot", "snapshot": {
        "snapshot-id": id, "parent-snapshot-id": parent, "sequence-number": sequence_number,
        "timestamp-ms": NOW_MS - 600_000 * (id % 3), "manifest-list": "s3://lake/t/list",
        "summary": {"operation": "append"}, "first-row-id": sequence_number * 10, "added-rows": 10,
    }})
}

fn reference(name: &str, id: i64) -> Value {
    let kind = if name == "tag" { "tag" } else { "branch" };
    json!({"action": "set-snapshot-ref", "ref-name": name, "type": kind, "snapshot-id": id})
}

fn expire(id: i64) -> Value {
    json!({"action": "remove-snapshots", "snapshot-ids": [id]})
}

fn document(metadata: &Metadata) -> Value {
    serde_json::from_slice(&metadata.to_json()).unwrap()
}

#[test]
fn a_new_table_gets_fresh_ids_throughout() {
    let table = document(&table(2));
    let schema = &table["schemas"][0];
    assert_eq!(schema["fields"][0]["type"]["element-id"], 3);
    assert_eq!(schema["identifier-field-ids"], json!([2]));
    assert_eq!(table["sort-orders"][0]["fields"][0]["source-id"], 2);
    assert_eq!(
        table["partition-specs"][0]["fields"],
        json!([{"name": "part", "source-id": 2, "field-id": 1000, "transform": "bucket[4]"}])
    );
}

#[test]
fn a_commit_keeps_the_text_of_what_it_does_not_know() {
    let kept = [
        r#""vendor":{"b":1.10,"a":123456789012345678901234567890}"#,
        r#""type":"double","initial-default":0.30000000000000004441"#,
        r#"{"snapshot-id":5,"timestamp-ms":1,"manifests":["m"]}"#,
    ];
    let old = format!(
        r#"{{"format-version":1,"location":"s3://lake/t","last-updated-ms":1,"last-column-id":1,{},
        "schema":{{"fields":[{{"id":1,"name":"a","required":false,{}}}]}},"current-snapshot-id":5,
        "partition-spec":[{{"name":"a","transform":"identity","source-id":1}}],"snapshots":[{}]}}"#,
        kept[0], kept[1], kept[2]
    );
    let table = commit(&Metadata::parse(old.as_bytes()).unwrap(), &[reference("tag", 5)]).unwrap();
    let text = String::from_utf8(table.to_json()).unwrap();
    assert!(kept.iter().all(|part| text.contains(part)), "{text}");
    assert_eq!(Vec::from_iter(table.refs.keys()), ["main", "tag"]);
    assert_eq!(table.last_partition_id, 1000);
}

#[test]
fn races_that_requirements_miss_are_conflicts() {
    let base = commit(&table(3), &[snapshot(1, None, 1), reference("main", 1)]).unwrap();
    let base = commit(&base, &[snapshot(2, Some(1), 2), reference("tag", 2)]).unwrap();
    for raced in [snapshot(3, Some(1), 2), snapshot(3, None, 2), expire(2), expire(1)] {
        assert_eq!(commit(&base, &[raced]), Err(Kind::CommitFailed));
    }
    assert_eq!(commit(&base, &[snapshot(2, Some(1), 2)]), Err(Kind::CommitStateUnknown));
}

#[test]
fn the_log_has_neither_intermediate_snapshots_nor_gaps() {
    let append = |id: i64| [snapshot(id, Some(id - 1), id), reference("main", id)];
    let logged = |table: &Metadata| -> Vec<Value> {
        let log = document(table)["snapshot-log"].take();
        log.as_array().unwrap().iter().map(|entry| entry["snapshot-id"].clone()).collect()
    };
    let table = commit(&table(2), &[append(1), append(2)].concat()).unwrap();
    let table = commit(&commit(&table, &append(3)).unwrap(), &append(4)).unwrap();
    assert_eq!(logged(&table), [2, 3, 4]);
    assert_eq!(logged(&commit(&table, &[expire(3)]).unwrap()), [4]);
}

#[test]
fn declaring_the_definition_again_changes_nothing() {
    let (table, current) = (table(2), document(&table(2)));
    let updates = [
        json!({"action": "add-schema", "schema": current["schemas"][0]}),
        json!({"action": "add-spec", "spec": current["partition-specs"][0]}),
        json!({"action": "add-sort-order", "sort-order": current["sort-orders"][0]}),
    ];
    assert_eq!(commit(&table, &updates), Ok(table));
}

#[test]
fn a_snapshot_cannot_use_a_spec_whose_id_was_taken() {
    let spec =
        |fields: Value| json!({"action": "add-spec", "spec": {"spec-id": 1, "fields": fields}});
    let base = commit(&table(2), &[spec(json!([]))]).unwrap();
    let late = spec(json!([{"name": "id", "source-id": 2, "transform": "identity"}]));
    assert_eq!(commit(&base, &[late.clone(), snapshot(1, None, 1)]), Err(Kind::CommitFailed));
    assert_eq!(commit(&base, &[late]).unwrap().partition_specs.len(), 3);
}

#[test]
fn a_column_that_java_would_refuse_cannot_be_added() {
    let unpartition = [
        json!({"action": "add-spec", "spec": {"fields": []}}),
        json!({"action": "set-default-spec", "spec-id": -1}),
    ];
    let base = commit(&table(3), &unpartition).unwrap();
    for (name, default, is_accepted) in
        [("new", json!(1), true), ("new", json!("one"), false), ("part", json!(1), false)]
    {
        let mut schema = document(&base)["schemas"][0].take();
        let field = json!({"id": 4, "name": name, "required": false, "type": "int", "write-default": default});
        schema["fields"].as_array_mut().unwrap().push(field);
        let updates = [
            json!({"action": "add-schema", "schema": schema}),
            json!({"action": "set-current-schema", "schema-id": -1}),
        ];
        assert_eq!(commit(&base, &updates).is_ok(), is_accepted, "{name}, {default}");
    }
}

fn any_update() -> impl Strategy<Value = Value> {
    let name = || prop::sample::select(vec!["main", "side", "tag"]);
    let kind = prop::sample::select(vec!["long", "date", "double", "timestamp_ns", "text"]);
    let transform = prop::sample::select(vec!["identity", "day", "bucket[2]", "truncate[0]"]);
    prop_oneof![
        (1..6i64, prop::option::of(1..6i64), -1..6i64).prop_map(|it| snapshot(it.0, it.1, it.2)),
        (name(), 1..6i64).prop_map(|(name, id)| reference(name, id)),
        name().prop_map(|name| json!({"action": "remove-snapshot-ref", "ref-name": name})),
        (1..6i64).prop_map(expire),
        (0..5).prop_map(|it| json!({"action": "upgrade-format-version", "format-version": it})),
        (0..3, 1..4, kind).prop_map(|(id, field, kind)| json!({"action": "add-schema", "schema": {
            "schema-id": id, "fields": [{"id": field, "name": "id", "required": true, "type": kind}],
        }})),
        (1..4, transform).prop_map(|(id, transform)| json!({"action": "add-spec", "spec": {
            "fields": [{"name": "other", "source-id": id, "transform": transform}],
        }})),
        (-1..3).prop_map(|id| json!({"action": "set-current-schema", "schema-id": id})),
        (-1..3).prop_map(|id| json!({"action": "set-default-spec", "spec-id": id})),
        (0..3).prop_map(|id| json!({"action": "remove-schemas", "schema-ids": [id]})),
        (0..3).prop_map(|id| json!({"action": "remove-partition-specs", "spec-ids": [id]})),
    ]
}

fn read_elsewhere(table: &Metadata) -> Result<(), String> {
    let read = serde_json::from_slice::<iceberg::spec::TableMetadata>(&table.to_json());
    read.map(drop).map_err(|error| format!("{error}: {}", document(table)))
}

proptest! {
    #[test]
    fn every_accepted_commit_leaves_a_readable_table(
        version in 1..=3u8,
        commits in prop::collection::vec(prop::collection::vec(any_update(), 1..3), 1..30),
    ) {
        let mut table = table(version);
        for updates in commits {
            if let Ok(next) = commit(&table, &updates) {
                prop_assert!(next.last_sequence_number >= table.last_sequence_number);
                prop_assert_eq!(read_elsewhere(&next), Ok(()));
                table = next;
            }
        }
    }

    #[test]
    fn a_damaged_request_or_file_is_refused_or_usable(at: prop::sample::Index, byte in 32..127u8) {
        let damage = |mut json: Vec<u8>| {
            *at.get_mut(&mut json) = byte;
            json
        };
        if let Some(table) = create(&damage(creation(2).to_string().into_bytes())) {
            prop_assert_eq!(read_elsewhere(&table), Ok(()));
        }
        if let Ok(table) = Metadata::parse(&damage(table(2).to_json())) {
            prop_assert_eq!(Metadata::parse(&table.to_json()), Ok(table));
        }
    }
}
