//! `GET /admin/heat?table=…&limit=…`: the hottest tables, partitions and columns, and what of them is resident.
//! With `matrix=true`, each column of each partition of one table too.
//! `POST /admin/heat/publish`: an order to put a table's heat on its snapshot.

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use nilas_tables::{HeatRow, PublishError, TableHeat};
use serde::Deserialize;
use serde_json::{Value, json};

use super::order::{self, Refusal};
use super::tables::find;
use super::{AdminState, NodeView, record};

/// Tables of a page, and partitions and columns of each.
const ROWS_DEFAULT: usize = 10;
const ROWS_MAX: usize = 500;
const MATRIX_ROWS_MAX: usize = 50;

/// What is asked about.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct HeatQuery {
    table: Option<String>,
    limit: Option<usize>,
    #[serde(default)]
    matrix: bool,
}

/// Answers with the heat.
pub(super) async fn answer(
    State(state): State<Arc<AdminState>>,
    query: Result<Query<HeatQuery>, QueryRejection>,
) -> Response {
    let Some(node) = state.node.get() else { return super::route::starting() };
    let page = match query {
        Ok(Query(query)) if query.limit.is_none_or(|it| (1..=ROWS_MAX).contains(&it)) => {
            page(node, query).await
        }
        _ => {
            let cure = format!(
                "invalid query; the parameters are table, limit (1 to {ROWS_MAX}) and matrix"
            );
            Err((StatusCode::BAD_REQUEST, cure))
        }
    };
    page.map_or_else(order::refuse, |page| Json(page).into_response())
}

async fn page(node: &NodeView, query: HeatQuery) -> Result<Value, Refusal> {
    if query.matrix && (query.table.is_none() || query.limit > Some(MATRIX_ROWS_MAX)) {
        let cure = format!("matrix=true needs a table, and a limit of at most {MATRIX_ROWS_MAX}");
        return Err((StatusCode::BAD_REQUEST, cure));
    }
    let only = query.table.map(|name| find(&node.tables, &name)).transpose()?;
    let heat = node.tables.heat();
    let tables = heat.report(only, query.limit.unwrap_or(ROWS_DEFAULT), query.matrix).await;
    let counts = heat.counts();
    Ok(json!({
        "tables": tables.iter().map(table_json).collect::<Value>(),
        "half_life_seconds": heat.settings().half_life.as_secs_f64(),
        "samples": counts.samples,
        "samples_dropped": counts.dropped,
        "keys": counts.usage.keys,
        "keys_evicted": counts.usage.evicted_keys,
        "memory_bytes": counts.usage.memory_bytes,
        "checkpoint_file": heat.settings().checkpoint_file.as_ref().map(|it| it.to_string_lossy()),
    }))
}

fn table_json(table: &TableHeat) -> Value {
    let mut page = row_json(&table.table);
    page["partitions"] = table.partitions.iter().map(row_json).collect();
    page["columns"] = table.columns.iter().map(row_json).collect();
    for (index, cells) in table.matrix.iter().enumerate() {
        page["partitions"][index]["columns"] = cells.iter().map(row_json).collect();
    }
    page["files_left_out"] = json!(table.files_left_out);
    page
}

fn row_json(row: &HeatRow) -> Value {
    let mut page = json!({
        "name": row.name,
        "bytes": row.heat.bytes.round() as u64,
        "requests": (row.heat.requests * 100.0).round() / 100.0,
        "size_bytes": row.size_bytes,
        "resident_bytes": row.resident_bytes,
    });
    if let Some(id) = row.field_id {
        page["field_id"] = json!(id);
    }
    page
}

/// An order as it is sent.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Order {
    table: String,
}

const EXAMPLE: &str = "Content-Type: application/json and {\"table\": \"catalog.namespace.table\"}";

/// Answers an order to publish.
pub(super) async fn publish(State(state): State<Arc<AdminState>>, request: Request) -> Response {
    let Some(node) = state.node.get() else { return super::route::starting() };
    let peer = record::peer_text(request.extensions());
    let table = match order::read::<Order>(request, EXAMPLE).await {
        Ok(order) => order.table,
        Err(refusal) => return order::refuse(refusal),
    };
    let published = carry_out(node, &table).await;
    let answer = published.map_or_else(order::refuse, |page| Json(page).into_response());
    record::note_publish(node, peer, &table, answer.status());
    answer
}

async fn carry_out(node: &NodeView, table: &str) -> Result<Value, Refusal> {
    let id = find(&node.tables, table)?;
    let published = node.tables.heat().publish(&id, &node.catalogs, Arc::clone(&node.origin)).await;
    let location = published.map_err(|error| {
        let status = match error {
            PublishError::NotAllowed => StatusCode::FORBIDDEN,
            PublishError::Nothing => StatusCode::CONFLICT,
            PublishError::Failed(_) => StatusCode::BAD_GATEWAY,
        };
        (status, error.to_string())
    })?;
    Ok(json!({"table": id.to_string(), "statistics_path": location}))
}
