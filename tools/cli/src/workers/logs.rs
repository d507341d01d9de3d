//! `nilas logs`. Lines come from workers, so control characters in them are escaped.

use std::time::Duration;

use clap::Args;
use serde_json::Value;

use super::api::{Api, ConnectionArguments, cell, items, time_cell, with_query};
use super::runs::{has_ended, known_name, wait_briefly};
use crate::exit::{Failure, Report};
use crate::output::{self, Style, escape_lines};

const LINES_DEFAULT: u32 = 100;
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args)]
pub(crate) struct LogsArguments {
    /// A deployment, a database, or the ID of a run [default: all]
    #[arg(value_name = "NAME|ID")]
    subject: Option<String>,
    /// Keep printing new lines; for a run, until it ends
    #[arg(long, short)]
    follow: bool,
    /// Start this many lines before the end [default: 100, or all of a run]
    #[arg(long, value_name = "LINES", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    tail: Option<u32>,
    #[command(flatten)]
    connection: ConnectionArguments,
}

impl LogsArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report, Failure> {
        let api = self.connection.connect()?;
        let mut tail = Tail { last_lines: self.tail.or(Some(LINES_DEFAULT)), ..Tail::default() };
        match &self.subject {
            // A deployment's name starts with a letter.
            Some(id) if id.parse::<u64>().is_ok() => {
                api.get(&format!("/v1/runs/{id}")).await?;
                tail = Tail { last_lines: self.tail, ..Tail::of_run(id) };
            }
            Some(name) => tail.deployment = Some(known_name(&api, name).await?),
            None => {}
        }
        let mut is_following = self.follow;
        tail.print(&api, json).await?;
        while is_following {
            match &tail.run {
                Some(id) => is_following = !has_ended(&wait_briefly(&api, id).await?),
                None => tokio::time::sleep(FOLLOW_INTERVAL).await,
            }
            tail.print(&api, json).await?;
        }
        Ok(String::new().into())
    }
}

/// A position in the log.
#[derive(Default)]
pub(super) struct Tail {
    deployment: Option<String>,
    run: Option<String>,
    /// Makes the first request start at the end, and not at `after`.
    last_lines: Option<u32>,
    after: u64,
    skipped_attempts: u64,
}

impl Tail {
    pub(super) fn of_run(id: &str) -> Tail {
        Tail { run: Some(id.to_owned()), ..Tail::default() }
    }

    /// Leaves out this attempt and the earlier ones.
    pub(super) fn after_attempt(self, attempt: &Value) -> Tail {
        Tail { skipped_attempts: attempt.as_u64().unwrap_or(0), ..self }
    }

    /// Prints the entries up to the log's present end. JSON has one on each line.
    pub(super) async fn print(&mut self, api: &Api, json: bool) -> Result<(), Failure> {
        loop {
            let start = match self.last_lines.take() {
                Some(lines) => ("limit", Some(lines.to_string())),
                None => ("after", Some(self.after.to_string())),
            };
            let filters =
                [("deployment", self.deployment.clone()), ("run", self.run.clone()), start];
            let page = api.get(&with_query("/v1/logs", &filters)).await?;
            let entries = items(&page["entries"]);
            let is_shown = |entry: &&Value| {
                entry["attempt"].as_u64().is_none_or(|it| it > self.skipped_attempts)
            };
            for entry in entries.iter().filter(is_shown) {
                output::write_line(&if json { entry.to_string() } else { line(entry) })?;
            }
            match page["next"].as_u64() {
                Some(next) if !entries.is_empty() => self.after = next,
                _ => return Ok(()),
            }
        }
    }
}

fn line(entry: &Value) -> String {
    let source = if entry["run"].is_null() { "instance" } else { "run" };
    let [deployment, source, kind] =
        ["deployment", source, "kind"].map(|field| cell(&entry[field]));
    let origin = Style::Dim.paint(&format!("{} {deployment} {source}", time_cell(&entry["time"])));
    let style = match kind.as_str() {
        "error" => Style::Red,
        "warning" => Style::Yellow,
        "log" => Style::Dim,
        _ => Style::Cyan,
    };
    let message =
        escape_lines(&entry["message"].as_str().unwrap_or_default().replace('\t', "    "));
    format!("{origin} {} {message}", style.paint(&format!("{kind:7}")))
}
