//! The registry of deployments, and its routes. Every change is a revision, and revisions are never rewritten.
//!
//! `prepare` checks an upload, `code` stores it, `change` decides the next revision, and `journal` makes that durable.

pub(crate) mod adoption;
mod archive;
mod change;
pub(crate) mod code;
mod cycles;
pub(crate) mod databases;
mod freshness;
mod images;
mod journal;
mod obstacles;
mod outputs;
mod placement;
mod prepare;
mod retention;
mod revision;
mod sources;
mod system_table;

use std::path::PathBuf;
use std::sync::Arc;

use axum::body::{Body, HttpBody};
use axum::extract::{self, FromRequestParts, Path};
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use http::Uri;
use http::request::Parts;
use serde::Deserialize;
use serde_json::{Value, json};

pub(crate) use journal::{Activate, Journal, recover, require_restored};
pub(crate) use outputs::extend_table;
pub(crate) use placement::check_placement;
pub(crate) use prepare::{Prepared, Upload};
pub(crate) use retention::remove_unused_code;
pub(crate) use revision::{Deployed, Revision, State, is_container, live};
pub(crate) use sources::{RowTime, row_time};

use crate::shared::caller::Admin;
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::record::{Kind, check_name};
use crate::shared::{Context, HasContext, request};
use archive::ARCHIVE_BYTES_MAX;
use change::Change;
use journal::Applied;

pub(crate) fn routes() -> Router<Arc<Context>> {
    Router::new()
        .route("/v1/deployments", get(list).post(deploy))
        .route("/v1/deployments/{name}", get(show).delete(undeploy))
        .route("/v1/deployments/{name}/history", get(history))
        .route("/v1/deployments/{name}/pause", post(pause))
        .route("/v1/deployments/{name}/resume", post(resume))
        .route("/v1/deployments/{name}/rollback", post(rollback))
}

/// The archive in a request. A body that announces too great a length is not read.
pub(crate) async fn read_archive(body: Body) -> Result<Bytes> {
    let too_large = || ErrorKind::TooLarge.error(archive::too_large());
    if body.size_hint().lower() > ARCHIVE_BYTES_MAX as u64 {
        return Err(too_large());
    }
    match request::bytes(body, ARCHIVE_BYTES_MAX).await {
        Err(error) if error.kind == ErrorKind::TooLarge => Err(too_large()),
        result => result,
    }
}

/// The newest revision of each name that has changed after a sequence number.
pub(crate) async fn latest_after(context: &Context, sequence: i64) -> Result<Vec<Revision>> {
    require_restored(context).await?;
    revision::latest_after(&context.database.client().await?, sequence).await
}

/// Explains why a container or a database has no runs.
pub(crate) fn require_worker(context: &Context, name: &str) -> Result<()> {
    let live = context.services.revision(name).filter(|it| it.state != State::Undeployed);
    let Some(revision) = live else { return Ok(()) };
    revision.refuse_database()?;
    if let Some(url) = revision.url(&context.platform) {
        let message = format!("{name} is a container, which has no runs; send a request to {url}");
        return Err(ErrorKind::Conflict.error(message));
    }
    Ok(())
}

async fn list(_: Admin, context: extract::State<Arc<Context>>) -> Result<Json<Value>> {
    require_restored(&context).await?;
    let mut deployments = revision::all_live(&context.database.client().await?).await?;
    deployments.retain(|it| it.record.kind != Kind::Database);
    let deployments = with_stops(&context, deployments).await?;
    Ok(Json(json!({"deployments": deployments, "catalog": context.tables.default_catalog()})))
}

