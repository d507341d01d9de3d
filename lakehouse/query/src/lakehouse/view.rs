//! Loads a view from its catalog. Views are not cached, so a replacement takes effect at once.
//! An access key must cover the view's location. That lets it read the definition, and none of the view's tables.

use std::collections::BTreeMap;

use iceberg::spec::Schema;
use nilas_iceberg::catalog::{CatalogError, Namespace, Question, Routes};
use nilas_iceberg::maintenance::JOURNAL_CONFIG;
use nilas_service::access::Mode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::catalog::patiently;
use super::change::{namespace_request, without_query};
use super::{Lakehouse, NameDefaults, TableName};
use crate::caller::Caller;
use crate::error::{ErrorKind, Result};

/// The name of this engine's SQL in a view's metadata.
pub(crate) const DIALECT: &str = "nilas";
/// In a version's summary: [`ViewDefinition::query_columns`] as a JSON array.
const QUERY_COLUMNS: &str = "nilas.query-columns";
/// The same for [`ViewDefinition::source_columns`].
const SOURCE_COLUMNS: &str = "nilas.source-columns";
/// The same for [`ViewDefinition::source_fields`].
const SOURCE_FIELDS: &str = "nilas.source-fields";

/// The fields that a table had when a view of it was defined.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct SourceFields {
    /// The table's UUID. Another table of the same name has other IDs.
    pub table: String,
    /// The IDs of its columns and their members, by full name.
    pub ids: BTreeMap<String, i32>,
}

/// A view as its catalog has it.
pub(crate) struct StoredView {
    pub(super) uuid: String,
    /// The dialects of the current version, in lower case.
    pub(super) dialects: Vec<String>,
    pub(super) properties: BTreeMap<String, String>,
    pub(super) last_version_id: i64,
    /// Whether its catalog records who drops it.
    pub(super) has_journal: bool,
    /// A view that cannot be read can still be listed, replaced and dropped.
    pub definition: Result<ViewDefinition>,
}

