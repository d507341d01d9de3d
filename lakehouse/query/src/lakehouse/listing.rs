//! Lists a catalog's namespaces, tables and views for one caller, page by page.
//! Listings are not cached, so a new table appears at once.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt};
use nilas_iceberg::catalog::{CatalogError, Namespace, PAGES_MAX, Question};
use serde::Deserialize;
use serde_json::Value;

use super::catalog::Catalog;
use super::change::namespace_request;
use super::grant::{is_confined, is_unrestricted, may_use_namespace};
use super::view::{announces_views, views_request};
use super::{Freshness, Lakehouse, TableName};
use crate::caller::Caller;
use crate::error::{ErrorKind, Result};

/// Namespaces of one catalog, and tables of one namespace.
const NAMES_MAX: usize = 100_000;
const REQUESTS_IN_FLIGHT_MAX: usize = 8;

/// What a name in a namespace stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RelationKind {
    /// An Iceberg table.
    Table,
    /// An Iceberg view, in any dialect.
    View,
}

/// One page. The specification requires none of its members.
#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Page {
    namespaces: Option<Vec<Vec<String>>>,
    identifiers: Option<Vec<Identifier>>,
    next_page_token: Option<String>,
}

#[derive(Deserialize)]
struct Identifier {
    name: String,
}

#[derive(Default)]
struct Names {
    namespaces: BTreeSet<Vec<String>>,
    tables: BTreeSet<String>,
}

impl Lakehouse {
    /// The namespaces of a catalog at every depth that the caller may see, sorted.
    pub(crate) async fn namespaces(
        &self,
        caller: &Caller,
        catalog: &str,
    ) -> Result<Vec<Vec<String>>> {
        self.namespaces_where(caller, catalog, |_| Ok(true)).await
    }

    /// Those that are also `wanted`. A key for only some locations sees those in which it may load a table or view.
    pub(crate) async fn namespaces_where(
        &self,
        caller: &Caller,
        catalog: &str,
        wanted: impl Fn(&[String]) -> Result<bool>,
    ) -> Result<Vec<Vec<String>>> {
        let mut visible = Vec::new();
        for namespace in all_namespaces(self.catalogs.open(caller, catalog).await?).await? {
            if wanted(&namespace)? && self.shows(caller, catalog, &namespace).await? {
                visible.push(namespace);
            }
        }
        Ok(visible)
    }

    /// The properties of a namespace, as a JSON object. One that the caller does not see is `NotFound`.
    pub(crate) async fn namespace_properties(
        &self,
        caller: &Caller,
        catalog: &str,
        namespace: &[String],
    ) -> Result<Value> {
        let (session, name) = (self.catalogs.open(caller, catalog).await?, namespace.join("."));
        let request = namespace_request(&session.routes().await?, namespace);
        let action = format!("load the namespace {name}");
        match unless_hidden(session.get(&request, &action).await)? {
            Some(response) if self.shows(caller, catalog, namespace).await? => {
                let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
                Ok(body["properties"].clone())
            }
            _ => Err(ErrorKind::NotFound.error(format!("the namespace {name} does not exist"))),
        }
    }

    async fn shows(&self, caller: &Caller, catalog: &str, namespace: &[String]) -> Result<bool> {
        if !is_confined(caller) {
            return Ok(true);
        }
        let tables = unless_hidden(self.tables(caller, catalog, namespace).await)?;
        if tables.is_some_and(|tables| !tables.is_empty()) {
            return Ok(true);
        }
        let views = unless_hidden(self.views(caller, catalog, namespace).await)?;
        Ok(views.is_some_and(|views| !views.is_empty()))
    }

    /// The tables of a namespace that the caller may load, sorted.
    pub(crate) async fn tables(
        &self,
        caller: &Caller,
        catalog: &str,
        namespace: &[String],
    ) -> Result<Vec<TableName>> {
        self.tables_in(caller, catalog, namespace, &|_| true).await
    }

