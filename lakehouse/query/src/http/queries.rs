//! `/v1/queries`: lists and cancels the caller's own queries.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::{Extension, Json};
use http::StatusCode;
use serde_json::{Value, json};

use crate::caller::Caller;
use crate::error::{ErrorKind, Result};
use crate::service::Service;

pub(super) async fn list(
    State(service): State<Arc<Service>>,
    Extension(caller): Extension<Arc<Caller>>,
) -> Result<Json<Value>> {
    let entries = service.admission.list(&caller.id);
    // A token that has queries was verified for them, and can still see them if the catalog is down.
    if entries.is_empty() {
        service.lakehouse.verify(&caller).await?;
    }
    let now = service.clock.now();
    let queries = entries.iter().map(|entry| {
        let mut query = json!({
            "id": entry.id,
            "sql": entry.description,
            "state": if entry.is_running.load(Relaxed) { "running" } else { "queued" },
            "elapsed_ms": now.since(entry.arrival).as_millis() as u64,
            "files_read": entry.progress.files_read.load(Relaxed),
            "bytes_read": entry.progress.bytes_read.load(Relaxed),
            "rows": entry.progress.rows_returned.load(Relaxed),
        });
        if let total @ 1.. = entry.progress.vectors_to_index.load(Relaxed) {
            let done = entry.progress.vectors_indexed.load(Relaxed);
            query["index_build"] = json!({"done": done, "total": total});
        }
        query
    });
    Ok(Json(json!({"queries": queries.collect::<Vec<_>>()})))
}

pub(super) async fn cancel(
    State(service): State<Arc<Service>>,
    Extension(caller): Extension<Arc<Caller>>,
    id: Result<Path<String>, PathRejection>,
) -> Result<StatusCode> {
    let Path(id) = id.map_err(|rejection| ErrorKind::InvalidInput.error(rejection.body_text()))?;
    let Some(entry) = service.admission.list(&caller.id).into_iter().find(|it| it.id == id) else {
        service.lakehouse.verify(&caller).await?;
        let message = format!("these credentials have no query {id:?}; it may have ended");
        return Err(ErrorKind::NotFound.error(message));
    };
    let message = "the query was cancelled; a write that was already committing may have succeeded";
    entry.control.stop(ErrorKind::Cancelled.error(message));
    Ok(StatusCode::NO_CONTENT)
}
