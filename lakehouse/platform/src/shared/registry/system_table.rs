//! Reads and appends the rows of the Iceberg table `nilas_sys.deployments`, one for each revision.

use serde::Deserialize;
use serde_json::{Value, json};

use super::revision::Revision;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::tables::{TableName, Tables};

/// The rows in one request.
pub(super) const PAGE_ROWS: i64 = 1000;
/// Version 2 adds containers, databases and the placement `kubernetes`.
const FORMAT_VERSION: i64 = 2;
const COLUMNS: [(&str, &str); 11] = [
    ("sequence", "bigint"),
    ("name", "varchar"),
    ("revision", "bigint"),
    ("action", "varchar"),
    ("state", "varchar"),
    ("record", "varchar"),
    ("code", "varchar"),
    ("author", "varchar"),
    ("created_at", "timestamptz"),
    ("database_id", "varchar"),
    ("format_version", "integer"),
];

/// A revision, and the Postgres database under whose lock it was appended.
#[derive(Deserialize)]
pub(super) struct Row {
    #[serde(flatten)]
    pub revision: Revision,
    pub database_id: String,
}

pub(super) fn name() -> TableName {
    TableName::system("deployments")
}

/// The highest sequence number, or 0 without rows or without the table.
pub(super) async fn last_sequence(tables: &Tables) -> Result<i64> {
    if tables.load(&name()).await?.is_none() {
        return Ok(0);
    }
    let rows = tables.sql(&format!("SELECT max(sequence) FROM {}", name().sql()), &[]).await?;
    Ok(rows.iter().flatten().find_map(Value::as_i64).unwrap_or(0))
}

/// A page of the rows that follow a sequence number, oldest first.
pub(super) async fn read_after(tables: &Tables, sequence: i64) -> Result<Vec<Row>> {
    let sql = format!(
        "SELECT {} FROM {} WHERE sequence > $1 ORDER BY sequence LIMIT {PAGE_ROWS}",
        COLUMNS.map(|(column, _)| column).join(", "),
        name().sql()
    );
    tables.sql(&sql, &[json!(sequence)]).await?.into_iter().map(decode).collect()
}

fn decode(cells: Vec<Value>) -> Result<Row> {
    let mut row: Value = COLUMNS.iter().map(|(column, _)| *column).zip(cells).collect();
    let place = format!("the row of {} with the sequence {}", name(), row["sequence"]);
    if row["format_version"].as_i64().is_none_or(|version| version > FORMAT_VERSION) {
        let message = format!("{place} is from a newer release; upgrade nilas-platform");
        return Err(ErrorKind::Unavailable.error(message));
    }
    let damaged = |error| {
        ErrorKind::Unavailable.error(format!("{place} is damaged ({error}); correct or delete it"))
    };
    row["record"] = row["record"].as_str().unwrap_or_default().parse().map_err(damaged)?;
    serde_json::from_value(row).map_err(damaged)
}

/// Appends revisions in one commit, which has `key` as its idempotency key.
pub(super) async fn append(
    tables: &Tables,
    key: &str,
    database_id: &str,
    revisions: &[Revision],
) -> Result<()> {
    if tables.load(&name()).await?.is_none() {
        let columns = COLUMNS.map(|(column, kind)| format!("{column} {kind} NOT NULL"));
        tables.create(&name(), &columns, &[]).await?;
    }
    let mut lines = String::new();
    for revision in revisions {
        let mut row = json!(revision);
        row["record"] = json!(row["record"].to_string());
        row["database_id"] = json!(database_id);
        row["format_version"] = json!(FORMAT_VERSION);
        lines.push_str(&format!("{row}\n"));
    }
    tables.ingest(&name(), key, lines.into()).await
}
