//! Creates, replaces, renames and drops views. An access key needs the mode `admin`, and must cover the view.
//! Its requests carry the catalog's configured identity, so both are checked here.

use nilas_iceberg::catalog::Question;
use serde_json::{Value, json};

use super::catalog::{Catalog, patiently};
use super::change::{catalog_request, encode, identifier, succeeded, without_query};
use super::grant::{check_mode, is_confined};
use super::view::{announces_views, view_request, views_request};
use super::{Access, DIALECT, Freshness, LAST_ADDED, Lakehouse, TableName, ViewDefinition};
use crate::caller::Caller;
use crate::error::{ErrorKind, Result};

const DROP_DIALECT_ALLOWED: &str = "replace.drop-dialect.allowed";
/// How often others may create or drop a view while it is being replaced.
const ATTEMPTS_MAX: usize = 4;

impl Lakehouse {
    /// Creates a view. A name that is taken is a `Conflict`, and a missing namespace is `NotFound`.
    pub(crate) async fn create_view(
        &self,
        caller: &Caller,
        view: &ViewDefinition,
        now_ms: u64,
    ) -> Result<()> {
        check_mode(caller, Access::Admin)?;
        let catalog = self.catalogs.open(caller, &view.name.catalog).await?;
        let routes = catalog.routes().await?;
        let request = without_query(views_request(&routes, &view.name.namespace, ""));
        self.check_view_name(caller, &view.name).await?;
        let body = json!({
            "name": view.name.table,
            "schema": view.schema,
            "view-version": view.version(1, view.schema.schema_id(), now_ms),
            "properties": view.properties,
        });
        let action = format!("create the view {}", view.name);
        post(&catalog, &request, &body, &action).await.map_err(|mut error| {
            if error.kind != ErrorKind::Conflict && !announces_views(&routes) {
                error.message +=
                    "; the catalog lists no endpoints for views, and may not have them";
            }
            error
        })
    }

    /// Gives a view a new version in one commit, or creates it.
    pub(crate) async fn replace_view(
        &self,
        caller: &Caller,
        view: &ViewDefinition,
        now_ms: u64,
    ) -> Result<()> {
        check_mode(caller, Access::Admin)?;
        for _ in 1..ATTEMPTS_MAX {
            match self.attempt_replacement(caller, view, now_ms).await {
                Err(error) if matches!(error.kind, ErrorKind::Conflict | ErrorKind::NotFound) => {}
                outcome => return outcome,
            }
        }
        self.attempt_replacement(caller, view, now_ms).await
    }

    async fn attempt_replacement(
        &self,
        caller: &Caller,
        view: &ViewDefinition,
        now_ms: u64,
    ) -> Result<()> {
        let name = &view.name;
        let old = match self.view(caller, name).await {
            Err(error) if error.kind == ErrorKind::NotFound => {
                return self.create_view(caller, view, now_ms).await;
            }
            old => old?,
        };
        // Some catalogs leave this check to their clients.
        let allowed =
            view.properties.get(DROP_DIALECT_ALLOWED).or(old.properties.get(DROP_DIALECT_ALLOWED));
        if let Some(lost) = old.dialects.iter().find(|it| *it != DIALECT)
            && !allowed.is_some_and(|it| it.eq_ignore_ascii_case("true"))
        {
            return Err(ErrorKind::InvalidInput.error(format!(
                "the view {name} would lose its SQL in the dialect {lost}; choose another name, or \
                 add WITH ('{DROP_DIALECT_ALLOWED}' = true)"
            )));
        }
        let version = view.version(old.last_version_id.saturating_add(1), LAST_ADDED, now_ms);
        let body = json!({
            "identifier": identifier(name),
            "requirements": [{"type": "assert-view-uuid", "uuid": old.uuid}],
            "updates": [
                {"action": "set-properties", "updates": view.properties},
                {"action": "add-schema", "schema": view.schema},
                {"action": "add-view-version", "view-version": version},
                {"action": "set-current-view-version", "view-version-id": LAST_ADDED},
            ],
        });
        let catalog = self.catalogs.open(caller, &name.catalog).await?;
        let request = view_request(&catalog.routes().await?, name);
        post(&catalog, &request, &body, &format!("replace the view {name}")).await
    }

    /// Renames a view within its catalog. The names in its query keep their meaning.
    pub(crate) async fn rename_view(
        &self,
        caller: &Caller,
        from: &TableName,
        to: &TableName,
    ) -> Result<()> {
        check_mode(caller, Access::Admin)?;
        if from.catalog != to.catalog {
            return Err(ErrorKind::InvalidInput
                .error("a view cannot move to another catalog; create it there"));
        }
        self.view(caller, from).await?;
        self.check_view_name(caller, to).await?;
        let catalog = self.catalogs.open(caller, &from.catalog).await?;
        let request = catalog_request(&catalog, "views/rename").await?;
        let body = json!({"source": identifier(from), "destination": identifier(to)});
        post(&catalog, &request, &body, &format!("rename the view {from} to {to}")).await
    }

    /// Drops a view in any dialect. One that is missing is `NotFound`.
    pub(crate) async fn drop_view(&self, caller: &Caller, name: &TableName) -> Result<()> {
        check_mode(caller, Access::Admin)?;
        // A view whose metadata file is lost does not load, and only a confined key needs its location.
        let has_journal = match self.view(caller, name).await {
            Ok(view) => view.has_journal,
            Err(error) if error.kind == ErrorKind::Unavailable && !is_confined(caller) => false,
            Err(error) => return Err(error),
        };
        let catalog = self.catalogs.open(caller, &name.catalog).await?;
        let mut request = view_request(&catalog.routes().await?, name);
        if has_journal {
            request.query = super::journal::naming(caller);
        }
        let sent = patiently(|| catalog.session.delete(&request)).await;
        succeeded(&catalog, &format!("drop the view {name}"), sent).map(drop)
    }

    /// Checks that the caller may give a view this name. A table of that name would hide the view.
    async fn check_view_name(&self, caller: &Caller, name: &TableName) -> Result<()> {
        // So would one that another engine has dropped, while any caller has it cached.
        self.invalidate(name);
        if self.entry(caller, name, Freshness::Revalidate).await.is_ok() {
            return Err(ErrorKind::Conflict.error(format!("the table {name} already exists")));
        }
        // A catalog may respond with 200 and the existing view, as SeaweedFS does for tables.
        if self.view(caller, name).await.is_ok() {
            return Err(ErrorKind::Conflict.error(format!("the view {name} already exists")));
        }
        if is_confined(caller) {
            self.check_may_create(caller, name).await?;
        }
        Ok(())
    }
}

async fn post(catalog: &Catalog, request: &Question, body: &Value, action: &str) -> Result<()> {
    let sent = patiently(|| catalog.session.post(request, encode(body))).await;
    succeeded(catalog, action, sent).map(drop).map_err(|mut error| {
        if error.kind == ErrorKind::Unavailable {
            error.message += "; the change may have been applied, so check with SHOW CREATE VIEW";
        }
        error
    })
}
