//! The routes under `/v1/databases`. The leader serves them all.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use http::Uri;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};

use super::extensions::Extension;
use super::options::{Adjustable, Options};
use super::server::Source;
use super::status::{Description, describe, describe_all};
use super::{alteration, backups, deletion, detached, find, wake};
use crate::databases::Databases;
use crate::shared::caller::Admin;
use crate::shared::error::Result;
use crate::shared::registry::Author;
use crate::shared::{logins, request};

pub(crate) fn routes() -> Router<Arc<Databases>> {
    Router::new()
        .route("/v1/databases", get(list).post(create))
        .route("/v1/databases/{name}", get(show).delete(delete))
        .route("/v1/databases/{name}/url", get(url))
        .route("/v1/databases/{name}/alter", post(alter))
        .route("/v1/databases/{name}/extensions", post(enable_extension))
        .merge(backups::routes())
}

async fn list(_: Admin, State(databases): State<Arc<Databases>>) -> Json<Value> {
    Json(json!({"databases": describe_all(&databases).await}))
}

async fn show(
    _: Admin,
    State(databases): State<Arc<Databases>>,
    Path(name): Path<String>,
) -> Result<Json<Description>> {
    describe(&databases, &name).await
}

async fn url(
    _: Admin,
    State(databases): State<Arc<Databases>>,
    Path(name): Path<String>,
) -> Result<Json<Value>> {
    let login = logins::admin(&databases, &find(&databases, &name)?.record)?;
    Ok(Json(json!({"url": login.url})))
}

async fn create(
    Author { context: databases, access_key }: Author<Databases>,
    body: Body,
) -> Result<Json<Description>> {
    let record = request::json::<Options>(body).await?.into_record()?;
    detached(async move {
        super::create(&databases, record.clone(), Source::New, &access_key).await?;
        Ok(Json(Description::new(&databases, &record).await))
    })
    .await
}

async fn alter(
    Author { context: databases, access_key }: Author<Databases>,
    Path(name): Path<String>,
    body: Body,
) -> Result<Json<Description>> {
    let options: Adjustable = request::json(body).await?;
    detached(async move {
        let name = alteration::resolve_name(&databases, name);
        alteration::alter(&databases, &name, &options, &access_key).await?;
        describe(&databases, &name).await
    })
    .await
}

async fn enable_extension(
    _: Admin,
    State(databases): State<Arc<Databases>>,
    Path(name): Path<String>,
    body: Body,
) -> Result<Json<Value>> {
    let extension: Extension = request::json(body).await?;
    detached(async move {
        let awake = wake(&databases, &find(&databases, &name)?.record).await?;
        let version = extension.enable(awake.server()).await?;
        Ok(Json(json!({"database": name, "name": extension.name, "version": version})))
    })
    .await
}

#[derive(Deserialize)]
struct Deletion {
    #[serde(default)]
    force: bool,
}

async fn delete(
    Author { context: databases, access_key }: Author<Databases>,
    Path(name): Path<String>,
    uri: Uri,
) -> Result<Json<Value>> {
    let Deletion { force } = request::query(&uri)?;
    let record = find(&databases, &name)?.record.clone();
    detached(async move {
        let (id, until) = (&record.database().id, Timestamp::now() + record.database().retention());
        let warning = deletion::delete(&databases, &record, &access_key, force).await?;
        Ok(Json(json!({"name": name, "id": id, "backups_kept_until": until, "warning": warning})))
    })
    .await
}
