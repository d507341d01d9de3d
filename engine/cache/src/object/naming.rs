//! Classifies keys by the naming conventions of Iceberg and Delta Lake (docs/SEMANTICS.md): which table a file belongs
//! to, and which store holds it. These are pure functions; `freshness` adds what the origin and the catalogs say.

use nilas_iceberg::naming::{is_iceberg_entry_point, is_table_metadata};

/// The folders under a table's root that hold its metadata.
pub(crate) const METADATA_FOLDERS: [&str; 2] = ["metadata/", DELTA_LOG];
const DELTA_LOG: &str = "_delta_log/";

/// What a key's name shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NameClass {
    /// Iceberg metadata, which is kept in the metadata store.
    Metadata,
    /// Under a `data/` folder.
    DataFile,
    /// Nothing is known from the name.
    Plain,
}

pub(crate) fn name_class(key: &str) -> NameClass {
    let Some((folder, file)) = key.rsplit_once('/') else {
        return NameClass::Plain;
    };
    if is_folder(folder, "metadata") && is_metadata_file(file) {
        return NameClass::Metadata;
    }
    match table_roots(key).next() {
        Some(_) => NameClass::DataFile,
        None => NameClass::Plain,
    }
}

fn is_folder(path: &str, name: &str) -> bool {
    path.strip_suffix(name).is_some_and(|before| before.is_empty() || before.ends_with('/'))
}

fn is_metadata_file(file: &str) -> bool {
    is_table_metadata(file)
        || [".avro", ".puffin", ".stats"].iter().any(|suffix| file.ends_with(suffix))
}

/// The root, with its slash, of the table that this object proves to exist: Iceberg's table metadata or manifest list,
/// or a file of Delta Lake's log.
pub(crate) fn root_shown_by(key: &str) -> Option<&str> {
    let (folder, file) = key.split_at(memchr::memrchr(b'/', key.as_bytes())? + 1);
    let root = match folder.strip_suffix(DELTA_LOG) {
        Some(root) if is_delta_log_file(file) => root,
        _ => folder.strip_suffix("metadata/").filter(|_| is_iceberg_entry_point(file))?,
    };
    (root.is_empty() || root.ends_with('/')).then_some(root)
}

/// Commits and checkpoints begin with their version in 20 digits.
fn is_delta_log_file(file: &str) -> bool {
    file.get(..20).is_some_and(|version| version.bytes().all(|it| it.is_ascii_digit()))
}

/// The folders above a key, with their slashes, from the bucket's top down.
pub(crate) fn ancestors(key: &str) -> impl Iterator<Item = &str> {
    [""].into_iter().chain(key.match_indices('/').map(|(slash, _)| &key[..=slash]))
}

/// The folders that are worth a listing to find out whether a file is a table's, the likeliest first: the parents of
/// `metadata/` and `data/` for Iceberg, and the folder above the partitions for Delta Lake.
pub(crate) fn likely_roots(key: &str) -> Vec<&str> {
    let mut roots: Vec<&str> = table_root(key).into_iter().chain(table_roots(key)).collect();
    let mut folders: Vec<&str> = ancestors(key).collect();
    while let [.., parent, folder] = folders[..] {
        let name = &folder[parent.len()..folder.len() - 1];
        // Delta Lake's own folders begin with an underscore, and its random prefixes have two characters.
        if !(name.contains('=') || name.starts_with('_') || name.len() == 2) {
            break;
        }
        folders.pop();
    }
    roots.extend(
        folders
            .pop()
            .filter(|it| !METADATA_FOLDERS.iter().chain(&["data/"]).any(|own| it.ends_with(own))),
    );
    roots.dedup();
    roots
}

/// The roots, with their slashes, of the tables that a key could be a data file of: one for each
/// folder named `data` above it, the innermost first.
pub(crate) fn table_roots(key: &str) -> impl Iterator<Item = &str> {
    key.rmatch_indices("data/")
        .map(|(at, _)| &key[..at])
        .filter(|root| root.is_empty() || root.ends_with('/'))
}

/// The root, with its slash, of the table that a key looks like a file of: the parent of the innermost `data/` or
/// `metadata/` above it.
#[inline]
pub(crate) fn table_root(key: &str) -> Option<&str> {
    let mut folder = key.as_bytes();
    loop {
        folder = &folder[..memchr::memrchr(b'/', folder)?];
        if let [before @ .., b'd', b'a', b't', b'a'] = folder {
            let root = if let [root @ .., b'm', b'e', b't', b'a'] = before { root } else { before };
            if matches!(root, [] | [.., b'/']) {
                return Some(&key[..root.len()]);
            }
        }
    }
}

