//! The platform's access to tables: SQL and appends through `nilas-query`, and metadata from the configured catalogs.
//! The built-in catalog is reached like any other, through its `[[catalog]]` entry.

mod catalog;
mod column_type;
mod expired_keys;
mod history;
mod name;
mod schemas;

use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE};
use http::request::Builder;
use http::{Request, StatusCode};
use nilas_base::Secret;
use nilas_catalog_client::CatalogSession;
use nilas_http::Transport;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

pub(crate) use catalog::Table;
pub(crate) use column_type::fits_type;
pub(crate) use history::History;
pub(crate) use history::{Point, Removal};
pub(crate) use name::shell_word;
pub(crate) use name::{SCRATCH_NAMESPACE_PREFIX, TableName, is_self_contained, split_column};
pub(crate) use schemas::{Column, Schemas};

use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::platform::Platform;

/// The property of an output table that names the deployment for which the platform created it.
pub(crate) const CREATED_BY: &str = "nilas.deployment";

/// A client with the platform's own key. Clones share their connections.
#[derive(Clone)]
pub(crate) struct Tables {
    platform: Arc<Platform>,
    /// At least one. The first is the default.
    catalogs: Arc<[CatalogSession]>,
    token: Option<Secret>,
}

#[derive(Deserialize)]
struct QueryResult {
    rows: Vec<Vec<Value>>,
}

impl Tables {
    /// Checks the catalogs' settings. It sends no request.
    pub(crate) fn new(platform: &Arc<Platform>) -> Result<Tables> {
        let invalid = |message: String| ErrorKind::InvalidInput.error(message);
        let sessions = platform.config.catalogs.iter().map(|settings| {
            CatalogSession::new(settings, platform.clock.clone())
                .map_err(|cause| invalid(format!("catalog {}: {cause}", settings.name)))
        });
        let catalogs: Arc<[CatalogSession]> = sessions.collect::<Result<_>>()?;
        if catalogs.is_empty() {
            return Err(invalid("workers need a catalog; add a [[catalog]] entry".to_owned()));
        }
        Ok(Tables { platform: Arc::clone(platform), catalogs, token: None })
    }

    /// A client whose requests to `nilas-query` have only the rights of these scoped credentials.
    pub(crate) fn with_token(&self, bearer: &str) -> Tables {
        Tables { token: Some(Secret::new(bearer)), ..self.clone() }
    }

    /// A session for each `[[catalog]]`.
    pub(crate) fn catalogs(&self) -> &[CatalogSession] {
        &self.catalogs
    }

    /// The catalog of `nilas_sys`, and of names without a catalog.
    pub(crate) fn default_catalog(&self) -> &str {
        &self.catalogs[0].settings().name
    }

    /// The name without the default catalog, so that one table has one name.
    pub(crate) fn normalise(&self, name: TableName) -> TableName {
        TableName { catalog: name.catalog.filter(|it| it != self.default_catalog()), ..name }
    }

    /// The complete name, encoded for a route such as `/v1/ingest/{name}`.
    pub(crate) fn path_segment(&self, name: &TableName) -> String {
        let mut name = name.clone();
        name.catalog.get_or_insert_with(|| self.default_catalog().to_owned());
        utf8_percent_encode(&name.to_string(), NON_ALPHANUMERIC).to_string()
    }

    /// Runs a statement on the tables' newest snapshots, and returns its rows.
    pub(crate) async fn sql(&self, sql: &str, parameters: &[Value]) -> Result<Vec<Vec<Value>>> {
        let body = json!({"sql": sql, "params": parameters, "catalog": self.default_catalog()});
        let request = self.post("/v1/query")?.header(CONTENT_TYPE, "application/json");
        Ok(self.send::<QueryResult>(request, body.to_string().into()).await?.rows)
    }

    /// Appends rows once. A `key` that was used for other rows gives `Conflict`.
    pub(crate) async fn ingest(
        &self,
        name: &TableName,
        key: &str,
        json_lines: Bytes,
    ) -> Result<()> {
        let request = self.post(&format!("/v1/ingest/{}?format=jsonl", self.path_segment(name)))?;
        self.send::<IgnoredAny>(request.header("idempotency-key", key), json_lines).await?;
        Ok(())
    }

    /// Why `/delta` refuses the changes between two snapshots for good, if it does.
    pub(crate) async fn delta_refusal(
        &self,
        name: &TableName,
        since: i64,
        until: i64,
    ) -> Result<Option<String>> {
        let table = self.path_segment(name);
        let route = format!("/v1/tables/{table}/delta?since={since}&until={until}&limit=1");
        match self.send::<IgnoredAny>(self.post(&route)?.method("GET"), Bytes::new()).await {
            Err(error) if error.kind == ErrorKind::Gone => Ok(Some(error.message)),
            Err(error) if error.kind == ErrorKind::Unavailable => Err(error),
            _ => Ok(None),
        }
    }

