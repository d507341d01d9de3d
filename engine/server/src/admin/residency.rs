//! `GET /admin/residency?table=…&table=…&limit=…`: where the data of some tables is cached, and their traffic, with
//! `limit` partitions and columns each.

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use serde_json::{Value, json};

use super::order::{self, Refusal};
use super::tables::find;
use super::{AdminState, NodeView};

/// One page of the dashboard's list.
const TABLES_MAX: usize = 10;
const ROWS_DEFAULT: usize = 10;
const ROWS_MAX: usize = 50;

/// Responds with the report.
pub(super) async fn report(
    State(state): State<Arc<AdminState>>,
    Query(parameters): Query<Vec<(String, String)>>,
) -> Response {
    let Some(node) = state.node.get() else { return super::route::starting() };
    page(node, &parameters).await.map_or_else(order::refuse, |page| Json(page).into_response())
}

async fn page(node: &NodeView, parameters: &[(String, String)]) -> Result<Value, Refusal> {
    let invalid = || {
        let usage =
            format!("give table 1 to {TABLES_MAX} times, and optionally limit (0 to {ROWS_MAX})");
        (StatusCode::BAD_REQUEST, format!("invalid query; {usage}"))
    };
    let (mut tables, mut rows_max) = (Vec::new(), ROWS_DEFAULT);
    for (name, value) in parameters {
        match name.as_str() {
            "table" if tables.len() < TABLES_MAX => tables.push(find(&node.tables, value)?),
            "limit" => rows_max = value.parse().map_err(|_| invalid())?,
            _ => return Err(invalid()),
        }
    }
    if tables.is_empty() || rows_max > ROWS_MAX {
        return Err(invalid());
    }
    let heat = node.tables.heat();
    Ok(json!({
        "tables": heat.residency(&tables, rows_max).await,
        "half_life_seconds": heat.settings().half_life.as_secs_f64(),
    }))
}
