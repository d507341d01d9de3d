//! Partitions as the ledger knows them: by their text, such as `day=2027-01-09/region=eu`.

use std::collections::BTreeMap;

use nilas_base::HashSet;

use crate::change::{FileRef, ListChange};
use crate::manifest::{Content, File};
use crate::state::TableState;

/// Bytes of data files by partition.
pub type Sizes<'a> = BTreeMap<&'a str, u64>;

/// A table's sizes before and after files were added to `main`. Each constructor passes over the files once.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SizeChange<'a> {
    pub before: Sizes<'a>,
    pub after: Sizes<'a>,
}

impl<'a> SizeChange<'a> {
    pub fn between(old: &'a TableState, new: &'a TableState) -> SizeChange<'a> {
        let add = |sizes: &mut Sizes<'a>, state: &'a TableState, paths: &[&str]| {
            for manifest in paths.iter().filter_map(|path| state.manifest(path)) {
                manifest.live_files().for_each(|(_, file)| add_file(sizes, file));
            }
        };
        let (lists, mut before) = (ListChange::of_main(Some(old), new), Sizes::new());
        add(&mut before, new, &lists.kept);
        let mut after = before.clone();
        add(&mut before, old, &lists.removed);
        add(&mut after, new, &lists.added);
        SizeChange { before, after }
    }

    /// Without an old state, the files that were not added stand for it.
    pub fn of_added(new: &'a TableState, added: &'a [FileRef]) -> SizeChange<'a> {
        let paths: HashSet<_> = added.iter().map(|it| it.file().path).collect();
        let mut sizes = SizeChange::default();
        for file in new.current_files() {
            add_file(&mut sizes.after, file);
            if !paths.contains(&file.path) {
                add_file(&mut sizes.before, file);
            }
        }
        sizes
    }
}

pub(super) fn data_bytes<'a>(files: impl Iterator<Item = File<'a>>) -> Sizes<'a> {
    let mut sizes = Sizes::new();
    files.for_each(|file| add_file(&mut sizes, file));
    sizes
}

/// Each data file counts at least one byte.
fn add_file<'a>(sizes: &mut Sizes<'a>, file: File<'a>) {
    if file.content == Content::Data {
        let size = sizes.entry(&*file.partition.text).or_default();
        *size = size.saturating_add(file.size.max(1));
    }
}

fn fields(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split('/').filter_map(|field| field.split_once('='))
}

/// Whether two partitions have equal values in all their common fields.
pub(super) fn agree(one: &str, other: &str) -> bool {
    fields(one).all(|(name, value)| fields(other).all(|it| it.0 != name || it.1 == value))
}

/// The number of fields in which two partitions have the same value.
pub(super) fn shared_values(one: &str, other: &str) -> usize {
    fields(one).filter(|field| fields(other).any(|it| it == *field)).count()
}

/// Sorts times and numbers in ascending order, and `null` first.
pub(super) fn value_order(text: &str) -> Vec<(usize, &str)> {
    fields(text).map(|(_, value)| (if value == "null" { 0 } else { value.len() }, value)).collect()
}
