//! Uses what the node knows about every engine's reads. The most read partitions are compacted first, and the hot
//! columns of their new files are read through the node before the commit, so that no query finds them cold.
//! A node that does not watch the table, or does not respond, only means that no partition is hot.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use nilas_base::HashMap;
use nilas_iceberg::manifest::Manifest;
use object_store::ObjectStoreExt;
use serde::Deserialize;

use super::Pace;
use super::plan::Group;
use crate::error::Result;
use crate::lakehouse::Table;
use crate::service::Query;
use crate::write::files::NewFiles;
use crate::write::manifest_file;
use crate::write::manifests::Entry;

/// The most partitions and columns that the node reports together.
const ROWS_MAX: usize = 50;
const READ_BYTES_MAX: u64 = 4 << 20;
/// The node's name for reads that it cannot attribute to columns.
const WHOLE_FILES: &str = "(whole files)";

/// The heat of one partition.
#[derive(Clone, Default)]
pub(super) struct Hot {
    read_bytes: u64,
    field_ids: BTreeSet<i32>,
    /// Whether any other column may be hot too.
    is_whole: bool,
}

/// The hottest partitions of a table, by the node's names for them.
#[derive(Default)]
pub(super) struct Heat(HashMap<String, Hot>);

/// A table, a partition or a column in the node's report.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Row {
    name: String,
    field_id: Option<i32>,
    bytes: u64,
    size_bytes: u64,
    partitions: Vec<Row>,
    /// Those of a partition are in the order of the table's.
    columns: Vec<Row>,
}

impl Heat {
    pub(super) async fn load(query: &Query, table: &Table) -> Self {
        let lakehouse = &query.service.lakehouse;
        let report = lakehouse.heat(&query.caller, &table.name, ROWS_MAX).await;
        let report =
            report.and_then(|it| Row::deserialize(&it["tables"][0]).ok()).unwrap_or_default();
        let mut heat = Self::default();
        for partition in report.partitions {
            let mut hot = Hot { read_bytes: partition.bytes, ..Hot::default() };
            for (cell, column) in partition.columns.iter().zip(&report.columns) {
                let passes = cell.bytes as f64 / cell.size_bytes.max(1) as f64;
                if lakehouse.hot_passes_min.is_some_and(|least| passes >= least) {
                    hot.field_ids.extend(column.field_id);
                    hot.is_whole |= column.name == WHOLE_FILES || hot.field_ids.len() == ROWS_MAX;
                }
            }
            heat.0.insert(partition.name, hot);
        }
        heat
    }

    /// Gives each group its heat, and puts the most read first.
    pub(super) fn rank(&self, table: &Table, groups: &mut [Group]) {
        if self.0.is_empty() {
            return;
        }
        let mut by_spec = HashMap::<i32, Vec<&mut Group>>::default();
        for group in groups.iter_mut() {
            by_spec.entry(group.tasks[0].data.spec_id).or_default().push(group);
        }
        for (spec_id, groups) in by_spec {
            let names = partition_names(table, spec_id, &groups).unwrap_or_default();
            for (group, name) in groups.into_iter().zip(names) {
                group.hot = self.0.get(&name).cloned().unwrap_or_default();
            }
        }
        groups.sort_by_key(|group| Reverse(group.hot.read_bytes));
    }
}

/// The node names partitions as it reads manifests. Its reader is used here too, so that the names agree for every type.
fn partition_names(table: &Table, spec_id: i32, groups: &[&mut Group]) -> Option<Vec<String>> {
    let spec = table.metadata.partition_spec_by_id(spec_id)?;
    let entries: Vec<_> =
        groups.iter().map(|group| Entry::Existing(&group.tasks[0].data.entry)).collect();
    let (_, bytes) = manifest_file::encode(table, spec, &entries, 0, "").ok()?;
    let manifest = Manifest::parse(&"".into(), &bytes).ok()?;
    Some(manifest.files().map(|file| file.partition.text.to_string()).collect())
}

/// Reads the footers and hot columns of new files. They are hits if the node has cached the upload.
pub(super) async fn warm(table: &Table, files: &NewFiles, hot: &Hot, pace: &Pace) -> Result<()> {
    if hot.field_ids.is_empty() && !hot.is_whole {
        return Ok(());
    }
    for (file, _) in &files.files {
        let path = table.path(file.file_path())?;
        let footer = table.footer(file.file_path(), file.file_size_in_bytes()).await?;
        let mut ranges = Vec::new();
        for chunk in footer.row_groups().iter().flat_map(|group| group.columns()) {
            let info = chunk.column_descr().self_type().get_basic_info();
            if hot.is_whole || (info.has_id() && hot.field_ids.contains(&info.id())) {
                let (start, length) = chunk.byte_range();
                let starts = (start..start + length).step_by(READ_BYTES_MAX as usize);
                ranges.extend(starts.map(|at| at..(at + READ_BYTES_MAX).min(start + length)));
            }
        }
        for range in ranges {
            table.store().get_range(&path, range).await?;
            pace.give_way().await;
        }
    }
    Ok(())
}
