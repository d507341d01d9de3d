//! The tables as the platform's own maintenance sees them, without a caller and without HTTP.
//! A table has changed exactly if its metadata location has, so idle tables cost no request.

use std::time::Duration;

use nilas_iceberg::catalog::TableName;
use nilas_service::access::PrefixGrant;

use crate::Catalog;

/// What the catalog's state records of a table.
#[derive(Clone, Debug)]
pub struct TableSummary {
    /// Its current name.
    pub name: TableName,
    /// Its base location, without a trailing slash.
    pub location: String,
    /// The location, and then the other folders that it owns.
    pub folders: Vec<String>,
    /// Its current metadata file.
    pub metadata_location: String,
    /// Whether others may use it or files in its folders, so that it gets no maintenance until it is adopted.
    pub is_registered: bool,
    grants: Vec<PrefixGrant>,
}

impl TableSummary {
    /// For scoped credentials that read and write only this table.
    pub fn grants(&self) -> Vec<PrefixGrant> {
        self.grants.clone()
    }
}

impl Catalog {
    /// All tables. It sends no request if the state was confirmed within `age_max`, and fails if that is unusable.
    pub async fn tables(&self, age_max: Duration) -> Result<Vec<TableSummary>, String> {
        let state = self.state.recent(age_max).await.map_err(|error| error.message)?;
        let tables = state.tables().map(|(name, entry)| TableSummary {
            name: name.clone(),
            location: entry.location.to_string(),
            folders: entry.folders().map(ToString::to_string).collect(),
            metadata_location: entry.metadata.to_string(),
            is_registered: entry.is_registered(&self.storage.root),
            grants: entry.grants(),
        });
        Ok(tables.collect())
    }
}
