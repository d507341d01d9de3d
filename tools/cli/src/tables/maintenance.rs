//! The part of `nilas tables` that comes from `nilas-platform`: files, history and maintenance.
//! Most nodes have no platform, so it is asked only if `NILAS_PLATFORM_ENDPOINT` names one.

use serde_json::Value;

use super::report::is_called;
use crate::admin::{list, text};
use crate::exit::Failure;
use crate::output::{self, Style, size_text};
use crate::sql::encode;
use crate::up::variables::variable;
use crate::workers::api::ConnectionArguments;

/// The platform's page, with all tables or `only` one. The node's part is still printed if this fails.
pub(super) async fn fetch(only: Option<&str>) -> Option<Value> {
    variable("NILAS_PLATFORM_ENDPOINT")?;
    let warn = |failure: Failure| {
        output::warn(&format!("nilas: cannot show maintenance: {}", failure.message));
    };
    request(only).await.map_err(warn).ok()
}

async fn request(only: Option<&str>) -> Result<Value, Failure> {
    let api = ConnectionArguments::default().connect()?;
    let Some(name) = only else { return api.get("/v1/maintenance?refresh=true").await };
    let mut page = api.get("/v1/maintenance").await?;
    let mut rows = Vec::new();
    for row in list(&page["tables"]).filter(|row| is_called(row, name)) {
        let table = encode(&super::report::name(row));
        let fresh = api.get(&format!("/v1/maintenance?refresh=true&table={table}")).await?;
        let same = list(&fresh["tables"]).find(|it| it["table"] == row["table"]);
        rows.push(same.unwrap_or(row).clone());
    }
    page["tables"] = rows.into();
    Ok(page)
}

/// `None` if there is nothing to show.
pub(super) fn report(page: &Value) -> Option<String> {
    let mut lines = Vec::new();
    if list(&page["tables"]).next().is_some() {
        let heads = [
            "TABLE",
            "FILES",
            "SMALL",
            "SNAPSHOTS",
            "HISTORY SINCE",
            "RECLAIMABLE",
            "MAINTENANCE",
            "LAST",
        ];
        lines.push(output::table(heads, list(&page["tables"]).map(row)));
        if page["is_on"] == false {
            lines.push("automatic maintenance is off; platform.maintenance turns it on".to_owned());
        }
    }
    for table in list(&page["tables"]) {
        let name = text(&table["table"]);
        lines.extend(list(&table["held_up_by"]).map(|cause| format!("{name}: {}", text(cause))));
    }
    lines.extend(list(&page["problems"]).map(text));
    (!lines.is_empty()).then(|| lines.join("\n"))
}

fn row(table: &Value) -> [String; 8] {
    let cell = |member: &str| match &table[member] {
        Value::Null => "-".to_owned(),
        Value::Number(number) => number.to_string(),
        other => text(other),
    };
    let state = cell("state");
    [
        cell("table"),
        cell("data_files"),
        cell("small_files"),
        cell("snapshots"),
        cell("history_since"),
        table["reclaimable_bytes"].as_u64().map_or_else(|| "-".to_owned(), size_text),
        if state == "blocked" { Style::Yellow.paint(&state) } else { state },
        cell("maintained_at"),
    ]
}
