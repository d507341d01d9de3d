//! Which objects may be deleted for a table. A file that its snapshots have named may go if it lies in the table's
//! folders. One that they never named goes unasked only from a folder that was empty when the table got it. A file
//! that was in a folder before the table always stays.
//!
//! Paths have the form `bucket/key`, so schemes do not matter. Folders end with a slash, so `t/` never matches `t_2/`.

use futures::future::try_join_all;
use nilas_iceberg::catalog::FOLDER_PROPERTIES;
use nilas_iceberg::maintenance::{FOLDER as MAINTENANCE_FOLDER, PriorContent};
use object_store::ObjectStoreExt;
use object_store::path::Path;

use super::lists::File;
use crate::error::Result;
use crate::lakehouse::Table;

const MAINTENANCE_ENDINGS: [&str; 2] = [".deletions", ".keys"];
/// Our own files of deletion vectors have no extension.
const TABLE_ENDINGS: [&str; 6] =
    [".parquet", ".avro", ".orc", ".puffin", ".stats", "-00001-deletes"];
const METADATA_ENDINGS: [&str; 2] = [".metadata.json", ".metadata.json.gz"];
const LOOKUPS_IN_FLIGHT_MAX: usize = 32;

/// The location of one of the files that maintenance keeps with a table.
pub(crate) fn maintenance_file(table: &Table, name: &str) -> String {
    format!("{}/{MAINTENANCE_FOLDER}{name}", table.metadata.location().trim_end_matches('/'))
}

pub(crate) fn is_metadata_json(path: &Path) -> bool {
    has_ending(path.as_ref(), &METADATA_ENDINGS)
}

/// The folders of a table.
pub(crate) struct Folders {
    pub location: String,
    /// Those in its properties, if the catalog lets no two tables share one.
    others: Vec<String>,
    /// For the folders of which the catalog knows it.
    prior_content: Vec<(String, PriorContent)>,
}

impl Folders {
    pub(crate) fn of(table: &Table) -> Result<Self> {
        let metadata = &table.metadata;
        let location = format!("{}/", table.path(metadata.location())?);
        let named = FOLDER_PROPERTIES.iter().filter_map(|name| metadata.properties().get(*name));
        let named = named.filter(|_| table.is_in_built_in_catalog());
        let others = named.filter_map(|it| table.path(it.trim_end_matches('/')).ok());
        let known = table.claim.prior_content.iter();
        let known = known.filter_map(|(folder, it)| Some((table.path(folder).ok()?, *it)));
        Ok(Self {
            prior_content: known.map(|(path, it)| (format!("{path}/"), it)).collect(),
            others: others.map(|path| format!("{path}/")).collect(),
            location,
        })
    }

    pub(crate) fn is_in_location(&self, path: &Path) -> bool {
        path.as_ref().starts_with(&self.location)
    }

    pub(crate) fn contains(&self, path: &Path) -> bool {
        self.is_in_location(path) || self.others.iter().any(|it| path.as_ref().starts_with(it))
    }

    /// Whether a file is of a kind that tables have, and lies where the location has that kind.
    pub(crate) fn is_known_kind(&self, path: &Path) -> bool {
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

    /// Whether a file of an expired snapshot may be deleted without anyone having asked. `add_files` may have brought it
    /// from a part of the location in which the table writes nothing.
    pub(crate) fn is_disposable(&self, path: &Path) -> bool {
        let is_in_other = self.others.iter().any(|it| path.as_ref().starts_with(it));
        self.is_known_kind(path) || (is_in_other && has_ending(path.as_ref(), &TABLE_ENDINGS))
    }

    /// Whether a file of a known kind is the table's, although no snapshot names it. A metadata file says whose it is,
    /// and is read before it is deleted.
    pub(crate) fn is_provably_own(&self, path: &Path) -> bool {
        let within = path.as_ref().strip_prefix(&self.location);
        self.prior_content(path) == PriorContent::Empty
            || within.is_some_and(|it| it.starts_with(MAINTENANCE_FOLDER))
            || is_metadata_json(path)
    }

    /// Whether a file was in its folder before the table.
    pub(crate) fn had_file(&self, path: &Path, modified_ms: i64) -> bool {
        self.prior_content(path).had_file(modified_ms)
    }

    /// Takes those out of `files` that were in their folder before the table. It sends requests only if there are any.
    pub(crate) async fn spare_earlier_files(
        &self,
        table: &Table,
        files: &mut Vec<File>,
    ) -> Result<()> {
        let mut may_go = Vec::new();
        for some in files.chunks(LOOKUPS_IN_FLIGHT_MAX) {
            let lookups = Vec::from_iter(some.iter().map(|it| self.is_later(table, &it.path)));
            may_go.extend(try_join_all(lookups).await?);
        }
        let mut may_go = may_go.into_iter();
        files.retain(|_| may_go.next() == Some(true));
        Ok(())
    }

    async fn is_later(&self, table: &Table, path: &Path) -> Result<bool> {
        if !self.had_file(path, i64::MIN) {
            return Ok(true);
        }
        match table.store().head(path).await {
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            found => Ok(!self.had_file(path, found?.last_modified.timestamp_millis())),
        }
    }

    /// That of the innermost folder.
    fn prior_content(&self, path: &Path) -> PriorContent {
        let folders = self.prior_content.iter().filter(|it| path.as_ref().starts_with(&it.0));
        folders.max_by_key(|it| it.0.len()).map_or(PriorContent::UNKNOWN, |it| it.1)
    }
}

fn has_ending(name: &str, endings: &[&str]) -> bool {
    endings.iter().any(|ending| name.ends_with(ending))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folders(prior: PriorContent) -> Folders {
        let prior_content =
            vec![("b/".to_owned(), PriorContent::FilesUntilMs(9)), ("b/t/".to_owned(), prior)];
        Folders { location: "b/t/".into(), others: vec!["b/other/".to_owned()], prior_content }
    }

    #[test]
    fn only_files_of_the_kinds_and_places_that_tables_write_are_disposable() {
        for (path, expected) in [
            ("b/t/data/_day=1/a.parquet", true),
            ("b/t/metadata/snap-1.avro", true),
            ("b/t/metadata/_maintenance/a.keys", true),
            ("b/other/a.parquet", true),
            ("b/other/a.csv", false),
            ("b/t/raw/a.parquet", false),
            ("b/t/data/_temporary/a.parquet", false),
            ("b/t/data/a.db", false),
            ("b/t_2/data/a.parquet", false),
        ] {
            let found = folders(PriorContent::Empty).is_disposable(&Path::from(path));
            assert_eq!(found, expected, "{path}");
        }
    }

    #[test]
    fn the_innermost_folder_decides_whose_a_file_is() {
        let file = Path::from("b/t/data/a.parquet");
        for (prior, expected) in [
            (PriorContent::Empty, [true, false, false]),
            (PriorContent::UNKNOWN, [false, false, false]),
            (PriorContent::FilesUntilMs(5), [false, true, false]),
        ] {
            let it = folders(prior);
            let found = [it.is_provably_own(&file), it.had_file(&file, 5), it.had_file(&file, 6)];
            assert_eq!(found, expected, "{prior:?}");
        }
    }
}
