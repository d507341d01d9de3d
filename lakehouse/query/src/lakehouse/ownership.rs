//! Keeps a write from reading another table's files through this table's manifests.
//!
//! A table's writers choose the paths in its manifests, also paths that they cannot read. A statement with a wider key,
//! such as an administrator's `OPTIMIZE`, would copy those rows to where they can. Imported files that belong to no table
//! stay usable. Only the built-in catalog can tell the two apart, and it is asked only about a file outside the table.

use iceberg::spec::TableMetadata;
use nilas_iceberg::catalog::{FOLDER_PROPERTIES, Question};
use object_store::path::Path;
use serde::Deserialize;
use tokio::sync::OnceCell;

use super::TableName;
use super::catalog::Catalog;
use crate::error::{ErrorKind, Result};

/// In the `config` of a load: the path of the listing of all tables' folders, relative to the catalog's URL.
pub(super) const ENDPOINT_PROPERTY: &str = "nilas.tables-endpoint";

/// Decides for one load of a table. Folders have the form `bucket/key/`.
pub(super) struct Ownership {
    catalog: Catalog,
    endpoint: String,
    /// The location, and then the folders in properties. The catalog lets no two tables share one.
    declared: Vec<String>,
    listed: OnceCell<Folders>,
}

struct Folders {
    /// They include earlier locations.
    own: Vec<String>,
    foreign: Vec<String>,
}

#[derive(Deserialize)]
struct Listing {
    location: String,
    tables: Vec<ListedTable>,
}

#[derive(Deserialize)]
struct ListedTable {
    folders: Vec<String>,
}

impl Ownership {
    pub(super) fn new(catalog: Catalog, endpoint: String, metadata: &TableMetadata) -> Self {
        let mut declared = vec![folder(metadata.location())];
        let named = FOLDER_PROPERTIES.iter().filter_map(|name| metadata.properties().get(*name));
        declared.extend(named.map(|it| folder(it)));
        Self { catalog, endpoint, declared, listed: OnceCell::new() }
    }

    /// Fails if `file` belongs to another table, to a dropped one, or to the platform.
    pub(super) async fn check(&self, table: &TableName, file: &Path) -> Result<()> {
        if is_within(file, &self.declared) {
            return Ok(());
        }
        let Folders { own, foreign } = self.listed.get_or_try_init(|| self.list()).await?;
        if is_within(file, own) || !is_within(file, foreign) {
            return Ok(());
        }
        Err(ErrorKind::Forbidden.error(format!(
            "{table} names the file {file} in another table's folder, and this statement could copy \
             its rows; roll back the commit that added it, or, if that table was dropped, set \
             write.data.path to its folder once"
        )))
    }

    async fn list(&self) -> Result<Folders> {
        let path = format!("/{}", self.endpoint);
        let request =
            Question { path, query: String::new(), known_etag: None, lends_credentials: false };
        let response = self.catalog.get(&request, "list the tables' folders").await?;
        let listing: Listing = serde_json::from_slice(&response.body).map_err(|error| {
            ErrorKind::Unavailable
                .error(format!("the catalog's list of folders is invalid: {error}"))
        })?;
        let root = folder(&listing.location);
        let (mut own, mut foreign) =
            (Vec::new(), vec![format!("{root}tables/"), format!("{root}_nilas/")]);
        for table in listing.tables {
            let folders: Vec<String> = table.folders.iter().map(|it| folder(it)).collect();
            if folders.contains(&self.declared[0]) {
                own = folders;
            } else {
                // This keeps the list short, since most tables lie in its first folder.
                let all = foreign[0].clone();
                foreign.extend(folders.into_iter().filter(|it| !it.starts_with(&all)));
            }
        }
        Ok(Folders { own, foreign })
    }
}

fn folder(location: &str) -> String {
    let path = location.split_once("://").map_or(location, |(_, path)| path);
    format!("{}/", path.trim_end_matches('/'))
}

fn is_within(file: &Path, folders: &[String]) -> bool {
    folders.iter().any(|folder| file.as_ref().starts_with(folder.as_str()))
}
