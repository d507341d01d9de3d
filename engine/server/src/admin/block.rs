//! The routes of block devices: `GET /admin/block` lists them, and the commands below it change them. Any node can
//! take a command, because it forwards it to the device's owner. A node without `[block]` responds with 404.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::{get, post};
use nilas_block::{Blocks, Error, ErrorKind, Writers};
use nilas_ec::Durability;
use serde::Deserialize;
use serde_json::{Value, json};

use super::order::{self, Refusal};
use super::record::{self, Subject};
use super::{AdminState, NodeView};

/// Each command's name, its operation in the audit log, and its body.
const COMMANDS: [(&str, &str, &str); 8] = [
    (
        "create",
        "CreateDevice",
        r#"{"device": "D", "size_bytes": N}, optionally with "durability" and "writers""#,
    ),
    (
        "clone",
        "CloneDevice",
        r#"{"device": "D", "source": "DEVICE@SNAPSHOT"}, optionally with "durability" and "writers""#,
    ),
    (
        "set",
        "SetDevice",
        r#"{"device": "D"}, with "writers": "one" or "many", or "durability": "local" or "quorum""#,
    ),
    ("adopt", "AdoptDevice", r#"{"device": "D"}"#),
    ("grow", "GrowDevice", r#"{"device": "D", "size_bytes": N}"#),
    ("delete", "DeleteDevice", r#"{"device": "D"}, with "snapshot": "S" to delete only that"#),
    ("snapshot", "SnapshotDevice", r#"{"device": "D", "snapshot": "S"}"#),
    ("rollback", "RollbackDevice", r#"{"device": "D", "snapshot": "S"}"#),
];

/// Unknown fields are refused, so that a misspelled `snapshot` never deletes a whole device.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    device: String,
    snapshot: Option<String>,
    size_bytes: Option<u64>,
    durability: Option<Durability>,
    writers: Option<Writers>,
    source: Option<String>,
}

/// The routes. The caller puts them behind the admin token.
pub(super) fn routes() -> Router<Arc<AdminState>> {
    let list = Router::new().route("/admin/block", get(list));
    COMMANDS.into_iter().fold(list, |router, command| {
        let handler = move |State(state), request| run(state, command, request);
        router.route(&format!("/admin/block/{}", command.0), post(handler))
    })
}

/// The devices that are open on this node, or null without `[block]`. No shard is asked.
pub(super) fn summary_json(node: &NodeView) -> Value {
    let Some(counters) = node.blocks.as_ref().map(Blocks::counters) else { return Value::Null };
    json!({
        "open_devices": counters.open_devices.get(),
        "clients": counters.clients.get(),
        "dirty_bytes": counters.dirty_bytes.get(),
        "stored_bytes": counters.stored_bytes.get(),
        "flushes": counters.flushes.get(),
        "flush_micros": counters.flush_micros.get(),
        "write_waits": counters.write_waits.get(),
        "origin_failures": counters.origin_failures.get(),
        "damaged_reads": counters.damaged_reads.get(),
    })
}

async fn list(State(state): State<Arc<AdminState>>) -> Response {
    let devices = async { configured(&state)?.list().await.map_err(refusal) };
    respond(devices.await.map(|listing| json!(listing)))
}

async fn run(
    state: Arc<AdminState>,
    (name, operation, example): (&'static str, &'static str, &'static str),
    request: Request,
) -> Response {
    let peer = record::peer_text(request.extensions());
    let example = format!("Content-Type: application/json and {example}");
    let body = order::read::<Body>(request, &example).await;
    // A task of its own: the audit record must follow even if the client disconnects.
    let task = tokio::spawn(async move {
        let key = body.as_ref().ok().map(|body| match &body.snapshot {
            Some(snapshot) => format!("{}@{snapshot}", body.device),
            None => body.device.clone(),
        });
        let result = async { execute(configured(&state)?, name, body?, &example).await }.await;
        let status = result.as_ref().err().map_or(StatusCode::OK, |refusal| refusal.0);
        record::note_command(
            &state,
            peer,
            operation,
            &Subject { key, ..Subject::default() },
            status,
        );
        respond(result.map(|()| json!({})))
    });
    task.await.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

async fn set(blocks: &Blocks, body: &Body) -> Result<(), Error> {
    if let Some(writers) = body.writers {
        blocks.set_writers(&body.device, writers).await?;
    }
    match body.durability {
        Some(durability) => blocks.set_durability(&body.device, durability).await,
        None => Ok(()),
    }
}

async fn execute(blocks: &Blocks, name: &str, body: Body, example: &str) -> Result<(), Refusal> {
    let Body { device, snapshot, size_bytes, durability, writers, source } = &body;
    let is_creation = matches!(name, "create" | "clone");
    let malformed = || {
        (StatusCode::BAD_REQUEST, format!("a field is missing or does not apply; send {example}"))
    };
    if !is_creation && (durability.is_some() || writers.is_some()) != (name == "set") {
        return Err(malformed());
    }
    let result = match (name, snapshot.as_deref(), *size_bytes, source.as_deref()) {
        ("create", None, Some(size_bytes), None) => {
            blocks.create(device, size_bytes, *durability, writers.unwrap_or_default()).await
        }
        ("clone", None, None, Some(source)) => {
            blocks.clone_snapshot(source, device, *durability, writers.unwrap_or_default()).await
        }
        ("set", None, None, None) => set(blocks, &body).await,
        ("adopt", None, None, None) => blocks.adopt(device).await,
        ("grow", None, Some(size_bytes), None) => blocks.grow(device, size_bytes).await,
        ("delete", None, None, None) => blocks.delete(device).await,
        ("delete", Some(snapshot), None, None) => blocks.delete_snapshot(device, snapshot).await,
        ("snapshot", Some(snapshot), None, None) => blocks.snapshot(device, snapshot).await,
        ("rollback", Some(snapshot), None, None) => blocks.rollback(device, snapshot).await,
        _ => return Err(malformed()),
    };
    result.map_err(refusal)
}

fn configured(state: &AdminState) -> Result<&Blocks, Refusal> {
    let starting = "the node is starting; try again when it is ready";
    let unset = "this node has no block devices; set block.location and restart it";
    let node =
        state.node.get().ok_or_else(|| (StatusCode::SERVICE_UNAVAILABLE, starting.to_owned()))?;
    node.blocks.as_ref().ok_or_else(|| (StatusCode::NOT_FOUND, unset.to_owned()))
}

fn refusal(error: Error) -> Refusal {
    let status = match error.kind {
        ErrorKind::NotFound => StatusCode::NOT_FOUND,
        ErrorKind::Invalid => StatusCode::BAD_REQUEST,
        ErrorKind::Conflict => StatusCode::CONFLICT,
        ErrorKind::Unavailable | ErrorKind::Fenced => StatusCode::SERVICE_UNAVAILABLE,
        ErrorKind::Damaged => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (status, error.message)
}

fn respond(result: Result<Value, Refusal>) -> Response {
    result.map_or_else(order::refuse, |page| Json(page).into_response())
}
