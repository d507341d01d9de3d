//! The recent past: `GET /admin/top`, `GET /admin/slow`, and `GET /admin/live?since=MS`, the dashboard's poll.
//! None of them asks a shard for anything or depends on the number of tables.

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::response::{IntoResponse, Json, Response};
use serde::Deserialize;
use serde_json::json;

use super::AdminState;
use super::route::{node_json, origin_snapshot, starting};
use crate::admin::metrics::summary_json;

const TOP_ROWS_MAX: usize = 50;
/// Rows of each list in the dashboard's poll.
const LIVE_ROWS_MAX: usize = 8;

/// Answers with the hottest keys and tables.
pub(super) async fn top(State(state): State<Arc<AdminState>>) -> Response {
    let Some(node) = state.node.get() else { return starting() };
    let live = node.telemetry.live();
    Json(live.top(&node.tables.index(), TOP_ROWS_MAX, state.clock.wall())).into_response()
}

/// Answers with all slow requests that are kept.
pub(super) async fn slow(State(state): State<Arc<AdminState>>) -> Response {
    let Some(node) = state.node.get() else { return starting() };
    Json(json!({"requests": node.telemetry.live().slow_requests(usize::MAX)})).into_response()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LiveQuery {
    /// The time of the last point that the caller has.
    #[serde(default)]
    since: u64,
}

/// Answers with everything on the dashboard that changes by the second.
pub(super) async fn poll(
    State(state): State<Arc<AdminState>>,
    Query(query): Query<LiveQuery>,
) -> Response {
    let Some(node) = state.node.get() else { return starting() };
    let (live, now, origin) = (node.telemetry.live(), state.clock.wall(), origin_snapshot(&state));
    let mut page = summary_json(&node.metrics, origin.as_ref());
    page["time_ms"] = json!(now.0);
    page["node"] = node_json(&state, node);
    page["savings"] = super::savings::total(&state, node, origin.as_ref());
    page["size_estimate"] = json!(node.telemetry.size_estimate(state.clock.now()));
    page["block"] = super::block::summary_json(node);
    page["history"] = json!(live.history(query.since));
    page["slow"] = json!(live.slow_requests(LIVE_ROWS_MAX));
    page["top"] = live.top(&node.tables.index(), LIVE_ROWS_MAX, now);
    page["write_back"] = super::write_back::summary_json(node);
    page["wal"] = super::wal::streams_json(node);
    if let Some(view) = &node.cluster {
        page["cluster"] = view.json(&node.metrics);
    }
    Json(page).into_response()
}
