//! The cluster routes: `GET /admin/cluster` (the members and this node's peer traffic),
//! `GET /admin/cluster/locate?bucket=…&key=…` and `POST /admin/cluster/drain`. No peer is asked for anything.
//! A node without a cluster responds with 404.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Json, Response};
use nilas_base::Monotonic;
use nilas_cache::cluster::{Cluster, MemberStatus};
use nilas_cache::metrics::Metrics;
use nilas_net::peer::MemberState;
use serde::Deserialize;
use serde_json::{Value, json};

use super::metrics::peer_traffic_json;
use super::order::{self, Refusal};
use super::{AdminState, NodeView, record};

const DRAIN_EXAMPLE: &str =
    "Content-Type: application/json and {} to the admin port of the node to drain";
const LOCATE_EXAMPLE: &str = "send ?bucket=BUCKET&key=KEY, percent-encoded";

/// What the admin port knows of a node's cluster. Clones share it.
#[derive(Clone)]
pub(crate) struct ClusterView {
    pub(super) cluster: Cluster,
    seed_failures: Arc<AtomicU64>,
    drained_at: Arc<OnceLock<Monotonic>>,
}

impl ClusterView {
    /// `seed_failures` counts the failed lookups of seeds.
    pub(crate) fn new(cluster: Cluster, seed_failures: Arc<AtomicU64>) -> ClusterView {
        ClusterView { cluster, seed_failures, drained_at: Arc::default() }
    }

    pub(super) fn seed_failures(&self) -> u64 {
        self.seed_failures.load(Ordering::Relaxed)
    }

    /// Whether a live member may not have heard of this node's writes.
    pub(super) fn is_lagging(&self, member: &MemberStatus) -> bool {
        let is_late = u128::from(member.lag_ms) >= self.cluster.settings.peer_timeout.as_millis();
        !member.is_self && member.state != "dead" && (is_late || !member.is_connected)
    }

    /// The body of `GET /admin/cluster`.
    pub(super) fn json(&self, metrics: &Metrics) -> Value {
        let status = self.cluster.status();
        let mut page = json!(status);
        let zones = self.cluster.member_zones();
        for (index, member) in status.members.iter().enumerate() {
            page["members"][index]["is_lagging"] = json!(self.is_lagging(member));
            page["members"][index]["zone"] = json!(zones.get(&member.name));
        }
        page["zone"] = json!(self.cluster.zone());
        page["one_way_links"] = json!(self.cluster.one_way_links());
        page["traffic"] = peer_traffic_json(metrics, self.seed_failures());
        page
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LocateQuery {
    bucket: String,
    key: String,
}

/// Has no fields, so that a request that names another member does not drain this one.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DrainRequest {}

/// Responds with the members and the traffic.
pub(super) async fn status(State(state): State<Arc<AdminState>>) -> Response {
    respond(member(&state).map(|(node, view)| view.json(&node.metrics)))
}

/// Responds with the ranking of a key, owner first.
pub(super) async fn locate(
    State(state): State<Arc<AdminState>>,
    query: Result<Query<LocateQuery>, QueryRejection>,
) -> Response {
    let invalid = |cause: &str| (StatusCode::BAD_REQUEST, format!("{cause}; {LOCATE_EXAMPLE}"));
    respond(member(&state).and_then(|(_, view)| {
        let Query(LocateQuery { bucket, key }) = query.map_err(|it| invalid(&it.body_text()))?;
        if bucket.is_empty() || bucket.contains('/') {
            return Err(invalid(&format!("{bucket:?} is not a bucket name")));
        }
        if key.is_empty() {
            return Err(invalid("the key is empty"));
        }
        let mut page = json!({"ranking": view.cluster.locate(&bucket, &key)});
        let zone_owners = view.cluster.zone_owners(&bucket, &key);
        if !zone_owners.is_empty() {
            page["zone"] = json!(view.cluster.zone());
            page["zone_owners"] = json!(zone_owners);
        }
        Ok(page)
    }))
}

/// Drains this node. Repeating the request does not postpone the stop.
pub(super) async fn drain(State(state): State<Arc<AdminState>>, request: Request) -> Response {
    let peer = record::peer_text(request.extensions());
    let result = start_drain(&state, request).await;
    let status = result.as_ref().err().map_or(StatusCode::OK, |(status, _)| *status);
    record::note_drain(&state, peer, status);
    respond(result)
}

/// Responds to any other method on the drain route.
pub(super) async fn only_post() -> Response {
    let refusal = (StatusCode::METHOD_NOT_ALLOWED, format!("send a POST with {DRAIN_EXAMPLE}"));
    ([(header::ALLOW, "POST")], order::refuse(refusal)).into_response()
}

async fn start_drain(state: &AdminState, request: Request) -> Result<Value, Refusal> {
    let (node, ClusterView { cluster, drained_at, .. }) = member(state)?;
    let body = order::read_bytes(request, DRAIN_EXAMPLE).await?;
    if !body.is_empty() {
        order::parse::<DrainRequest>(&body, DRAIN_EXAMPLE)?;
    }
    let before = cluster.state();
    if before == MemberState::Leaving {
        return Err((StatusCode::SERVICE_UNAVAILABLE, "the node is already stopping".to_owned()));
    }
    cluster.drain();
    let now = state.clock.now();
    let elapsed = now.since(*drained_at.get_or_init(|| now));
    let mut page = json!({
        "name": cluster.settings.name,
        "was_draining": before == MemberState::Draining,
        "stops_in_ms": cluster.settings.warm_window.saturating_sub(elapsed).as_millis() as u64,
        // Any key's ranking lists all that can take this node's keys.
        "remaining_owners": cluster.locate("", "").len(),
    });
    if node.write_back.is_some() {
        page["waits_for_write_back"] = json!(true);
    }
    Ok(page)
}

fn member(state: &AdminState) -> Result<(&NodeView, &ClusterView), Refusal> {
    let starting = "the node is starting; try again when it is ready";
    let alone = "this node is not a member of a cluster; to form one, set cluster.listen, \
                 cluster.seeds and cluster.secret_file and restart it";
    let node =
        state.node.get().ok_or_else(|| (StatusCode::SERVICE_UNAVAILABLE, starting.to_owned()))?;
    Ok((node, node.cluster.as_ref().ok_or_else(|| (StatusCode::NOT_FOUND, alone.to_owned()))?))
}

fn respond(result: Result<Value, Refusal>) -> Response {
    result.map_or_else(order::refuse, |page| Json(page).into_response())
}
