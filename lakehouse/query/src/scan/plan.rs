//! Lists the data files of a snapshot that may hold matching rows, each with its delete files.

use datafusion::logical_expr::Expr;
use futures::{StreamExt, stream};
use iceberg::spec::{DataContentType, ManifestEntryRef, Schema, Snapshot};
use nilas_base::HashMap;

use super::delete_index::DeleteIndex;
use super::predicate::Predicate;
use super::pruning::{PartitionFilter, may_match_bounds};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Table;

/// Manifests that one scan loads at a time.
pub(super) const MANIFESTS_IN_FLIGHT_MAX: usize = 16;

/// A data file and the delete files that apply to it.
#[derive(Clone, Debug)]
pub(crate) struct FileTask {
    pub data: LiveFile,
    pub deletes: Vec<LiveFile>,
}

impl FileTask {
    /// The location of the data file.
    pub(crate) fn location(&self) -> &str {
        self.data.entry.file_path()
    }
}

/// A file of a snapshot.
#[derive(Clone, Debug)]
pub(crate) struct LiveFile {
    pub entry: ManifestEntryRef,
    /// The partition spec of the file's manifest.
    pub spec_id: i32,
}

impl LiveFile {
    /// The data sequence number, which [`Table::manifest`] has checked to be present.
    pub(crate) fn sequence_number(&self) -> i64 {
        self.entry.sequence_number().unwrap_or_default()
    }
}

/// [`plan_files_in`] the table's current schema.
pub(crate) async fn plan_files(
    table: &Table,
    snapshot: &Snapshot,
    filters: &[Expr],
) -> Result<Vec<FileTask>> {
    plan_files_in(table, snapshot, table.metadata.current_schema(), filters).await
}

/// The files of `snapshot` that may hold rows that pass `filters`, sorted by location.
/// The filters name columns of `schema`, and the caller must still apply them.
pub(crate) async fn plan_files_in(
    table: &Table,
    snapshot: &Snapshot,
    schema: &Schema,
    filters: &[Expr],
) -> Result<Vec<FileTask>> {
    let predicate = &Predicate::new(filters, schema);
    let specs = table.metadata.partition_specs_iter();
    let filters: HashMap<i32, PartitionFilter> =
        specs.map(|spec| (spec.spec_id(), PartitionFilter::new(predicate, spec))).collect();
    let list = table.manifest_list(snapshot).await?;
    let mut selected = Vec::new();
    for manifest in list.entries() {
        let filter = filters.get(&manifest.partition_spec_id).ok_or_else(|| {
            damaged(&manifest.manifest_path, "its partition spec is not in the table's metadata")
        })?;
        let has_files = manifest.has_added_files() || manifest.has_existing_files();
        if has_files && filter.may_match_manifest(manifest) {
            selected.push((manifest, filter));
        }
    }

    let mut loads = stream::iter(0..selected.len())
        .map(|index| table.manifest(selected[index].0))
        .buffered(MANIFESTS_IN_FLIGHT_MAX)
        .enumerate();
    let (mut data, mut deletes) = (Vec::new(), Vec::new());
    while let Some((index, loaded)) = loads.next().await {
        let (manifest, filter) = selected[index];
        for entry in loaded?.entries() {
            let file = entry.data_file();
            if !entry.is_alive() || !filter.may_match_file(file) {
                continue;
            }
            let live = || LiveFile { entry: entry.clone(), spec_id: manifest.partition_spec_id };
            match file.content_type() {
                DataContentType::Data if may_match_bounds(predicate, file) => data.push(live()),
                DataContentType::Data => {}
                _ => deletes.push(live()),
            }
        }
    }

    data.sort_by(|left, right| left.entry.file_path().cmp(right.entry.file_path()));
    let index = DeleteIndex::new(&table.metadata, deletes);
    Ok(data.into_iter().map(|data| FileTask { deletes: index.deletes_of(&data), data }).collect())
}

/// The error for a file that breaks the table format.
pub(super) fn damaged(location: &str, reason: impl std::fmt::Display) -> QueryError {
    ErrorKind::Internal
        .error(format!("{location} is damaged, so the table cannot be read: {reason}"))
}
