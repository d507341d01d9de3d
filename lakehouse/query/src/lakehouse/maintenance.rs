//! What `nilas-platform` knows about a table's maintenance, and serves with the built-in catalog: what the table owns,
//! whether other tables use its files, and the status for the SQL page, which can reach only this process.

use std::collections::BTreeMap;

use nilas_iceberg::catalog::Question;
use nilas_iceberg::maintenance::{FOLDERS_CONFIG, PriorContent, REGISTERED_CONFIG};
use serde_json::Value;

use super::change::table_request;
use super::{Freshness, Lakehouse, TableName};
use crate::caller::Caller;
use crate::error::{ErrorKind, Result};

/// What the built-in catalog has recorded about a table. Other catalogs prove nothing about its folders.
#[derive(Default)]
pub(crate) struct Claim {
    /// Others may use the table, so it gets no automatic commit until its owner adopts it.
    pub is_registered: bool,
    /// By the location of each folder.
    pub prior_content: BTreeMap<String, PriorContent>,
}

impl Claim {
    /// `config` looks up a member of the `config` of a load.
    pub(super) fn from_config<'a>(config: impl Fn(&str) -> Option<&'a str>) -> Self {
        let folders = config(FOLDERS_CONFIG).map(serde_json::from_str);
        Self {
            // A record that this release cannot read may forbid more than it knows of.
            is_registered: config(REGISTERED_CONFIG).is_some() || matches!(folders, Some(Err(_))),
            prior_content: folders.and_then(|it| it.ok()).unwrap_or_default(),
        }
    }
}

impl Lakehouse {
    /// Fails if another table or catalog may use files in the folders of this table of the built-in catalog.
    pub(crate) async fn check_unshared(&self, caller: &Caller, name: &TableName) -> Result<()> {
        let catalog = self.catalogs.open(caller, &name.catalog).await?;
        let mut request = table_request(&catalog, name).await?;
        request.path.push_str("/nilas-importer");
        let response = catalog.get(&request, "find other users of the table's files").await?;
        let found: Value = serde_json::from_slice(&response.body).map_err(|error| {
            ErrorKind::Unavailable.error(format!("the catalog's response is invalid: {error}"))
        })?;
        let Some(cause) = found["cause"].as_str() else { return Ok(()) };
        Err(ErrorKind::Conflict.error(format!("no file of {name} may be deleted, because {cause}")))
    }

    /// Null for a table of another catalog.
    pub(crate) async fn maintenance_status(
        &self,
        caller: &Caller,
        name: &TableName,
    ) -> Result<Value> {
        let entry = self.entry(caller, name, Freshness::Revalidate).await?;
        self.authoriser.check_location(caller, name, &entry.location)?;
        if entry.tables_endpoint.is_none() {
            return Ok(Value::Null);
        }
        let mut query = "refresh=true&table=".to_owned();
        query.extend(name.in_catalog().to_string().bytes().map(|byte| format!("%{byte:02X}")));
        let path = "/v1/nilas/maintenance".to_owned();
        let request = Question { path, query, known_etag: None, lends_credentials: false };
        let catalog = self.catalogs.open(caller, &name.catalog).await?;
        let response = catalog.get(&request, "read the maintenance status").await?;
        let page: Value = serde_json::from_slice(&response.body).map_err(|error| {
            ErrorKind::Unavailable.error(format!("the maintenance status is invalid: {error}"))
        })?;
        // Names with dots can look alike, and the caller may not see the other table.
        let namespace = Value::from(name.namespace.clone());
        let mut rows = page["tables"].as_array().into_iter().flatten();
        Ok(rows.find(|row| row["namespace"] == namespace).cloned().unwrap_or_default())
    }
}
