//! Decides which files that a commit adds to `main` inherit heat, and which of their bytes are
//! worth prefetching.
//!
//! A compaction's files inherit their partition's heat. An append's files do so only if the caller
//! opts in, and an overwrite's never, because they hold different rows.
//!
//! Demand is measured in *passes*: a column's heat divided by its size, or the number of times that
//! it was read in full.

use std::collections::BTreeMap;
use std::sync::Arc;

use nilas_base::{ByteRange, HashMap, HashSet, UnixMillis};

use super::{DELETES, FieldHeat, Ledger, WHOLE_FILE};
use crate::change::{Commit, FileRef};
use crate::footer::{Footer, Part};
use crate::manifest::{Content, File, FilePath};
use crate::metadata::Operation;
use crate::state::TableState;

/// Limit on the pairs of old and new partitions that [`transfer`] examines for one commit.
const PAIRS_MAX: usize = 4 << 20;

/// The read demand for a partition.
#[derive(Clone, Debug, PartialEq)]
pub struct Demand {
    pub heat: FieldHeat,
    /// Size of the partition's data files in the current snapshot.
    pub partition_bytes: u64,
}

impl Demand {
    /// Passes over all of the partition's data.
    pub fn passes(&self) -> f64 {
        (self.heat.total.bytes - self.heat.field(DELETES).bytes)
            / self.partition_bytes.max(1) as f64
    }

    /// The ranges of the columns that have at least `passes_min` passes, in file order, each with
    /// its passes. A column is assumed to have the same share of the partition as of this file.
    pub fn hot_chunks(&self, footer: &Footer, passes_min: f64) -> Vec<(ByteRange, f64)> {
        let mut column_bytes = vec![0; footer.columns.len()];
        for span in footer.spans.iter().filter(|span| span.part == Part::Data) {
            column_bytes[span.column as usize] += span.range.len();
        }
        let all_bytes: u64 = column_bytes.iter().sum();
        let passes = |column: usize| {
            let share = column_bytes[column].max(1) as f64 / all_bytes.max(1) as f64;
            let heat = match footer.columns[column].field_id {
                Some(id) => self.heat.field(id).bytes / share + self.heat.field(WHOLE_FILE).bytes,
                None => return self.passes(),
            };
            heat / self.partition_bytes.max(1) as f64
        };
        let chunks = footer.spans.iter().map(|span| (span.range, passes(span.column as usize)));
        chunks.filter(|(_, passes)| *passes >= passes_min).collect()
    }
}

/// A file of the current snapshot that inherits heat.
#[derive(Clone, Debug)]
pub struct Heir {
    pub file: FileRef,
    /// The demand for the file's partition.
    pub demand: Arc<Demand>,
}

/// The files that compactions added to `main`, and also those that appends added if `appends` is
/// set.
pub fn successors(commits: &[Commit], appends: bool) -> impl Iterator<Item = &FileRef> {
    let inherits = move |commit: &&Commit| match commit.operation {
        Operation::Replace => true,
        Operation::Append => appends,
        _ => false,
    };
    commits.iter().filter(|it| it.is_on_main()).filter(inherits).flat_map(|commit| &commit.added)
}

/// Those of `files` that the current snapshot has in a partition with heat, the hottest partitions first.
pub fn heirs(ledger: &Ledger, state: &TableState, files: &[FileRef], now: UnixMillis) -> Vec<Heir> {
    let table = state.metadata().identity();
    let mut demands: HashMap<&str, Option<Arc<Demand>>> = HashMap::default();
    let mut sizes = None;
    let mut heirs = Vec::new();
    for file in current_among(state, files) {
        let partition = &*file.file().partition.text;
        let demand = demands.entry(partition).or_insert_with(|| {
            let heat = ledger.partition(table, partition, now)?;
            let sizes = sizes.get_or_insert_with(|| data_bytes(state.current_files()));
            Some(Arc::new(Demand { heat, partition_bytes: *sizes.get(partition)? }))
        });
        heirs.extend(demand.clone().map(|demand| Heir { file: file.clone(), demand }));
    }
    heirs.sort_by(|a, b| b.demand.passes().total_cmp(&a.demand.passes()));
    heirs
}

/// Those of `files` that the current snapshot has, each path once.
pub fn current_among<'a>(state: &TableState, files: &'a [FileRef]) -> Vec<&'a FileRef> {
    if files.is_empty() {
        return Vec::new();
    }
    let wanted: HashSet<FilePath<'_>> = files.iter().map(|it| it.file().path).collect();
    let paths = state.current_files().map(|file| file.path);
    let mut found: HashSet<FilePath<'_>> = paths.filter(|path| wanted.contains(path)).collect();
    files.iter().filter(|it| found.remove(&it.file().path)).collect()
}

/// Moves heat with the rows that a compaction rewrote under another partition spec. Within one spec
/// the key is unchanged, so nothing moves. Manifests do not record where rows went, so an old
/// partition's heat is divided by size among the new partitions that match it in their common
/// fields.
pub fn transfer(ledger: &mut Ledger, state: &TableState, commit: &Commit, now: UnixMillis) {
    if commit.operation != Operation::Replace || !commit.is_on_main() {
        return;
    }
    let new = data_bytes(commit.added.iter().map(FileRef::file));
    let mut old = data_bytes(commit.removed.iter().map(FileRef::file));
    old.retain(|partition, _| !new.contains_key(partition));
    if old.is_empty() || new.is_empty() {
        return;
    }
    let (table, staying) = (state.metadata().identity(), data_bytes(state.current_files()));
    for (source, _) in ledger.hottest(table, PAIRS_MAX / new.len(), now) {
        let Some(moved_bytes) = old.get(&*source) else { continue };
        let targets: Vec<_> = new.iter().filter(|(name, _)| agree(&source, name)).collect();
        let all_bytes: f64 = targets.iter().map(|(_, bytes)| **bytes as f64).sum();
        let staying_bytes = staying.get(&*source).map_or(0.0, |bytes| *bytes as f64);
        let share = *moved_bytes as f64 / (*moved_bytes as f64 + staying_bytes);
        let Some(heat) = ledger.take(table, &source, share, now) else { continue };
        for (target, bytes) in targets {
            let mut part = heat.clone();
            part.scale(*bytes as f64 / all_bytes);
            ledger.add(table, target, &part, now);
        }
    }
}

/// Whether two partitions have equal values in all their common fields.
fn agree(one: &str, other: &str) -> bool {
    fn fields(text: &str) -> impl Iterator<Item = (&str, &str)> {
        text.split('/').filter_map(|field| field.split_once('='))
    }
    fields(one).all(|(name, value)| fields(other).all(|it| it.0 != name || it.1 == value))
}

/// Bytes of data files by partition. Each file counts at least one byte.
fn data_bytes<'a>(files: impl Iterator<Item = File<'a>>) -> BTreeMap<&'a str, u64> {
    let mut sizes = BTreeMap::new();
    for file in files.filter(|file| file.content == Content::Data) {
        let size: &mut u64 = sizes.entry(&*file.partition.text).or_default();
        *size = size.saturating_add(file.size.max(1));
    }
    sizes
}
