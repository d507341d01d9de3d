//! `nilas heat`: the hottest tables, partitions and columns of a node, and how much of each it holds.

use std::time::Duration;

use clap::Args;
use nilas_base::{counted, human_duration};
use serde_json::{Value, json};

use crate::admin::{NodeArguments, list, number, text};
use crate::exit::{Failure, Report};
use crate::output::{Style, size_text};

/// Of `nilas heat`.
#[derive(Args)]
pub(crate) struct HeatArguments {
    /// Only this table, as catalog.namespace.table
    table: Option<String>,
    /// How many tables to show, and partitions and columns of each
    #[arg(long, default_value_t = 10)]
    limit: usize,
    /// Write the table's heat to a Puffin file; needs heat.publish
    #[arg(long, requires = "table")]
    publish: bool,
    #[command(flatten)]
    node: NodeArguments,
}

impl HeatArguments {
    /// What is to be printed.
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let port = self.node.port()?;
        let page = if self.publish {
            port.order("/admin/heat/publish", &json!({"table": self.table})).await?
        } else {
            let mut path = format!("/admin/heat?limit={}", self.limit);
            if let Some(table) = &self.table {
                path.push_str("&table=");
                path.extend(table.bytes().map(|byte| format!("%{byte:02X}")));
            }
            port.page(&path).await?
        };
        Ok(match (json, self.publish) {
            (true, _) => format!("{page:#}"),
            (false, true) => format!("published as {}", text(&page["statistics_path"])),
            (false, false) => report(&page),
        }
        .into())
    }
}

fn report(page: &Value) -> String {
    let mut rows = Vec::new();
    for table in list(&page["tables"]) {
        rows.push((text(&table["name"]), table));
        for (kind, parts) in [("partition", &table["partitions"]), ("column", &table["columns"])] {
            let named = list(parts).filter(|part| part["name"] != "");
            rows.extend(named.map(|it| (format!("  {kind} {}", text(&it["name"])), it)));
        }
    }
    if rows.is_empty() {
        return "no heat yet: no data of a watched table has been read through this node"
            .to_owned();
    }
    let width = rows.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
    let line = |[name, read, requests, size, resident]: [&str; 5]| {
        format!("{name:<width$}  {read:>10}  {requests:>9}  {size:>10}  {resident:>8}")
    };
    let mut lines =
        vec![Style::Bold.paint(&line(["NAME", "READ", "REQUESTS", "SIZE", "RESIDENT"]))];
    for (name, row) in &rows {
        let (read, size) = (number(&row["bytes"]), number(&row["size_bytes"]));
        let percent = (100 * number(&row["resident_bytes"])).checked_div(size);
        let resident = percent.map_or("-".to_owned(), |percent| format!("{percent} %"));
        let requests = format!("{:.1}", row["requests"].as_f64().unwrap_or(0.0));
        lines.push(line([name, &size_text(read), &requests, &size_text(size), &resident]));
    }
    let half_life = Duration::try_from_secs_f64(page["half_life_seconds"].as_f64().unwrap_or(0.0));
    lines.push(format!(
        "heat halves every {}; {} sampled, {} dropped",
        human_duration(half_life.unwrap_or_default()),
        number(&page["samples"]),
        number(&page["samples_dropped"]),
    ));
    let left_out: u64 = list(&page["tables"]).map(|it| number(&it["files_left_out"])).sum();
    if left_out > 0 {
        lines.push(format!(
            "SIZE and RESIDENT exclude {} in the coldest partitions",
            counted(left_out, "file")
        ));
    }
    lines.join("\n")
}
