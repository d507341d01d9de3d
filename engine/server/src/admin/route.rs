//! The pages. `/healthz`, `/readyz` and the dashboard's files are open to all, hints of catalogs are signed; the
//! others ask for the token. Only a configured token guards the metrics.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use axum::extract::{Extension, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::{get, post};
use axum::{Router, http};
use nilas_dashboard::Holder;
use nilas_origin::OriginSnapshot;
use nilas_service::admin::{bears, metrics_refusal};
use nilas_service::exposition::CONTENT_TYPE;
use serde_json::json;

use super::listener::Backlogged;
use super::pacer::{Lane, cpu_time};
use super::{
    AdminState, NodeView, Phase, block, catalog, cluster, heat, hint, live, overview, purge, query,
    residency, savings, sign_in, tables, trace, write_back,
};
use crate::admin::metrics::{
    NodeFacts, block_text, cluster_text, monitoring_text, named_logs_text, prometheus_text,
    savings_text, scans_text, stats_json, tables_text, write_back_text,
};

/// The age up to which scrapes that queue behind each other share a page.
const SHARED_SCRAPE_AGE_MAX: Duration = Duration::from_secs(2);

/// The pages of `state`.
pub(super) fn routes(state: Arc<AdminState>) -> Router {
    let guarded = Router::new()
        .route("/metrics", get(metrics))
        .route("/admin/stats", get(stats))
        .route("/admin/savings", get(savings::tables))
        .route("/admin/shares", get(super::shares::answer))
        .route("/admin/top", get(live::top))
        .route("/admin/slow", get(live::slow))
        .route("/admin/live", get(live::poll))
        .route("/admin/overview", get(overview::answer))
        .route("/admin/config", get(config))
        .route("/admin/catalogs", get(catalog::answer))
        .route("/admin/tables", get(tables::answer))
        .route("/admin/tables/file", get(tables::file))
        .route("/admin/tables/warm", get(tables::jobs).post(tables::warm))
        .route("/admin/tables/warm/{job}", get(tables::job))
        .route("/admin/heat", get(heat::answer))
        .route("/admin/heat/publish", post(heat::publish))
        .route("/admin/residency", get(residency::report))
        .route("/admin/trace", get(trace::answer))
        .route("/admin/purge", post(purge::answer).fallback(purge::only_post))
        .route("/admin/cluster", get(cluster::status))
        .route("/admin/cluster/locate", get(cluster::locate))
        .route("/admin/cluster/drain", post(cluster::drain).fallback(cluster::only_post))
        .merge(block::routes())
        .route("/admin/query", get(query::status))
        .merge(write_back::routes())
        .merge(super::wal::routes())
        .route_layer(middleware::from_fn_with_state(Arc::clone(&state), ask_for_token))
        .with_state(Arc::clone(&state));
    Router::new()
        .route("/healthz", get(liveness))
        .route("/readyz", get(readiness))
        .route("/admin/catalog/events", post(hint::answer).fallback(hint::only_post))
        .route("/admin/catalog/refresh", post(hint::refresh).fallback(hint::only_post))
        .with_state(Arc::clone(&state))
        .merge(sign_in::around(&state, guarded))
        .merge(state.dashboard.routes())
        .fallback(unknown)
        .layer(middleware::map_response(nilas_dashboard::add_security_headers))
}

/// The lane in which a request waits while the port is over its CPU budget.
pub(super) fn lane(
    state: &Arc<AdminState>,
    path: &str,
    headers: &HeaderMap,
    is_back_to_back: bool,
) -> Lane {
    let is_admitted = || bears(headers, &state.token()) || sign_in::is_signed_in(state, headers);
    match path {
        _ if path.starts_with("/admin/catalog/") || nilas_dashboard::has(path) => Lane::Public,
        // Commits wait for a stream to be attached, and many databases may wake at once.
        _ if is_back_to_back && !path.starts_with("/admin/wal") => Lane::Bulk,
        "/healthz" | "/readyz" => Lane::Probe,
        "/metrics" if !state.has_configured_token() => Lane::Scrape,
        _ if !is_admitted() => Lane::Bulk,
        "/metrics" => Lane::Scrape,
        "/admin/tables" | "/admin/catalogs" | "/admin/heat" | "/admin/overview"
        | "/admin/residency" => Lane::Report,
        _ if path.starts_with("/admin/") => Lane::Api,
        _ => Lane::Bulk,
    }
}

async fn ask_for_token(
    State(state): State<Arc<AdminState>>,
    request: Request,
    next: Next,
) -> Response {
    match refusal(&state, &request) {
        Some(response) => response,
        None => next.run(request).await,
    }
}

/// The response to a request that may not use a guarded route.
fn refusal(state: &AdminState, request: &Request) -> Option<Response> {
    if let Some(holder) = request.extensions().get::<Holder>() {
        return sign_in::refusal(state, holder);
    }
    let (token, headers) = (state.token(), request.headers());
    if bears(headers, &token) || hint::is_signed_report_request(request, &token, state.clock.wall())
    {
        return None;
    }
    let message = if state.has_configured_token() {
        "send Authorization: Bearer with the value of server.admin_token\n"
    } else if request.uri().path() == "/metrics" {
        return metrics_refusal(headers, None).map(IntoResponse::into_response);
    } else {
        "send Authorization: Bearer with the output of `nilas token`, or set server.admin_token and send that\n"
    };
    Some(
        (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Bearer")], message).into_response(),
    )
}

async fn liveness(State(state): State<Arc<AdminState>>) -> (StatusCode, &'static str) {
    match state.watchdog.is_stalled() {
        false => (StatusCode::OK, "ok\n"),
        true => {
            (StatusCode::SERVICE_UNAVAILABLE, "a shard has stopped making progress; see the log\n")
        }
    }
}

async fn readiness(State(state): State<Arc<AdminState>>) -> Response {
    let status = if state.is_ready() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let node = state.node.get();
    let origin = node.map(|it| state.reachability.tell(&it.origin, it.metrics.is_breaker_open()));
    let mut page = json!({"phase": phase_label(&state), "origin": origin});
    if let Some(reason) = state.unready_reason() {
        page["reason"] = json!(reason);
    }
    (status, Json(page)).into_response()
}

/// A node that still looks through its cache device is as good as ready: it serves, and asks the origin
/// for what it has not found yet.
fn phase_label(state: &AdminState) -> &'static str {
    let is_recovering = state.node.get().is_some_and(|node| node.metrics.is_recovering());
    match state.phase() {
        Phase::Ready if state.watchdog.is_stalled() => "stalled",
        Phase::Ready if state.unready_reason().is_some() => "unready",
        Phase::Ready if is_recovering => "recovering",
        phase => phase.label(),
    }
}

