//! The record of a deployment: what `deployment.toml` says, with all defaults filled in.
//! Its JSON form is stored with each revision and returned by the API, so fields may only be added.

mod container;
mod database;
mod document;
mod folder;
mod output;
mod parse;
mod tables;
#[cfg(test)]
mod tests;
mod trigger;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use jiff::Timestamp;
use nilas_base::MIB;
use nilas_launcher::Image;
use serde::{Deserialize, Serialize};

pub(crate) use container::{Container, DEPLOYMENT_CALLER, OnIdle, Shape, WebSockets};
pub(crate) use database::{Database, Durability};
pub(crate) use document::{Lines, RecordError};
pub(crate) use folder::Folder;
pub(crate) use output::{Output, OutputMode};
pub(crate) use parse::parse;

use crate::shared::schedule::{Catchup, Schedule};
use crate::shared::tables::TableName;

/// The record's file, at the top of a deployment's directory.
pub(crate) const FILE_NAME: &str = "deployment.toml";
/// The length of a DNS label, so that a name fits into host and container names.
const NAME_BYTES_MAX: usize = 63;
const TIMEOUT_DEFAULT_MS: u64 = 15 * 60 * 1000;
const MEMORY_DEFAULT_BYTES: u64 = 512 * MIB;
const ATTEMPTS_DEFAULT: u32 = 5;

/// What to run, when, and with which rights.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub name: String,
    /// Set by the registry, and read through [`Record::position_name`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position_name: Option<String>,
    pub kind: Kind,
    /// The program's path within the code. It is empty for an image or a database.
    pub main: String,
    pub placement: Placement,
    pub network: Network,
    /// Files in `platform.secrets_path`, which a run gets as variables of the same names.
    pub secrets: Vec<String>,
    pub env: BTreeMap<String, String>,
    pub timeout_ms: u64,
    pub memory_bytes: u64,
    /// In cores.
    pub cpu: f64,
    /// How often a job runs before it has finally failed.
    pub attempts: u32,
    /// The most jobs that run at once, over all processes.
    pub concurrency: u32,
    /// Its author's word that an interval can run twice, so that a stale one runs again by itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follow_redo: bool,
    /// How far before its interval a scheduled run reads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lookback_ms: Option<u64>,
    /// The time column of tables that it reads. With `None`, the table's commits make no interval stale.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub time_columns: BTreeMap<TableName, Option<String>>,
    /// At most one is a schedule, and at most one a webhook.
    pub triggers: Vec<Trigger>,
    pub outputs: BTreeMap<String, Output>,
    pub grants: Grants,
    /// Present if the kind is `Container`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<Container>,
    /// Present if the kind is `Database`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<Database>,
}

/// What a deployment is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    /// A program that runs once for each event.
    Worker,
    /// An HTTP service that scales to zero.
    Container,
    /// A Postgres server that sleeps when it is idle.
    Database,
}

impl fmt::Display for Kind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Kind::Worker => "worker",
            Kind::Container => "container",
            Kind::Database => "database",
        })
    }
}

/// Where a deployment runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Placement {
    /// On the machine of a platform process.
    Local,
    /// In Pods of `platform.kubernetes_namespace`.
    Kubernetes,
}

/// What a run can connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Network {
    /// Nilas and the granted hosts.
    Isolated,
    /// Everything that the machine can.
    Host,
}

/// A source of jobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(crate) enum Trigger {
    Cron(Cron),
    /// Requests that prove knowledge of the secret with this name.
    Webhook {
        secret: String,
    },
    /// Events of a type. An attribute that is `None` matches every value.
    Event {
        event_type: String,
        source: Option<String>,
        subject: Option<String>,
        /// Whether a new subscriber of a table begins with the rows that it has.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        existing: bool,
    },
    /// Up to `batch` messages for each job.
    Queue {
        queue: String,
        batch: u32,
        /// How long the first message of a batch waits for the batch to fill.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        wait_ms: Option<u32>,
    },
}

/// A schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cron {
    pub cron: String,
    /// An IANA name.
    pub timezone: String,
    /// No interval begins before this.
    pub start: Option<Timestamp>,
    pub catchup: Catchup,
}

