//! Creates tables, at once or in two steps. A staged table has a location and field IDs, so its files can be
//! written, but nobody sees it until it is published. So no failure has to be undone by dropping a table, which
//! could lose another writer's commit.

use std::sync::Arc;

use bytes::Bytes;
use iceberg::spec::{PartitionSpec, Schema, SortOrder, TableMetadata};
use iceberg::{TableCreation, TableRequirement, TableUpdate};
use nilas_catalog_client::Trouble;
use nilas_iceberg::catalog::{Answer, LoadedTable, Question, TableAnswer};
use serde_json::{Value, json};

use super::catalog::{Catalog, REPEATS_MAX, patiently};
use super::change::{encode, namespace_request, succeeded, without_query};
use super::grant::{check_mode, is_confined};
use super::{Access, CommitOutcome, Freshness, Lakehouse, Table, TableName};
use crate::caller::Caller;
use crate::error::{ErrorKind, QueryError, Result};

/// In a commit, the ID of the schema, partition spec or sort order that the same commit adds.
pub(crate) const LAST_ADDED: i32 = -1;
/// The table property that marks a table as the result of one request to create it.
const CREATION_ID: &str = "nilas.creation-id";
/// How catalogs refuse `stage-create`. If a 400 has another cause, the request without it gets the same.
const STAGING_REFUSALS: [u16; 3] = [400, 406, 501];
/// How much of a table's name goes into the name of its folder.
const FOLDER_NAME_CHARS_MAX: usize = 64;

impl Lakehouse {
    /// Creates an empty table. One that exists is a `Conflict`, and a missing namespace is `NotFound`.
    pub(crate) async fn create_table(
        &self,
        caller: &Caller,
        name: &TableName,
        creation: &TableCreation,
    ) -> Result<()> {
        // The catalog chooses the location, which has to be compared with the key's scope first.
        if is_confined(caller)
            && let Some(staged) = self.stage_table(caller, name, creation).await?
        {
            return self.publish_table(caller, &staged).await.map(drop);
        }
        let mut request = Request::new(self, caller, name).await?;
        let body = Some(request.body(creation, false));
        let mut sent = self.change(&request.catalog, name, request.route.clone(), body).await?;
        if sent.as_ref().is_ok_and(may_need_location) {
            request.location = request.location_in_namespace().await?;
            if request.location.is_none() {
                return request.new_table(sent).map(drop).map_err(|mut error| {
                    error.message += "; set the namespace's property `location` in the catalog";
                    error
                });
            }
            let body = Some(request.body(creation, false));
            sent = self.change(&request.catalog, name, request.route.clone(), body).await?;
        }
        request.new_table(sent).map(drop)
    }

    /// Stages a table, with the errors of [`Self::create_table`]. Returns none if the catalog cannot, and the caller
    /// may create the table at once instead.
    pub(crate) async fn stage_table(
        &self,
        caller: &Caller,
        name: &TableName,
        creation: &TableCreation,
    ) -> Result<Option<Arc<Table>>> {
        let request = Request::new(self, caller, name).await?;
        let route = Question { lends_credentials: true, ..request.route.clone() };
        let sent =
            patiently(|| request.catalog.session.post(&route, request.body(creation, true))).await;
        let is_refused = sent.as_ref().is_ok_and(|it| STAGING_REFUSALS.contains(&it.status));
        let staged = match request.new_table(sent) {
            Err(error) if is_refused && is_confined(caller) => {
                return Err(ErrorKind::InvalidInput.error(format!(
                    "{error}; if the catalog does not support stage-create, use an access key \
                     without `buckets` and `prefixes`"
                )));
            }
            Err(_) if is_refused => return Ok(None),
            staged => staged?,
        };
        let entry = self.tables.uncached(name, staged, &self.files).await?;
        Ok(Some(Arc::new(self.open(caller, name, &entry)?)))
    }

    /// Creates a staged table without rows, and loads it. A table that got its name meanwhile is a `Conflict`.
    ///
    /// SeaweedFS applies this commit to whichever table was staged last under the name, and the schema and the
    /// partition spec may then get other IDs. A snapshot in the same commit would refer to the wrong ones.
    pub(crate) async fn publish_table(
        &self,
        caller: &Caller,
        staged: &Table,
    ) -> Result<Arc<Table>> {
        let (name, updates) = (&staged.name, definition(&staged.metadata));
        let send =
            || self.commit(caller, staged, vec![TableRequirement::NotExist], updates.clone());
        let mut outcome = send().await?;
        // The requirement makes a repeat harmless.
        for _ in 0..REPEATS_MAX {
            if matches!(&outcome, CommitOutcome::Failed(it) if it.may_repeat && !it.may_arrive_later)
            {
                outcome = send().await?;
            }
        }
        match (self.load(caller, name, Access::Admin, Freshness::Revalidate).await, outcome) {
            (Ok(table), _) if table.metadata.uuid() == staged.metadata.uuid() => Ok(table),
            (_, CommitOutcome::Failed(failure)) if !failure.may_arrive_later => Err(failure.error),
            (Ok(_), _) => Err(exists(name)),
            (Err(_), CommitOutcome::Failed(failure)) => Err(ErrorKind::Unavailable.error(format!(
                "it is unknown whether the table {name} was created, without rows: {}",
                failure.error
            ))),
            (Err(error), _) => Err(error),
        }
    }
}

