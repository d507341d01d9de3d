//! Requests that change a catalog: commits, and creating and dropping tables and namespaces.
//! Each is sent once. A change of a table invalidates it for all callers, whatever its outcome.

use std::sync::Arc;

use bytes::Bytes;
use iceberg::{TableCreation, TableRequirement, TableUpdate};
use nilas_iceberg::catalog::{Answer, CatalogError, Namespace, Question};
use nilas_tables::catalog::Trouble;
use serde_json::{Value, json};

use super::cache::detached;
use super::catalog::Catalog;
use super::grant::check_mode;
use super::{Access, Freshness, Lakehouse, Table, TableName};
use crate::caller::Caller;
use crate::error::{ErrorKind, QueryError, Result};

/// The table property that marks a table as the result of one request to create it.
const CREATION_ID: &str = "nilas.creation-id";

/// What became of a commit that the catalog did not refuse outright.
#[derive(Debug)]
pub enum CommitOutcome {
    /// It was applied.
    Committed,
    /// The catalog responded with 409. A gateway that repeats requests can cause this for a commit that was applied.
    Conflict,
    /// It may have been applied, or may still be.
    Unknown(QueryError),
}

impl Lakehouse {
    /// Creates a namespace. One that exists is a `Conflict`.
    pub async fn create_namespace(
        &self,
        caller: &Caller,
        catalog: &str,
        namespace: &[String],
    ) -> Result<()> {
        check_mode(caller, Access::Admin)?;
        let catalog = self.catalogs.open(caller, catalog).await?;
        let request = without_query(catalog.routes().await?.namespaces(&Namespace::default(), ""));
        let body = encode(&json!({"namespace": namespace, "properties": {}}));
        let sent = catalog.session.post(&request, body).await;
        succeeded(&catalog, &format!("create the namespace {}", namespace.join(".")), sent)
            .map(drop)
    }

    /// Drops an empty namespace. One that is missing is `NotFound`.
    pub async fn drop_namespace(
        &self,
        caller: &Caller,
        catalog: &str,
        namespace: &[String],
    ) -> Result<()> {
        check_mode(caller, Access::Admin)?;
        let catalog = self.catalogs.open(caller, catalog).await?;
        let tables = catalog.routes().await?.tables(&Namespace(namespace.to_vec()), "");
        let mut request = without_query(tables);
        request.path.truncate(request.path.len() - "/tables".len());
        let sent = catalog.session.delete(&request).await;
        succeeded(&catalog, &format!("drop the namespace {}", namespace.join(".")), sent).map(drop)
    }

    /// Creates a table. One that exists is a `Conflict`, and a missing namespace is `NotFound`.
    pub async fn create_table(
        &self,
        caller: &Caller,
        name: &TableName,
        mut creation: TableCreation,
    ) -> Result<Arc<Table>> {
        check_mode(caller, Access::Admin)?;
        let catalog = self.catalogs.open(caller, &name.catalog).await?;
        let request =
            without_query(catalog.routes().await?.tables(&name.in_catalog().namespace, ""));
        let id = nilas_base::random_bytes::<16>().map(hex::encode).map_err(|error| {
            ErrorKind::Internal.error(format!("the system provides no random numbers: {error}"))
        })?;
        creation.properties.insert(CREATION_ID.to_owned(), id.clone());
        let sent =
            self.change(&catalog, name, request, Some(creation_body(name, creation))).await?;
        let response = succeeded(&catalog, &format!("create the table {name}"), sent)?;
        let created: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        // SeaweedFS responds with 200 and the existing table, which must not be filled or dropped as a new one.
        if created["metadata"]["properties"][CREATION_ID] != id.as_str() {
            return Err(ErrorKind::Conflict.error(format!("the table {name} already exists")));
        }
        // The catalog chooses the location, so only now can it be compared with the caller's scope.
        if let Some(location) = created["metadata"]["location"].as_str()
            && let Err(refusal) = self.authoriser.check_location(caller, name, location)
        {
            self.send_drop(&catalog, name).await?;
            return Err(refusal);
        }
        self.load(caller, name, Access::Admin, Freshness::Revalidate).await
    }

    /// Removes a table from its catalog, without asking for its files to be purged. One that is missing is `NotFound`.
    pub async fn drop_table(&self, caller: &Caller, name: &TableName) -> Result<()> {
        check_mode(caller, Access::Admin)?;
        let entry = self.entry(caller, name, Freshness::Revalidate).await?;
        self.authoriser.check_location(caller, name, &entry.location)?;
        self.send_drop(&self.catalogs.open(caller, &name.catalog).await?, name).await
    }

