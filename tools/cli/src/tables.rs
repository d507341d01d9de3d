//! `nilas tables` and `nilas warm`: the tables of the catalogs that a node watches, as its admin port tells
//! of them, and data that is fetched before anybody asks for it. `report` says it for people.

mod heat;
mod maintenance;
mod report;

use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};

pub(crate) use heat::HeatArguments;

use crate::admin::{NodeArguments, number};
use crate::exit::{Exit, Failure, Report};
use crate::progress::Progress;

/// How often a job is asked after.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// Of `nilas tables`.
#[derive(Args)]
pub(crate) struct TablesArguments {
    /// Show one table in detail, as [catalog.]namespace.table
    table: Option<String>,
    #[command(flatten)]
    node: NodeArguments,
}

impl TablesArguments {
    /// What is to be printed.
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let mut page = self.node.port()?.page("/admin/tables").await?;
        let maintenance = maintenance::fetch(self.table.as_deref()).await;
        let addition = maintenance.as_ref().and_then(maintenance::report);
        if let Some(maintenance) = maintenance {
            page["maintenance"] = maintenance;
        }
        if let Some(name) = &self.table {
            let tables = page["tables"].as_array_mut().map(std::mem::take).unwrap_or_default();
            let is_meant = |table: &Value| report::is_called(table, name);
            let found: Vec<Value> = tables.into_iter().filter(is_meant).collect();
            if found.is_empty() && page["maintenance"]["tables"][0].is_null() {
                return Err(format!(
                    "the node watches no table {name:?}; `nilas tables` lists them"
                )
                .into());
            }
            if !json {
                return Ok(found
                    .iter()
                    .map(report::table)
                    .chain(addition)
                    .collect::<Vec<_>>()
                    .join("\n\n")
                    .into());
            }
            page["tables"] = Value::Array(found);
        }
        match json {
            true => Ok(format!("{page:#}").into()),
            false => Ok(Vec::from_iter([report::tables(&page)].into_iter().chain(addition))
                .join("\n\n")
                .into()),
        }
    }
}

/// Of `nilas warm`.
#[derive(Args)]
pub(crate) struct WarmArguments {
    /// The table, as [catalog.]namespace.table
    table: String,
    /// Only these columns and their nested fields (Parquet only)
    #[arg(long, value_delimiter = ',')]
    columns: Vec<String>,
    /// Only partitions that match these patterns, such as day=2026-*
    #[arg(long, value_delimiter = ',')]
    partitions: Vec<String>,
    /// A snapshot ID [default: the current snapshot]
    #[arg(long)]
    snapshot: Option<i64>,
    /// Start the job and return at once
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    node: NodeArguments,
}

impl WarmArguments {
    /// What is to be printed at the end; the exit code says whether every file was fetched.
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let port = self.node.port()?;
        let mut order = json!({
            "table": self.table,
            "columns": self.columns,
            "partitions": self.partitions,
        });
        if let Some(snapshot) = self.snapshot {
            order["snapshot_id"] = json!(snapshot);
        }
        let mut job = port.order("/admin/tables/warm", &order).await?;
        if !self.no_wait {
            let path = format!("/admin/tables/warm/{}", job["job"]);
            let mut progress = Progress::on_terminal(number(&job["estimated_bytes"]));
            while job["ended_at"].is_null() {
                progress.tell(number(&job["bytes_done"]));
                tokio::time::sleep(LOOK_INTERVAL).await;
                job = port.page(&path).await?;
            }
        }
        let text = if json { format!("{job:#}") } else { report::job(&job) };
        Ok(Report { text, exit: Exit::failed_if(number(&job["failed"]) > 0) })
    }
}