async fn metrics(
    State(state): State<Arc<AdminState>>,
    Extension(Backlogged(is_backlogged)): Extension<Backlogged>,
) -> Response {
    let Some(node) = state.node.get() else { return starting() };
    let now = state.clock.now();
    let mut scraped = state.scraped.lock().unwrap_or_else(PoisonError::into_inner);
    scraped.take_if(|(at, _)| !is_backlogged || now.since(*at) > SHARED_SCRAPE_AGE_MAX);
    let (_, page) = scraped.get_or_insert_with(|| (now, metrics_text(&state, node).into()));
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], page.clone()).into_response()
}

fn metrics_text(state: &AdminState, node: &NodeView) -> String {
    let origin = origin_snapshot(state);
    let facts = NodeFacts {
        is_ready: state.is_ready(),
        start_time_s: state.start_time_s,
        audit: node.audit.counts(),
    };
    let mut text =
        prometheus_text(&node.metrics, origin.as_ref(), &node.catalogs.snapshots(), facts);
    text.push_str(&savings_text(&node.metrics));
    text.push_str(&scans_text(&node.tables));
    text.push_str(&tables_text(&node.tables));
    text.extend(node.blocks.as_ref().map(|it| block_text(it.counters())));
    text.extend(node.cluster.as_ref().map(|view| cluster_text(view, &node.metrics)));
    text.extend(node.write_back.as_ref().map(|it| write_back_text(&it.metrics())));
    text.extend(node.write_back.as_ref().map(|it| named_logs_text(&it.named_log_counts())));
    let streams = node.wal.as_ref().map(|wal| wal.reports()).filter(|it| !it.is_empty());
    text.extend(streams.map(|it| super::metrics::wal_text(&it)));
    let reload = state.configured().reload.clone();
    text + &monitoring_text(&node.telemetry, &reload, cpu_time(), state.pacer.delayed())
}

async fn stats(State(state): State<Arc<AdminState>>) -> Response {
    let Some(node) = state.node.get() else { return starting() };
    let origin = origin_snapshot(&state);
    let mut page = stats_json(&node.metrics, origin.as_ref());
    page["savings"] = savings::total(&state, node, origin.as_ref());
    page["size_estimate"] = json!(node.telemetry.size_estimate(state.clock.now()));
    page["counted_tables"] = json!(node.metrics.counted_tables());
    page["audit"] = node.audit.counts().map_or(json!(null), |counts| {
        json!({"written": counts.written, "dropped": counts.dropped, "failed": counts.failed})
    });
    page["block"] = block::summary_json(node);
    page["reload"] = json!(state.configured().reload);
    page["node"] = node_json(&state, node);
    page["write_back"] = write_back::summary_json(node);
    page["wal"] = super::wal::streams_json(node);
    if let Some(view) = &node.cluster {
        page["cluster"] = view.json(&node.metrics);
    }
    Json(page).into_response()
}

pub(super) fn node_json(state: &AdminState, node: &NodeView) -> serde_json::Value {
    json!({
        "version": env!("CARGO_PKG_VERSION"),
        "phase": phase_label(state),
        "endpoint": node.endpoint.to_string(),
        "ring": node.ring,
        "start_time_seconds": state.start_time_s,
        "origin": node.origin.describe(),
    })
}

async fn config(State(state): State<Arc<AdminState>>) -> Response {
    Json(state.configured().page.clone()).into_response()
}

pub(super) fn origin_snapshot(state: &AdminState) -> Option<OriginSnapshot> {
    Some(state.node.get()?.origin.counters()?.snapshot())
}

pub(super) fn starting() -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, "the node is starting\n").into_response()
}

async fn unknown(uri: http::Uri) -> Response {
    let pages = "/ /healthz /readyz /metrics /admin/stats /admin/config /admin/catalogs /admin/tables \
                 /admin/tables/file /admin/tables/warm /admin/heat /admin/heat/publish /admin/residency \
                 /admin/block /admin/block/create /admin/block/grow /admin/block/delete \
                 /admin/block/snapshot /admin/block/rollback \
                 /admin/savings /admin/shares /admin/top /admin/slow /admin/trace /admin/purge /admin/catalog/events /admin/catalog/refresh \
                 /admin/cluster /admin/cluster/locate /admin/cluster/drain /admin/write-back \
                 /admin/write-back/enable /admin/write-back/flush /admin/write-back/drain \
                 /admin/write-back/discard /admin/write-back/accept-loss /admin/query \
                 /admin/wal /admin/wal/flush /admin/wal/reset /admin/wal/prefetch /admin/wal/streams/NAME";
    (StatusCode::NOT_FOUND, format!("{} was not found; the paths are {pages}\n", uri.path()))
        .into_response()
}
