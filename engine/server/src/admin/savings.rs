//! The node's savings, and `GET /admin/savings`: the balance of each table that this node counts, the largest loss first.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Query, State};
use axum::response::{IntoResponse, Json, Response};
use nilas_origin::OriginSnapshot;
use nilas_service::settings::ServedReads;
use serde::Deserialize;
use serde_json::{Value, json};

use super::route::starting;
use super::{AdminState, NodeView, folders};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SavingsQuery {
    /// The dashboard polls this page, and does not need the folders, which can be many.
    folders: bool,
}

/// The savings since the start. Uploads save nothing, but take the same path as reads, and are charged alike.
pub(super) fn total(state: &AdminState, node: &NodeView, origin: Option<&OriginSnapshot>) -> Value {
    let uploaded_bytes = node.metrics.total(|shard| shard.received_bytes.get());
    let traffic_bytes = node.metrics.served_bytes() + uploaded_bytes;
    let savings = state.prices.savings(&node.metrics, origin);
    json!(savings.less_traffic(traffic_bytes, state.prices.client_transfer_per_gb))
}

/// Responds with the tables. In a cluster, they are this member's share.
pub(super) async fn tables(
    State(state): State<Arc<AdminState>>,
    Query(query): Query<SavingsQuery>,
) -> Response {
    let Some(node) = state.node.get() else { return starting() };
    let mut names: BTreeMap<_, _> = node.tables.locations().into_iter().collect();
    let mut tables = node.metrics.table_balances();
    tables.sort_by_key(|table| table.total.saved_bytes());
    let rows = tables.into_iter().map(|mut table| {
        table.table = names.remove(&table.location).map(|id| id.to_string());
        let (requests, bytes) = (table.total.saved_requests(), table.total.saved_bytes());
        let savings = state.prices.of_balance(requests, bytes);
        let savings =
            savings.less_traffic(table.total.served_bytes, state.prices.client_transfer_per_gb);
        let mut row = json!(table);
        row["savings"] = json!(savings);
        row
    });
    let mut page = json!({"tables": rows.collect::<Value>()});
    if query.folders {
        page["revalidations"] = folders::json(&state, &node.metrics);
    }
    Json(page).into_response()
}
