//! `GET /admin/shares`: each share with its limits and what it holds, and what is pinned. No shard is asked.

use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse, Json, Response};

use super::AdminState;

pub(super) async fn answer(State(state): State<Arc<AdminState>>) -> Response {
    let Some(node) = state.node.get() else { return super::route::starting() };
    Json(node.tables.shares().report()).into_response()
}
