//! What revalidations have found in each folder, from which `nilas status` suggests `cache.immutable_globs`.
//!
//! A *folder* is `BUCKET/PATH/` without the partition folders (`day=1/`) at its end. Revalidations that found no change
//! are counted under a glob such as `lake/sales/day=*/*.parquet`. It matches only keys of that folder, so it cannot
//! cover another one that the node has never seen, such as a table's log. Hidden files are not counted: jobs rewrite
//! markers such as `_SUCCESS` beside files that never change.
//!
//! A change or a table's log *excludes* a folder. A full table drops its smallest count, but never an exclusion.

use std::collections::BTreeMap;
use std::sync::Arc;

use nilas_iceberg::naming::is_table_metadata;

use crate::object::identity::NameRef;

/// Rows on each shard.
const ROWS_MAX: usize = 1024;
/// Longer folders and globs are not counted.
const NAME_BYTES_MAX: usize = 256;
const ENDING_BYTES_MAX: usize = 10;
/// Wildcards, which a glob cannot escape, and the characters that the configuration takes for a mistaken pattern.
const GLOB_CHARACTERS: [char; 8] = ['*', '?', '[', ']', '{', '}', ',', '\\'];

/// One shard's findings.
#[derive(Clone, Debug, Default)]
pub struct FolderCounts {
    /// By glob for revalidations that found no change, and by folder for exclusions.
    rows: BTreeMap<Arc<str>, Findings>,
    /// Whether an exclusion found no room. No glob is then known to be safe.
    pub has_overflowed: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Revalidations that found the same version, and fetched no bytes.
    pub unchanged: u64,
    /// Responses that showed another version than the cached one, or none.
    pub changed: u64,
    /// Whether the folder holds a table's log, or the pointer to its current version.
    pub has_table_log: bool,
}

/// A row of [`FolderCounts`].
pub struct FolderRow<'a> {
    pub folder: &'a str,
    /// Matches the objects that were unchanged. `None` for an exclusion.
    pub glob: Option<&'a str>,
    pub findings: Findings,
}

impl FolderCounts {
    pub fn rows(&self) -> impl Iterator<Item = FolderRow<'_>> {
        self.rows.iter().map(|(name, findings)| FolderRow {
            folder: without_partitions(parent(name)),
            glob: (!is_exclusion(name)).then_some(&**name),
            findings: *findings,
        })
    }

    pub(crate) fn count_unchanged(&mut self, name: NameRef<'_>) {
        if let Some(row) = glob(name).and_then(|glob| self.row(&glob)) {
            row.unchanged += 1;
        }
    }

    pub(crate) fn count_change(&mut self, name: NameRef<'_>) {
        if let Some(row) = folder(name.bucket, parent(name.key)).and_then(|it| self.row(&it)) {
            row.changed += 1;
        }
    }

    /// Excludes the folder that holds a table's log or pointer, if this existing object is part of one.
    pub(crate) fn note_table_log(&mut self, name: NameRef<'_>) {
        let path = parent(name.key);
        let file = &name.key[path.len()..];
        let holder = match path.find("_delta_log/") {
            Some(start) => parent(&path[..start]),
            None if file == "version-hint.text" || is_table_metadata(file) => path,
            None => return,
        };
        if let Some(row) = folder(name.bucket, holder).and_then(|it| self.row(&it)) {
            row.has_table_log = true;
        }
    }

    fn row(&mut self, name: &str) -> Option<&mut Findings> {
        if !self.rows.contains_key(name) {
            if self.rows.len() == ROWS_MAX {
                let counts = self.rows.iter().filter(|(_, row)| row.unchanged > 0);
                let Some((smallest, _)) = counts.min_by_key(|(_, row)| row.unchanged) else {
                    self.has_overflowed |= is_exclusion(name);
                    return None;
                };
                self.rows.remove(&Arc::clone(smallest));
            }
            self.rows.insert(name.into(), Findings::default());
        }
        self.rows.get_mut(name)
    }
}

fn is_exclusion(row_name: &str) -> bool {
    row_name.ends_with('/')
}

/// Up to and including the last slash.
fn parent(path: &str) -> &str {
    &path[..path.rfind('/').map_or(0, |slash| slash + 1)]
}

fn without_partitions(mut path: &str) -> &str {
    while let Some(rest) = path.strip_suffix('/')
        && rest[parent(rest).len()..].contains('=')
    {
        path = parent(rest);
    }
    path
}

/// `None` for a folder that never gets a glob, and so needs no exclusion either. Table formats keep their state in
/// `metadata/` or in hidden folders, such as `_delta_log/` and `.hoodie/`.
fn folder(bucket: &str, path: &str) -> Option<String> {
    let path = without_partitions(path);
    let mut segments = path.split_terminator('/');
    if segments.clone().next_back() == Some("metadata") || segments.any(is_hidden) {
        return None;
    }
    Some([bucket, path].join("/")).filter(|it| is_literal(it) && it.len() <= NAME_BYTES_MAX)
}