    /// Posts JSON to a route that may work for `time_max` before it responds.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        route: &str,
        body: &Value,
        time_max: Duration,
    ) -> Result<T> {
        let request = self.post(route)?.header(CONTENT_TYPE, "application/json");
        let transport = self.platform.transport.clone().without_time_limit();
        let sending = self.send_over(transport, request, body.to_string().into());
        tokio::time::timeout(time_max, sending).await.map_err(|error| self.unreachable(error))?
    }

    /// Creates a table and its namespace, unless they exist. A user's columns must have passed [`split_column`].
    pub(crate) async fn create(
        &self,
        name: &TableName,
        columns: &[impl AsRef<str>],
        properties: &[(&str, &str)],
    ) -> Result<()> {
        for levels in 1..=name.namespace.len() {
            let outer = TableName { namespace: name.namespace[..levels].to_vec(), ..name.clone() };
            self.sql(&format!("CREATE SCHEMA IF NOT EXISTS {}", outer.namespace_sql()), &[])
                .await?;
        }
        self.sql(&create_statement(name, columns, properties), &[]).await?;
        Ok(())
    }

    fn post(&self, target: &str) -> Result<Builder> {
        let authorization = match &self.token {
            Some(token) => format!("Bearer {}", token.expose()),
            None => {
                let key = self.platform.own_key()?;
                let pair = format!("{}:{}", key.access_key, key.secret_key.expose());
                format!("Basic {}", BASE64_STANDARD.encode(pair))
            }
        };
        let request = Request::post(format!("{}{target}", self.platform.settings.query));
        Ok(request.header(AUTHORIZATION, authorization).header(CACHE_CONTROL, "no-cache"))
    }

    async fn send<T: DeserializeOwned>(&self, request: Builder, body: Bytes) -> Result<T> {
        self.send_over(self.platform.transport.clone(), request, body).await
    }

    async fn send_over<T: DeserializeOwned>(
        &self,
        transport: Transport,
        request: Builder,
        body: Bytes,
    ) -> Result<T> {
        let request = request.body(body.into()).map_err(|error| self.unreachable(error))?;
        let response = transport.send(request).await;
        let (head, body) = response.map_err(|error| self.unreachable(error))?.into_parts();
        let body = body.bytes().await.map_err(|error| self.unreachable(error))?;
        if !head.status.is_success() {
            return Err(
                refusal(head.status, &body).unwrap_or_else(|| self.unreachable(head.status))
            );
        }
        serde_json::from_slice(&body).map_err(|error| self.unreachable(error))
    }

    fn unreachable(&self, cause: impl std::fmt::Display) -> ApiError {
        ErrorKind::Unavailable.error(format!(
            "nilas-query does not respond at {} ({cause}); start it, or correct platform.query",
            self.platform.settings.query
        ))
    }
}

fn create_statement(
    name: &TableName,
    columns: &[impl AsRef<str>],
    properties: &[(&str, &str)],
) -> String {
    let columns: Vec<&str> = columns.iter().map(AsRef::as_ref).collect();
    let statement = format!("CREATE TABLE IF NOT EXISTS {} ({})", name.sql(), columns.join(", "));
    if properties.is_empty() {
        return statement;
    }
    let literal = |text: &str| format!("'{}'", text.replace('\'', "''"));
    let pairs =
        properties.iter().map(|(key, value)| format!("{} = {}", literal(key), literal(value)));
    format!("{statement} WITH ({})", pairs.collect::<Vec<_>>().join(", "))
}

/// The error in a response of `nilas-query`, or `None` if another server sent it.
fn refusal(status: StatusCode, body: &[u8]) -> Option<ApiError> {
    let error: Value = serde_json::from_slice(body).ok()?;
    let message = error["message"].as_str()?;
    Some(match status.as_u16() {
        400 => ErrorKind::InvalidInput.error(message),
        404 => ErrorKind::NotFound.error(message),
        409 => ErrorKind::Conflict.error(message),
        410 => ErrorKind::Gone.error(message),
        // The platform's caller is not at fault.
        401 | 403 => ErrorKind::Unavailable.error(format!(
            "nilas-query refused the platform: {message}; check platform.access_key"
        )),
        _ => ErrorKind::Unavailable.error(format!("nilas-query: {message}")),
    })
}
