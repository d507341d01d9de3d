//! Which objects may be deleted for a table, going by their paths alone.
//! Paths have the form `bucket/key`, so schemes do not matter. Folders end with a slash, so `t/` never matches `t_2/`.

use nilas_iceberg::catalog::FOLDER_PROPERTIES;
use nilas_iceberg::maintenance::FOLDER as MAINTENANCE_FOLDER;
use object_store::path::Path;
use uuid::Uuid;

use crate::error::Result;
use crate::lakehouse::Table;

const MAINTENANCE_ENDINGS: [&str; 2] = [".deletions", ".keys"];
/// Our own files of deletion vectors have no extension.
const TABLE_ENDINGS: [&str; 6] =
    [".parquet", ".avro", ".orc", ".puffin", ".stats", "-00001-deletes"];
const METADATA_ENDINGS: [&str; 2] = [".metadata.json", ".metadata.json.gz"];

/// The location of one of the files that maintenance keeps with a table.
pub fn maintenance_file(table: &Table, name: &str) -> String {
    format!("{}/{MAINTENANCE_FOLDER}{name}", table.metadata.location().trim_end_matches('/'))
}

pub fn is_metadata_json(path: &Path) -> bool {
    has_ending(path.as_ref(), &METADATA_ENDINGS)
}

/// The folders that a table owns.
pub struct Folders {
    pub location: String,
    /// Those in its properties, if the catalog lets no two tables share one.
    others: Vec<String>,
    /// Whether the catalog has made the location for this table. One that a user chose may hold anything.
    is_made_for_table: bool,
}

impl Folders {
    pub fn of(table: &Table) -> Result<Self> {
        let metadata = &table.metadata;
        let location = format!("{}/", table.path(metadata.location())?);
        let named = FOLDER_PROPERTIES.iter().filter_map(|name| metadata.properties().get(*name));
        let named = named.filter(|_| table.is_in_built_in_catalog());
        let others = named.filter_map(|it| table.path(it.trim_end_matches('/')).ok());
        let suffix = format!("-{}/", hex::encode(&metadata.uuid().as_bytes()[10..]));
        Ok(Self {
            is_made_for_table: location.ends_with(&suffix),
            others: others.map(|path| format!("{path}/")).collect(),
            location,
        })
    }

    pub fn is_in_location(&self, path: &Path) -> bool {
        path.as_ref().starts_with(&self.location)
    }

    pub fn contains(&self, path: &Path) -> bool {
        self.is_in_location(path) || self.others.iter().any(|it| path.as_ref().starts_with(it))
    }

    /// Whether a file is of a kind that tables have, and lies where the location has that kind.
    pub fn is_known_kind(&self, path: &Path) -> bool {
        let Some(within) = path.as_ref().strip_prefix(&self.location) else { return false };
        if let Some(name) = within.strip_prefix(MAINTENANCE_FOLDER) {
            return has_ending(name, &MAINTENANCE_ENDINGS);
        }
        let is_hidden = |part: &str| part.starts_with(['_', '.']) && !part.contains('=');
        match within.split_once('/') {
            _ if within.split('/').any(is_hidden) => false,
            Some(("data", rest)) => has_ending(rest, &TABLE_ENDINGS),
            Some(("metadata", name)) if !name.contains('/') => {
                has_ending(name, &TABLE_ENDINGS) || is_metadata_json(path)
            }
            _ => false,
        }
    }

    /// Whether an unused file may be deleted without anyone having asked. Files that `add_files` has brought, or will
    /// bring, are the user's. Iceberg's writers put a UUID into each name, and never begin it as Hadoop's do.
    pub fn is_disposable(&self, path: &Path) -> bool {
        let name = path.filename().unwrap_or_default();
        let is_generated = has_uuid(name) && !name.starts_with("part-");
        if self.is_known_kind(path) {
            return self.is_made_for_table || is_generated;
        }
        let is_in_other = self.others.iter().any(|it| path.as_ref().starts_with(it));
        is_in_other && is_generated && has_ending(name, &TABLE_ENDINGS)
    }
}

fn has_ending(name: &str, endings: &[&str]) -> bool {
    endings.iter().any(|ending| name.ends_with(ending))
}

fn has_uuid(name: &str) -> bool {
    let mut parts = name.as_bytes().windows(uuid::fmt::Hyphenated::LENGTH);
    parts.any(|part| Uuid::try_parse_ascii(part).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_writers_of_the_table_have_named_is_disposable_in_a_chosen_folder() {
        for (path, in_chosen, in_made) in [
            ("b/t/data/_day=1/UUID.parquet", true, true),
            ("b/t/metadata/snap-1-UUID.avro", true, true),
            ("b/t/metadata/_maintenance/UUID.keys", true, true),
            ("b/other/UUID.parquet", true, true),
            ("b/t/data/orders.parquet", false, true),
            ("b/t/data/part-0-UUID.parquet", false, true),
            ("b/other/orders.parquet", false, false),
            ("b/t/raw/UUID.parquet", false, false),
            ("b/t/data/_temporary/UUID.parquet", false, false),
            ("b/t/data/UUID.db", false, false),
            ("b/t_2/data/UUID.parquet", false, false),
        ] {
            let path = Path::parse(path.replace("UUID", &Uuid::nil().to_string())).unwrap();
            let found = [false, true].map(|is_made_for_table| {
                let others = vec!["b/other/".to_owned()];
                Folders { location: "b/t/".into(), others, is_made_for_table }.is_disposable(&path)
            });
            assert_eq!(found, [in_chosen, in_made], "{path}");
        }
    }
}
