//! The endpoints for namespaces, and the listings of what they contain.
//! A page token is the last name of its page, so changes between pages neither repeat nor skip other names.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use axum::Json;
use axum::response::{IntoResponse, Response};
use nilas_iceberg::catalog::{Namespace, Properties, TableName};
use nilas_service::access::Mode;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::watch;

use super::call::{Call, no_content, split_levels};
use crate::access::{check_admin, covers, sees_namespace};
use crate::error::{Kind, Result, bad_request};
use crate::metadata::or_default;
use crate::names::{Identifier, namespace_folder};
use crate::state::{Entry, State, no_namespace};

#[derive(Serialize, Deserialize)]
struct Description {
    namespace: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    properties: Properties,
}

#[derive(Deserialize)]
struct PropertyChanges {
    #[serde(default, deserialize_with = "or_default")]
    removals: BTreeSet<String>,
    #[serde(default, deserialize_with = "or_default")]
    updates: Properties,
}

pub(super) async fn create(call: Call) -> Result<Response> {
    check_admin(&call.key)?;
    let description: Description = call.json()?;
    let response = Json(&description).into_response();
    let (name, properties) = (Namespace(description.namespace), description.properties);
    if !properties.is_empty() {
        check_owner(&call, &name)?;
    }
    let create = move |state: &mut State| state.create_namespace(&name, &properties);
    call.catalog.state.change(create).await?;
    Ok(response)
}

pub(super) async fn load(call: Call) -> Result<Response> {
    let state = call.catalog.state.current().await?;
    let mut properties = visible(&call, &state, &call.target.namespace)?.clone();
    // Trino chooses the locations of its tables itself, and fails without one to start from.
    let folder = call.catalog.storage.root.join(&namespace_folder(&call.target.namespace));
    properties.entry("location".to_owned()).or_insert_with(|| folder.to_string());
    Ok(Json(Description { namespace: call.target.namespace.0, properties }).into_response())
}

pub(super) async fn remove(call: Call) -> Result<Response> {
    check_admin(&call.key)?;
    let name = call.target.namespace;
    call.catalog.state.change(move |state: &mut State| state.drop_namespace(&name)).await?;
    Ok(no_content())
}

pub(super) async fn update_properties(call: Call) -> Result<Response> {
    check_admin(&call.key)?;
    check_owner(&call, &call.target.namespace)?;
    let PropertyChanges { removals, updates } = call.json()?;
    if let Some(both) = removals.iter().find(|name| updates.contains_key(*name)) {
        let message = format!("the property {both:?} cannot be both updated and removed");
        return Err(Kind::Unprocessable.error(message));
    }
    let name = call.target.namespace;
    // The change's last run is the one that is stored.
    let (report, last_report) = watch::channel(json!({}));
    let update = move |state: &mut State| {
        let mut properties = state.namespace(&name)?.clone();
        let (removed, missing): (Vec<_>, Vec<_>) =
            removals.iter().partition(|name| properties.remove(*name).is_some());
        properties.extend(updates.clone());
        let updated = Vec::from_iter(updates.keys());
        report.send_replace(json!({"updated": updated, "removed": removed, "missing": missing}));
        state.set_properties(&name, properties)
    };
    call.catalog.state.change(update).await?;
    Ok(Json(&*last_report.borrow()).into_response())
}

pub(super) async fn list(call: Call) -> Result<Response> {
    let state = call.catalog.state.recent(call.age_max().unwrap_or_default()).await?;
    let mut parent = Namespace::default();
    if let Some(text) = call.parameter("parent").filter(|text| !text.is_empty()) {
        parent = split_levels(&text);
        // PyIceberg encodes this parameter twice.
        if state.namespace(&parent).is_err() {
            parent = split_levels(&percent_decode_str(&text).decode_utf8_lossy());
        }
        visible(&call, &state, &parent)?;
    }
    let children = state.children(&parent).filter(|it| sees_namespace(&call.key, &state, it));
    page(&call, "namespaces", children.map(|it| (it.0[parent.0.len()].as_str(), &it.0)))
}

pub(super) async fn list_tables(call: Call) -> Result<Response> {
    let state = call.catalog.state.recent(call.age_max().unwrap_or_default()).await?;
    list_entries(&call, &state, state.tables_under(&call.target.namespace))
}

pub(super) async fn list_views(call: Call) -> Result<Response> {
    let state = call.catalog.state.recent(call.age_max().unwrap_or_default()).await?;
    list_entries(&call, &state, state.views_under(&call.target.namespace))
}

fn list_entries<'a>(
    call: &Call,
    state: &State,
    entries: impl Iterator<Item = (&'a TableName, &'a Entry)>,
) -> Result<Response> {
    let namespace = &call.target.namespace;
    visible(call, state, namespace)?;
    let entries = entries.take_while(|(name, _)| name.namespace == *namespace);
    let entries = entries.filter(|(_, entry)| covers(&call.key, &entry.location, Mode::ReadOnly));
    page(call, "identifiers", entries.map(|(it, _)| (it.name.as_str(), Identifier::from(it))))
}

/// A namespace's `location` decides where some engines put its tables, and so who can read them.
fn check_owner(call: &Call, name: &Namespace) -> Result<()> {
    let folder = call.catalog.storage.root.join(&namespace_folder(name));
    if !covers(&call.key, &folder, Mode::Admin) {
        return Err(Kind::Forbidden
            .error(format!("setting properties of {name} needs a key that covers {folder}")));
    }
    Ok(())
}

fn visible<'a>(call: &Call, state: &'a State, name: &Namespace) -> Result<&'a Properties> {
    if !sees_namespace(&call.key, state, name) {
        return Err(no_namespace(name));
    }
    state.namespace(name)
}

/// `items` are in the order of their names. A client that does not ask for pages gets them all.
fn page<'a>(
    call: &Call,
    member: &str,
    items: impl Iterator<Item = (&'a str, impl Serialize)>,
) -> Result<Response> {
    let size = call.parameter("pageSize").map_or(Ok(NonZeroUsize::MAX), |text| text.parse());
    let size = size.map_err(|_| bad_request("pageSize must be a positive number"))?.get();
    let after = hex::decode(call.parameter("pageToken").unwrap_or_default());
    let after = after.map_err(|_| bad_request("pageToken must be empty, or from a response"))?;
    let mut items = items.skip_while(|(name, _)| name.as_bytes() <= after.as_slice());
    let (names, page): (Vec<_>, Vec<_>) = items.by_ref().take(size).unzip();
    let mut body = json!({member: page});
    if let Some(last) = names.last().filter(|_| items.next().is_some()) {
        body["next-page-token"] = hex::encode(last).into();
    }
    Ok(Json(body).into_response())
}
