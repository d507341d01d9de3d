//! `POST /v1/graph/`: traversals without SQL, and so without the cost of planning.
//! Each request is admitted as a query, so the caller's limits and cancellation apply to it.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use axum::routing::post;
use axum::{Extension, Router};
use futures::FutureExt;
use http::{HeaderMap, HeaderValue, Uri};
use serde_json::{Map, Value};

use super::response::respond;
use super::statement::read_json;
use crate::caller::Caller;
use crate::error::{ErrorKind, Result};
use crate::graph::traverse;
use crate::search::{Source, in_batches};
use crate::service::{Query, QueryOptions, Service};
use crate::sql::{Output, TraversalKind, graph_request};

const EXAMPLE: &str = r#"{"table": "ns.edges", "source": "a", "target": "b", "nodes": [1]}"#;
/// Rows that are encoded at a time.
const BATCH_ROWS: usize = 8192;

pub(super) fn routes() -> Router<Arc<Service>> {
    Router::new()
        .route("/v1/graph/neighbors", post(run).layer(Extension(TraversalKind::Neighbors)))
        .route("/v1/graph/hops", post(run).layer(Extension(TraversalKind::Hops)))
        .route("/v1/graph/paths", post(run).layer(Extension(TraversalKind::Paths)))
}

async fn run(
    State(service): State<Arc<Service>>,
    (Extension(caller), Extension(kind)): (Extension<Arc<Caller>>, Extension<TraversalKind>),
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response> {
    let arguments: Map<String, Value> =
        read_json(body, EXAMPLE, "send fewer nodes at a time").await?;
    let options = QueryOptions::from_headers(&headers)?;
    let query = service.begin(caller, format!("POST {}", uri.path()), options).await?;
    let (output, is_truncated) =
        query.read(&|| execute(&query, kind, arguments.clone()).boxed()).await?;
    let extra = Map::from_iter([("truncated".to_owned(), is_truncated.into())]);
    let mut response = respond(query, &headers, output, extra).await?;
    let text = if is_truncated { "true" } else { "false" };
    response.headers_mut().insert("x-nilas-truncated", HeaderValue::from_static(text));
    Ok(response)
}

/// The rows, and whether the limit has cut them.
async fn execute(
    query: &Arc<Query>,
    kind: TraversalKind,
    mut arguments: Map<String, Value>,
) -> Result<(Output, bool)> {
    let Some(Value::String(table)) = arguments.remove("table") else {
        return Err(ErrorKind::InvalidInput.error("`table` must be a name such as ns.edges"));
    };
    let source = Source::open(query, &table).await?;
    let request = graph_request(query, &source.scan, kind, arguments)?;
    let found = traverse(&source, &request).await?;
    let rows = query.guard(in_batches(found.rows, BATCH_ROWS, found.memory));
    let snapshots = vec![(source.table().name.clone(), source.scan.snapshot_id())];
    Ok((Output { rows, snapshots, rows_changed: None }, found.is_truncated))
}
