//! Classifies keys by the naming conventions of Iceberg and Delta Lake (docs/SEMANTICS.md): whether a file is written
//! only once, and which store holds it. These are pure functions; `freshness` adds what the origin and the catalogs say.

/// The folders under a table's root that hold its metadata.
pub(crate) const METADATA_FOLDERS: [&str; 2] = ["metadata/", DELTA_LOG];
const DELTA_LOG: &str = "_delta_log/";
/// The endings of tables' files, apart from Iceberg's table metadata. Deletion vectors end in `.bin` in Delta
/// Lake, and in `-deletes` if `nilas-query` has written them.
const TABLE_FILE_ENDINGS: [&str; 7] =
    [".parquet", ".orc", ".avro", ".puffin", ".stats", ".bin", "-deletes"];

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

/// `*.metadata.json`, gzipped or not, under either of the names that writers give the gzipped one.
pub fn is_table_metadata(file: &str) -> bool {
    [".metadata.json", ".gz.metadata.json", ".metadata.json.gz"]
        .iter()
        .any(|suffix| file.ends_with(suffix))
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

/// Other programs describe a document `x.csv` in `x.csv.metadata.json`, so the part before the ending must be one of
/// Iceberg's: a version or an ID.
fn is_iceberg_entry_point(file: &str) -> bool {
    let Some((stem, ending)) = file.split_once('.') else { return false };
    match ending {
        "metadata.json" | "gz.metadata.json" | "metadata.json.gz" => {
            let version = stem.strip_prefix('v').unwrap_or(stem);
            version.starts_with(|it: char| it.is_ascii_digit()) || has_uuid(stem)
        }
        "avro" => stem.starts_with("snap-") && has_uuid(stem),
        _ => false,
    }
}

/// Whether the key's last segment is that of a table's file with a generated ID, which no writer uses twice.
pub(crate) fn has_write_once_name(key: &str) -> bool {
    let file = key.rsplit_once('/').map_or(key, |(_, file)| file);
    let is_table_file = TABLE_FILE_ENDINGS.iter().any(|ending| file.ends_with(ending))
        || (is_table_metadata(file) && is_iceberg_entry_point(file));
    is_table_file && (has_uuid(file) || has_snowflake_id(file))
}

fn has_uuid(file: &str) -> bool {
    const SHAPE: &[u8] = b"00000000-0000-0000-0000-000000000000";
    let fits = |(byte, shape): (&u8, &u8)| {
        if *shape == b'-' { *byte == b'-' } else { byte.is_ascii_hexdigit() }
    };
    file.as_bytes().windows(SHAPE.len()).any(|window| window.iter().zip(SHAPE).all(fits))
}

/// As in `snow_A5WYPKGO_2o_APgwTeNOAxg_0_1_002.parquet`: two IDs of 11 characters of Base64 for URLs, and three numbers.
fn has_snowflake_id(file: &str) -> bool {
    let Some(rest) = file.strip_prefix("snow_").and_then(|it| it.strip_suffix(".parquet")) else {
        return false;
    };
    let Some((ids, numbers)) = rest.split_at_checked(23) else { return false };
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit());
    ids.as_bytes()[11] == b'_'
        && ids.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_' || it == b'-')
        && numbers.strip_prefix('_').is_some_and(|it| it.split('_').all(is_number))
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
    fn a_write_once_name_is_a_table_files_with_a_generated_id() {
        for (key, is_write_once) in [
            ("t/data/p=1/00000-0-ID-00001.parquet", true),
            ("t/part-00000-ID-c000.snappy.parquet", true),
            ("t/deletion_vector_ID.bin", true),
            ("t/data/00000-0-ID-00001-deletes", true),
            ("t/metadata/00001-ID.metadata.json", true),
            ("t/data/snow_A5WYPKGO_2o_APgwTeNOAxg_0_1_002.parquet", true),
            ("t/data/snow_depth_by_station_in_cm_2024_01.parquet", false),
            ("t/data/ID/part-0.parquet", false),
            ("t/data/ID.csv", false),
            ("t/metadata/ID.pdf.metadata.json", false),
            ("t/metadata/v1.metadata.json", false),
            ("t/metadata/accounts.avro", false),
        ] {
            assert_eq!(has_write_once_name(&key.replace("ID", ID)), is_write_once, "{key}");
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
