//! Requests that change a catalog: commits, dropping tables, and creating and dropping namespaces.
//! Each is sent once, unless the catalog responds with `Retry-After`; a commit is then repeated by its caller.
//! A change of a table invalidates it for all callers, whatever its outcome.

use std::sync::Arc;

use bytes::Bytes;
use iceberg::{TableRequirement, TableUpdate};
use nilas_catalog_client::Trouble;
use nilas_iceberg::catalog::{Answer, CatalogError, Namespace, Question, Routes};
use serde_json::{Value, json};

use super::cache::detached;
use super::catalog::{Catalog, RETRY_AFTER_MAX, patiently, requested_wait};
use super::grant::{check_mode, is_confined};
use super::journal::naming;
use super::{Access, Freshness, Lakehouse, Table, TableName};
use crate::caller::Caller;
use crate::error::{ErrorKind, QueryError, Result};

/// What to do with a namespace.
#[derive(Clone, Copy)]
pub(crate) enum NamespaceChange<'a> {
    /// Creates it with these properties. One that exists is a `Conflict`.
    Create(&'a [(&'a str, String)]),
    /// Drops it, if it is empty. One that is missing is `NotFound`.
    Drop,
}

/// The catalog's response to a commit. A gateway that repeats requests can turn the response to a commit that was
/// applied into any error, so only the table's history shows that it was not.
#[derive(Debug)]
pub(crate) enum CommitOutcome {
    /// It was applied.
    Committed,
    /// The catalog responded with 409.
    Conflict,
    /// It responded with another error, or not at all.
    Failed(CommitFailure),
}

/// A commit that ended in an error other than a conflict.
#[derive(Debug)]
pub(crate) struct CommitFailure {
    /// What to tell the caller.
    pub error: QueryError,
    /// Whether it may still be applied after the table has been seen without it.
    pub may_arrive_later: bool,
    /// Whether sending it again may help. Any time that the catalog asked to wait has then passed.
    pub may_repeat: bool,
}

impl CommitOutcome {
    /// The outcome of a commit that [`Lakehouse::commit`] could not send.
    pub(crate) fn unsent(error: QueryError) -> Self {
        let may_repeat = error.kind == ErrorKind::Unavailable;
        Self::Failed(CommitFailure { error, may_arrive_later: false, may_repeat })
    }
}

impl Lakehouse {
    /// Creates or drops a namespace.
    pub(crate) async fn change_namespace(
        &self,
        caller: &Caller,
        catalog: &str,
        namespace: &[String],
        change: NamespaceChange<'_>,
    ) -> Result<()> {
        check_mode(caller, Access::Admin)?;
        let catalog = self.catalogs.open(caller, catalog).await?;
        let routes = catalog.routes().await?;
        let (verb, sent) = match change {
            NamespaceChange::Create(properties) => {
                let properties = Value::from_iter(properties.iter().cloned());
                let request = without_query(routes.namespaces(&Namespace::default(), ""));
                let body = encode(&json!({"namespace": namespace, "properties": properties}));
                ("create", patiently(|| catalog.session.post(&request, body.clone())).await)
            }
            NamespaceChange::Drop => {
                let request = namespace_request(&routes, namespace);
                ("drop", patiently(|| catalog.session.delete(&request)).await)
            }
        };
        let action = format!("{verb} the namespace {}", namespace.join("."));
        succeeded(&catalog, &action, sent).map(drop)
    }

