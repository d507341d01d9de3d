//! Classifies keys by Iceberg's naming conventions (docs/SEMANTICS.md): whether a file can change, and which store
//! holds it. These are pure functions; `freshness` adds information from the origin and the catalogs.

/// What a key's name shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NameClass {
    /// Iceberg metadata: kept in the metadata store, and never rewritten unless it is a `vN.metadata.json`.
    Metadata,
    /// Under a `data/` folder: never rewritten if its sibling `metadata/` shows it to be a table's.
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

/// `*.metadata.json`, gzipped or not, under either of the names that writers give the gzipped one.
pub fn is_table_metadata(file: &str) -> bool {
    [".metadata.json", ".gz.metadata.json", ".metadata.json.gz"]
        .iter()
        .any(|suffix| file.ends_with(suffix))
}

/// The table's root, with its slash, if the key is that of a `*.metadata.json` in its `metadata/`.
pub(crate) fn table_root_of_metadata(key: &str) -> Option<&str> {
    if !is_table_metadata(key) {
        return None;
    }
    let (folder, _) = key.rsplit_once('/')?;
    let root = folder.strip_suffix("metadata")?;
    (root.is_empty() || root.ends_with('/')).then_some(root)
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

/// The prefix whose listing tells whether `root` is a table's.
pub(crate) fn metadata_prefix(root: &str) -> String {
    format!("{root}metadata/")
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

    #[test]
    fn a_metadata_json_names_its_table() {
        assert_eq!(table_root_of_metadata("db/t/metadata/v1.metadata.json"), Some("db/t/"));
        assert_eq!(table_root_of_metadata("metadata/v1.metadata.json"), Some(""));
        assert_eq!(table_root_of_metadata("db/xmetadata/v1.metadata.json"), None);
        assert_eq!(table_root_of_metadata("db/t/metadata/snap-1.avro"), None);
    }
}
