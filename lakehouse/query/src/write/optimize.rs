//! A compaction in one commit, of files that its caller chooses. The data files that stay get one new delete file each.
//! `compaction` plans those of `OPTIMIZE TABLE` and of maintenance.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use iceberg::spec::Operation;
use nilas_base::HashSet;
use roaring::RoaringTreemap;

use super::compaction::{Group, Pace, rewrite};
use super::deletes::{pair_with_files, write_positions};
use super::removal::{Extent, Removal};
use super::snapshot::Changes;
use super::uncommitted::Uncommitted;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;
use crate::scan::{FileTask, current_files};
use crate::service::Query;

/// A file is small below this share of the target size. The writer ends files at 90% or more.
pub(super) const SMALL_PERCENT: u64 = 75;

/// A partial compaction. Every data file with deleted rows must be in one of its fields.
pub(crate) struct Compaction {
    /// The data files to rewrite.
    pub rewritten: Vec<FileTask>,
    /// All deleted positions of the data files that stay, by location.
    pub deleted: BTreeMap<String, RoaringTreemap>,
}

/// Plans a partial compaction of a table's current snapshot, if it needs one.
pub(crate) type Choose<'a> =
    &'a (dyn Fn(Arc<Table>) -> BoxFuture<'a, Result<Option<Compaction>>> + Send + Sync);

/// Writes the files of the compaction that `choose` plans.
pub(crate) async fn compact_part(
    query: &Arc<Query>,
    table: &Arc<Table>,
    choose: Choose<'_>,
    uncommitted: &mut Uncommitted,
) -> Result<Changes> {
    let mut changes = no_changes();
    let Some(Compaction { rewritten, deleted }) = choose(table.clone()).await? else {
        return Ok(changes);
    };
    let mut tasks = current_files(table, &[]).await?;
    check_distinct(table, &tasks)?;
    let deleted = pair_with_files(table, deleted, &tasks)?;
    let deleted = deleted.into_iter().map(|(task, positions)| (task.data, positions)).collect();
    let paths: HashSet<String> =
        rewritten.iter().map(|task| task.data.entry.file_path().to_owned()).collect();
    tasks.retain(|task| !task.deletes.is_empty() && !paths.contains(task.data.entry.file_path()));
    let group = Group::in_current_spec(rewritten);
    let files = rewrite(query, table, &group, &Pace::default(), uncommitted).await?;
    changes.rows = files.rows();
    changes.added = vec![files, write_positions(query, table, deleted, uncommitted).await?];
    changes.removed = Removal {
        data: group.tasks,
        superseded: tasks,
        extent: Extent::Compaction,
        ..Removal::default()
    };
    Ok(changes)
}

pub(super) fn no_changes() -> Changes {
    let removed = Removal::default();
    Changes { operation: Operation::Replace, rows: 0, added: Vec::new(), removed }
}

/// Whether a data file is worth merging with others.
pub(crate) fn is_small(table: &Table, task: &FileTask) -> Result<bool> {
    let target_bytes = table.metadata.table_properties().write_target_file_size_bytes()? as u64;
    Ok(task.data.entry.file_size_in_bytes() < target_bytes / 100 * SMALL_PERCENT)
}

/// Files are removed by path, which would remove both entries of a file but rewrite perhaps one.
pub(super) fn check_distinct(table: &Table, tasks: &[FileTask]) -> Result<()> {
    let mut seen = HashSet::default();
    let mut paths = tasks.iter().map(|task| task.data.entry.file_path());
    paths.find(|path| !seen.insert(*path)).map_or(Ok(()), |path| {
        let message = format!("{} lists {path} twice, which OPTIMIZE does not support", table.name);
        Err(ErrorKind::Unsupported.error(message))
    })
}
