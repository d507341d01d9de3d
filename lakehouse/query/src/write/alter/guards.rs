//! Refuses changes that Iceberg's catalogs accept, but after which Nilas or another engine could not use the table.
//! Each error names what still needs the column, and how to release it.

use std::collections::BTreeSet;

use futures::TryStreamExt;
use iceberg::spec::{
    MAIN_BRANCH, ManifestContentType, ManifestFile, NestedFieldRef, Schema, Snapshot, Transform,
};

use super::columns::can_become;
use super::commit::Commit;
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Table;
use crate::scan::children;
use crate::service::INDEX_PROPERTY_PREFIX;
use crate::write::manifests;

/// Marks the table of an index of the S3 Vectors API.
const VECTORS_API_PROPERTY: &str = "nilas.vectors.version";
/// That API needs `key`, `vector` and `metadata` as the first columns.
const VECTORS_API_COLUMNS: usize = 3;

/// Fails for a table of the S3 Vectors API. `what` completes "it cannot ...".
pub(crate) fn refuse_for_vectors_api(table: &Table, what: &str) -> Result<()> {
    if !table.metadata.properties().contains_key(VECTORS_API_PROPERTY) {
        return Ok(());
    }
    Err(ErrorKind::InvalidInput.error(format!(
        "{} is an index of the S3 Vectors API, so it cannot {what}; copy it with CREATE TABLE AS",
        table.name
    )))
}

/// Checks the next schema against the rest of the table's metadata.
pub(super) fn check_schema(table: &Table, next: &Schema) -> Result<()> {
    let (metadata, current) = (&table.metadata, table.metadata.current_schema());
    let [old, new] = [&**current, next].map(|schema| schema.as_struct().fields());
    if !old.iter().take(VECTORS_API_COLUMNS).eq(new.iter().take(VECTORS_API_COLUMNS)) {
        refuse_for_vectors_api(table, "change its columns key, vector and metadata")?;
    }
    let is_dropped = |id: i32| next.field_by_id(id).is_none();
    let spec = metadata.default_partition_spec();
    if let Some(field) = spec.fields().iter().find(|field| is_dropped(field.source_id)) {
        let advice = match field.transform {
            Transform::Void => "set 'format-version' = 2 and then SET PARTITIONED BY again",
            _ => "use DROP PARTITION FIELD first",
        };
        let reason = format!("the partition field \"{}\" uses it; {advice}", field.name);
        return Err(in_use(table, field.source_id, &reason));
    }
    if let Some(it) =
        metadata.default_sort_order().fields.iter().find(|it| is_dropped(it.source_id))
    {
        let reason = "the table's sort order uses it; change that with Spark or Trino first";
        return Err(in_use(table, it.source_id, reason));
    }
    let is_lost = |id: &i32| next.field_by_id(*id).is_none_or(|field| !field.required);
    if let Some(id) = current.identifier_field_ids().find(is_lost) {
        return Err(in_use(table, id, "it is an identifier field; change those with Spark first"));
    }
    for field in old {
        let is_indexed =
            metadata.properties().contains_key(&format!("{INDEX_PROPERTY_PREFIX}{}", field.id));
        if is_indexed
            && next.field_by_id(field.id).is_none_or(|it| it.field_type != field.field_type)
        {
            return Err(in_use(table, field.id, "it has a vector index; use DROP INDEX first"));
        }
    }
    Ok(())
}

/// Checks that the files of each branch can be read in the next schema. If it drops a column that an old partition
/// spec uses, the commit also requires that no branch has moved.
pub(super) async fn check_files(table: &Table, next: &Schema, commit: &mut Commit) -> Result<()> {
    let metadata = &table.metadata;
    let ids = metadata.current_schema().field_id_to_fields().keys().copied();
    let dropped: BTreeSet<i32> = ids.filter(|id| next.field_by_id(*id).is_none()).collect();
    if dropped.is_empty() {
        return Ok(());
    }
    let mut partition_fields = metadata.partition_specs_iter().flat_map(|spec| spec.fields());
    let was_source = partition_fields.any(|field| dropped.contains(&field.source_id));
    let others = table.refs.iter().filter(|(name, it)| it.is_branch() && *name != MAIN_BRANCH);
    let mut branches = vec![(MAIN_BRANCH, metadata.current_snapshot_id())];
    branches.extend(others.map(|(name, it)| (name.as_str(), Some(it.snapshot_id))));
    for (branch, head) in branches {
        if was_source {
            commit.assert_reference(branch, head);
        }
        let Some(snapshot) = head.and_then(|id| metadata.snapshot_by_id(id)) else { continue };
        let needed = needed_fields(table, snapshot).await?;
        let mut listed = listed_sources(table, snapshot).await?;
        if branch == MAIN_BRANCH {
            commit.needs_new_manifest_list = !dropped.is_disjoint(&listed);
            listed.clear();
        }
        if let Some(id) = needed.union(&listed).find(|id| dropped.contains(id)) {
            let reason = format!(
                "files of the branch {branch} are partitioned or deleted by it; rewrite them first, \
                 with INSERT OVERWRITE t SELECT * FROM t"
            );
            return Err(in_use(table, *id, &reason));
        }
    }
    Ok(())
}

