//! Commits a table update on an operator's command, which is the only change that the node makes to
//! a catalog with its own credentials. It uses a separate client, independent of the watcher's
//! schedule.

use bytes::Bytes;
use nilas_catalog_client::CatalogSettings;
use nilas_iceberg::catalog::{Question, TableAnswer, TableName};
use nilas_iceberg::metadata::TableMetadata;
use serde_json::{Value, json};

use super::client::Client;

/// A handle for loading and updating one table. Errors are messages for the operator.
pub struct OpenTable {
    client: Client,
    request: Question,
}

impl OpenTable {
    pub(super) async fn new(
        client: Client,
        settings: &CatalogSettings,
        name: &TableName,
    ) -> Result<OpenTable, String> {
        let routes = client.routes(settings).await.map_err(catalog_error)?;
        let request = Question { lends_credentials: false, ..routes.table(name, None) };
        Ok(OpenTable { client, request })
    }

    /// Returns the table's current metadata, both parsed and as JSON.
    pub async fn load(&self) -> Result<(TableMetadata, Bytes), String> {
        let response = self.client.ask(&self.request).await.map_err(catalog_error)?;
        let TableAnswer::Loaded(table) =
            TableAnswer::read(&response, false).map_err(catalog_error)?
        else {
            return Err(catalog_error("the response has no table metadata"));
        };
        let location = table.metadata_location.unwrap_or_default();
        Ok((
            TableMetadata::parse(&location, &table.metadata).map_err(catalog_error)?,
            table.metadata,
        ))
    }

    /// Commits an update, provided that the table still has the UUID of `loaded`.
    pub async fn commit(&self, loaded: &TableMetadata, update: Value) -> Result<(), String> {
        let same = loaded.uuid.iter().map(|it| json!({"type": "assert-table-uuid", "uuid": it}));
        let body = json!({"requirements": same.collect::<Value>(), "updates": [update]});
        let request = Question { query: String::new(), ..self.request.clone() };
        let response = self.client.post(&request, body.to_string().into()).await;
        response.map_err(catalog_error)?.error().map_or(Ok(()), |error| Err(catalog_error(error)))
    }
}

fn catalog_error(error: impl std::fmt::Display) -> String {
    format!("catalog error: {error}")
}