/// The current version of a view.
pub(crate) struct ViewDefinition {
    /// The view's name.
    pub name: TableName,
    /// [`DIALECT`] if the view has it, and otherwise its first.
    pub dialect: String,
    /// The query in that dialect.
    pub sql: String,
    /// What completes the names in the query.
    pub defaults: NameDefaults,
    /// The view's columns.
    pub schema: Schema,
    /// What the query calls these columns, if the view renames them.
    pub query_columns: Option<Vec<String>>,
    /// The columns that each table, view or file in the query had when it was defined. Other engines store none.
    pub source_columns: Vec<Vec<String>>,
    /// Their field IDs, if they are a table's. Release 0.2.0 stored none.
    pub source_fields: Vec<Option<SourceFields>>,
    /// The view's properties, such as `comment`.
    pub properties: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Response {
    metadata: Metadata,
    #[serde(default)]
    config: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Metadata {
    view_uuid: String,
    location: String,
    current_version_id: i64,
    versions: Vec<Version>,
    schemas: Vec<Value>,
    properties: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Version {
    version_id: i64,
    schema_id: i64,
    #[serde(default)]
    summary: Value,
    representations: Vec<Value>,
    default_catalog: Option<String>,
    default_namespace: Option<Vec<String>>,
}

impl Lakehouse {
    /// Loads a view. It is `NotFound` also if the catalog does not support views.
    pub(crate) async fn view(&self, caller: &Caller, name: &TableName) -> Result<StoredView> {
        let catalog = self.catalogs.open(caller, &name.catalog).await?;
        let action = format!("load the view {name}");
        let routes = catalog.routes().await?;
        let request = view_request(&routes, name);
        let sent = patiently(|| catalog.session.get(&request)).await;
        let is_missing = |status: u16| match status {
            404..=406 | 501 => true,
            // Some servers and gateways refuse an unknown route in these ways.
            400 | 403 => !announces_views(&routes),
            _ => false,
        };
        if sent.as_ref().is_ok_and(|response| is_missing(response.status)) {
            return Err(ErrorKind::NotFound.error(format!("the view {name} does not exist")));
        }
        let response = catalog.checked(&action, sent)?;
        let Response { metadata, config } =
            serde_json::from_slice(&response.body).map_err(|error| {
                catalog.error(&action, CatalogError::Unusable { cause: error.to_string() }.into())
            })?;
        if !self.authoriser.allows(caller, &metadata.location, Mode::ReadOnly) {
            return Err(ErrorKind::Forbidden.error(format!(
                "the buckets and prefixes of this access key do not cover the view {name}"
            )));
        }
        let definition = metadata.definition(name).map_err(|cause| {
            ErrorKind::Unsupported.error(format!("the view {name} cannot be read: {cause}"))
        });
        let texts = metadata.current().map(Version::texts).unwrap_or_default();
        let dialects = texts.into_iter().map(|(dialect, _)| dialect).collect();
        Ok(StoredView {
            has_journal: config[JOURNAL_CONFIG] == "true",
            last_version_id: metadata.versions.iter().map(|it| it.version_id).max().unwrap_or(0),
            uuid: metadata.view_uuid,
            dialects,
            properties: metadata.properties.unwrap_or_default(),
            definition,
        })
    }
}

impl Metadata {
    fn current(&self) -> Option<&Version> {
        self.versions.iter().find(|it| it.version_id == self.current_version_id)
    }

    fn definition(&self, name: &TableName) -> Result<ViewDefinition, String> {
        let version = self.current().ok_or("its current version is missing")?;
        let schema = self.schemas.iter().find(|it| it["schema-id"] == version.schema_id);
        let schema = schema.ok_or("its schema is missing")?;
        let preferred = version.texts().into_iter().min_by_key(|(dialect, _)| dialect != DIALECT);
        let (dialect, sql) = preferred.ok_or("it has no SQL")?;
        let catalog = version.default_catalog.as_ref().filter(|it| !it.is_empty());
        let namespace = version.default_namespace.as_ref().filter(|it| !it.is_empty());
        let query_columns = version.summary[QUERY_COLUMNS].as_str();
        let source_columns = version.summary[SOURCE_COLUMNS].as_str().unwrap_or_default();
        let source_fields = version.summary[SOURCE_FIELDS].as_str().unwrap_or_default();
        Ok(ViewDefinition {
            name: name.clone(),
            dialect,
            sql: sql.to_owned(),
            defaults: NameDefaults {
                catalog: Some(catalog.unwrap_or(&name.catalog).clone()),
                schema: namespace.map(|levels| levels.join(".")),
            },
            schema: serde_json::from_str(&schema.to_string())
                .map_err(|error| format!("its schema is not supported ({error})"))?,
            query_columns: query_columns.and_then(|names| serde_json::from_str(names).ok()),
            source_columns: serde_json::from_str(source_columns).unwrap_or_default(),
            source_fields: serde_json::from_str(source_fields).unwrap_or_default(),
            properties: self.properties.clone().unwrap_or_default(),
        })
    }
}

impl Version {
    /// Each dialect in lower case, with its SQL.
    fn texts(&self) -> Vec<(String, &str)> {
        let texts = self.representations.iter().filter(|it| it["type"] == "sql");
        texts
            .filter_map(|it| Some((it["dialect"].as_str()?.to_lowercase(), it["sql"].as_str()?)))
            .collect()
    }
}

impl ViewDefinition {
    /// The `view-version` of a request.
    pub(super) fn version(&self, version_id: i64, schema_id: i32, now_ms: u64) -> Value {
        let namespace = Vec::from_iter(self.defaults.schema.iter().flat_map(|it| it.split('.')));
        let mut version = json!({
            "version-id": version_id,
            "schema-id": schema_id,
            "timestamp-ms": now_ms,
            "summary": {"engine-name": DIALECT, "engine-version": env!("CARGO_PKG_VERSION")},
            "representations": [{"type": "sql", "dialect": self.dialect, "sql": self.sql}],
            "default-namespace": namespace,
        });
        // Each engine has its own name for the view's catalog.
        if self.defaults.catalog.as_ref() != Some(&self.name.catalog) {
            version["default-catalog"] = json!(self.defaults.catalog);
        }
        if let Some(names) = &self.query_columns {
            version["summary"][QUERY_COLUMNS] = json!(names).to_string().into();
        }
        version["summary"][SOURCE_COLUMNS] = json!(self.source_columns).to_string().into();
        version["summary"][SOURCE_FIELDS] = json!(self.source_fields).to_string().into();
        version
    }
}

/// Whether `/v1/config` lists endpoints for views. SeaweedFS has them without saying so, so they are tried regardless.
pub(super) fn announces_views(routes: &Routes) -> bool {
    routes.views(&Namespace::default(), "").is_some()
}

/// One page of a namespace's views.
pub(super) fn views_request(routes: &Routes, namespace: &[String], page: &str) -> Question {
    let path = format!("{}/views", namespace_request(routes, namespace).path);
    Question { path, ..routes.tables(&Namespace(namespace.to_vec()), page) }
}

pub(super) fn view_request(routes: &Routes, name: &TableName) -> Question {
    let views = without_query(views_request(routes, &name.namespace, ""));
    let table = routes.table(&name.in_catalog(), None);
    let encoded_name = table.path.rsplit('/').next().unwrap_or_default();
    Question { path: format!("{}/{encoded_name}", views.path), ..views }
}
