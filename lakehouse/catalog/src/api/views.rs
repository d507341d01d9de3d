//! The endpoints for views.
//! A load vends no credentials: the engine loads each of the view's tables with its own rights.

use std::sync::Arc;

use axum::Json;
use axum::response::{IntoResponse, Response};
use nilas_iceberg::maintenance::JOURNAL_CONFIG;
use nilas_service::access::Mode;
use serde_json::json;

use super::call::{Call, no_content};
use super::tables::{Registration, Rename};
use crate::access::covers;
use crate::error::Result;
use crate::metadata::{ViewChanges, ViewCreation};
use crate::state::Entry;
use crate::views::{View, view_entry};

/// The view that the path names, if the caller may see it.
pub(super) async fn entry(call: &Call) -> Result<Arc<Entry>> {
    let state = call.catalog.state.current().await?;
    view_entry(&call.key, &state, &call.target.table(), Mode::ReadOnly)
}

pub(super) async fn load(call: Call) -> Result<Response> {
    call.catalog.open_view(entry(&call).await?).await.map(describe)
}

pub(super) async fn create(call: Call) -> Result<Response> {
    let creation: ViewCreation = call.json()?;
    let name = call.target.table_named(creation.name.clone());
    call.catalog.create_view(&call.key, &name, creation).await.map(describe)
}

pub(super) async fn register(call: Call) -> Result<Response> {
    let Registration { name, metadata_location, .. } = call.json()?;
    let name = call.target.table_named(name);
    call.catalog.register_view(&call.key, &name, &metadata_location).await.map(describe)
}

pub(super) async fn commit(call: Call) -> Result<Response> {
    let changes: ViewChanges = call.json()?;
    call.catalog.commit_view(&call.key, &call.target.table(), &changes).await.map(describe)
}

pub(super) async fn rename(call: Call) -> Result<Response> {
    let Rename { source, destination } = call.json()?;
    call.catalog.rename_view(call.key, source.into(), destination.into()).await?;
    Ok(no_content())
}

pub(super) async fn remove(call: Call) -> Result<Response> {
    call.catalog.drop_view(&call.key, &call.actor(), call.target.table()).await?;
    Ok(no_content())
}

/// The metadata files of all views that the caller sees, for `nilas catalog export`.
pub(super) async fn list_files(call: Call) -> Result<Response> {
    let state = call.catalog.state.current().await?;
    let visible =
        state.views().filter(|(_, view)| covers(&call.key, &view.location, Mode::ReadOnly));
    let views = Vec::from_iter(visible.map(|(name, view)| {
        json!({"namespace": name.namespace.0, "name": name.name, "metadata-location": view.metadata})
    }));
    Ok(Json(json!({"views": views})).into_response())
}

fn describe(View { entry, metadata }: View) -> Response {
    let config = json!({JOURNAL_CONFIG: "true"});
    let body = json!({"metadata-location": entry.metadata, "metadata": metadata, "config": config});
    Json(body).into_response()
}
