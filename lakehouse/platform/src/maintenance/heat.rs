//! How much each table is read, as the node has seen it.
//! It only orders the work, so a node that does not respond makes all tables equally cold.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http::header::AUTHORIZATION;
use nilas_http::node_token;
use serde::Deserialize;

use super::Maintenance;
use crate::shared::tables::TableName;

const TABLES_MAX: usize = 100;
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
struct Page {
    tables: Vec<Row>,
}

#[derive(Deserialize)]
struct Row {
    name: String,
    bytes: u64,
}

/// The bytes that were recently read from the hottest tables.
pub(super) async fn by_table(maintenance: &Maintenance) -> BTreeMap<TableName, u64> {
    let fetched = tokio::time::timeout(RESPONSE_TIME_MAX, fetch(maintenance)).await;
    fetched.ok().flatten().unwrap_or_default()
}

async fn fetch(maintenance: &Maintenance) -> Option<BTreeMap<TableName, u64>> {
    let platform = &maintenance.platform;
    let url = format!("{}/admin/heat?limit={TABLES_MAX}", platform.node_admin_url());
    let mut request = Request::get(url);
    if let Some(token) = node_token(&maintenance.admin_token, platform.config.server.admin).await {
        request = request.header(AUTHORIZATION, format!("Bearer {}", token.expose()));
    }
    let request = request.body(Bytes::new().into()).ok()?;
    let response = platform.transport.clone().send(request).await.ok()?;
    let page: Page = serde_json::from_slice(&response.into_body().bytes().await.ok()?).ok()?;
    let tables = maintenance.tables().ok()?;
    // The node quotes names with backticks.
    let entry =
        |row: Row| Some((tables.normalise(row.name.replace('`', "\"").parse().ok()?), row.bytes));
    Some(page.tables.into_iter().filter_map(entry).collect())
}
