//! Decides whether a statement's result can be committed after the commits that happened while it ran.
//! It can if the files that it changes are as it saw them, and no row that has come or gone would matter to it. The
//! outcome is then that of running the statements in the order of their commits, unless the table asks for `snapshot`
//! isolation. Only the two states are compared: a rollback is no special case.

use nilas_base::{HashMap, HashSet};

use super::removal::{Extent, Removal, is_late};
use super::{branches, repair};
use crate::error::Result;
use crate::lakehouse::Table;
use crate::scan::{FileTask, LiveFile, NAME_MAPPING_PROPERTY, Reads, are_same_rows, current_files};

/// Whether a statement that read `reads` of `base` and removes `removed` would do the same to `current`.
pub(crate) async fn is_still_valid(
    base: &Table,
    current: &Table,
    reads: &Reads,
    removed: &Removal,
) -> Result<bool> {
    let is_automatic = matches!(removed.extent, Extent::Piece { is_automatic: true });
    let must_wait = is_automatic && branches::wait_end_ms(current) > branches::wait_end_ms(base);
    if !is_defined_alike(base, current) || must_wait {
        return Ok(false);
    }
    if base.head_id() == current.head_id() {
        return Ok(true);
    }
    let changed = removed.data.iter().chain(&removed.reduced).map(FileTask::location);
    let changed: HashSet<&str> = changed.collect();
    if !reads.still_hold_in(current, &changed).await? {
        return Ok(false);
    }
    match &removed.extent {
        // The listed files are among those that the statement read.
        Extent::Listed | Extent::Everything => Ok(true),
        Extent::Partitions(partitions) => partitions.has_same_mixed_files(current).await,
        Extent::Compaction | Extent::Piece { .. } => has_files(current, removed).await,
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
/// Later equality deletes do no harm if the rows stay in their partitions, where the deletes find them again.
async fn has_files(table: &Table, removed: &Removal) -> Result<bool> {
    let tasks = current_files(table, &[]).await?;
    let mut by_path = HashMap::<&str, Vec<FileTask>>::default();
    let stays = |task: &FileTask| match removed.extent {
        Extent::Piece { is_automatic: true } => !repair::has_false_null(table, &task.data),
        _ => repair::keeps_partition(table, &task.data),
    };
    let takes_late_deletes = removed.superseded.is_empty() && removed.data.iter().all(stays);
    let sequence = if takes_late_deletes { removed.last_sequence() } else { i64::MAX };
    // The new files lack a column that has been dropped.
    let has_keys = |delete: &LiveFile| {
        let mut ids = delete.entry.data_file().equality_ids().into_iter().flatten();
        ids.all(|id| table.metadata.current_schema().field_by_id(id).is_some())
    };
    for task in &tasks {
        let mut found = task.clone();
        found.deletes.retain(|delete| !(is_late(delete, sequence) && has_keys(delete)));
        by_path.entry(task.location()).or_default().push(found);
    }
    Ok(removed.data.iter().chain(&removed.superseded).all(|task| {
        let found = by_path.get(task.data.entry.file_path());
        found.is_some_and(|found| are_same_rows(found, std::slice::from_ref(task)))
    }))
}