    /// The same for views. A catalog that does not support views has none.
    pub(crate) async fn views(
        &self,
        caller: &Caller,
        catalog: &str,
        namespace: &[String],
    ) -> Result<Vec<TableName>> {
        self.views_in(caller, catalog, namespace, &|_| true).await
    }

    /// The wanted tables and views of the wanted namespaces that the caller may load. No others are loaded.
    pub(crate) async fn relations_where(
        &self,
        caller: &Caller,
        catalog: &str,
        is_namespace_wanted: &(dyn Fn(&[String], RelationKind) -> bool + Sync),
        is_wanted: &(dyn Fn(&TableName) -> bool + Sync),
    ) -> Result<Vec<(TableName, RelationKind)>> {
        let mut found = Vec::new();
        for namespace in all_namespaces(self.catalogs.open(caller, catalog).await?).await? {
            for kind in [RelationKind::Table, RelationKind::View] {
                let listed = match kind {
                    _ if !is_namespace_wanted(&namespace, kind) => continue,
                    RelationKind::Table => {
                        self.tables_in(caller, catalog, &namespace, is_wanted).await
                    }
                    RelationKind::View => {
                        self.views_in(caller, catalog, &namespace, is_wanted).await
                    }
                };
                found.extend(unless_hidden(listed)?.into_iter().flatten().map(|name| (name, kind)));
            }
        }
        Ok(found)
    }

    async fn views_in(
        &self,
        caller: &Caller,
        catalog: &str,
        namespace: &[String],
        is_wanted: &(dyn Fn(&TableName) -> bool + Sync),
    ) -> Result<Vec<TableName>> {
        let session = self.catalogs.open(caller, catalog).await?;
        let (routes, within) = (session.routes().await?, Namespace(namespace.to_vec()));
        let page = |token: &str| views_request(&routes, namespace, token);
        let listed = match list(&session, &format!("list the views of {within}"), page).await {
            Err(error) if error.kind == ErrorKind::Unsupported || !announces_views(&routes) => {
                return Ok(Vec::new());
            }
            listed => listed?,
        };
        let name =
            |table| TableName { catalog: catalog.into(), namespace: namespace.into(), table };
        let names: Vec<TableName> = listed.tables.into_iter().map(name).filter(is_wanted).collect();
        if !is_confined(caller) {
            return Ok(names);
        }
        let if_visible = |name: TableName| async move {
            unless_unreadable(self.view(caller, &name).await).map(|view| view.map(|_| name))
        };
        let checks: Vec<_> = names.into_iter().map(if_visible).collect();
        let checked = futures::stream::iter(checks).buffered(REQUESTS_IN_FLIGHT_MAX);
        Ok(checked.try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
    }

    async fn tables_in(
        &self,
        caller: &Caller,
        catalog: &str,
        namespace: &[String],
        is_wanted: &(dyn Fn(&TableName) -> bool + Sync),
    ) -> Result<Vec<TableName>> {
        let session = self.catalogs.open(caller, catalog).await?;
        let (routes, within) = (session.routes().await?, Namespace(namespace.to_vec()));
        let action = format!("list the tables of {within}");
        let listed = list(&session, &action, |token| routes.tables(&within, token)).await?;
        let name =
            |table| TableName { catalog: catalog.into(), namespace: namespace.into(), table };
        let names: Vec<TableName> = listed.tables.into_iter().map(name).filter(is_wanted).collect();
        if is_unrestricted(caller) && may_use_namespace(caller, namespace) {
            return Ok(names);
        }
        let checks: Vec<_> = names.into_iter().map(|name| self.if_visible(caller, name)).collect();
        let checked = futures::stream::iter(checks).buffered(REQUESTS_IN_FLIGHT_MAX);
        Ok(checked.try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
    }

    /// If a table fails to load, its location is unknown, so a key for only some locations does not see it. A token
    /// does, since the catalog has listed the table to that token.
    async fn if_visible(&self, caller: &Caller, name: TableName) -> Result<Option<TableName>> {
        let entry = self.entry(caller, &name, Freshness::Cached).await;
        let checked =
            entry.and_then(|entry| self.authoriser.check_location(caller, &name, &entry.location));
        let is_visible = match unless_unreadable(unless_hidden(checked))? {
            Some(loaded) => loaded.is_some(),
            None => !is_confined(caller),
        };
        Ok(is_visible.then_some(name))
    }
}

/// A listing continues without a table that cannot be loaded, unless the caller's credentials have been refused.
pub(crate) fn unless_unreadable<T>(loaded: Result<T>) -> Result<Option<T>> {
    match loaded {
        Err(error) if matches!(error.kind, ErrorKind::Unauthenticated | ErrorKind::Cancelled) => {
            Err(error)
        }
        other => Ok(other.ok()),
    }
}

/// A listing leaves out what the caller may not see, and what was dropped while it ran.
pub(crate) fn unless_hidden<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind, ErrorKind::Forbidden | ErrorKind::NotFound) => Ok(None),
        other => other.map(Some),
    }
}