    /// Removes a table from its catalog, and asks that its files are kept. One that is missing is `NotFound`.
    pub(crate) async fn drop_table(&self, caller: &Caller, name: &TableName) -> Result<()> {
        check_mode(caller, Access::Admin)?;
        let entry = self.entry(caller, name, Freshness::Revalidate).await;
        let is_built_in = entry.as_ref().is_ok_and(|entry| entry.tables_endpoint.is_some());
        match entry {
            Ok(entry) => self.authoriser.check_location(caller, name, &entry.location)?,
            // A table whose metadata file is lost does not load, and only a confined key needs its location.
            Err(error) if error.kind == ErrorKind::Unavailable && !is_confined(caller) => {}
            Err(error) => return Err(error),
        }
        let catalog = self.catalogs.open(caller, &name.catalog).await?;
        let mut request = table_request(&catalog, name).await?;
        // This is the specification's default, but Lakekeeper purges unless it is told not to.
        request.query = "purgeRequested=false".to_owned();
        if is_built_in {
            // The table is not moving to another catalog, so maintenance may delete its files when they are due.
            request.query += &format!("&purgeLater=true&{}", naming(caller));
        }
        let sent = self.change(&catalog, name, request, None).await?;
        succeeded(&catalog, &format!("drop the table {name}"), sent).map(drop)
    }

    /// Has the catalog drop a table and delete its files. The caller has loaded the table for a change.
    pub(crate) async fn drop_and_purge_table(
        &self,
        caller: &Caller,
        name: &TableName,
    ) -> Result<()> {
        check_mode(caller, Access::Admin)?;
        let catalog = self.catalogs.open(caller, &name.catalog).await?;
        let mut request = table_request(&catalog, name).await?;
        request.query = format!("purgeRequested=true&{}", naming(caller));
        let sent = self.change(&catalog, name, request, None).await?;
        succeeded(&catalog, &format!("purge the table {name}"), sent).map(drop)
    }

    /// Sends a commit, which also asserts the UUID of an existing table. After an error it has not been sent.
    pub(crate) async fn commit(
        &self,
        caller: &Caller,
        table: &Table,
        mut requirements: Vec<TableRequirement>,
        updates: Vec<TableUpdate>,
    ) -> Result<CommitOutcome> {
        self.check_writable(caller, table)?;
        let name = &table.name;
        let catalog = self.catalogs.open(caller, &name.catalog).await?;
        let mut request = table_request(&catalog, name).await?;
        let is_expiry = updates.iter().any(|it| matches!(it, TableUpdate::RemoveSnapshots { .. }));
        if is_expiry && table.is_in_built_in_catalog() {
            request.query = naming(caller);
        }
        if !requirements.contains(&TableRequirement::NotExist) {
            requirements.push(TableRequirement::UuidMatch { uuid: table.metadata.uuid() });
        }
        let body = encode(&json!({
            "identifier": identifier(name),
            "requirements": requirements,
            "updates": updates,
        }));
        let (session, token) = (Arc::clone(&catalog.session), table.token.clone());
        let post = async move { session.post_for_table(&request, body, token.as_ref()).await };
        let sent = self.invalidating(&catalog, vec![name.clone()], post).await;
        Ok(commit_outcome(&catalog, &format!("commit to the table {name}"), sent).await)
    }

    /// Sends a POST, or without a body a DELETE.
    pub(super) async fn change(
        &self,
        catalog: &Catalog,
        name: &TableName,
        request: Question,
        body: Option<Bytes>,
    ) -> Result<Result<Answer, Trouble>> {
        // The wait stays outside the detached task, so that a cancelled query sends nothing more.
        let send = || {
            let (session, request, body) = (catalog.session.clone(), request.clone(), body.clone());
            self.invalidating(catalog, vec![name.clone()], async move {
                match body {
                    Some(body) => session.post(&request, body).await,
                    None => session.delete(&request).await,
                }
            })
        };
        Ok(patiently(send).await)
    }

    /// Sends one POST that changes several tables, to a `route` after the catalog's prefix. After an error it has not
    /// been sent.
    pub(super) async fn change_tables(
        &self,
        catalog: &Catalog,
        names: Vec<TableName>,
        route: &str,
        body: Bytes,
    ) -> Result<Result<Answer, Trouble>> {
        let request = catalog_request(catalog, route).await?;
        let session = Arc::clone(&catalog.session);
        let post = async move { session.post(&request, body).await };
        Ok(self.invalidating(catalog, names, post).await)
    }

