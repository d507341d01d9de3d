//! `GET /admin/overview?search=…&offset=…&faulty=true`: a summary of each catalog and one page of tables, hottest
//! first. Searching and paging happen here, so the answer is small with any number of tables. No shard is asked.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Query, State};
use axum::response::{IntoResponse, Json, Response};
use nilas_base::UnixMillis;
use nilas_tables::catalog::{CatalogCount, CatalogSnapshot};
use nilas_tables::{RegisteredTable, TableId};
use serde::Deserialize;
use serde_json::{Value, json};

use super::tables::state_text;
use super::{AdminState, NodeView};

const PAGE_TABLES_MAX: usize = 10;

type Registry = BTreeMap<TableId, RegisteredTable>;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct OverviewQuery {
    search: String,
    offset: usize,
    faulty: bool,
}

/// Answers with the overview.
pub(super) async fn answer(
    State(state): State<Arc<AdminState>>,
    Query(query): Query<OverviewQuery>,
) -> Response {
    let Some(node) = state.node.get() else { return super::route::starting() };
    let heat = node.tables.heat().bytes_by_table().await;
    Json(page(&state, node, &query, &heat)).into_response()
}

fn page(
    state: &AdminState,
    node: &NodeView,
    query: &OverviewQuery,
    heat: &BTreeMap<TableId, f64>,
) -> Value {
    let catalogs = node.catalogs.snapshots();
    let (shelf, search) = (node.tables.shelf().tables(), query.search.to_lowercase());
    let mut rows: Vec<_> = shelf
        .iter()
        .filter(|(id, _)| search.is_empty() || id.to_string().to_lowercase().contains(&search))
        .filter(|(id, table)| !query.faulty || fault(id, table, &catalogs).is_some())
        .map(|(id, table)| (id, table, heat.get(id).copied().unwrap_or_default()))
        .collect();
    rows.sort_by(|a, b| b.2.total_cmp(&a.2));
    let offset = query.offset.min(rows.len().saturating_sub(1) / PAGE_TABLES_MAX * PAGE_TABLES_MAX);
    let tables = rows.iter().skip(offset).take(PAGE_TABLES_MAX).map(|(id, table, heat)| {
        json!({
            "table": id.to_string(),
            "state": state_text(table),
            "heat_bytes": heat.round(),
            "fault": fault(id, table, &catalogs),
        })
    });
    json!({
        "catalogs": catalogs.iter().map(|it| catalog_json(state, node, it, &shelf)).collect::<Value>(),
        "tables": tables.collect::<Value>(),
        "heat_bytes_max": heat.values().copied().fold(0.0, f64::max),
        "matches": rows.len(),
        "offset": offset,
        "page_size": PAGE_TABLES_MAX,
        "write_back": super::write_back::summary_json(node),
    })
}

/// The first thing that is wrong with a table.
fn fault(id: &TableId, table: &RegisteredTable, catalogs: &[CatalogSnapshot]) -> Option<String> {
    let polling = || {
        let catalog = catalogs.iter().find(|it| it.name == id.catalog)?;
        Some(catalog.tables.get(&id.name)?.last_error.as_ref()?.1.clone())
    };
    let reading = || table.faults().first().map(ToString::to_string);
    let warming = || table.warmth.failures.first().cloned();
    table.trouble.clone().or_else(polling).or_else(reading).or_else(warming)
}

fn catalog_json(
    state: &AdminState,
    node: &NodeView,
    catalog: &CatalogSnapshot,
    shelf: &Registry,
) -> Value {
    let now = state.clock.wall();
    let seconds = |from: UnixMillis, to: UnixMillis| to.0.saturating_sub(from.0) as f64 / 1000.0;
    let tables = shelf.iter().filter(|(id, _)| id.catalog == catalog.name);
    let commits = tables.clone().filter_map(|(id, table)| {
        Some((UnixMillis(table.state.as_ref()?.metadata().last_updated_ms.try_into().ok()?), id))
    });
    let last_commit = commits.max().map(|(at, id)| {
        // The first sight of a table says nothing about how soon its commits are noticed.
        let seen = node.catalogs.facts(&id.catalog, &id.name).filter(|it| it.changes > 1);
        json!({
            "table": id.to_string(),
            "age_seconds": seconds(at, now),
            "lag_seconds": seen.map(|it| seconds(at, it.seen_at)),
        })
    });
    let oldest_poll = catalog.tables.values().filter_map(|it| it.last_success).min();
    let mut errors =
        catalog.tables.iter().filter_map(|(name, it)| Some((name, it.last_error.as_ref()?)));
    let failing = errors.clone().count();
    let error = errors.next().map(|(table, (_, cause))| format!("{table}: {cause}"));
    let general = catalog.last_error.as_ref().map(|it| &it.1).or(catalog.listing_troubles.first());
    json!({
        "name": &*catalog.name,
        "url": &*catalog.url,
        "tables": catalog.tables.len(),
        "tables_warm": tables.filter(|(_, table)| state_text(table) == "warm").count(),
        "tables_failing": failing,
        "last_commit": last_commit,
        "oldest_poll_seconds": oldest_poll.map(|at| seconds(at, now)),
        "failures": catalog.count(CatalogCount::Failures),
        "error": error.as_ref().or(general),
    })
}
