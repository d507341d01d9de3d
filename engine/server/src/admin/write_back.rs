//! The write-back routes: `GET /admin/write-back`, and the commands below it, which act for the whole cluster.
//! `command` reads their bodies. A node without `[write_back]` responds with 404.

mod command;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::{get, post};
use nilas_cache::object::purge_log::{Purge, PurgeScope};
use nilas_config::Config;
use nilas_ec::StreamId;
use nilas_origin::{OriginSettings, Routes};
use nilas_write_back::{Error, LAYOUT_MISSING, WriteBack};
use serde_json::{Value, json};

use super::order::{self, Refusal};
use super::{AdminState, NodeView, purge, record};
use command::{Command, Route};

/// The probe cannot tell: a policy also relies on signatures that expire, and on S3's own errors and headers.
const POLICIES_NEED_S3: &str = "a write-back policy needs an S3 origin, and write_back.layout is \
    at another kind, which can hold only WAL streams and block devices; use an S3 origin for both";

/// Whether the origin of the layout, and so of every policy, is of another kind than S3.
pub(super) fn is_layout_outside_s3(config: &Config) -> bool {
    config.write_back.as_ref().is_some_and(|own| {
        let number = Routes::new(&config.bucket_groups).origin_of(&own.layout_bucket);
        !matches!(config.origins().nth(number), Some(OriginSettings::S3(_)))
    })
}

/// A request that failed.
struct Failure {
    refusal: Refusal,
    /// Whether the command is still running and may be repeated.
    is_timeout: bool,
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        Failure { refusal, is_timeout: false }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let status = match error {
            Error::Invalid(_) => StatusCode::BAD_REQUEST,
            Error::Unavailable(_) | Error::Timeout => StatusCode::SERVICE_UNAVAILABLE,
        };
        Failure {
            is_timeout: matches!(error, Error::Timeout),
            refusal: (status, error.to_string()),
        }
    }
}

/// The routes. The caller puts them behind the admin token.
pub(super) fn routes() -> Router<Arc<AdminState>> {
    let status = Router::new()
        .route("/admin/write-back", get(status))
        .route("/admin/write-back/loss", get(loss));
    Route::ALL.iter().fold(status, |router, route| {
        let handler = move |State(state), request| run(state, route, request);
        let only_post = move || async move {
            let advice = format!("send a POST with {}", route.example());
            ([(header::ALLOW, "POST")], order::refuse((StatusCode::METHOD_NOT_ALLOWED, advice)))
        };
        router.route(route.path, post(handler).fallback(only_post))
    })
}

/// This node's backlog and store, or null without `[write_back]`. No shard is asked.
pub(super) fn summary_json(node: &NodeView) -> Value {
    let Some(write_back) = &node.write_back else { return Value::Null };
    let metrics = write_back.metrics();
    let is_backlog_complete = write_back.is_backlog_complete()
        && metrics.unavailable_partitions == 0
        && unready_reason(node).is_none();
    json!({
        "is_backlog_complete": is_backlog_complete,
        "dirty_keys": metrics.backlog.dirty_keys,
        "dirty_bytes": metrics.backlog.dirty_bytes,
        "oldest_age_ms": metrics.backlog.oldest_age_ms,
        "stuck_keys": metrics.backlog.stuck_keys,
        "unresolved": metrics.backlog.unresolved,
        "unavailable_partitions": metrics.unavailable_partitions,
        "named_logs": BTreeMap::from(write_back.named_log_counts()),
        "store_bytes": metrics.store_bytes,
        "store_used_bytes": metrics.store_used_bytes,
        "is_store_failed": metrics.is_store_failed,
        "is_halted": metrics.is_halted,
    })
}

/// Why write-back keeps the node from being ready, if it does.
pub(super) fn unready_reason(node: &NodeView) -> Option<String> {
    let is_missing = node.cluster.as_ref().is_some_and(|it| it.cluster.is_write_back_missing());
    match is_missing {
        true => Some(LAYOUT_MISSING.to_owned()),
        false => node.write_back.as_ref()?.unready_reason(),
    }
}

