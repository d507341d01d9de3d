//! `GET /v1/containers`: what each container is doing now.

use std::sync::Arc;

use axum::extract::State;
use axum::routing::get;
use axum::{Json, Router};
use nilas_launcher::Suspension;
use serde_json::{Value, json};

use super::fleet::{Fleet, Mode, Phase, Replica, settings};
use super::home::Home;
use super::service::Service;
use crate::containers::Containers;
use crate::shared::caller::Admin;
use crate::shared::record::OnIdle;
use crate::shared::registry::Revision;

pub(crate) fn routes(containers: &Arc<Containers>) -> Router<Arc<Containers>> {
    crate::shared::services::on_leader(
        &containers.context,
        Router::new().route("/v1/containers", get(list)),
    )
}

async fn list(_: Admin, State(containers): State<Arc<Containers>>) -> Json<Value> {
    let mut described = Vec::new();
    for service in containers.deployed() {
        described.push(describe(&containers, &service).await);
    }
    Json(json!({"containers": described}))
}

async fn describe(containers: &Arc<Containers>, service: &Service) -> Value {
    let revision = Arc::clone(&service.state().fleet.latest.revision);
    let offered = best_suspension(containers, &revision).await;
    let state = service.state();
    let fleet = &state.fleet;
    let has_snapshot = || Home::new(containers, &service.name).suspended_id(&revision).is_some();
    let problem = fleet.replicas.iter().find_map(|it| it.problem.as_deref());
    let suspension = offered.map(|offered| match fleet.latest.suspension.unwrap_or(offered) {
        Suspension::Snapshot => "snapshot",
        Suspension::Freeze => "freeze",
        Suspension::None => "none",
    });
    json!({
        "name": service.name,
        "revision": revision.revision,
        "placement": revision.record.placement,
        "shape": settings(&revision).shape,
        "state": summarize(fleet, has_snapshot),
        "suspension": suspension,
        "in_flight": fleet.in_flight(),
        "waiting": state.waiting(),
        "error": fleet.latest.error().or(problem),
        "replicas": fleet.replicas.iter().map(describe_replica).collect::<Vec<_>>(),
    })
}

/// What `on_idle = "suspend"` can do in the revision's placement.
async fn best_suspension(containers: &Containers, revision: &Revision) -> Option<Suspension> {
    if settings(revision).on_idle != OnIdle::Suspend {
        return None;
    }
    let launcher = containers.runner.launcher(containers, revision.record.placement).await.ok()?;
    Some(launcher.suspension().await)
}

fn summarize(fleet: &Fleet, has_snapshot: impl FnOnce() -> bool) -> &'static str {
    let has = |phase| fleet.count(phase) > 0;
    if fleet.mode == Mode::Paused {
        "paused"
    } else if fleet.latest.error().is_some() {
        "failing"
    } else if has(Phase::Ready) || has(Phase::Idle) {
        "running"
    } else if has(Phase::Unhealthy) {
        "failing"
    } else if has(Phase::Queued) || has(Phase::Starting) {
        "starting"
    } else if has(Phase::Frozen) {
        "frozen"
    } else if !fleet.replicas.is_empty() {
        "stopping"
    } else if has_snapshot() {
        "snapshot"
    } else {
        "asleep"
    }
}

fn describe_replica(replica: &Replica) -> Value {
    json!({
        "id": replica.id,
        "revision": replica.revision.revision,
        "state": replica.phase,
        "in_flight": replica.in_flight,
        "memory_bytes": replica.reserved.memory_bytes,
        "cpu": replica.reserved.cpu(),
    })
}