/// The fields by which a snapshot's files are partitioned, and the keys of its equality deletes. DuckDB and Spark
/// look for them in the current schema.
pub(super) async fn needed_fields(table: &Table, snapshot: &Snapshot) -> Result<BTreeSet<i32>> {
    let mut live = table.manifest_list(snapshot).await?.entries().to_vec();
    live.retain(|file| file.has_added_files() || file.has_existing_files());
    let mut needed = partition_sources(table, &live);
    live.retain(|file| file.content == ManifestContentType::Deletes);
    let mut deletes = manifests::load_all(table, live);
    while let Some((_, manifest)) = deletes.try_next().await? {
        for entry in manifest.entries().iter().filter(|entry| entry.is_alive()) {
            needed.extend(entry.data_file().equality_ids().unwrap_or_default());
        }
    }
    Ok(needed)
}

/// The partition sources of all manifests of a snapshot. DuckDB also needs those of manifests without live files.
pub(super) async fn listed_sources(table: &Table, snapshot: &Snapshot) -> Result<BTreeSet<i32>> {
    Ok(partition_sources(table, table.manifest_list(snapshot).await?.entries()))
}

fn partition_sources(table: &Table, manifests: &[ManifestFile]) -> BTreeSet<i32> {
    let specs =
        manifests.iter().filter_map(|it| table.metadata.partition_spec_by_id(it.partition_spec_id));
    specs.flat_map(|spec| spec.fields()).map(|field| field.source_id).collect()
}

/// Checks that files which were written for an earlier state of the table can still be appended.
pub(crate) fn check_append(written: &Table, current: &Table) -> Result<()> {
    let (old, new) = (&written.metadata, &current.metadata);
    if old.current_schema_id() == new.current_schema_id() {
        return Ok(());
    }
    let mut sources = old.default_partition_spec().fields().iter().map(|field| field.source_id);
    // `CREATE OR REPLACE` starts a new line of snapshots.
    let mut roots = new.snapshots().filter(|snapshot| snapshot.parent_snapshot_id().is_none());
    let is_replaced = old.current_snapshot_id().is_some()
        && roots.any(|root| old.snapshot_by_id(root.snapshot_id()).is_none());
    let [stored, wanted] = [old, new].map(|it| it.current_schema().as_struct().fields());
    if sources.all(|id| new.current_schema().field_by_id(id).is_some())
        && !is_replaced
        && unreadable(stored, wanted).is_none()
    {
        return Ok(());
    }
    Err(ErrorKind::Conflict.error(format!(
        "the columns of {} changed during the statement, and nothing was committed; run it again",
        current.name
    )))
}

/// The name of a wanted field that the stored fields cannot supply.
pub(super) fn unreadable(stored: &[NestedFieldRef], wanted: &[NestedFieldRef]) -> Option<String> {
    wanted.iter().find_map(|field| match stored.iter().find(|old| old.id == field.id) {
        None if !field.required || field.initial_default.is_some() => None,
        Some(old)
            if can_become(&old.field_type, &field.field_type)
                && old.initial_default.is_some() == field.initial_default.is_some()
                && (old.required || !field.required) =>
        {
            let (old_children, new_children) =
                (children(&old.field_type), children(&field.field_type));
            // Only the members of a struct can be missing from a file.
            let ids = |fields: &[NestedFieldRef]| fields.iter().map(|it| it.id).collect::<Vec<_>>();
            if !field.field_type.is_struct() && ids(&old_children) != ids(&new_children) {
                return Some(field.name.clone());
            }
            unreadable(&old_children, &new_children)
        }
        _ => Some(field.name.clone()),
    })
}

fn in_use(table: &Table, field_id: i32, reason: &str) -> QueryError {
    let name = table.metadata.current_schema().name_by_field_id(field_id).unwrap_or_default();
    let message = format!("{} needs the column \"{name}\" as it is: {reason}", table.name);
    ErrorKind::InvalidInput.error(message)
}
