//! `GET /admin/savings`: the balance of each table that this node counts, the largest loss first.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse, Json, Response};
use serde_json::{Value, json};

use super::AdminState;
use super::route::starting;

/// Responds with the tables. In a cluster, they are this member's share.
pub(super) async fn tables(State(state): State<Arc<AdminState>>) -> Response {
    let Some(node) = state.node.get() else { return starting() };
    let mut names: BTreeMap<_, _> = node.tables.locations().into_iter().collect();
    let mut tables = node.metrics.table_balances();
    tables.sort_by_key(|table| table.total.saved_bytes());
    let rows = tables.into_iter().map(|mut table| {
        table.table = names.remove(&table.location).map(|id| id.to_string());
        let (requests, bytes) = (table.total.saved_requests(), table.total.saved_bytes());
        let mut row = json!(table);
        row["savings"] = json!(state.prices.of_balance(requests, bytes));
        row
    });
    Json(json!({"tables": rows.collect::<Value>()})).into_response()
}
