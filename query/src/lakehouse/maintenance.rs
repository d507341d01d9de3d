//! What `nilas-platform` knows about a table's maintenance, and serves beside the built-in catalog: the status for
//! the SQL page, which can reach only this process, and whether other tables use the table's files.

use nilas_iceberg::catalog::Question;
use serde_json::Value;

use super::change::table_request;
use super::{Freshness, Lakehouse, TableName};
use crate::caller::Caller;
use crate::error::{ErrorKind, Result};

impl Lakehouse {
    /// Fails if another table or catalog may use files in the folders of this table of the built-in catalog.
    pub(crate) async fn check_unshared(&self, caller: &Caller, name: &TableName) -> Result<()> {
        let catalog = self.catalogs.open(caller, &name.catalog).await?;
        let mut request = table_request(&catalog, name).await?;
        request.path.push_str("/nilas-importer");
        let response = match catalog.get(&request, "find other users of the table's files").await {
            // The catalog of release fbc96630 has no such route.
            Err(error) if error.kind == ErrorKind::NotFound => return Ok(()),
            response => response?,
        };
        let found: Value = serde_json::from_slice(&response.body).map_err(|error| {
            ErrorKind::Unavailable.error(format!("the catalog's response is invalid: {error}"))
        })?;
        let Some(cause) = found["cause"].as_str() else { return Ok(()) };
        Err(ErrorKind::Conflict.error(format!("no file of {name} may be deleted, because {cause}")))
    }

    /// The files of a registered table are never deleted automatically.
    pub(crate) async fn is_registered(&self, caller: &Caller, name: &TableName) -> Result<bool> {
        Ok(self.entry(caller, name, Freshness::Revalidate).await?.is_registered)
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