    /// Runs a request that changes tables. They are invalidated even if the query is cancelled meanwhile.
    async fn invalidating(
        &self,
        catalog: &Catalog,
        names: Vec<TableName>,
        send: impl Future<Output = Result<Answer, Trouble>> + Send + 'static,
    ) -> Result<Answer, Trouble> {
        let session = Arc::clone(&catalog.session);
        let (tables, hints) = (self.tables.clone(), self.hints.clone());
        detached(async move {
            let sent = send.await;
            let is_refused = sent.as_ref().is_ok_and(|it| (400..500).contains(&it.status));
            for name in &names {
                tables.invalidate(name);
                // A change whose outcome is unknown may have succeeded, and a hint only makes the node look.
                if !is_refused {
                    hints.send(session.settings(), &name.in_catalog());
                }
            }
            Ok(sent)
        })
        .await
        .unwrap_or_else(|error| Err(Trouble::Broken { cause: error.message }))
    }
}

/// Interprets the response to a commit, and waits as long as that asks.
pub(super) async fn commit_outcome(
    catalog: &Catalog,
    action: &str,
    sent: Result<Answer, Trouble>,
) -> CommitOutcome {
    let is_refused = match &sent {
        Ok(response) if response.status == 409 => return CommitOutcome::Conflict,
        Ok(response) => (400..500).contains(&response.status) && response.status != 408,
        Err(trouble) => matches!(trouble, Trouble::Unreachable { .. } | Trouble::Proof { .. }),
    };
    let wait = requested_wait(&sent);
    let Err(mut error) = succeeded(catalog, action, sent) else {
        return CommitOutcome::Committed;
    };
    if !is_refused {
        error.kind = ErrorKind::Unavailable;
    }
    let may_repeat = match wait {
        Some(wait) if wait > RETRY_AFTER_MAX => {
            error.message += &format!("; it asks to wait {} s", wait.as_secs());
            false
        }
        Some(wait) => {
            tokio::time::sleep(wait).await;
            true
        }
        None => error.kind == ErrorKind::Unavailable,
    };
    let may_arrive_later = !is_refused;
    CommitOutcome::Failed(CommitFailure { error, may_arrive_later, may_repeat })
}

pub(super) fn namespace_request(routes: &Routes, namespace: &[String]) -> Question {
    let mut request = without_query(routes.tables(&Namespace(namespace.to_vec()), ""));
    request.path.truncate(request.path.len() - "/tables".len());
    request
}

pub(super) async fn table_request(catalog: &Catalog, name: &TableName) -> Result<Question> {
    Ok(without_query(catalog.routes().await?.table(&name.in_catalog(), None)))
}

/// The request for a change of what `load` would get.
pub(super) fn without_query(load: Question) -> Question {
    Question { query: String::new(), lends_credentials: false, ..load }
}

pub(super) fn succeeded(
    catalog: &Catalog,
    action: &str,
    sent: Result<Answer, Trouble>,
) -> Result<Answer> {
    let response = catalog.checked(action, sent)?;
    if (200..300).contains(&response.status) {
        return Ok(response);
    }
    let cause = format!("unexpected status {}", response.status);
    Err(catalog.error(action, CatalogError::Unusable { cause }.into()))
}

pub(super) fn encode(body: &Value) -> Bytes {
    body.to_string().into()
}

/// A request for a route that lies beside `namespaces`, such as `tables/rename`.
pub(super) async fn catalog_request(catalog: &Catalog, route: &str) -> Result<Question> {
    let mut request = without_query(catalog.routes().await?.namespaces(&Namespace::default(), ""));
    request.path.truncate(request.path.len() - "namespaces".len());
    request.path.push_str(route);
    Ok(request)
}

/// How a request's body names a table or a view.
pub(super) fn identifier(name: &TableName) -> Value {
    json!({"namespace": name.namespace, "name": name.table})
}
