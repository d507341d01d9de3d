//! `GET /v1/maintenance`, and the metric behind the alert.
//! The same page is served under the catalog's URL, which is the only address that `nilas-query` has for this process.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{self, Query};
use axum::routing::get;
use axum::{Json, Router};
use futures::{StreamExt, stream};
use http::{HeaderMap, Uri};
use jiff::Timestamp;
use nilas_http::caller::NodeKey;
use nilas_service::access::Mode;
use nilas_service::exposition::Exposition;
use serde::Deserialize;
use serde_json::{Value, json};

use super::record::{Figures, Record};
use super::target::{self, Target};
use super::{Maintenance, State, ledger, pass};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::tables::TableName;

const INSPECTIONS_AT_ONCE_MAX: usize = 4;
/// Tables that are not reached in this time show the figures of their last pass. The next request goes on with them.
const INSPECTION_TIME_MAX: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Parameters {
    /// Only this table of the built-in catalog, as its levels and name with dots between them.
    table: Option<String>,
    /// Counts the files of the tables that have changed since their last pass.
    #[serde(default)]
    refresh: bool,
}

pub(crate) fn routes(maintenance: &Arc<Maintenance>) -> Router {
    Router::new()
        .route("/v1/maintenance", get(page))
        .route("/catalog/v1/nilas/maintenance", get(page))
        .with_state(Arc::clone(maintenance))
}

async fn page(
    extract::State(maintenance): extract::State<Arc<Maintenance>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Json<Value>> {
    let platform = &maintenance.platform;
    let key = match platform.catalog.as_ref().and_then(|it| it.authenticate(&headers)) {
        Some(key) => key,
        None => platform.authenticate(&headers)?,
    };
    let Query(parameters) = Query::<Parameters>::try_from_uri(&uri)
        .map_err(|error| ErrorKind::InvalidInput.error(error.body_text()))?;
    let mut targets = target::list(&maintenance, Duration::ZERO).await?;
    ledger::read(&maintenance, &targets).await;
    let keys: BTreeSet<&String> = targets.iter().map(|it| &it.key).collect();
    maintenance.state().inspected.retain(|key, _| keys.contains(key));
    targets.retain(|target| {
        let wanted = parameters.table.as_ref();
        may_see(&key, target) && wanted.is_none_or(|it| *it == target.name.in_catalog().to_string())
    });
    if parameters.refresh {
        let inspections = Vec::from_iter(targets.iter().map(|it| refresh(&maintenance, it)));
        let all = stream::iter(inspections).buffer_unordered(INSPECTIONS_AT_ONCE_MAX).count();
        let _ = tokio::time::timeout(INSPECTION_TIME_MAX, all).await;
    }
    let state = maintenance.state();
    let mut rows = Vec::new();
    for target in &targets {
        let mut row =
            row(&maintenance, &state, &target.name, &target.key, &target.metadata_location);
        row["needs_adoption"] = target.is_registered.into();
        rows.push(row);
    }
    let mut problems = Vec::new();
    if key.is_unrestricted() && parameters.table.is_none() {
        problems.extend(state.failures.values().map(|(_, message)| message));
        // These are on other catalogs.
        for (key, _) in state.records.iter().filter(|it| it.1.metadata_location.is_empty()) {
            rows.extend(
                key.parse().map(|name: TableName| row(&maintenance, &state, &name, key, "")),
            );
        }
    }
    Ok(Json(json!({"is_on": maintenance.is_on(), "problems": problems, "tables": rows})))
}

fn may_see(key: &NodeKey, target: &Target) -> bool {
    target.grants.first().is_some_and(|it| key.allows(&it.bucket, &it.prefix, Mode::ReadOnly))
}

async fn refresh(maintenance: &Maintenance, target: &Target) {
    let known = current_figures(&maintenance.state(), &target.key, &target.metadata_location);
    if known.is_none()
        && let Ok(figures) = pass::inspect(maintenance, target).await
    {
        let entry = (target.metadata_location.clone(), figures);
        maintenance.state().inspected.insert(target.key.clone(), entry);
    }
}

fn current_figures(state: &State, key: &str, metadata_location: &str) -> Option<Figures> {
    let inspected = state.inspected.get(key).filter(|it| it.0 == metadata_location);
    let record = state.records.get(key).filter(|it| it.metadata_location == metadata_location);
    let recorded =
        record.map(|it| it.figures).filter(|it| it.data_files.and(it.snapshots).is_some());
    recorded.or(inspected.map(|it| it.1))
}

fn row(
    maintenance: &Maintenance,
    state: &State,
    name: &TableName,
    key: &str,
    metadata_location: &str,
) -> Value {
    let now_ms = maintenance.now_ms();
    let record = state.records.get(key).cloned().unwrap_or_default();
    let figures = current_figures(state, key, metadata_location).unwrap_or(record.figures);
    let mut held_up_by = [record.problems.as_slice(), &record.notes].concat();
    let word = if !is_covered(maintenance, &record) {
        held_up_by.clear();
        "off"
    } else if record.is_off {
        "off"
    } else if !record.problems.is_empty() {
        "blocked"
    } else if record.is_daily {
        "daily"
    } else if record.is_unsettled || record.is_due(metadata_location, now_ms) {
        "pending"
    } else {
        "idle"
    };
    let blocked_since_ms = record.blocked_since_ms.filter(|_| word == "blocked");
    let since_ms = blocked_since_ms.or(state.waiting_since_ms.get(key).copied());
    let default_catalog = maintenance.tables().map_or("", |it| it.default_catalog());
    let catalog = name.catalog.as_deref().unwrap_or(default_catalog);
    let time = |ms: Option<i64>| ms.and_then(|ms| Timestamp::from_second(ms / 1000).ok());
    json!({
        "table": format!("{catalog}.{}", name.in_catalog()),
        "catalog": catalog,
        "namespace": name.namespace,
        "name": name.table,
        "state": word,
        "data_files": figures.data_files,
        "small_files": figures.small_files,
        "snapshots": figures.snapshots,
        "history_since": time(figures.history_since_ms),
        "reclaimable_bytes": figures.reclaimable_bytes,
        "maintained_at": time(record.maintained_ms),
        "overdue_seconds": seconds_since(since_ms, now_ms),
        "held_up_by": held_up_by,
    })
}

/// Records outlast the setting.
fn is_covered(maintenance: &Maintenance, record: &Record) -> bool {
    maintenance.is_on() || record.is_daily
}

fn seconds_since(time_ms: Option<i64>, now_ms: i64) -> i64 {
    time_ms.map_or(0, |it| now_ms.saturating_sub(it).max(0) / 1000)
}

pub(crate) fn write_metrics(maintenance: &Maintenance, page: &mut Exposition) {
    let state = maintenance.state();
    let covered = state.records.values().filter(|it| is_covered(maintenance, it));
    let times = covered
        .filter_map(|it| it.blocked_since_ms)
        .chain(state.waiting_since_ms.values().copied())
        .chain(state.failures.values().map(|(since_ms, _)| *since_ms));
    let help =
        "The longest time for which a table's maintenance has been waiting, failing or held back.";
    let overdue = seconds_since(times.min(), maintenance.now_ms());
    page.gauge("nilas_platform_maintenance_overdue_seconds", help).sample(&[], overdue);
}
