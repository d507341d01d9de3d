//! Retries or cancels all runs of a deployment that match a filter, by the rules for single runs.
//! One statement changes them all, so that none starts before an older one is waiting again.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::routing::post;
use axum::{Json, Router};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};

use super::runs;
use crate::shared::caller::Admin;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::{registry, request};
use crate::workers::Workers;
use crate::workers::attempt::keys::{self, HAS_POSITION};
use crate::workers::attempt::late;
use crate::workers::schedule::holes;

const SELECT: &str = "SELECT coalesce(array_agg(id), '{}') FROM jobs
    WHERE deployment = $1 AND state = ANY ($2) AND NOT is_split AND (is_backfill OR NOT $3)
        AND (id >= $4 OR $4 IS NULL)";

pub(crate) fn routes() -> Router<Arc<Workers>> {
    Router::new()
        .route("/v1/deployments/{name}/retry", post(retry))
        .route("/v1/deployments/{name}/cancel", post(cancel))
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Filter {
    state: Option<String>,
    backfill: bool,
    /// The lowest ID.
    from: Option<i64>,
    force: bool,
}

impl Filter {
    /// The runs' IDs. Without a state, they have one of `usual`.
    async fn select(
        &self,
        workers: &Workers,
        name: &str,
        usual: &[&str],
        other: &str,
    ) -> Result<Vec<i64>> {
        let states = match self.state.as_deref() {
            None => usual.to_vec(),
            Some(state) if state == other || usual.contains(&state) => vec![state],
            Some(_) => {
                let message = format!("the state must be {} or {other}", usual.join(", "));
                return Err(ErrorKind::InvalidInput.error(message));
            }
        };
        registry::require_worker(workers, name)?;
        let client = workers.database.client().await?;
        registry::live(&client, name).await?;
        let row = client.query_one(SELECT, &[&name, &states, &self.backfill, &self.from]).await?;
        Ok(row.get(0))
    }
}

async fn retry(
    _: Admin,
    State(workers): State<Arc<Workers>>,
    Path(name): Path<String>,
    body: Body,
) -> Result<Json<Value>> {
    let filter: Filter = request::json(body).await?;
    let ids = filter.select(&workers, &name, &["failed"], "cancelled").await?;
    if !filter.force {
        require_safe_retry(&workers, &name, &ids).await?;
    }
    let mut client = workers.database.client().await?;
    let transaction = client.transaction().await?;
    let count = runs::revive(&transaction, &ids, filter.force).await?;
    transaction.commit().await?;
    Ok(Json(json!({ "runs": count })))
}

/// Refuses if neither keys nor a position would keep one of the runs from repeating a write, or if it would
/// overwrite newer rows.
pub(super) async fn require_safe_retry(workers: &Workers, name: &str, ids: &[i64]) -> Result<()> {
    // What holds for the oldest run with a position, and the oldest without, holds for the later ones.
    let select = format!(
        "SELECT DISTINCT ON (1) {HAS_POSITION}, id, first_started_at FROM jobs
        WHERE id = ANY ($1) AND first_started_at IS NOT NULL ORDER BY 1, first_started_at"
    );
    let oldest = workers.database.client().await?.query(&select, &[&ids]).await?;
    let current = registry::live(&workers.database.client().await?, name).await?;
    for row in oldest {
        let (id, since): (i64, Timestamp) = (row.get("id"), row.get("first_started_at"));
        if !keys::are_kept_since(workers, &current.record, since).await?
            && !keys::is_position_enough(workers, &current.record, id, since).await?
        {
            return Err(ErrorKind::Conflict.error(keys::refusal(id, since)));
        }
    }
    late::require_newest(workers, &current.record, ids).await
}

async fn cancel(
    _: Admin,
    State(workers): State<Arc<Workers>>,
    Path(name): Path<String>,
    body: Body,
) -> Result<Json<Value>> {
    let filter: Filter = request::json(body).await?;
    let ids = filter.select(&workers, &name, &["waiting", "running"], "failed").await?;
    let mut client = workers.database.client().await?;
    let transaction = client.transaction().await?;
    let count = if filter.state.as_deref() == Some("failed") {
        holes::give_up(&transaction, &name, &ids).await?
    } else {
        runs::cancel_where(&transaction, "id = ANY ($1)", &ids).await?
    };
    transaction.commit().await?;
    Ok(Json(json!({ "runs": count })))
}
