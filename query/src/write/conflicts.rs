//! Decides whether a statement's result can be committed after the commits that happened while it ran.
//! It can if the statement would find the same files with the same deletes now, so the outcome is that of running
//! the statements in the order of their commits. Only the two states are compared: a rollback is no special case.

use nilas_base::HashMap;

use super::removal::{Extent, Removal};
use crate::error::Result;
use crate::lakehouse::Table;
use crate::scan::{FileTask, NAME_MAPPING_PROPERTY, Reads, are_same_rows, current_files};

/// Whether a statement that read `reads` of `base` and removes `removed` would do the same to `current`.
pub(crate) async fn is_still_valid(
    base: &Table,
    current: &Table,
    reads: &Reads,
    removed: &Removal,
) -> Result<bool> {
    if !is_defined_alike(base, current) {
        return Ok(false);
    }
    if base.metadata.current_snapshot_id() == current.metadata.current_snapshot_id() {
        return Ok(true);
    }
    if !reads.are_unchanged_in(current).await? {
        return Ok(false);
    }
    match &removed.extent {
        // The listed files are among those that the statement read.
        Extent::Listed | Extent::Everything => Ok(true),
        Extent::Partitions(partitions) => partitions.has_same_mixed_files(current).await,
        Extent::Compaction => has_files(current, removed).await,
    }
}

fn is_defined_alike(base: &Table, current: &Table) -> bool {
    let is_same_version = base.format_version == current.format_version;
    let (base, current) = (&base.metadata, &current.metadata);
    is_same_version
        && base.current_schema_id() == current.current_schema_id()
        && base.default_partition_spec_id() == current.default_partition_spec_id()
        && base.properties().get(NAME_MAPPING_PROPERTY)
            == current.properties().get(NAME_MAPPING_PROPERTY)
}

/// Whether the table has each file of a compaction once, and with the deletes that the compaction applied.
async fn has_files(table: &Table, removed: &Removal) -> Result<bool> {
    let tasks = current_files(table, &[]).await?;
    let mut by_path = HashMap::<&str, Vec<FileTask>>::default();
    for task in &tasks {
        by_path.entry(task.data.entry.file_path()).or_default().push(task.clone());
    }
    Ok(removed.data.iter().chain(&removed.superseded).all(|task| {
        let found = by_path.get(task.data.entry.file_path());
        found.is_some_and(|found| are_same_rows(found, std::slice::from_ref(task)))
    }))
}
