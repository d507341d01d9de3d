//! The commands that list deployments and their revisions, and those that change their state.
//! Every change prints the revision that it has led to.

use std::collections::BTreeMap;

use bytes::Bytes;
use clap::Args;
use hyper::Request;
use serde_json::{Value, json};

use super::api::{Api, ConnectionArguments, cell, deployment_path, items, report, time_cell};
use crate::exit::{Failure, Report};
use crate::output::table;

const COMMIT_EVENT: &str = "org.apache.iceberg.snapshot.committed";

#[derive(Args)]
pub(crate) struct DeploymentsArguments {
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Args)]
pub(crate) struct NameArguments {
    /// The deployment
    name: String,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Args)]
pub(crate) struct RollbackArguments {
    /// The deployment
    name: String,
    /// A number from `nilas history` [default: the last one with other code]
    #[arg(long, value_name = "REVISION")]
    to: Option<u64>,
    #[command(flatten)]
    connection: ConnectionArguments,
}

impl DeploymentsArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report, Failure> {
        let api = self.connection.connect()?;
        let listing = api.get("/v1/deployments").await?;
        let deployments = items(&listing["deployments"]);
        if json || deployments.is_empty() {
            return Ok(report(
                &listing,
                json,
                "Nothing is deployed. Start with `nilas init`.".into(),
            ));
        }
        let (containers, workers): (Vec<_>, Vec<_>) =
            deployments.iter().partition(|it| it["record"]["kind"] == "container");
        let mut tables = Vec::new();
        if !workers.is_empty() {
            tables.push(worker_table(&api, &workers).await?);
        }
        if !containers.is_empty() {
            tables.push(container_table(&api, &containers).await?);
        }
        Ok(tables.join("\n\n").into())
    }
}

async fn worker_table(api: &Api, deployments: &[&Value]) -> Result<String, Failure> {
    let summary = api.get("/v1/runs/summary").await?;
    let summary = by_deployment(&summary["deployments"]);
    let schedules = api.get("/v1/schedules").await?;
    let schedules = by_deployment(&schedules["schedules"]);
    let rows = deployments.iter().map(|deployment| {
        let name = cell(&deployment["name"]);
        let count = |state| summary.get(&name).map_or("0".to_owned(), |runs| cell(&runs[state]));
        [
            name.clone(),
            worker_state(deployment),
            cell(&deployment["revision"]),
            count("waiting"),
            count("running"),
            count("failed"),
            next_tick(schedules.get(&name).copied()),
            triggers(&deployment["record"]),
        ]
    });
    let heads =
        ["NAME", "STATE", "REVISION", "WAITING", "RUNNING", "FAILED (24 H)", "NEXT", "TRIGGERS"];
    let mut text = table(heads, rows);
    for deployment in deployments {
        for cause in ["stopped", "incomplete"].into_iter().filter_map(|it| deployment.get(it)) {
            text += &format!("\n{}: {}", cell(&deployment["name"]), cell(cause));
        }
    }
    Ok(text)
}

fn worker_state(deployment: &Value) -> String {
    if deployment["stopped"].is_string() {
        "stopped".to_owned()
    } else if deployment["incomplete"].is_string() && deployment["state"] == "active" {
        "incomplete".to_owned()
    } else {
        cell(&deployment["state"])
    }
}

async fn container_table(api: &Api, deployments: &[&Value]) -> Result<String, Failure> {
    let statuses = api.get("/v1/containers").await?;
    let mut rows = Vec::new();
    let mut failures = String::new();
    for deployment in deployments {
        let status =
            items(&statuses["containers"]).iter().find(|it| it["name"] == deployment["name"]);
        let status = status.unwrap_or(&Value::Null);
        let (name, record) = (cell(&deployment["name"]), &deployment["record"]);
        let container = &record["container"];
        if status["error"].is_string() {
            failures += &format!("\n{name}: {}", cell(&status["error"]));
        }
        let when_idle = match status["suspension"].as_str() {
            Some("none") => "keep running".to_owned(),
            Some(_) => cell(&status["suspension"]),
            None => cell(&container["on_idle"]),
        };
        rows.push([
            name,
            cell(&status["state"]),
            cell(&deployment["revision"]),
            format!("{}/{}", items(&status["replicas"]).len(), container["replicas_max"]),
            cell(&status["in_flight"]),
            cell(&status["waiting"]),
            when_idle,
            cell(container["image"].get("reference").unwrap_or(&record["main"])),
        ]);
    }
    let heads = [
        "CONTAINER",
        "STATE",
        "REVISION",
        "REPLICAS",
        "REQUESTS",
        "WAITING",
        "WHEN IDLE",
        "PROGRAM",
    ];
    Ok(table(heads, rows) + &failures)
}

