//! `GET /v1/logs` and `POST /v1/logs/flush`.

use std::sync::Arc;

use axum::extract::State;
use axum::routing::{get, post};
use axum::{Json, Router};
use http::{StatusCode, Uri};
use serde::{Deserialize, Serialize};

use super::StoredEntry;
use crate::shared::caller::Admin;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::check_name;
use crate::shared::{Context, request};

const PAGE_ENTRIES_DEFAULT: i64 = 1000;
const PAGE_ENTRIES_MAX: i64 = 10_000;
const PAGE_BYTES_MAX: i64 = 16 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Filter {
    deployment: Option<String>,
    run: Option<i64>,
    /// Without it, the page has the newest entries.
    after: Option<i64>,
    limit: Option<i64>,
}

#[derive(Serialize)]
struct Page {
    entries: Vec<StoredEntry>,
    /// The `after` of the next request.
    next: i64,
}

pub(crate) fn routes() -> Router<Arc<Context>> {
    Router::new().route("/v1/logs", get(list)).route("/v1/logs/flush", post(flush))
}

async fn list(_: Admin, State(context): State<Arc<Context>>, uri: Uri) -> Result<Json<Page>> {
    let invalid = |message: String| ErrorKind::InvalidInput.error(message);
    let Filter { deployment, run, after, limit } = request::query(&uri)?;
    deployment.as_deref().map(check_name).transpose().map_err(invalid)?;
    let limit = limit.unwrap_or(PAGE_ENTRIES_DEFAULT);
    if !(1..=PAGE_ENTRIES_MAX).contains(&limit) {
        return Err(invalid(format!("limit must be from 1 to {PAGE_ENTRIES_MAX}")));
    }
    let order = if after.is_some() { "ORDER BY seq" } else { "ORDER BY seq DESC" };
    let page = format!(
        "SELECT * FROM (
            SELECT *, sum(octet_length(message)) OVER ({order}) AS bytes FROM run_logs
            WHERE ($1::text IS NULL OR deployment = $1) AND ($2::bigint IS NULL OR run = $2) AND seq > $3
            {order} LIMIT $4
        ) page WHERE bytes <= {PAGE_BYTES_MAX} ORDER BY seq"
    );
    let after = after.unwrap_or_default();
    let rows =
        context.database.client().await?.query(&page, &[&deployment, &run, &after, &limit]).await?;
    let entries: Vec<_> = rows.iter().map(StoredEntry::from).collect();
    Ok(Json(Page { next: entries.last().map_or(after, |entry| entry.seq), entries }))
}

async fn flush(_: Admin, State(context): State<Arc<Context>>) -> Result<StatusCode> {
    super::flush(&context).await?;
    Ok(StatusCode::NO_CONTENT)
}
