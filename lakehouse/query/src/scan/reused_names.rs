//! Names that have belonged to several fields, and what that means for an earlier snapshot in a later schema.
//! Letter case is ignored, as DuckDB does when it applies a name mapping.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, stream};
use iceberg::spec::{DataFileFormat, NestedFieldRef, Schema, Snapshot, TableMetadata};
use iceberg::util::snapshot::ancestors_of;
use nilas_base::HashSet;

use super::plan::FileTask;
use super::schema::children;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;

const FOOTERS_IN_FLIGHT_MAX: usize = 16;

/// The IDs of fields, by the ID of their parent and their name in lower case.
type Owners = BTreeMap<(Option<i32>, String), BTreeSet<i32>>;

/// Whether two names differ at most in letter case.
pub(crate) fn are_alike(left: &str, right: &str) -> bool {
    left.to_lowercase() == right.to_lowercase()
}

/// The names by which a snapshot's files without field IDs might supply the wrong field of `schema`.
pub(crate) fn doubtful_names(
    metadata: &TableMetadata,
    snapshot: &Snapshot,
    schema: &Schema,
) -> Vec<String> {
    if !metadata.properties().contains_key(super::NAME_MAPPING_PROPERTY) {
        return Vec::new();
    }
    let own = snapshot.schema_id().and_then(|id| metadata.schema_by_id(id));
    let (then, now) = (owners(own.map(AsRef::as_ref)), owners([schema]));
    let mut all = owners(metadata.schemas_iter().map(AsRef::as_ref));
    all.retain(|name, ids| {
        let has_same_owner = now.contains_key(name) && then.get(name) == now.get(name);
        ids.len() > 1 && !has_same_owner && ids.iter().any(|id| schema.field_by_id(*id).is_some())
    });
    all.into_keys().map(|(_, name)| name).collect()
}

fn owners<'a>(schemas: impl IntoIterator<Item = &'a Schema>) -> Owners {
    let mut owners = Owners::new();
    for schema in schemas {
        add_owners(&mut owners, None, schema.as_struct().fields());
    }
    owners
}

fn add_owners(owners: &mut Owners, parent: Option<i32>, fields: &[NestedFieldRef]) {
    for field in fields {
        owners.entry((parent, field.name.to_lowercase())).or_default().insert(field.id);
        add_owners(owners, Some(field.id), &children(&field.field_type));
    }
}

/// The locations of the files without field IDs that have a field with a wanted name.
pub(crate) async fn imported_files(
    table: &Table,
    tasks: Vec<FileTask>,
    is_wanted: &(dyn Fn(&str) -> bool + Sync),
) -> Result<HashSet<String>> {
    let mut files: Vec<_> = tasks.into_iter().map(|task| task.data.entry).collect();
    files.retain(|file| file.file_format() == DataFileFormat::Parquet);
    let mut footers = stream::iter(0..files.len())
        .map(|index| table.tagged_footer(&files[index]))
        .buffered(FOOTERS_IN_FLIGHT_MAX)
        .enumerate();
    let mut found = HashSet::default();
    while let Some((index, footer)) = footers.next().await {
        let footer = footer?;
        let mut leaves = footer.metadata.file_metadata().schema_descr().columns().iter();
        if leaves.any(|leaf| {
            let has_id = leaf.self_type().get_basic_info().has_id();
            !has_id && leaf.path().parts().iter().any(|name| is_wanted(name))
        }) {
            found.insert(files[index].file_path().to_owned());
        }
    }
    Ok(found)
}

/// The first of `names` that one of these files uses without a field ID. Files that the snapshot `later` still has
/// do not count, since they are read as in a scan of that snapshot.
pub(crate) async fn name_in_removed_files(
    table: &Table,
    tasks: Vec<FileTask>,
    names: Vec<String>,
    later: Option<&Snapshot>,
) -> Result<Option<String>> {
    for name in names {
        let is_wanted = |stored: &str| are_alike(stored, &name);
        let mut found = imported_files(table, tasks.clone(), &is_wanted).await?;
        if let Some(later) = later.filter(|_| !found.is_empty()) {
            for task in super::plan_files(table, later, &[]).await? {
                found.remove(task.data.entry.file_path());
            }
        }
        if !found.is_empty() {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Fails if an earlier snapshot is read in the current schema and the name mapping may not fit its files. A table
/// returns to an earlier schema when a new column is dropped, but its mapping does not.
pub(super) async fn check_time_travel(
    table: &Table,
    snapshot: &Snapshot,
    schema: &Schema,
    tasks: &[FileTask],
) -> Result<()> {
    let metadata = &table.metadata;
    if metadata.current_snapshot_id() == Some(snapshot.snapshot_id())
        || metadata.current_schema_id() != schema.schema_id()
    {
        return Ok(());
    }
    let names = doubtful_names(metadata, snapshot, schema);
    if names.is_empty() {
        return Ok(());
    }
    let current = metadata.current_snapshot().map(AsRef::as_ref);
    name_in_removed_files(table, tasks.to_vec(), names, current).await?.map_or(Ok(()), |name| {
        Err(ErrorKind::Unsupported.error(format!(
            "snapshot {} of {} has imported files with the name {name:?}, which has belonged to \
             several columns since; read a later snapshot",
            snapshot.snapshot_id(),
            table.name
        )))
    })
}

/// A field of the snapshot to which `CREATE OR REPLACE TABLE` has given a new ID, so that it would be null in
/// `schema`. A column that was dropped and added again is meant to be null.
pub(crate) fn replaced_column(
    table: &Table,
    snapshot: &Snapshot,
    schema: &Schema,
) -> Option<String> {
    let metadata = &table.metadata;
    let own = metadata.schema_by_id(snapshot.schema_id()?)?;
    let lost = own.field_id_to_name_map().iter().filter(|it| schema.field_by_id(*it.0).is_none());
    let replaced = lost.filter(|(id, _)| has_successor(metadata, **id, own, schema));
    let name = replaced.map(|(_, name)| name).min()?;
    (!shares_history_with_main(table, snapshot)).then(|| name.clone())
}

/// Whether the first schema without a field gave its name to a new one, which `wanted` has by ID or by name.
fn has_successor(metadata: &TableMetadata, id: i32, own: &Schema, wanted: &Schema) -> bool {
    let versions = || {
        metadata.schemas_iter().filter_map(|it| Some((it.schema_id(), it.name_by_field_id(id)?)))
    };
    let last = versions().map(|(schema_id, _)| schema_id).max();
    let later = metadata.schemas_iter().filter(|it| Some(it.schema_id()) > last);
    let Some(next) = later.min_by_key(|it| it.schema_id()) else { return false };
    next.field_id_to_name_map().iter().any(|(new_id, name)| {
        own.field_by_id(*new_id).is_none()
            && versions().any(|(_, old)| are_alike(old, name))
            && (wanted.field_by_id(*new_id).is_some() || wanted.field_by_name(name).is_some())
    })
}

/// The snapshot of a replacement has no parent, so it shares no ancestor with earlier ones.
fn shares_history_with_main(table: &Table, snapshot: &Snapshot) -> bool {
    let metadata = &table.metadata;
    let line = |head: i64| -> BTreeSet<i64> {
        let ancestors = ancestors_of(metadata, head).take(metadata.snapshots().len());
        ancestors.filter_map(|it| it.parent_snapshot_id()).chain([head]).collect()
    };
    let main = metadata.current_snapshot_id().map(line).unwrap_or_default();
    !main.is_disjoint(&line(snapshot.snapshot_id()))
}
