//! What a commit changed, from the files before and after it.
//! The two snapshots are compared as a scan would read them. So every kind of delete is handled
//! alike, and nothing depends on how a writer labels its manifest entries.

use nilas_base::{HashMap, HashSet};

use super::cursor::Change;
use super::reader::{Part, Selection};
use crate::scan::{FileTask, LiveFile};

/// The deleted and inserted rows, in the order of their places.
pub(crate) fn between(before: &[FileTask], after: &[FileTask]) -> Vec<Part> {
    let mut unmatched: HashMap<&str, Vec<&FileTask>> = HashMap::default();
    for task in after {
        unmatched.entry(task.data.entry.file_path()).or_default().push(task);
    }
    let mut parts = Vec::new();
    for old in before {
        let new = unmatched.get_mut(old.data.entry.file_path()).and_then(|tasks| {
            let index = tasks.iter().position(|new| has_same_rows(&old.data, &new.data))?;
            Some(tasks.remove(index))
        });
        let Some(new) = new else {
            parts.push(Part::new(old.clone(), Change::Delete, Selection::All));
            continue;
        };
        if has_further_deletes(new, old) {
            parts.push(Part::new(old.clone(), Change::Delete, Selection::MissingFrom(new.clone())));
        }
        // Removing a delete file brings its rows back.
        if has_further_deletes(old, new) {
            parts.push(Part::new(new.clone(), Change::Insert, Selection::MissingFrom(old.clone())));
        }
    }
    parts.extend(unmatched.into_values().flatten().cloned().map(Part::inserted));
    Part::in_order(parts)
}

/// Compares two entries of one path. The partition supplies the values of identity columns that the file lacks. Another
/// size or row count shows that the file was replaced, and the old entry then fails when it is read.
fn has_same_rows(left: &LiveFile, right: &LiveFile) -> bool {
    let (old, new) = (left.entry.data_file(), right.entry.data_file());
    left.spec_id == right.spec_id
        && old.partition() == new.partition()
        && old.record_count() == new.record_count()
        && old.file_size_in_bytes() == new.file_size_in_bytes()
}

fn has_further_deletes(task: &FileTask, other: &FileTask) -> bool {
    let known: HashSet<_> = other.deletes.iter().map(delete_identity).collect();
    task.deletes.iter().any(|file| !known.contains(&delete_identity(file)))
}

/// One Puffin file holds many deletion vectors.
pub(crate) fn delete_identity(file: &LiveFile) -> (&str, Option<i64>) {
    (file.entry.file_path(), file.entry.data_file().content_offset())
}