/// Adds the member `stopped` to the deployments whose subscriptions wait for an operator, and `incomplete` to those
/// whose outputs lack something.
async fn with_stops(context: &Context, revisions: Vec<Revision>) -> Result<Vec<Value>> {
    let select = "SELECT json_build_object(
        'stopped', (SELECT json_object_agg(deployment, cause) FROM stopped_subscriptions),
        'incomplete', (SELECT json_object_agg(deployment, cause) FROM incomplete_deployments))";
    let causes: Value = context.database.client().await?.query_one(select, &[]).await?.get(0);
    let describe = |revision: Revision| {
        let mut described = json!(revision);
        for member in ["stopped", "incomplete"] {
            if let Some(cause) = causes[member].get(&revision.name) {
                described[member] = cause.clone();
            }
        }
        described
    };
    Ok(revisions.into_iter().map(describe).collect())
}

async fn show(
    _: Admin,
    context: extract::State<Arc<Context>>,
    Name(name): Name,
) -> Result<Json<Value>> {
    let revision = revision::live(&context.database.client().await?, &name).await?;
    revision.refuse_database()?;
    Ok(Json(with_stops(&context, vec![revision]).await?.remove(0)))
}

async fn history(
    _: Admin,
    context: extract::State<Arc<Context>>,
    Name(name): Name,
) -> Result<Json<Value>> {
    let revisions = revision::history(&context.database.client().await?, &name).await?;
    Ok(Json(json!({"revisions": revisions})))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DeployParameters {
    directory: Option<PathBuf>,
}

async fn deploy(author: Author, uri: Uri, body: Body) -> Result<Json<Applied>> {
    let archive = read_archive(body).await?;
    let DeployParameters { directory } = request::query(&uri)?;
    let mut upload = Upload::read(&author.context, archive).await?;
    images::pin(&author.context, &mut upload, directory.as_deref()).await?;
    let prepared = upload.store(&author.context).await?;
    author.apply(Change::Deploy(Box::new(prepared))).await
}

async fn pause(author: Author, Name(name): Name) -> Result<Json<Applied>> {
    author.apply(Change::Pause(name)).await
}

async fn resume(author: Author, Name(name): Name) -> Result<Json<Applied>> {
    author.apply(Change::Resume(name)).await
}

async fn undeploy(author: Author, Name(name): Name) -> Result<Json<Applied>> {
    author.apply(Change::Undeploy(name)).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RollbackRequest {
    revision: Option<i64>,
}

async fn rollback(author: Author, Name(name): Name, body: Body) -> Result<Json<Applied>> {
    let RollbackRequest { revision } = request::json(body).await?;
    let client = author.context.database.client().await?;
    // The target is chosen again under the lock, which also reports an error.
    let target = revision::rollback_target(&client, &name, revision).await;
    drop(client);
    if let Ok(earlier) = target {
        images::require(&author.context, &earlier).await?;
    }
    author.apply(Change::Rollback { name, revision }).await
}

/// An administrator who changes a deployment.
pub(crate) struct Author<S = Context> {
    pub context: Arc<S>,
    pub access_key: String,
}

impl Author {
    async fn apply(self, change: Change) -> Result<Json<Applied>> {
        let mut applied =
            journal::apply(Arc::clone(&self.context), change, self.access_key).await?;
        if applied.revision.state == State::Active {
            applied.warnings.extend(obstacles::find(&self.context, &applied.revision).await);
        }
        if applied.revision.record.kind == Kind::Container {
            tokio::spawn(images::remove_unused(self.context));
        }
        Ok(Json(applied))
    }
}

impl<S: HasContext> FromRequestParts<Arc<S>> for Author<S> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &Arc<S>) -> Result<Self> {
        let key = state.context().platform.authenticate(&parts.headers)?;
        Admin::require(&key)?;
        Ok(Author { context: Arc::clone(state), access_key: key.access_key })
    }
}

/// A valid name in the path. No deployment has any other.
pub(crate) struct Name(pub String);

impl FromRequestParts<Arc<Context>> for Name {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, context: &Arc<Context>) -> Result<Name> {
        let path = Path::<String>::from_request_parts(parts, context).await;
        let Path(name) = path.map_err(|error| ErrorKind::InvalidInput.error(error.body_text()))?;
        check_name(&name).map_err(|_| revision::not_deployed(&name))?;
        Ok(Name(name))
    }
}
