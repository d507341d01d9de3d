//! The commands that start, list, repeat and cancel runs.
//! Interrupting `--wait` does not cancel the run.

use std::collections::BTreeMap;

use clap::Args;
use serde_json::{Value, json};

use super::api::{
    Api, ConnectionArguments, cell, deployment_path, items, raw_json, report, time, time_cell,
    with_query,
};
use super::bulk::Selection;
use super::logs::Tail;
use crate::exit::{Exit, Failure, Report};
use crate::output::{self, table};

#[derive(Args)]
pub(crate) struct RunArguments {
    /// The deployment
    name: String,
    /// The data of the event
    #[arg(long, value_name = "JSON")]
    data: Option<String>,
    #[command(flatten)]
    wait: WaitArguments,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Args)]
struct WaitArguments {
    /// Print the log until the last attempt ends; exit with 1 unless it succeeds
    #[arg(long)]
    wait: bool,
}

#[derive(Args)]
pub(crate) struct RunsArguments {
    /// The deployment [default: all]
    name: Option<String>,
    /// Only runs in this state
    #[arg(long, value_parser = ["waiting", "running", "succeeded", "failed", "cancelled"])]
    state: Option<String>,
    /// Only runs older than this one
    #[arg(long, value_name = "ID")]
    before: Option<u64>,
    /// The most runs to list
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Args)]
pub(crate) struct RetryArguments {
    #[command(flatten)]
    runs: Selection,
    /// Run even if rows of an earlier attempt could be written again
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    wait: WaitArguments,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Args)]
pub(crate) struct CancelArguments {
    #[command(flatten)]
    runs: Selection,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Args)]
pub(crate) struct BackfillArguments {
    /// The deployment
    name: String,
    /// The earliest start of an interval; without an offset, in the schedule's zone
    #[arg(long, value_name = "TIME")]
    from: String,
    /// Intervals start before this date or time
    #[arg(long, value_name = "TIME")]
    to: String,
    /// Also run the intervals that have succeeded, as after the fix of a bug
    #[arg(long)]
    redo: bool,
    /// Run even if rows of an earlier attempt could be written again
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    connection: ConnectionArguments,
}

impl RunArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report, Failure> {
        let mut body = BTreeMap::new();
        if let Some(data) = &self.data {
            body.insert("data", raw_json("--data", data)?);
        }
        let api = self.connection.connect()?;
        let created = api.post(&format!("{}/runs", deployment_path(&self.name)), &body).await?;
        self.wait.report(&api, &created, json).await
    }
}

impl RetryArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report, Failure> {
        let api = self.connection.connect()?;
        let Some(id) = self.runs.single()? else {
            if self.wait.wait {
                return Err(Exit::InvalidInput.because("--wait follows one run; give its number"));
            }
            return self.runs.retry(&api, self.force, json).await;
        };
        let run = api.post(&format!("/v1/runs/{id}/retry"), &json!({"force": self.force})).await?;
        self.wait.report(&api, &run, json).await
    }
}

impl WaitArguments {
    async fn report(&self, api: &Api, queued: &Value, json: bool) -> Result<Report, Failure> {
        let id = cell(&queued["id"]);
        let mut run = api.get(&format!("/v1/runs/{id}")).await?;
        let name = cell(&run["deployment"]);
        if api.get(&deployment_path(&name)).await.is_ok_and(|it| it["state"] == "paused") {
            output::warn(&format!(
                "{name} is paused, so the run starts after `nilas resume {name}`"
            ));
        }
        if !self.wait {
            let text = format!("Run {id} is queued. `nilas logs {id} --follow` shows its log.");
            return Ok(report(&run, json, text));
        }
        let mut tail = Tail::of_run(&id).after_attempt(&queued["attempt"]);
        loop {
            run = wait_briefly(api, &id).await?;
            if !json {
                // A closed pipe must not pass for the run's success.
                let printed = tail.print(api, false).await;
                printed.map_err(|it| Failure { exit: it.exit.max(Exit::Failed), ..it })?;
            }
            if has_ended(&run) {
                let exit = Exit::failed_if(run["state"] != "succeeded");
                return Ok(Report { exit, ..report(&run, json, outcome(&run)) });
            }
        }
    }
}

