//! `/v1/tables/{name}/maintenance`: a table's maintenance status, and the steps that `nilas-platform` schedules.
//! A step runs as a query with the caller's own rights, so it can do nothing that `OPTIMIZE` and `VACUUM` could not.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::tables::Admitted;
use crate::caller::Caller;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::NameDefaults;
use crate::service::Service;
use crate::write::{self, Compacted, FileCounts, Unasked, Upkeep};

const BODY_BYTES_MAX: usize = 16 << 10;

#[derive(Deserialize)]
struct Step<T> {
    /// The levels of the table's namespace. A name cannot express a level that contains a dot.
    namespace: Vec<String>,
    #[serde(flatten)]
    options: T,
}

#[derive(Deserialize)]
struct Compaction {
    is_idle: bool,
    /// Takes all small files, as `OPTIMIZE` does, and does not count its commits.
    #[serde(default)]
    is_full: bool,
    /// How much it may write.
    room_bytes: Option<u64>,
}

pub(super) fn routes() -> Router<Arc<Service>> {
    Router::new()
        .route("/v1/tables/{name}/maintenance", get(status))
        .route("/v1/tables/{name}/maintenance/inspect", post(inspect))
        .route("/v1/tables/{name}/maintenance/reclaim", post(reclaim))
        .route("/v1/tables/{name}/maintenance/compact", post(compact))
}

/// It is not admitted as a query, because the platform calls `inspect` meanwhile, which could wait for its place.
async fn status(
    State(service): State<Arc<Service>>,
    Extension(caller): Extension<Arc<Caller>>,
    name: std::result::Result<Path<String>, PathRejection>,
) -> Result<Json<Value>> {
    let Path(name) =
        name.map_err(|_| ErrorKind::InvalidInput.error("the table's name must be UTF-8"))?;
    let name = service.lakehouse.parse_table_name(&name, &NameDefaults::default())?;
    Ok(Json(service.lakehouse.maintenance_status(&caller, &name).await?))
}

async fn inspect(mut request: Admitted, body: Body) -> Result<Json<Value>> {
    read_options::<Value>(&mut request, body).await?;
    let Admitted { query, name } = &request;
    let mut page =
        json!(query.run(Box::pin(write::reclaim(query, name, Upkeep::default()))).await?);
    let files = query.run(count_files(&request)).await?;
    page["data_files"] = files.data_files.into();
    page["small_files"] = files.small_files.into();
    Ok(Json(page))
}

async fn reclaim(mut request: Admitted, body: Body) -> Result<Json<Value>> {
    let upkeep = read_options(&mut request, body).await?;
    let Admitted { query, name } = &request;
    Ok(Json(json!(query.run(Box::pin(write::reclaim(query, name, upkeep))).await?)))
}

async fn compact(mut request: Admitted, body: Body) -> Result<Json<Value>> {
    let Compaction { is_idle, is_full, room_bytes } = read_options(&mut request, body).await?;
    let Admitted { query, name } = &request;
    let unasked = Unasked { room_bytes };
    let outcome = if is_full {
        let total = query.run(Box::pin(write::compact_all(query, name, unasked))).await;
        total.map(|it| Compacted { lacks_room: it.lacks_room, ..Compacted::default() })
    } else {
        query.run(Box::pin(write::compact_due(query, name, is_idle, unasked))).await
    };
    let (compacted, conflict) = match outcome {
        Ok(compacted) => (compacted, None),
        Err(error) if error.kind == ErrorKind::Conflict => {
            (Compacted::default(), Some(error.to_string()))
        }
        Err(error) => return Err(error),
    };
    let mut files = query.run(count_files(&request)).await?;
    files.is_due |= compacted.is_partial;
    let Compacted { commits, lacks_room, .. } = compacted;
    Ok(Json(
        json!({"commits": commits, "conflict": conflict, "lacks_room": lacks_room, "files": files}),
    ))
}

async fn count_files(request: &Admitted) -> Result<FileCounts> {
    let table = write::load(&request.query, &request.name).await?;
    write::file_counts(&request.query, &table).await
}

async fn read_options<T: DeserializeOwned>(request: &mut Admitted, body: Body) -> Result<T> {
    let invalid = |cause: String| ErrorKind::InvalidInput.error(format!("invalid body: {cause}"));
    let reading = async {
        axum::body::to_bytes(body, BODY_BYTES_MAX).await.map_err(|it| invalid(it.to_string()))
    };
    let json = request.query.run(reading).await?;
    let step: Step<T> = serde_json::from_slice(&json).map_err(|it| invalid(it.to_string()))?;
    if step.namespace.join(".") != request.name.namespace.join(".") {
        return Err(invalid("namespace differs from that in the path".to_owned()));
    }
    request.name.namespace = step.namespace;
    Ok(step.options)
}
