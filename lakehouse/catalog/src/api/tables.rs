//! The endpoints for tables.
//! A response holds the metadata file's own bytes, beside the credentials for this caller.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use nilas_iceberg::catalog::{Properties, TableName};
use nilas_iceberg::maintenance::{FOLDERS_CONFIG, REGISTERED_CONFIG};
use nilas_service::access::Mode;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::call::{Call, no_content};
use crate::access::{check_admin, check_table};
use crate::error::{Result, bad_request};
use crate::metadata::{Changes, Creation};
use crate::names::{Identifier, SEPARATOR};
use crate::other_users::OtherUser;
use crate::state::{DropStatus, Entry};
use crate::tables::Table;

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Registration {
    pub(super) name: String,
    pub(super) metadata_location: String,
    overwrite: Option<bool>,
}

#[derive(Deserialize)]
pub(super) struct Rename {
    pub(super) source: Identifier,
    pub(super) destination: Identifier,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Transaction {
    table_changes: Vec<Changes>,
}

/// The table that the path names, if the caller may see it.
pub(super) async fn entry(call: &Call) -> Result<Arc<Entry>> {
    let name = call.target.table();
    let entry = Arc::clone(call.catalog.state.current().await?.table(&name)?);
    check_table(&call.key, &name, &entry, Mode::ReadOnly)?;
    Ok(entry)
}

pub(super) async fn load(call: Call) -> Result<Response> {
    let name = call.target.table();
    // An older state only ever confirms what the caller has. It could otherwise undo what another process has sent.
    if let Some(age_max) = call.age_max() {
        let state = call.catalog.state.recent(age_max).await?;
        if let Some(entry) = state.find(&name)
            && known_etags(&call).any(|it| it.contains(&entry.digest))
            && check_table(&call.key, &name, entry, Mode::ReadOnly).is_ok()
        {
            let etag = etag(&members(&call, entry, Some(&name)), entry);
            if let Some(response) = not_modified(&call, &etag) {
                return Ok(response);
            }
            // Only the credentials are new.
            if let Ok(table) = call.catalog.open(&call.key, &state, &name, Mode::ReadOnly).await {
                return Ok(describe(&call, &table, Some(&name)));
            }
        }
    }
    let table = call.catalog.load_corrected(&call.key, &name).await?;
    Ok(describe(&call, &table, Some(&name)))
}

pub(super) async fn credentials(call: Call) -> Result<Response> {
    let entry = entry(&call).await?;
    // Java's client accepts only one item here, so several folders share one for all of S3.
    let prefix =
        if entry.other_folders.is_empty() { entry.location.to_string() } else { "s3".to_owned() };
    let item = vend(&call, &entry).map(|config| json!({"prefix": prefix, "config": config}));
    let body = json!({"storage-credentials": item.as_slice()});
    Ok(([(CACHE_CONTROL, "no-store")], Json(body)).into_response())
}

/// Before it deletes, `nilas-query` asks whether another table or catalog uses files in this table's folders.
pub(super) async fn importer(call: Call) -> Result<Response> {
    let entry = entry(&call).await?;
    let cause = call.catalog.find_other_user(&entry).await?.as_ref().map(OtherUser::describe);
    Ok(([(CACHE_CONTROL, "no-store")], Json(json!({"cause": cause}))).into_response())
}

pub(super) async fn adopt(call: Call) -> Result<Response> {
    call.catalog.adopt(&call.key, &call.target.table()).await?;
    Ok(no_content())
}

pub(super) async fn create(call: Call) -> Result<Response> {
    check_admin(&call.key)?;
    let creation: Creation = call.json()?;
    let (name, is_staged) = (call.target.table_named(creation.name.clone()), creation.stage_create);
    let changes = creation.into_changes().map_err(bad_request)?;
    if is_staged {
        let table = call.catalog.stage(&call.key, &name, &changes).await?;
        return Ok(describe(&call, &table, None));
    }
    let table = call.catalog.create(&call.key, &name, changes).await?;
    Ok(describe(&call, &table, Some(&name)))
}

pub(super) async fn register(call: Call) -> Result<Response> {
    let Registration { name, metadata_location, overwrite } = call.json()?;
    let (name, overwrite) = (call.target.table_named(name), overwrite.unwrap_or_default());
    let table = call.catalog.register(&call.key, &name, &metadata_location, overwrite).await?;
    Ok(describe(&call, &table, Some(&name)))
}

pub(super) async fn commit(call: Call) -> Result<Response> {
    let changes = [(call.target.table(), call.json()?)];
    let table = call.catalog.commit(&call.key, &call.actor(), &changes).await?.swap_remove(0);
    Ok(with_metadata(&json!({"metadata-location": table.entry.metadata}).to_string(), &table))
}

pub(super) async fn commit_transaction(call: Call) -> Result<Response> {
    let mut named = Vec::new();
    for mut changes in call.json::<Transaction>()?.table_changes {
        let missing = || bad_request("each item of table-changes needs an identifier");
        named.push((changes.identifier.take().ok_or_else(missing)?.into(), changes));
    }
    call.catalog.commit(&call.key, &call.actor(), &named).await?;
    Ok(no_content())
}

pub(super) async fn rename(call: Call) -> Result<Response> {
    let Rename { source, destination } = call.json()?;
    call.catalog.rename(call.key, source.into(), destination.into()).await?;
    Ok(no_content())
}

pub(super) async fn remove(call: Call) -> Result<Response> {
    // PyIceberg sends `True`.
    let purge = call.parameter("purgeRequested").map_or(Ok(false), |it| it.to_lowercase().parse());
    let purge = purge.map_err(|_| bad_request("purgeRequested must be true or false"))?;
    let status = match (purge, call.parameter("purgeLater").as_deref()) {
        (true, _) => DropStatus::Purging,
        (false, Some("true")) => DropStatus::Recoverable,
        // This is how a table moves to another catalog.
        (false, _) => DropStatus::Kept,
    };
    call.catalog.drop_table(&call.key, &call.actor(), call.target.table(), status).await?;
    Ok(no_content())
}

fn vend(call: &Call, table: &Entry) -> Option<Properties> {
    let folders: Vec<_> = table.folders().collect();
    call.catalog.vendor.as_ref()?.vend(&call.key, &folders, &call.head, call.catalog.clock.wall())
}

/// A staged table has no `name` yet, and no metadata file.
fn describe(call: &Call, table: &Table, name: Option<&TableName>) -> Response {
    let mut members = members(call, &table.entry, name);
    let etag = etag(&members, &table.entry);
    not_modified(call, &etag).unwrap_or_else(|| {
        let content = table.entry.prior_content(Some(&table.file.metadata));
        let folders: BTreeMap<_, _> =
            content.map(|(folder, it)| (folder.to_string(), it)).collect();
        members["config"][FOLDERS_CONFIG] = json!(folders).to_string().into();
        tagged(&etag, with_metadata(&members.to_string(), table))
    })
}

/// The response to a load as a JSON object, without `metadata` and what follows from it.
fn members(call: &Call, entry: &Entry, name: Option<&TableName>) -> Value {
    let credentials = if call.wants_credentials() { vend(call, entry) } else { None };
    let mut members = json!({"config": {}});
    if let Some(credentials) = &credentials {
        members["config"] = json!(credentials);
        members["storage-credentials"] =
            entry.folders().map(|it| json!({"prefix": it, "config": credentials})).collect();
    }
    if let Some(name) = name {
        members["metadata-location"] = json!(entry.metadata);
        if credentials.is_some() {
            members["config"]["client.refresh-credentials-endpoint"] = renewal_path(name).into();
        }
    }
    members["config"]["nilas.tables-endpoint"] = "v1/nilas/tables".into();
    if entry.is_registered(&call.catalog.storage.root) {
        members["config"][REGISTERED_CONFIG] = "true".into();
    }
    members
}

/// It covers the credentials, so that a client which keeps getting 304 is not left with expired ones.
fn etag(members: &Value, entry: &Entry) -> String {
    let members = format!("{members}{}", json!(entry.prior_content));
    format!("{}-{}", entry.digest, hex::encode(&Sha256::digest(members)[..16]))
}

fn known_etags(call: &Call) -> impl Iterator<Item = &str> {
    call.head.headers.get_all(IF_NONE_MATCH).iter().flat_map(|it| it.to_str())
}

/// The 304 for a caller that has this version.
fn not_modified(call: &Call, etag: &str) -> Option<Response> {
    let is_known =
        call.head.method.is_safe() && known_etags(call).any(|it| it == "*" || it.contains(etag));
    is_known.then(|| tagged(etag, StatusCode::NOT_MODIFIED))
}

fn tagged(etag: &str, response: impl IntoResponse) -> Response {
    let headers = [(ETAG, format!("\"{etag}\"")), (CACHE_CONTROL, "private, no-cache".to_owned())];
    (headers, response).into_response()
}

/// Relative to the catalog's URL.
fn renewal_path(table: &TableName) -> String {
    let levels = table.namespace.0.join(SEPARATOR);
    let encode = |text| utf8_percent_encode(text, NON_ALPHANUMERIC);
    format!("v1/namespaces/{}/tables/{}/credentials", encode(&levels), encode(&table.name))
}

/// Adds `metadata` to a JSON object that has other members, without parsing the file again.
fn with_metadata(members: &str, table: &Table) -> Response {
    let open = members.strip_suffix('}').expect("it is an object");
    let body = [open.as_bytes(), b",\"metadata\":", &table.file.json, b"}"].concat();
    ([(CONTENT_TYPE, "application/json")], body).into_response()
}
