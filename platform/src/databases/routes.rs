//! The routes under `/v1/databases`. The leader serves them all.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::routing::get;
use axum::{Json, Router};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::options::Options;
use super::server::Source;
use super::status::{Description, describe, describe_all};
use super::{backups, detached, find, logins};
use crate::error::Result;
use crate::registry::Author;
use crate::workers::caller::Admin;
use crate::workers::{Workers, request};

pub fn routes() -> Router<Arc<Workers>> {
    Router::new()
        .route("/v1/databases", get(list).post(create))
        .route("/v1/databases/{name}", get(show).delete(delete))
        .route("/v1/databases/{name}/url", get(url))
        .merge(backups::routes())
}

async fn list(_: Admin, State(workers): State<Arc<Workers>>) -> Json<Value> {
    Json(json!({"databases": describe_all(&workers).await}))
}

async fn show(
    _: Admin,
    State(workers): State<Arc<Workers>>,
    Path(name): Path<String>,
) -> Result<Json<Description>> {
    describe(&workers, &name).await
}

async fn url(
    _: Admin,
    State(workers): State<Arc<Workers>>,
    Path(name): Path<String>,
) -> Result<Json<Value>> {
    let login = logins::admin(&workers, &find(&workers, &name)?.record)?;
    Ok(Json(json!({"url": login.url})))
}

async fn create(Author { workers, access_key }: Author, body: Body) -> Result<Json<Description>> {
    let record = request::json::<Options>(body).await?.into_record()?;
    detached(async move {
        super::create(&workers, record.clone(), Source::New, &access_key).await?;
        Ok(Json(Description::new(&workers, &record).await))
    })
    .await
}

async fn delete(
    Author { workers, access_key }: Author,
    Path(name): Path<String>,
) -> Result<Json<Value>> {
    let record = find(&workers, &name)?.record.clone();
    detached(async move {
        let kept_until = Timestamp::now() + record.database().retention();
        super::delete(&workers, &record, &access_key).await?;
        Ok(Json(
            json!({"name": name, "id": record.database().id, "backups_kept_until": kept_until}),
        ))
    })
    .await
}
