//! `OPTIMIZE TABLE`: rewrites small files and files with deletes, and merges manifests.
//! Every data file that a delete file applies to is rewritten, so no delete file remains.
//! A partial compaction leaves some of those data files, and gives each one new delete file.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::physical_plan::execute_stream;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use iceberg::spec::{ManifestContentType, Operation, Struct};
use nilas_base::{HashMap, HashSet};
use roaring::RoaringTreemap;

use super::data::{Order, move_rows};
use super::deletes::{pair_with_files, write_positions};
use super::files::NewFiles;
use super::manifests::{self, NewManifests};
use super::removal::{Extent, OldManifests, Removal};
use super::repair;
use super::snapshot::{Changes, carry_over};
use super::uncommitted::Uncommitted;
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Table;
use crate::scan::{FileTask, TableScan, Version, current_files};
use crate::service::Query;

/// A file is small below this share of the target size. The writer ends files at 90% or more.
const SMALL_PERCENT: u64 = 75;

/// A partial compaction. Every data file with deleted rows must be in one of its fields.
pub struct Compaction {
    /// The data files to rewrite.
    pub rewritten: Vec<FileTask>,
    /// All deleted positions of the data files that stay, by location.
    pub deleted: BTreeMap<String, RoaringTreemap>,
}

/// Plans a partial compaction of a table's current snapshot, if it needs one.
pub type Choose<'a> =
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
    let files = rewrite(query, table, rewritten.clone(), Order::Arbitrary, uncommitted).await?;
    changes.rows = files.rows();
    changes.added = vec![files, write_positions(query, table, deleted, uncommitted).await?];
    changes.removed = Removal { data: rewritten, superseded: tasks, extent: Extent::Compaction };
    Ok(changes)
}

fn no_changes() -> Changes {
    let removed = Removal::default();
    Changes { operation: Operation::Replace, rows: 0, added: Vec::new(), removed }
}

/// Whether a data file is worth merging with others.
pub fn is_small(table: &Table, task: &FileTask) -> Result<bool> {
    let target_bytes = table.metadata.table_properties().write_target_file_size_bytes()? as u64;
    Ok(task.data.entry.file_size_in_bytes() < target_bytes / 100 * SMALL_PERCENT)
}

/// Writes the files of a compaction of the current snapshot.
pub(crate) async fn compact(
    query: &Arc<Query>,
    table: &Arc<Table>,
    uncommitted: &mut Uncommitted,
) -> Result<Changes> {
    let mut changes = no_changes();
    for (tasks, order) in choose(table, current_files(table, &[]).await?)? {
        changes.removed.data.extend(tasks.iter().cloned());
        let files = rewrite(query, table, tasks, order, uncommitted).await?;
        changes.rows += files.rows();
        changes.added.push(files);
    }
    if !changes.removed.is_empty() || manifests_can_shrink(table).await? {
        changes.removed.extent = Extent::Compaction;
    }
    Ok(changes)
}

/// The groups of files to rewrite: one for each partition, and one for all earlier partition specs.
fn choose(table: &Table, tasks: Vec<FileTask>) -> Result<Vec<(Vec<FileTask>, Order)>> {
    check_distinct(table, &tasks)?;
    let must_be_rewritten =
        |task: &FileTask| !task.deletes.is_empty() || repair::has_false_null(table, &task.data);
    let mut groups: HashMap<Option<Struct>, Vec<FileTask>> = HashMap::default();
    for task in &tasks {
        let file = task.data.entry.data_file();
        if must_be_rewritten(task) || is_small(table, task)? {
            let is_current = task.data.spec_id == table.metadata.default_partition_spec_id()
                && !repair::has_false_null(table, &task.data);
            groups
                .entry(is_current.then(|| file.partition().clone()))
                .or_default()
                .push(task.clone());
        }
    }
    groups.retain(|_, tasks| tasks.len() > 1 || tasks.iter().any(must_be_rewritten));
    let order =
        |partition: Option<Struct>| partition.map_or(Order::Arbitrary, |_| Order::Clustered);
    Ok(groups.into_iter().map(|(partition, tasks)| (tasks, order(partition))).collect())
}

/// Files are removed by path, which would remove both entries of a file but rewrite perhaps one.
fn check_distinct(table: &Table, tasks: &[FileTask]) -> Result<()> {
    let mut seen = HashSet::default();
    let mut paths = tasks.iter().map(|task| task.data.entry.file_path());
    paths.find(|path| !seen.insert(*path)).map_or(Ok(()), |path| {
        let message = format!("{} lists {path} twice, which OPTIMIZE does not support", table.name);
        Err(ErrorKind::Unsupported.error(message))
    })
}

async fn rewrite(
    query: &Arc<Query>,
    table: &Arc<Table>,
    tasks: Vec<FileTask>,
    order: Order,
    uncommitted: &mut Uncommitted,
) -> Result<NewFiles> {
    let records = |task: &FileTask| task.data.entry.record_count();
    let rows_max: u64 = tasks.iter().map(records).sum();
    let rows_min: u64 = tasks.iter().filter(|task| task.deletes.is_empty()).map(records).sum();
    let session = query.session();
    let scan = TableScan::new(query, table.clone(), &Version::Current)?.with_files(tasks);
    let columns = scan.columns().fields().len();
    let scan = scan.with_lineage();
    // Without the rows' old files and positions.
    let moved: Vec<usize> =
        (0..columns).chain(columns + 2..scan.columns().fields().len()).collect();
    let plan = scan.scan(&session, Some(&moved), &[], None).await?;
    let rows = execute_stream(plan, session.task_ctx())?.map_err(QueryError::from);
    let files = move_rows(query, table, rows, order, uncommitted).await?;
    if !(rows_min..=rows_max).contains(&files.rows()) {
        return Err(ErrorKind::Internal.error(format!(
            "OPTIMIZE read {} rows where the manifests of {} list {rows_max}; nothing was changed",
            files.rows(),
            table.name
        )));
    }
    Ok(files)
}

/// Whether the same files fit in fewer manifests, delete files remain that apply to nothing, or a manifest
/// needs repair.
async fn manifests_can_shrink(table: &Table) -> Result<bool> {
    let list = manifests::current(table).await?;
    if list.iter().any(|file| file.content == ManifestContentType::Deletes) {
        return Ok(true);
    }
    for file in &list {
        if repair::repeats_a_type(table, file).await? {
            return Ok(true);
        }
    }
    let mut old = OldManifests::default();
    old.rewritten = manifests::load_all(table, list).try_collect().await?;
    let mut new = NewManifests::new(table);
    carry_over(&mut new, &old)?;
    Ok(new.count() < old.rewritten.len())
}