async fn status(State(state): State<Arc<AdminState>>) -> Response {
    let page = async {
        let write_back = configured(&state)?.1;
        let mut page = json!(write_back.status().await?);
        page["broken_links"] = json!(write_back.durable().broken_links());
        if let Some(message) = write_back.durable().old_members() {
            page["old_members"] = json!(message);
        }
        Ok::<_, Failure>(page)
    };
    respond(page.await)
}

/// What `accept-loss` would do.
async fn loss(State(state): State<Arc<AdminState>>) -> Response {
    let page =
        async { Ok::<_, Failure>(json!({"logs": configured(&state)?.1.forecast_loss().await?})) };
    respond(page.await)
}

async fn run(state: Arc<AdminState>, route: &'static Route, request: Request) -> Response {
    let peer = record::peer_text(request.extensions());
    let command = route.read(request).await;
    // A task of its own: the purge and the audit record must follow even if the client disconnects.
    let task = tokio::spawn(async move {
        let subject = command.as_ref().map(Command::subject).unwrap_or_default();
        let result = execute(&state, command).await;
        let status = result.as_ref().err().map_or(StatusCode::OK, |failure| failure.refusal.0);
        record::note_command(&state, peer, route.operation, &subject, status);
        respond(result)
    });
    task.await.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

async fn execute(state: &AdminState, command: Result<Command, Refusal>) -> Result<Value, Failure> {
    let (node, write_back) = configured(state)?;
    match command? {
        Command::Enable { bucket, prefix, tolerate, geometry } => {
            if state.is_layout_outside_s3 {
                return Err(Error::Invalid(POLICIES_NEED_S3.to_owned()).into());
            }
            let warnings = write_back.enable(bucket, prefix, tolerate, geometry).await?;
            return Ok(json!({"warnings": warnings}));
        }
        Command::Flush(scope) => write_back.flush(scope).await?,
        Command::Drain(scope) => write_back.drain(scope).await?,
        Command::Discard { bucket, key } => {
            let result = write_back.discard(bucket.clone(), key.clone()).await;
            purge_after(node, result, vec![Purge { bucket, scope: PurgeScope::Key(key) }]).await?;
        }
        Command::AcceptLoss(partition) => {
            // Read first, because the recovery may let a draining policy end.
            let purges = write_back.prefixes().into_iter().map(|(bucket, prefix)| Purge {
                bucket,
                scope: match prefix.is_empty() {
                    true => PurgeScope::Bucket,
                    false => PurgeScope::Prefix(prefix),
                },
            });
            let purges = purges.filter(|_| !StreamId(partition).is_named()).collect();
            purge_after(node, write_back.accept_loss(partition).await, purges).await?;
        }
    }
    Ok(json!({}))
}

/// Removes dropped versions from all caches. A command that failed after it was accepted may have dropped them too.
async fn purge_after(
    node: &NodeView,
    result: Result<(), Error>,
    purges: Vec<Purge>,
) -> Result<(), Failure> {
    let mut failure = None;
    if !matches!(result, Err(Error::Invalid(_))) {
        for what in &purges {
            failure = failure.or(purge::purge_everywhere(node, what).await.err());
        }
    }
    result?;
    let Some((status, cause)) = failure else { return Ok(()) };
    let message = format!(
        "the writes were dropped, but caches may still serve them, because the purge failed: \
         {cause}; run `nilas purge` for the affected keys"
    );
    Err((status, message).into())
}

fn configured(state: &AdminState) -> Result<(&NodeView, &WriteBack), Refusal> {
    let starting = "the node is starting; try again when it is ready";
    let unset = "this node has no write-back store; set write_back.path, write_back.bytes and \
                 write_back.layout on every node and restart them";
    let node =
        state.node.get().ok_or_else(|| (StatusCode::SERVICE_UNAVAILABLE, starting.to_owned()))?;
    Ok((node, node.write_back.as_ref().ok_or_else(|| (StatusCode::NOT_FOUND, unset.to_owned()))?))
}

fn respond(result: Result<Value, Failure>) -> Response {
    match result {
        Ok(page) => Json(page).into_response(),
        Err(Failure { refusal, is_timeout: false }) => order::refuse(refusal),
        Err(Failure { refusal: (status, error), is_timeout }) => {
            (status, Json(json!({"error": error, "is_timeout": is_timeout}))).into_response()
        }
    }
}
