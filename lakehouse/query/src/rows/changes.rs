//! What a commit changed, from the files before and after it.
//! The two snapshots are compared as a scan would read them. So every kind of delete is handled
//! alike, and it does not matter whether a writer labels a manifest entry as added or existing.

use nilas_base::{HashMap, HashSet};
use nilas_iceberg::naming::has_write_once_name;

use super::cursor::Change;
use super::reader::{Part, Selection};
use crate::error::{ErrorKind, Result};
use crate::scan::{FileTask, LiveFile};

/// The deleted and inserted rows, in the order of their places.
pub(crate) fn between(before: &[FileTask], after: &[FileTask]) -> Result<Vec<Part>> {
    let mut unmatched: HashMap<&str, Vec<&FileTask>> = HashMap::default();
    for task in after {
        unmatched.entry(task.data.entry.file_path()).or_default().push(task);
    }
    let mut parts = Vec::new();
    for old in before {
        let path = old.data.entry.file_path();
        let is_replaced = |tasks: &Vec<&FileTask>| {
            !tasks.is_empty() && tasks.iter().all(|new| may_replace(&old.data, &new.data))
        };
        if unmatched.get(path).is_some_and(is_replaced) {
            return Err(ErrorKind::Gone.error(format!(
                "a commit has replaced the file {path} under the same path, so its earlier rows are \
                 gone; read the whole table again, and have its writer give each file a new name"
            )));
        }
        let new = unmatched.get_mut(path).and_then(|tasks| {
            let index = tasks.iter().position(|new| is_same_partition(&old.data, &new.data))?;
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
    Ok(Part::in_order(parts))
}

/// Whether a later entry of the same path may stand for other bytes. Only a generated ID in the name shows that a file
/// which was removed and added again is the same.
fn may_replace(old: &LiveFile, new: &LiveFile) -> bool {
    let (old, new) = (&old.entry, &new.entry);
    // Format version 1 has no sequence numbers.
    let is_added_again = old.sequence_number() != new.sequence_number()
        || (new.sequence_number().unwrap_or(0) == 0 && old.snapshot_id() != new.snapshot_id());
    old.record_count() != new.record_count()
        || old.file_size_in_bytes() != new.file_size_in_bytes()
        || (is_added_again && !has_write_once_name(old.file_path()))
}

/// Compares two entries of one file. The partition supplies the values of identity columns that the file lacks.
fn is_same_partition(old: &LiveFile, new: &LiveFile) -> bool {
    old.spec_id == new.spec_id
        && old.entry.data_file().partition() == new.entry.data_file().partition()
}

fn has_further_deletes(task: &FileTask, other: &FileTask) -> bool {
    let known: HashSet<_> = other.deletes.iter().map(delete_identity).collect();
    task.deletes.iter().any(|file| !known.contains(&delete_identity(file)))
}

/// One Puffin file holds many deletion vectors.
pub(crate) fn delete_identity(file: &LiveFile) -> (&str, Option<i64>) {
    (file.entry.file_path(), file.entry.data_file().content_offset())
}
