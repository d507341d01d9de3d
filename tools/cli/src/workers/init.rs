//! `nilas init`: writes one of the deployments in `examples/` into a directory.
//! It never overwrites a file.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use jiff::Timestamp;
use nilas_base::Clock;
use serde_json::json;

use super::api::report;
use super::pack::RECORD_FILE;
use crate::exit::{Exit, Failure, Report};
use crate::output::escape;

const NAME_BYTES_MAX: usize = 63;
const HOUR_MS: u64 = 3_600_000;

#[derive(Args)]
pub(crate) struct InitArguments {
    /// The directory, whose name the deployment gets
    #[arg(default_value = ".")]
    directory: PathBuf,
    /// Write an HTTP service that scales to zero, instead of a worker
    #[arg(long, conflicts_with = "trigger")]
    container: bool,
    /// Write a scheduled worker that keeps hourly totals of a table
    #[arg(long, conflicts_with_all = ["trigger", "container"])]
    totals: bool,
    /// What starts the worker
    #[arg(long, default_value = "cron")]
    trigger: Trigger,
    /// The program's language
    #[arg(long, default_value = "python")]
    language: Language,
}

#[derive(Clone, Copy, ValueEnum)]
enum Trigger {
    Cron,
    Commit,
    Webhook,
    Queue,
}

#[derive(Clone, Copy, ValueEnum)]
enum Language {
    #[value(alias = "py")]
    Python,
    #[value(alias = "js")]
    Javascript,
}

struct Example {
    /// With `NAME`, `MAIN` and `START` to fill in.
    record: &'static str,
    python: &'static str,
    javascript: &'static str,
    description: &'static str,
}

macro_rules! example {
    ($name:literal, $description:literal) => {
        Example {
            record: include_str!(concat!("examples/", $name, ".toml")),
            python: include_str!(concat!("examples/", $name, ".py")),
            javascript: include_str!(concat!("examples/", $name, ".mjs")),
            description: $description,
        }
    };
}

impl Trigger {
    fn example(self) -> Example {
        match self {
            Self::Cron => example!("on_cron", "It adds rows to example.orders every hour."),
            Self::Commit => example!(
                "on_commit",
                "It keeps a copy of example.orders, which the cron example creates."
            ),
            Self::Webhook => example!(
                "on_webhook",
                "It sends each request to the queue signups. First write a secret into the file \
                 WEBHOOK_SECRET in platform.secrets_path."
            ),
            Self::Queue => example!("on_queue", "It stores the queue signups in example.signups."),
        }
    }
}

impl InitArguments {
    pub(super) fn run(self, json: bool) -> Result<Report, Failure> {
        let (kind, stem, example) = if self.container {
            (
                "container",
                "server",
                example!("container", "It responds to HTTP requests with a query's result."),
            )
        } else if self.totals {
            (
                "worker",
                "worker",
                example!(
                    "totals",
                    "It sums each hour of example.orders, which the cron example creates."
                ),
            )
        } else {
            ("worker", "worker", self.trigger.example())
        };
        let (main, program) = match self.language {
            Language::Python => (format!("{stem}.py"), example.python),
            Language::Javascript => (format!("{stem}.mjs"), example.javascript),
        };
        let paths = [RECORD_FILE, &main].map(|file| self.directory.join(file));
        if let Some(path) = paths.iter().find(|path| path.symlink_metadata().is_ok()) {
            let message = format!("{} exists already; name a new directory", path.display());
            return Err(Exit::InvalidInput.because(message));
        }
        let shown = self.directory.to_string_lossy();
        let unwritable = |error| format!("cannot write to {shown}: {error}");
        fs::create_dir_all(&self.directory).map_err(unwritable)?;
        let mut name = deployment_name(&self.directory.canonicalize().map_err(unwritable)?, kind);
        if self.container {
            // It becomes part of a host name.
            name = name.replace('_', "-").trim_end_matches('-').to_owned();
        }
        let record = example.record.replace("NAME", &name).replace("MAIN", &main);
        let record = record.replace("\"START\"", &previous_hour().to_string());
        for (path, text) in paths.iter().zip([record.as_str(), program]) {
            let mut file = File::create_new(path).map_err(unwritable)?;
            file.write_all(text.as_bytes()).map_err(unwritable)?;
        }
        let quoted = escape(&shlex::try_quote(&shown).unwrap_or_default());
        let text = format!(
            "Wrote the {kind} {name}: {RECORD_FILE} and {main}.\n{}\nNext: nilas deploy {quoted}",
            example.description
        );
        let files = paths.map(|path| path.display().to_string());
        Ok(report(&json!({"name": name, "files": files}), json, text))
    }
}

/// The nearest valid name to the directory's.
fn deployment_name(directory: &Path, kind: &str) -> String {
    let given = directory.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let words = given.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    let mut words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    if !words.first().is_some_and(|word| word.starts_with(char::is_alphabetic)) {
        words.insert(0, kind);
    }
    format!("{:.NAME_BYTES_MAX$}", words.join("-"))
}

/// A schedule that starts then has one interval to run as soon as it is deployed.
fn previous_hour() -> Timestamp {
    let hours = (Clock::system().wall().0 / HOUR_MS).saturating_sub(1);
    Timestamp::from_millisecond((hours * HOUR_MS).cast_signed()).unwrap_or_default()
}