    /// Sends a commit, which also asserts the table's UUID. After an error it has certainly not been applied.
    pub async fn commit(
        &self,
        caller: &Caller,
        table: &Table,
        mut requirements: Vec<TableRequirement>,
        updates: Vec<TableUpdate>,
    ) -> Result<CommitOutcome> {
        check_mode(caller, Access::Write)?;
        let name = &table.name;
        let catalog = self.catalogs.open(caller, &name.catalog).await?;
        let request = table_request(&catalog, name).await?;
        let same_table = TableRequirement::UuidMatch { uuid: table.metadata.uuid() };
        if !requirements.contains(&same_table) {
            requirements.push(same_table);
        }
        let body = encode(&json!({
            "identifier": {"namespace": name.namespace, "name": name.table},
            "requirements": requirements,
            "updates": updates,
        }));
        let sent = match self.change(&catalog, name, request, Some(body)).await {
            Ok(sent) => sent,
            Err(error) => return Ok(CommitOutcome::Unknown(error)),
        };
        let is_refused = match &sent {
            Ok(response) if response.status == 409 => return Ok(CommitOutcome::Conflict),
            Ok(response) => (400..500).contains(&response.status) && response.status != 408,
            Err(trouble) => matches!(trouble, Trouble::Unreachable { .. } | Trouble::Proof { .. }),
        };
        match succeeded(&catalog, &format!("commit to the table {name}"), sent) {
            Ok(_) => Ok(CommitOutcome::Committed),
            Err(error) if is_refused => Err(error),
            Err(error) => Ok(CommitOutcome::Unknown(ErrorKind::Unavailable.error(error.message))),
        }
    }

    async fn send_drop(&self, catalog: &Catalog, name: &TableName) -> Result<()> {
        let sent = self.change(catalog, name, table_request(catalog, name).await?, None).await?;
        succeeded(catalog, &format!("drop the table {name}"), sent).map(drop)
    }

    /// Sends a POST, or without a body a DELETE. The table is invalidated even if the query is cancelled meanwhile.
    async fn change(
        &self,
        catalog: &Catalog,
        name: &TableName,
        request: Question,
        body: Option<Bytes>,
    ) -> Result<Result<Answer, Trouble>> {
        let (session, name) = (Arc::clone(&catalog.session), name.clone());
        let (tables, hints) = (self.tables.clone(), self.hints.clone());
        detached(async move {
            let sent = match body {
                Some(body) => session.post(&request, body).await,
                None => session.delete(&request).await,
            };
            tables.invalidate(&name);
            // A change whose outcome is unknown may have succeeded, and a hint only makes the node look.
            if !sent.as_ref().is_ok_and(|response| (400..500).contains(&response.status)) {
                hints.send(session.settings(), &name);
            }
            Ok(sent)
        })
        .await
    }
}

async fn table_request(catalog: &Catalog, name: &TableName) -> Result<Question> {
    Ok(without_query(catalog.routes().await?.table(&name.in_catalog(), None)))
}

/// The request for a change of what `load` would get.
fn without_query(load: Question) -> Question {
    Question { query: String::new(), lends_credentials: false, ..load }
}

fn succeeded(catalog: &Catalog, action: &str, sent: Result<Answer, Trouble>) -> Result<Answer> {
    let response = catalog.checked(action, sent)?;
    if (200..300).contains(&response.status) {
        return Ok(response);
    }
    let cause = format!("unexpected status {}", response.status);
    Err(catalog.error(action, CatalogError::Unusable { cause }.into()))
}

fn creation_body(name: &TableName, creation: TableCreation) -> Bytes {
    let mut properties = creation.properties;
    let version = (creation.format_version as u8).to_string();
    properties.entry("format-version".to_owned()).or_insert(version);
    let mut body = json!({
        "name": name.table,
        "location": creation.location,
        "schema": creation.schema,
        "partition-spec": creation.partition_spec,
        "write-order": creation.sort_order,
        "properties": properties,
    });
    if let Value::Object(fields) = &mut body {
        fields.retain(|_, value| !value.is_null());
    }
    encode(&body)
}

fn encode(body: &Value) -> Bytes {
    body.to_string().into()
}