impl NameArguments {
    pub(super) async fn skip(self, json: bool) -> Result<Report, Failure> {
        let path = format!("{}/skip", deployment_path(&self.name));
        let counts = self.connection.connect()?.post(&path, &json!({})).await?;
        let [skipped, dismissed] = ["skipped", "dismissed"].map(|it| cell(&counts[it]));
        Ok(report(
            &counts,
            json,
            format!("Commits given up: {skipped}. Notices dismissed: {dismissed}."),
        ))
    }

    pub(super) async fn history(self, json: bool) -> Result<Report, Failure> {
        let path = format!("{}/history", deployment_path(&self.name));
        let history = self.connection.connect()?.get(&path).await?;
        let rows = items(&history["revisions"]).iter().map(|revision| {
            [
                cell(&revision["revision"]),
                time_cell(&revision["created_at"]),
                cell(&revision["action"]),
                cell(&revision["state"]),
                short_code(revision),
                cell(&revision["author"]),
            ]
        });
        Ok(report(
            &history,
            json,
            table(["REVISION", "TIME", "ACTION", "STATE", "CODE", "BY"], rows),
        ))
    }

    pub(super) async fn change(self, action: &str, json: bool) -> Result<Report, Failure> {
        let request = Request::post(format!("{}/{action}", deployment_path(&self.name)));
        Ok(changed(&self.connection.connect()?.send(request, Bytes::new()).await?, json))
    }

    pub(super) async fn undeploy(self, json: bool) -> Result<Report, Failure> {
        let request = Request::delete(deployment_path(&self.name));
        Ok(changed(&self.connection.connect()?.send(request, Bytes::new()).await?, json))
    }
}

impl RollbackArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report, Failure> {
        let path = format!("{}/rollback", deployment_path(&self.name));
        Ok(changed(
            &self.connection.connect()?.post(&path, &json!({"revision": self.to})).await?,
            json,
        ))
    }
}

/// The report on the revision that a change has led to.
pub(super) fn changed(revision: &Value, json: bool) -> Report {
    let [name, state, number] = ["name", "state", "revision"].map(|field| cell(&revision[field]));
    let novelty = if revision["changed"] == true { "" } else { "unchanged and " };
    let advice = match state.as_str() {
        "paused" => format!("`nilas resume {name}` lets it run again."),
        "undeployed" => format!("`nilas rollback {name}` brings it back."),
        _ if revision["url"].is_string() => format!("URL: {}", cell(&revision["url"])),
        _ => format!("Triggers: {}", triggers(&revision["record"])),
    };
    let what = if image_digest(revision).is_some() { "image" } else { "code" };
    let code = short_code(revision);
    let mut text =
        format!("{name} is {novelty}{state} (revision {number}, {what} {code}).\n{advice}");
    let [waiting, running] =
        ["waiting", "running"].map(|it| revision["cancelled"][it].as_u64().unwrap_or_default());
    if waiting + running > 0 {
        text += &format!(
            "\nCancelled runs: {waiting} waiting, {running} running. When {name} is deployed again, it \
             gets their commits and messages again; `nilas retry {name} --state cancelled` repeats the others."
        );
    }
    for warning in items(&revision["warnings"]) {
        text += &format!("\nWarning: {}.", cell(warning));
    }
    report(revision, json, text)
}

fn image_digest(revision: &Value) -> Option<&Value> {
    revision.pointer("/record/container/image/digest")
}

/// The start of the digest of the image, or else of the code.
fn short_code(revision: &Value) -> String {
    let digest = cell(image_digest(revision).unwrap_or(&revision["code"]));
    format!("{:.12}", digest.trim_start_matches("sha256:"))
}

fn by_deployment(list: &Value) -> BTreeMap<String, &Value> {
    items(list).iter().map(|item| (cell(&item["deployment"]), item)).collect()
}

fn next_tick(schedule: Option<&Value>) -> String {
    match schedule.filter(|schedule| schedule["paused"] != true) {
        None => "-".to_owned(),
        Some(schedule) if schedule["blocked_by"].is_null() => time_cell(&schedule["next_tick"]),
        Some(schedule) => format!("after run {}", cell(&schedule["blocked_by"])),
    }
}

fn triggers(record: &Value) -> String {
    let describe = |trigger: &Value| match cell(&trigger["kind"]).as_str() {
        "cron" => format!("cron {} ({})", cell(&trigger["cron"]), cell(&trigger["timezone"])),
        "webhook" => format!("POST /v1/hooks/{}", cell(&record["name"])),
        "event" if trigger["event_type"] == COMMIT_EVENT && trigger["subject"].is_string() => {
            format!("commits to {}", cell(&trigger["subject"]))
        }
        "event" => format!("event {}", cell(&trigger["event_type"])),
        "queue" => format!("queue {}", cell(&trigger["queue"])),
        other => other.to_owned(),
    };
    match items(&record["triggers"]) {
        [] => "manual".to_owned(),
        triggers => triggers.iter().map(describe).collect::<Vec<_>>().join("; "),
    }
}