/// The run once it has ended, or after a second.
pub(super) async fn wait_briefly(api: &Api, id: &str) -> Result<Value, Failure> {
    api.get(&format!("/v1/runs/{id}?wait=1")).await
}

pub(super) fn has_ended(run: &Value) -> bool {
    run["state"] != "waiting" && run["state"] != "running"
}

fn outcome(run: &Value) -> String {
    let id = cell(&run["id"]);
    match run["state"].as_str() {
        Some("succeeded") => format!("Run {id} succeeded."),
        Some("failed") => format!("Run {id} failed: {}", cell(&run["error"])),
        Some("running") => format!("Run {id} is being stopped."),
        _ => format!("Run {id} is {}.", cell(&run["state"])),
    }
}

impl CancelArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report, Failure> {
        let api = self.connection.connect()?;
        let Some(id) = self.runs.single()? else { return self.runs.cancel(&api, json).await };
        let run = api.post(&format!("/v1/runs/{id}/cancel"), &json!({})).await?;
        Ok(report(&run, json, outcome(&run)))
    }
}

impl RunsArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report, Failure> {
        let api = self.connection.connect()?;
        let name = match &self.name {
            Some(name) => Some(known_name(&api, name).await?),
            None => None,
        };
        let filters = [
            ("deployment", name),
            ("state", self.state),
            ("before", self.before.map(|id| id.to_string())),
            ("limit", Some(self.limit.to_string())),
        ];
        let listing = api.get(&with_query("/v1/runs", &filters)).await?;
        let heads = ["ID", "DEPLOYMENT", "TRIGGER", "STATE", "ATTEMPT", "STARTED", "TOOK", "ERROR"];
        Ok(report(&listing, json, table(heads, items(&listing["runs"]).iter().map(row))))
    }
}

/// The name if it has ever been deployed. A mistyped one must not look like a deployment without runs.
pub(super) async fn known_name(api: &Api, name: &str) -> Result<String, Failure> {
    let history = api.get(&format!("{}/history", deployment_path(name))).await?;
    Ok(cell(&history["revisions"][0]["name"]))
}

fn row(run: &Value) -> [String; 8] {
    let trigger = match &run["interval_start"] {
        Value::Null => cell(&run["trigger"]),
        start => format!("{} {}", cell(&run["trigger"]), time_cell(start)),
    };
    let took = match (time(&run["started_at"]), time(&run["finished_at"])) {
        (Some(start), Some(end)) => format!("{:.1} s", end.duration_since(start).as_secs_f64()),
        _ => "-".to_owned(),
    };
    let [id, deployment, state, attempt, error] =
        ["id", "deployment", "state", "attempt", "error"].map(|field| cell(&run[field]));
    [id, deployment, trigger, state, attempt, time_cell(&run["started_at"]), took, error]
}

impl BackfillArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report, Failure> {
        let path = format!("{}/backfill", deployment_path(&self.name));
        let mut range = json!({"from": self.from, "to": self.to, "force": self.force});
        if self.redo {
            range["redo"] = true.into();
        }
        let counts = self.connection.connect()?.post(&path, &range).await?;
        let [created, retried, skipped] =
            ["created", "retried", "skipped"].map(|it| cell(&counts[it]));
        let mut text = format!(
            "Intervals: {created} queued, {retried} retried, {skipped} already done or queued."
        );
        let followers: Vec<String> = items(&counts["followers"]).iter().map(cell).collect();
        if !followers.is_empty() {
            text += &format!("\nThese scheduled workers follow: {}.", followers.join(", "));
        }
        let commands = counts["next_commands"].as_array().into_iter().flatten();
        let commands: Vec<&str> = commands.filter_map(serde_json::Value::as_str).collect();
        if !commands.is_empty() {
            text += "\nSome scheduled readers do not follow by themselves (see follow_redo). Run each command once the runs before it have finished:\n";
            text += &commands.join("\n");
        }
        Ok(report(&counts, json, text))
    }
}