/// One request to create or stage a table.
struct Request<'a> {
    catalog: Catalog,
    route: Question,
    name: &'a TableName,
    id: String,
    /// Only for a catalog that does not choose one.
    location: Option<String>,
}

impl<'a> Request<'a> {
    async fn new(lakehouse: &Lakehouse, caller: &Caller, name: &'a TableName) -> Result<Self> {
        check_mode(caller, Access::Admin)?;
        let catalog = lakehouse.catalogs.open(caller, &name.catalog).await?;
        let route = without_query(catalog.routes().await?.tables(&name.in_catalog().namespace, ""));
        let id = nilas_base::random_bytes::<16>().map(hex::encode).map_err(|error| {
            ErrorKind::Internal.error(format!("the system provides no random numbers: {error}"))
        })?;
        Ok(Self { catalog, route, name, id, location: None })
    }

    /// A folder below the namespace's location. It is new, because a renamed or dropped table keeps its files.
    async fn location_in_namespace(&self) -> Result<Option<String>> {
        let request = namespace_request(&self.catalog.routes().await?, &self.name.namespace);
        let action = format!("load the namespace of {}", self.name);
        let response = self.catalog.get(&request, &action).await?;
        let namespace: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let parent = namespace["properties"]["location"].as_str().filter(|it| !it.is_empty());
        let plain = |it: char| if it.is_ascii_alphanumeric() { it } else { '_' };
        let name: String = self.name.table.chars().take(FOLDER_NAME_CHARS_MAX).map(plain).collect();
        Ok(parent.map(|parent| format!("{}/{name}-{}", parent.trim_end_matches('/'), self.id)))
    }

    fn body(&self, creation: &TableCreation, is_staged: bool) -> Bytes {
        let mut properties = creation.properties.clone();
        properties.insert(CREATION_ID.to_owned(), self.id.clone());
        let mut body = json!({
            "name": self.name.table,
            "schema": creation.schema,
            "partition-spec": creation.partition_spec,
            "properties": properties,
            "stage-create": is_staged,
        });
        if let Some(location) = &self.location {
            body["location"] = json!(location);
        }
        encode(&body)
    }

    /// SeaweedFS responds with 200 and the existing table, which must not be filled as a new one.
    fn new_table(&self, sent: Result<Answer, Trouble>) -> Result<LoadedTable> {
        let action = format!("create the table {}", self.name);
        let response = succeeded(&self.catalog, &action, sent)?;
        let table = TableAnswer::read(&response, false)
            .map_err(|error| self.catalog.error(&action, error.into()))?;
        let is_own = |table: &LoadedTable| {
            let metadata: Value = serde_json::from_slice(&table.metadata).unwrap_or_default();
            metadata["properties"][CREATION_ID] == self.id.as_str()
        };
        match table {
            TableAnswer::Loaded(table) if is_own(&table) => Ok(*table),
            _ => Err(exists(self.name)),
        }
    }
}

/// Glue refuses a table without a location, in changing words. Other catalogs refuse one with a location.
fn may_need_location(response: &Answer) -> bool {
    response.status == 400
        && String::from_utf8_lossy(&response.body).to_ascii_lowercase().contains("location")
}

/// The updates that build a table from nothing.
fn definition(metadata: &TableMetadata) -> Vec<TableUpdate> {
    let spec = PartitionSpec::clone(metadata.default_partition_spec()).into_unbound();
    vec![
        TableUpdate::AssignUuid { uuid: metadata.uuid() },
        TableUpdate::UpgradeFormatVersion { format_version: metadata.format_version() },
        TableUpdate::AddSchema { schema: Schema::clone(metadata.current_schema()) },
        TableUpdate::SetCurrentSchema { schema_id: LAST_ADDED },
        TableUpdate::AddSpec { spec },
        TableUpdate::SetDefaultSpec { spec_id: LAST_ADDED },
        TableUpdate::AddSortOrder { sort_order: SortOrder::clone(metadata.default_sort_order()) },
        TableUpdate::SetDefaultSortOrder { sort_order_id: LAST_ADDED.into() },
        TableUpdate::SetLocation { location: metadata.location().to_owned() },
        TableUpdate::SetProperties { updates: metadata.properties().clone() },
    ]
}

fn exists(name: &TableName) -> QueryError {
    ErrorKind::Conflict.error(format!("the table {name} already exists"))
}