async fn all_namespaces(catalog: Catalog) -> Result<BTreeSet<Vec<String>>> {
    let (mut found, mut parents) = (BTreeSet::new(), vec![Vec::new()]);
    while !parents.is_empty() {
        let mut listings = futures::stream::iter(std::mem::take(&mut parents))
            .map(|parent| children(catalog.clone(), parent))
            .buffer_unordered(REQUESTS_IN_FLIGHT_MAX);
        while let Some(children) = listings.try_next().await? {
            parents.extend(children.into_iter().filter(|child| found.insert(child.clone())));
            check_count(found.len())?;
        }
    }
    Ok(found)
}

async fn children(catalog: Catalog, parent: Vec<String>) -> Result<Vec<Vec<String>>> {
    let (routes, parent) = (catalog.routes().await?, Namespace(parent));
    let listed = list(&catalog, "list namespaces", |token| routes.namespaces(&parent, token)).await;
    let is_final = |kind| matches!(kind, ErrorKind::Unavailable | ErrorKind::LimitExceeded);
    let namespaces = match listed {
        Ok(listed) => listed.namespaces,
        // The catalog has no nested namespaces, or none that this caller may list.
        Err(error) if !parent.0.is_empty() && !is_final(error.kind) => BTreeSet::new(),
        Err(error) => return Err(error),
    };
    // A catalog that ignores `parent` returns the outermost namespaces again.
    let is_child = |it: &Vec<String>| it.len() > parent.0.len() && it.starts_with(&parent.0);
    Ok(namespaces.into_iter().filter(is_child).collect())
}

async fn list(
    catalog: &Catalog,
    action: &str,
    request: impl Fn(&str) -> Question,
) -> Result<Names> {
    let unusable = |cause: &str| {
        catalog.error(action, CatalogError::Unusable { cause: cause.to_owned() }.into())
    };
    let (mut names, mut token) = (Names::default(), String::new());
    for _ in 0..PAGES_MAX {
        let response = catalog.get(&request(&token), action).await?;
        let page = match (response.status, response.body.trim_ascii()) {
            (204, _) | (200, b"" | b"null") => Some(Page::default()),
            (200, body) => serde_json::from_slice(body).ok(),
            _ => None,
        };
        let page = page.ok_or_else(|| unusable("it is not a listing"))?;
        names.namespaces.extend(page.namespaces.into_iter().flatten());
        names.tables.extend(page.identifiers.into_iter().flatten().map(|it| it.name));
        check_count(names.namespaces.len() + names.tables.len())?;
        match page.next_page_token.filter(|next| !next.is_empty()) {
            None => return Ok(names),
            Some(next) if next == token => break,
            Some(next) => token = next,
        }
    }
    Err(unusable("the listing does not end"))
}

fn check_count(names: usize) -> Result<()> {
    if names > NAMES_MAX {
        let message = format!("a listing may have at most {NAMES_MAX} names");
        return Err(ErrorKind::LimitExceeded.error(message));
    }
    Ok(())
}