impl Cron {
    /// The error says what to change.
    pub(crate) fn schedule(&self) -> Result<Schedule, String> {
        Schedule::new(&self.cron, Some(&self.timezone), self.start, self.catchup)
    }
}

/// What a run may use besides its outputs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Grants {
    pub read: Vec<TableName>,
    pub write: Vec<TableName>,
    pub queues: Vec<String>,
    pub hosts: Vec<Host>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub read_files: Vec<Folder>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub write_files: Vec<Folder>,
}

/// A TCP server outside Nilas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Host {
    /// A DNS name in lower case, or an IPv4 address.
    pub name: String,
    pub port: u16,
}

impl Record {
    /// Whether an output replaces or merges, so that its rows depend on the order of the runs.
    pub(crate) fn overwrites_rows(&self) -> bool {
        self.outputs.values().any(|it| matches!(it.mode, OutputMode::Replace | OutputMode::Merge))
    }

    /// A record with the defaults that all kinds share.
    pub(crate) fn new(name: impl Into<String>, kind: Kind) -> Record {
        Record {
            name: name.into(),
            position_name: None,
            kind,
            main: String::new(),
            placement: Placement::Local,
            network: Network::Isolated,
            secrets: Vec::new(),
            env: BTreeMap::new(),
            timeout_ms: TIMEOUT_DEFAULT_MS,
            memory_bytes: MEMORY_DEFAULT_BYTES,
            cpu: 1.0,
            attempts: ATTEMPTS_DEFAULT,
            concurrency: 1,
            follow_redo: false,
            lookback_ms: None,
            time_columns: BTreeMap::new(),
            triggers: Vec::new(),
            outputs: BTreeMap::new(),
            grants: Grants::default(),
            container: None,
            database: None,
        }
    }

    /// The name in a worker's positions and idempotency keys. It stays the same when the worker is renamed.
    pub(crate) fn position_name(&self) -> &str {
        self.position_name.as_deref().unwrap_or(&self.name)
    }

    /// The image of a container that has one.
    pub(crate) fn image(&self) -> Option<&Image> {
        self.container.as_ref()?.image.as_ref()
    }

    /// How long one attempt may take.
    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }

    /// The queues that are granted or consumed.
    pub(crate) fn queues(&self) -> BTreeSet<&str> {
        let consumed = self.triggers.iter().filter_map(|trigger| match trigger {
            Trigger::Queue { queue, .. } => Some(queue),
            _ => None,
        });
        self.grants.queues.iter().chain(consumed).map(String::as_str).collect()
    }

    /// The tables of the outputs, and those granted for writing.
    pub(crate) fn written_tables(&self) -> impl Iterator<Item = &TableName> {
        self.outputs.values().map(|output| &output.table).chain(&self.grants.write)
    }

    /// The secrets that it needs, each after the path of its key in `deployment.toml`.
    pub(crate) fn needed_secrets(&self) -> Vec<(String, &str)> {
        let listed = self.secrets.iter().enumerate();
        let mut all = Vec::from_iter(listed.map(|(index, it)| (format!("secrets.{index}"), &**it)));
        for (index, trigger) in self.triggers.iter().enumerate() {
            if let Trigger::Webhook { secret } = trigger {
                all.push((format!("trigger.{index}.webhook"), secret));
            }
        }
        all
    }
}

/// Checks the name of a deployment, output or queue. Such a name is safe in paths, URLs and metric labels.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-');
    if name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.bytes().all(is_allowed)
        && name.len() <= NAME_BYTES_MAX
    {
        return Ok(());
    }
    Err(format!(
        "{name:?} is not a valid name; use up to {NAME_BYTES_MAX} of the characters a-z, 0-9, _ \
         and -, starting with a letter"
    ))
}

/// The variable in which a deployment finds its login to a database.
pub(crate) fn database_variable(database: &str) -> String {
    format!("NILAS_DATABASE_{}_URL", database.to_ascii_uppercase().replace('-', "_"))
}
