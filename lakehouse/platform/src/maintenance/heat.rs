//! How much each table is read, as the node has seen it.
//! It only orders the work, so a node that does not respond makes all tables equally cold.

use std::collections::BTreeMap;
use std::time::Duration;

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
    let report = maintenance.hints.heat(&format!("limit={TABLES_MAX}")).await?;
    let page: Page = serde_json::from_value(report).ok()?;
    let tables = maintenance.tables().ok()?;
    // The node quotes names with backticks.
    let entry =
        |row: Row| Some((tables.normalise(row.name.replace('`', "\"").parse().ok()?), row.bytes));
    Some(page.tables.into_iter().filter_map(entry).collect())
}
