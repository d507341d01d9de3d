//! The routes that show how far behind each subscription is, and that give up the commits which stop one.
//! Both also work while a catalog is down.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde_json::{Value, json};

use super::edits;
use crate::shared::caller::Admin;
use crate::shared::error::Result;
use crate::shared::registry;
use crate::workers::Workers;
use crate::workers::jobs::runs;
use crate::workers::schedule::{checks, holes};

const CHECK_TIME_MAX: Duration = Duration::from_secs(5);

pub(crate) fn routes() -> Router<Arc<Workers>> {
    Router::new()
        .route("/v1/subscriptions", get(list))
        .route("/v1/deployments/{name}/skip", post(skip))
}

async fn list(_: Admin, State(workers): State<Arc<Workers>>) -> Result<Json<Value>> {
    let select = "SELECT coalesce(json_agg(status ORDER BY deployment, source), '[]') FROM subscription_status AS status";
    let row = workers.database.client().await?.query_one(select, &[]).await?;
    Ok(Json(json!({ "subscriptions": row.get::<_, Value>(0) })))
}

/// The jobs take their turn once more, so that the position passes their commits in order.
/// It also dismisses the notices of lost events, of edited outputs, and of missing and stale intervals.
async fn skip(
    _: Admin,
    State(workers): State<Arc<Workers>>,
    Path(name): Path<String>,
) -> Result<Json<Value>> {
    // This accepts the edits that have yet to be found. If it fails, they mark the worker later.
    let accept = async {
        checks::check(&workers, &name, false).await?;
        edits::accept(&workers, &name).await
    };
    let _ = tokio::time::timeout(CHECK_TIME_MAX, accept).await;
    let mut client = workers.database.client().await?;
    let transaction = client.transaction().await?;
    registry::live(&transaction, &name).await?;
    let intervals = u64::from(holes::dismiss(&transaction, &name).await?);
    let mark = "UPDATE jobs SET is_skipped = true
        WHERE id IN (SELECT id FROM open_commits WHERE deployment = $1) AND state IN ('failed', 'cancelled') RETURNING id";
    let ids: Vec<i64> =
        transaction.query(mark, &[&name]).await?.iter().map(|row| row.get(0)).collect();
    let skipped = runs::revive(&transaction, &ids, false).await?;
    let losses = transaction.execute("DELETE FROM losses WHERE deployment = $1", &[&name]).await?;
    // A check that is under way may mark the worker for an edit that has just been accepted.
    checks::request_later(&transaction, &name).await?;
    transaction.commit().await?;
    Ok(Json(json!({ "skipped": skipped, "dismissed": losses + intervals })))
}