/// The result of [`table_root`], and its `data/` or `metadata/` folder above the key. `None` for a key that an origin
/// might resolve to a path in another folder.
pub(crate) fn table_folder(key: &str) -> Option<(&str, &str)> {
    if ["..", "\\", "%2e", "%2E"].iter().any(|text| key.contains(text)) {
        return None;
    }
    let root = table_root(key)?;
    Some((root, &key[..=root.len() + key[root.len()..].find('/')?]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn icebergs_own_metadata_names_are_known() {
        for file in [
            "00001-ab.metadata.json",
            "v3.gz.metadata.json",
            "v3.metadata.json.gz",
            "snap-12-1-ab.avro",
            "ab-m0.avro",
            "x.avro",
            "x.puffin",
            "x.stats",
        ] {
            assert_eq!(name_class(&format!("db/t/metadata/{file}")), NameClass::Metadata, "{file}");
            assert_eq!(name_class(&format!("metadata/{file}")), NameClass::Metadata, "{file}");
        }
    }

    #[test]
    fn similar_names_are_not_metadata() {
        for key in [
            "db/t/metadata/version-hint.text",
            "db/t/metadata/deep/x.avro",
            "db/t/xmetadata/x.avro",
            "x.metadata.json",
            "db/t/metadata.json",
        ] {
            assert_eq!(name_class(key), NameClass::Plain, "{key}");
        }
    }

    #[test]
    fn every_data_folder_above_a_file_names_a_possible_table() {
        let roots = |key| table_roots(key).collect::<Vec<_>>();
        assert_eq!(roots("db/t/data/p=1/x.parquet"), ["db/t/"]);
        assert_eq!(roots("data/x.parquet"), [""]);
        assert_eq!(roots("data/db/t/data/x.parquet"), ["data/db/t/", ""]);
        assert_eq!(roots("db/mydata/x.parquet"), Vec::<&str>::new());
        assert_eq!(name_class("db/t/data/p=1/x.parquet"), NameClass::DataFile);
    }

    #[test]
    fn a_table_folder_is_the_innermost_one_above_a_plain_key() {
        for (key, folder) in [
            ("db/t/data/p=a%2Fb/x", Some("db/t/data/")),
            ("db/t/metadata/x.avro", Some("db/t/metadata/")),
            ("db/t/data/inner/data/x", Some("db/t/data/inner/data/")),
            ("data/x", Some("data/")),
            ("db/t/data", None),
            ("db/t/data2/x", None),
            ("db/t/data/../../u/x", None),
            ("db/t/data/%2E%2E/x", None),
            ("db/t/data/u\\data\\x", None),
        ] {
            assert_eq!(table_folder(key).map(|(_, folder)| folder), folder, "{key}");
        }
    }

    const ID: &str = "6f1c2e0a-3b4d-4c5e-8f90-a1b2c3d4e5f6";

    #[test]
    fn only_a_table_formats_own_files_show_a_root() {
        for (key, root) in [
            ("db/t/metadata/v1.metadata.json", Some("db/t/")),
            ("metadata/00001-ID.gz.metadata.json", Some("")),
            ("db/t/metadata/snap-1-1-ID.avro", Some("db/t/")),
            ("sales/_delta_log/00000000000000000010.checkpoint.parquet", Some("sales/")),
            ("sales/_delta_log/notes.json", None),
            ("db/xmetadata/v1.metadata.json", None),
            ("db/t/metadata/ID-m0.avro", None),
            ("docs/metadata/prices.csv.metadata.json", None),
            ("docs/metadata/ID.pdf.metadata.json", None),
        ] {
            assert_eq!(root_shown_by(&key.replace("ID", ID)), root, "{key}");
        }
    }

    #[test]
    fn likely_roots_are_above_the_formats_folders() {
        for (key, roots) in [
            ("db/t/data/p=1/x", &["db/t/"][..]),
            ("db/t/metadata/x", &["db/t/"]),
            ("sales/day=1/_change_data/x", &["sales/"]),
            ("sales/aZ/x", &["sales/"]),
            ("data/sales/x", &["", "data/sales/"]),
            ("x", &[""]),
        ] {
            assert_eq!(likely_roots(key), roots, "{key}");
        }
    }
}
