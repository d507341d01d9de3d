//! `nilas deploy` and `nilas check`, which both send a directory to the platform.

use std::path::{Path, PathBuf};

use clap::Args;
use hyper::Request;
use hyper::header::CONTENT_TYPE;
use serde_json::Value;

use super::api::{ConnectionArguments, cell, items, report, with_query};
use super::deployments;
use super::pack::{RECORD_FILE, has_image, pack};
use crate::exit::{Exit, Failure, Report};
use crate::output::Style;

#[derive(Args)]
pub(crate) struct DeployArguments {
    /// The directory with deployment.toml
    #[arg(default_value = ".")]
    directory: PathBuf,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Args)]
pub(crate) struct CheckArguments {
    /// The data of the sample event
    #[arg(long, value_name = "JSON")]
    data: Option<String>,
    /// A whole CloudEvent to use as the sample
    #[arg(long, value_name = "JSON", conflicts_with = "data")]
    event: Option<String>,
    #[command(flatten)]
    upload: DeployArguments,
}

impl DeployArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report, Failure> {
        // The path of an image may be relative to the record.
        let directory = self.directory().canonicalize().ok().filter(|it| has_image(it));
        let directory = directory.map(|path| path.display().to_string());
        let target = with_query("/v1/deployments", &[("directory", directory)]);
        Ok(deployments::changed(&self.send(&target).await?, json))
    }

    fn directory(&self) -> PathBuf {
        if self.directory.ends_with(RECORD_FILE) {
            return Path::new(".").join(&self.directory).with_file_name("");
        }
        self.directory.clone()
    }

    async fn send(self, target: &str) -> Result<Value, Failure> {
        let directory = self.directory();
        let archive = pack(&directory)?;
        let api = self.connection.connect()?;
        // A server that refuses the key closes the connection, which would break the upload and hide the reason.
        api.get("/v1/workers").await?;
        let request = Request::post(target).header(CONTENT_TYPE, "application/x-tar");
        api.send(request, archive).await.map_err(|failure| {
            // Editors and terminals can open the line if the path is complete.
            let Some(rest) = failure.message.strip_prefix(RECORD_FILE) else { return failure };
            failure.exit.because(format!("{}{rest}", directory.join(RECORD_FILE).display()))
        })
    }
}

impl CheckArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report, Failure> {
        let target = with_query("/v1/check", &[("data", self.data), ("event", self.event)]);
        let result = self.upload.send(&target).await?;
        let mut lines = Vec::new();
        for step in items(&result["steps"]) {
            let problems = items(&step["problems"]);
            let mark = if problems.is_empty() {
                Style::Green.paint("ok    ")
            } else {
                Style::Red.paint("FAILED")
            };
            lines.push(format!("{mark}  {}", cell(&step["name"])));
            lines.extend(problems.iter().map(|problem| format!("        {}", cell(problem))));
        }
        lines.extend(items(&result["log"]).iter().map(|line| format!("log     {}", cell(line))));
        let exit = Exit::failed_if(result["passed"] != true);
        Ok(Report { exit, ..report(&result, json, lines.join("\n")) })
    }
}