/// As Hadoop, Hive and Spark define it.
fn is_hidden(name: &str) -> bool {
    name.starts_with(['_', '.'])
}

fn is_literal(text: &str) -> bool {
    !text.contains(GLOB_CHARACTERS)
}

/// Matches the files with the same ending in all partitions of an object's folder. Without an ending, it matches those
/// with the same first character, and so no hidden file.
fn glob(name: NameRef<'_>) -> Option<String> {
    let path = parent(name.key);
    let file = Some(&name.key[path.len()..]).filter(|file| !is_hidden(file))?;
    let initial = file.chars().next()?;
    let mut glob = folder(name.bucket, path)?;
    for partition in path[without_partitions(path).len()..].split_terminator('/') {
        let (column, _) = partition.split_once('=').filter(|(column, _)| is_literal(column))?;
        glob.extend([column, "=*/"]);
    }
    let is_ending = |text: &str| {
        text.len() <= ENDING_BYTES_MAX
            && text.starts_with(|it: char| it.is_ascii_alphabetic())
            && text.bytes().all(|it| it.is_ascii_alphanumeric())
    };
    match file.rsplit_once('.') {
        Some((_, ending)) if is_ending(ending) => glob.extend(["*.", ending]),
        _ if initial.is_alphanumeric() => glob.extend([initial, '*']),
        _ => return None,
    }
    Some(glob).filter(|glob| glob.len() <= NAME_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use nilas_base::Glob;

    use super::*;

    fn name(key: &str) -> NameRef<'_> {
        NameRef { bucket: "lake", key }
    }

    #[test]
    fn a_glob_matches_its_object_and_no_marker_or_key_of_another_folder() {
        let cases = [
            ("a.csv", Some("lake/*.csv")),
            ("day=1/a.csv", Some("lake/day=*/*.csv")),
            ("sales/000000_0", Some("lake/sales/0*")),
            ("sales/_SUCCESS", None),
            ("sales/_manifest.json", None),
            ("sales/.000000_0.crc", None),
            ("sales/*", None),
            ("sales/day=*/hour=a=b/a.snappy.parquet", Some("lake/sales/day=*/hour=*/*.parquet")),
            ("env=test/sales/a.orc", Some("lake/env=test/sales/*.orc")),
            ("sales//a.*", Some("lake/sales//a*")),
            ("sales/", None),
            ("sa*es/a.csv", None),
            ("sales/d?y=1/a.csv", None),
            ("sales/_delta_log/1.json", None),
            ("sales/metadata/version-hint.text", None),
        ];
        for (key, expected) in cases {
            assert_eq!(glob(name(key)).as_deref(), expected, "{key}");
            let Some(pattern) = expected.map(Glob::new) else { continue };
            assert!(pattern.matches(&format!("lake/{key}")), "{key}");
            for (other, _) in cases.iter().filter(|it| pattern.matches(&format!("lake/{}", it.0))) {
                assert_eq!(folder("lake", parent(other)), folder("lake", parent(key)), "{other}");
                assert!(!is_hidden(&other[parent(other).len()..]), "{other}");
            }
        }
    }

    #[test]
    fn a_log_or_pointer_excludes_the_folder_that_holds_it() {
        let mut counts = FolderCounts::default();
        for key in ["a/_delta_log/x/1.json", "b/version-hint.text", "c/v3.metadata.json", "d/x"] {
            counts.note_table_log(name(key));
        }
        let excluded = counts.rows().filter(|row| row.findings.has_table_log);
        let folders: Vec<&str> = excluded.map(|row| row.folder).collect();
        assert_eq!(folders, ["lake/a/", "lake/b/", "lake/c/"]);
    }

    #[test]
    fn a_full_table_keeps_its_exclusions_and_largest_counts() {
        let mut counts = FolderCounts::default();
        counts.count_change(name("changed/day=1/a"));
        (0..2).for_each(|_| counts.count_unchanged(name("large/a")));
        (0..2 * ROWS_MAX).for_each(|it| counts.count_unchanged(name(&format!("{it}/a"))));
        assert_eq!(counts.rows.len(), ROWS_MAX);
        assert_eq!(counts.rows["lake/changed/"].changed, 1);
        assert_eq!(counts.rows["lake/large/a*"].unchanged, 2);
        (1..ROWS_MAX).for_each(|it| counts.count_change(name(&format!("{it}/a"))));
        counts.count_unchanged(name("large/a"));
        assert!(!counts.has_overflowed);
        counts.count_change(name("large/a"));
        assert!(counts.has_overflowed);
    }
}
