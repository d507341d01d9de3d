//! The WAL routes: `GET /admin/wal` lists this node's streams, `flush` and `reset` act on one that runs here, and
//! `prefetch` loads segments of any archive into the cache. `attach` adds and removes streams.

mod attach;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::{get, post, put};
use nilas_wal::archive::Location;
use nilas_wal::name::SegmentSize;
use nilas_wal::{RequestError, Wal};
use serde::Deserialize;
use serde_json::{Value, json};

use super::order::{self, Refusal};
use super::record::{self, Subject};
use super::{AdminState, NodeView};

const EXAMPLE: &str = "Content-Type: application/json and {\"location\": \"s3://BUCKET/PREFIX\"}";
const PREFETCH_EXAMPLE: &str = "Content-Type: application/json and {\"location\": \
    \"s3://BUCKET/PREFIX\", \"after\": \"000000010000000000000002\", \"segment_bytes\": 16777216}";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StreamBody {
    location: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PrefetchBody {
    location: String,
    after: String,
    segment_bytes: SegmentSize,
}

/// The routes. The caller puts them behind the admin token.
pub(super) fn routes() -> Router<Arc<AdminState>> {
    Router::new()
        .route("/admin/wal", get(status))
        .route("/admin/wal/flush", post(flush))
        .route("/admin/wal/reset", post(reset))
        .route("/admin/wal/prefetch", post(prefetch))
        .route("/admin/wal/streams/{name}", put(attach::put).delete(attach::delete))
}

/// The status of each stream. No shard is asked.
pub(super) fn streams_json(node: &NodeView) -> Value {
    json!(node.wal.as_ref().map(Wal::reports).unwrap_or_default())
}

async fn status(State(state): State<Arc<AdminState>>) -> Response {
    let Some(node) = state.node.get() else { return super::route::starting() };
    let logs = node.wal.as_ref().map(Wal::logs).unwrap_or_default();
    Json(json!({"streams": streams_json(node), "logs": logs})).into_response()
}

async fn flush(State(state): State<Arc<AdminState>>, request: Request) -> Response {
    let flushing = async {
        let location = read_location(request).await?;
        streams(&state, &location)?.flush(&location).await.map_err(refusal)
    };
    respond(flushing.await)
}

async fn reset(State(state): State<Arc<AdminState>>, request: Request) -> Response {
    let peer = record::peer_text(request.extensions());
    let location = match read_location(request).await {
        Ok(location) => location,
        Err(refusal) => return order::refuse(refusal),
    };
    // A task of its own: the audit record must follow even if the client disconnects.
    let task = tokio::spawn(async move {
        let resetting =
            async { streams(&state, &location)?.reset(&location).await.map_err(refusal) };
        let response = respond(resetting.await);
        let Location { bucket, prefix } = location;
        let subject = Subject { bucket: Some(bucket), key: None, prefix: Some(prefix) };
        record::note_command(&state, peer, "ResetWal", &subject, response.status());
        response
    });
    task.await.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

/// Responds at once. The reads are bounded by the queue of the node's own reads.
async fn prefetch(State(state): State<Arc<AdminState>>, request: Request) -> Response {
    let starting = async {
        let body: PrefetchBody = order::read(request, PREFETCH_EXAMPLE).await?;
        let location: Location = body.location.parse().map_err(invalid)?;
        if !state.buckets_allow.iter().any(|glob| glob.matches(&location.bucket)) {
            return Err(invalid("the bucket is not served here; see buckets.allow"));
        }
        let (reads, after) = (&started(&state)?.reads, body.after.parse().map_err(invalid)?);
        for read in nilas_wal::prefetch(reads, &location, after, body.segment_bytes) {
            tokio::spawn(read);
        }
        Ok(())
    };
    respond(starting.await)
}

async fn read_location(request: Request) -> Result<Location, Refusal> {
    order::read::<StreamBody>(request, EXAMPLE).await?.location.parse().map_err(invalid)
}

fn started(state: &AdminState) -> Result<&NodeView, Refusal> {
    state.node.get().ok_or((StatusCode::SERVICE_UNAVAILABLE, "the node is starting".to_owned()))
}

fn streams<'a>(state: &'a AdminState, location: &Location) -> Result<&'a Wal, Refusal> {
    started(state)?.wal.as_ref().ok_or_else(|| refusal(RequestError::unknown(location)))
}

fn invalid(problem: &str) -> Refusal {
    (StatusCode::BAD_REQUEST, problem.to_owned())
}

fn refusal(error: RequestError) -> Refusal {
    match error {
        RequestError::Unknown(message) => (StatusCode::NOT_FOUND, message),
        RequestError::Invalid(message) => (StatusCode::CONFLICT, message),
        RequestError::Unavailable(message) => (StatusCode::SERVICE_UNAVAILABLE, message),
    }
}

fn respond(result: Result<(), Refusal>) -> Response {
    result.map_or_else(order::refuse, |()| Json(json!({})).into_response())
}
