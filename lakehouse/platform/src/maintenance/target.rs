//! The tables that maintenance works on, and the credentials with which it does.
//! A table's writers choose the paths in its metadata, so `nilas-query` gets credentials for that table alone.

use std::time::Duration;

use nilas_base::UnixMillis;
use nilas_catalog::TableSummary;
use nilas_iceberg::catalog::Question;
use nilas_service::access::{Mode, PrefixGrant, ScopedSession, bearer_string};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Maintenance;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::lake;
use crate::shared::tables::{SCRATCH_NAMESPACE_PREFIX, Table, TableName};

pub(super) const NO_ENTRY: &str = "no [[catalog]] entry leads to the built-in catalog; add one \
    with its URL, for nilas-platform and nilas-query";
/// `nilas-query` ends a request after `query.timeout`. This covers one that has stopped responding.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(120);

#[derive(Clone)]
pub(super) struct Target {
    /// The table's location, which a rename keeps. On another catalog, its name.
    pub key: String,
    /// Normalised.
    pub name: TableName,
    /// Empty on another catalog. It has a suffix while the table is registered, so that an adoption is a change.
    pub metadata_location: String,
    /// The catalog does not own the table, so it gets no maintenance.
    pub is_registered: bool,
    /// In the built-in catalog, the first is for the table's location.
    pub grants: Vec<PrefixGrant>,
}

impl Target {
    pub(crate) fn on_other_catalog(name: &TableName, table: Table) -> Target {
        let mut folders = table.folders;
        // A token has little room, and most folders lie within the table's location.
        folders.sort();
        folders.dedup_by(|inner, outer| inner.0 == outer.0 && inner.1.starts_with(&outer.1));
        let grants = folders.into_iter().map(|it| PrefixGrant::new(it.0, it.1, Mode::ReadWrite));
        Target {
            key: name.to_string(),
            name: name.clone(),
            metadata_location: String::new(),
            is_registered: false,
            grants: grants.collect(),
        }
    }

    /// Has `nilas-query` run one `step`. `body` is an object.
    pub(crate) async fn request<T: DeserializeOwned>(
        &self,
        maintenance: &Maintenance,
        step: &str,
        mut body: Value,
    ) -> Result<T> {
        let platform = &maintenance.platform;
        let issuer = platform.issuer.as_ref().ok_or_else(|| {
            ErrorKind::Unavailable.error("it needs scoped credentials; set auth.session_secret")
        })?;
        let time_max = platform.config.query.timeout + TIMEOUT_MARGIN;
        let expires_at = UnixMillis(platform.clock.wall().0 + time_max.as_millis() as u64);
        let session = ScopedSession::new("maintenance", expires_at, self.grants.clone());
        let key = issuer.issue_scoped(&session).map_err(|error| {
            ErrorKind::InvalidInput.error(format!("its folders cannot be granted: {error}"))
        })?;
        let tables = maintenance.tables()?.with_token(&bearer_string(&key));
        let route = format!("/v1/tables/{}/maintenance/{step}", tables.path_segment(&self.name));
        body["namespace"] = json!(self.name.namespace);
        tables.call(&route, &body, time_max).await
    }
}

/// The tables of the built-in catalog. This takes at most one request to the bucket, however many there are.
pub(super) async fn list(maintenance: &Maintenance, age_max: Duration) -> Result<Vec<Target>> {
    let Some(catalog) = &maintenance.platform.catalog else { return Ok(Vec::new()) };
    lake::open(&maintenance.platform).await?;
    let mut all = catalog.tables(age_max).await.map_err(|it| ErrorKind::Unavailable.error(it))?;
    all.retain(|it| !it.name.namespace.to_string().starts_with(SCRATCH_NAMESPACE_PREFIX));
    if all.is_empty() {
        return Ok(Vec::new());
    }
    let entry = match maintenance.catalog_name.get_or_try_init(|| find_entry(maintenance)).await {
        // The catalog is served only to others, and the workers' tables are elsewhere.
        Err(error) if error.kind == ErrorKind::NotFound && !maintenance.is_on() => {
            return Ok(Vec::new());
        }
        found => found?,
    };
    let tables = maintenance.tables()?;
    let target = |summary: TableSummary| Target {
        grants: summary.grants(),
        key: summary.location,
        name: tables.normalise(TableName {
            catalog: Some(entry.clone()),
            namespace: summary.name.namespace.0,
            table: summary.name.name,
        }),
        metadata_location: summary.metadata_location
            + if summary.is_registered { "#registered" } else { "" },
        is_registered: summary.is_registered,
    };
    Ok(all.into_iter().map(target).collect())
}

/// An entry's host can be a load balancer's, and other catalogs have the same path, so each candidate is asked.
async fn find_entry(maintenance: &Maintenance) -> Result<String> {
    let storage = &maintenance.platform.storage;
    let here = format!("s3://{}/{}", storage.bucket(), storage.path(""));
    let path = "/v1/nilas/tables".to_owned();
    let request =
        Question { path, query: String::new(), known_etag: None, lends_credentials: false };
    let mut problem = ErrorKind::NotFound.error(NO_ENTRY);
    for session in maintenance.tables()?.catalogs() {
        let settings = session.settings();
        if !settings.url.trim_end_matches('/').ends_with("/catalog") {
            continue;
        }
        let failure = |cause: String| {
            ErrorKind::Unavailable.error(format!("the catalog {} fails: {cause}", settings.name))
        };
        match session.get(&request).await {
            Ok(response) if ![200, 400, 404].contains(&response.status) => {
                problem = failure(format!("status {}", response.status));
            }
            Ok(response) => {
                let listing: Value = serde_json::from_slice(&response.body).unwrap_or_default();
                let location = listing["location"].as_str().unwrap_or_default();
                if location.trim_end_matches('/') == here.trim_end_matches('/') {
                    return Ok(settings.name.clone());
                }
            }
            Err(cause) => problem = failure(cause.to_string()),
        }
    }
    Err(problem)
}
