//! The columns that `CREATE OR REPLACE TABLE` has introduced. A rollback keeps the schema, so in a snapshot from before
//! the replacement they would be null. Unlike after `ADD COLUMN`, nobody has meant those rows to have them.

use std::collections::BTreeSet;

use iceberg::spec::{Schema, Snapshot, TableMetadata};
use nilas_iceberg::idempotency::REPLACED_SNAPSHOT;

use crate::write::idempotency::history;

/// Their IDs, separated by commas. A tag can outlive the snapshot of the replacement.
const PROPERTY: &str = "nilas.replacement-field-ids";

fn recorded(metadata: &TableMetadata) -> BTreeSet<i32> {
    let ids = metadata.properties().get(PROPERTY).into_iter().flat_map(|it| it.split(','));
    ids.filter_map(|id| id.parse().ok()).collect()
}

/// The change of the property for a replacement with the schema `next`, if there is one.
pub(crate) fn record(metadata: &TableMetadata, next: &Schema) -> Option<(String, Option<String>)> {
    metadata.snapshots().next()?;
    let (earlier, current) = (recorded(metadata), metadata.current_schema());
    let ids = next.field_id_to_fields().keys().copied();
    let ids: BTreeSet<i32> =
        ids.filter(|id| earlier.contains(id) || current.field_by_id(*id).is_none()).collect();
    let value = ids.iter().map(i32::to_string).collect::<Vec<_>>().join(",");
    (ids != earlier).then(|| (PROPERTY.to_owned(), Some(value).filter(|it| !it.is_empty())))
}

/// A current column that a replacement has introduced since `target`, whose schema is `own`.
pub(super) fn column_since(
    metadata: &TableMetadata,
    target: &Snapshot,
    own: &Schema,
) -> Option<String> {
    let mut ids = recorded(metadata);
    // Other engines and earlier releases do not set the property.
    let later =
        history(metadata).into_iter().take_while(|it| it.snapshot_id() != target.snapshot_id());
    for snapshot in later.filter(|it| is_replacement(it)) {
        if let Some(schema) = snapshot.schema_id().and_then(|id| metadata.schema_by_id(id)) {
            ids.extend(schema.field_id_to_fields().keys());
        }
    }
    ids.retain(|id| own.field_by_id(*id).is_none());
    ids.into_iter().find_map(|id| metadata.current_schema().name_by_field_id(id)).map(str::to_owned)
}

/// Some catalogs clear the parent's ID when it expires, so having none is not enough.
fn is_replacement(snapshot: &Snapshot) -> bool {
    let summary = &snapshot.summary().additional_properties;
    let added = summary.get("added-records").map_or("0", String::as_str);
    let has_only_own_rows = summary.get("total-records").is_some_and(|total| total == added)
        && !summary.contains_key("deleted-records");
    summary.contains_key(REPLACED_SNAPSHOT)
        || snapshot.parent_snapshot_id().is_none() && has_only_own_rows
}
