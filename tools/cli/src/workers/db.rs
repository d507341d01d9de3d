//! `nilas db`: Postgres databases that sleep when idle. See docs/services/databases.md.
//! Each command is one request, and the platform has the defaults and limits.

use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use hyper::Request;
use nilas_base::human_duration;
use serde::Serialize;
use serde_json::{Value, json};

use super::api::{ConnectionArguments, cell, items, report, time_cell};
use crate::cli::examples;
use crate::exit::{Failure, Report};
use crate::output::{table, warn};
use crate::sql::encode;
use crate::wal::recover::parse_time;

const PATH: &str = "/v1/databases";

#[derive(Subcommand)]
pub(crate) enum DbCommand {
    /// Create a database, and take its first backup
    #[command(after_help = examples(&["db create app", "db create app --retention 30d --idle 1m"]))]
    Create(CreateArguments),
    /// List the databases, without waking them
    #[command(after_help = examples(&["db list"]))]
    List(ListArguments),
    /// Print the URL of a database, with the password of its owner
    #[command(after_help = examples(&["db url app"]))]
    Url(NameArguments),
    /// Change a database's options; all but the retention end its sessions
    #[command(after_help = examples(&["db alter app --memory 2GiB --cpu 2", "db alter app --retention 30d"]))]
    Alter(AlterArguments),
    /// Enable or update an installed Postgres extension
    #[command(after_help = examples(&["db extension app vector"]))]
    Extension(ExtensionArguments),
    /// Take a backup now
    #[command(after_help = examples(&["db backup app"]))]
    Backup(NameArguments),
    /// Copy a database into a new one, as it is now or was earlier
    #[command(after_help = examples(&["db restore app --as app_copy", "db restore app --to 2026-03-01T12:00:00Z --as app_before"]))]
    Restore(RestoreArguments),
    /// Rebuild a lost data directory from the bucket
    #[command(after_help = examples(&["db recover app"]))]
    Recover(RecoverArguments),
    /// Delete a database; its backups stay for the retention period
    #[command(after_help = examples(&["db delete app_copy"]))]
    Delete(DeleteArguments),
}

/// Also the body of the request.
#[derive(Args, Serialize)]
pub(crate) struct CreateArguments {
    /// Lower-case letters, digits, hyphens and underscores
    name: String,
    /// How far back it can be restored [default: 7d]
    #[arg(long, value_name = "DURATION")]
    retention: Option<String>,
    /// How long it stays awake without activity [default: 5m]
    #[arg(long, value_name = "DURATION")]
    idle: Option<String>,
    /// Whether a commit waits for one node, or for several of a cluster [default: the cluster's tolerance]
    #[arg(long, value_parser = ["local", "quorum"])]
    durability: Option<String>,
    /// Where it runs [default: local]
    #[arg(long, value_parser = ["local", "kubernetes"])]
    placement: Option<String>,
    /// The memory that it may use [default: 512MiB]
    #[arg(long, value_name = "SIZE")]
    memory: Option<String>,
    /// The cores that it may use [default: 1]
    #[arg(long, value_name = "CORES", value_parser = parse_cores)]
    cpu: Option<f64>,
    #[command(flatten)]
    #[serde(skip)]
    connection: ConnectionArguments,
}

#[derive(Args)]
pub(crate) struct AlterArguments {
    #[command(flatten)]
    changes: Changes,
    #[command(flatten)]
    database: NameArguments,
}

#[derive(Args, Serialize)]
#[group(required = true, multiple = true)]
struct Changes {
    /// How far back it can be restored; older backups are deleted
    #[arg(long, value_name = "DURATION")]
    retention: Option<String>,
    /// How long it stays awake without activity
    #[arg(long, value_name = "DURATION")]
    idle: Option<String>,
    /// Whether a commit waits for one node, or for several of a cluster
    #[arg(long, value_parser = ["local", "quorum"])]
    #[serde(skip_serializing_if = "Option::is_none")]
    durability: Option<String>,
    /// The memory that it may use
    #[arg(long, value_name = "SIZE")]
    memory: Option<String>,
    /// The cores that it may use
    #[arg(long, value_name = "CORES", value_parser = parse_cores)]
    cpu: Option<f64>,
}

#[derive(Args)]
pub(crate) struct ExtensionArguments {
    /// The schema for its objects [default: public]
    #[arg(long)]
    schema: Option<String>,
    /// The database
    name: String,
    /// The extension's name in Postgres, such as vector for pgvector
    extension: String,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Args)]
pub(crate) struct ListArguments {
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Args)]
pub(crate) struct NameArguments {
    /// The database
    name: String,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Args)]
pub(crate) struct RestoreArguments {
    /// The name of the new database
    #[arg(long = "as", value_name = "NAME")]
    copy: String,
    /// A time with its offset from UTC, such as 2026-03-01T12:00:00Z [default: the latest commit]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    to: Option<jiff::Timestamp>,
    #[command(flatten)]
    source: NameArguments,
}

#[derive(Args)]
pub(crate) struct RecoverArguments {
    /// Continue from the data directory instead, and drop commits that only the bucket has
    #[arg(long)]
    keep_directory: bool,
    #[command(flatten)]
    database: NameArguments,
}

#[derive(Args)]
pub(crate) struct DeleteArguments {
    /// Delete it even if its last commits cannot be archived
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    database: NameArguments,
}

impl DbCommand {
    pub(super) async fn run(self, json: bool) -> Result<Report, Failure> {
        let (response, describe): (Value, fn(&Value) -> String) = match self {
            Self::Create(it) => (it.send().await?, created),
            Self::List(it) => (it.connection.connect()?.get(PATH).await?, listing),
            Self::Url(it) => (it.url().await?, |response| cell(&response["url"])),
            Self::Alter(it) => (it.database.post("alter", json!(it.changes)).await?, altered),
            Self::Extension(ExtensionArguments { schema, name, extension, connection }) => {
                let body = json!({"name": extension, "schema": schema});
                (NameArguments { name, connection }.post("extensions", body).await?, enabled)
            }
            Self::Backup(it) => (it.post("backup", json!({})).await?, backed_up),
            Self::Restore(RestoreArguments { copy, to, source }) => {
                let to = to.map(|time| time.to_string());
                (source.post("restore", json!({"name": copy, "to": to})).await?, created)
            }
            Self::Recover(it) if it.keep_directory => {
                (it.database.post("recover?keep_directory=true", json!({})).await?, kept)
            }
            Self::Recover(it) => (it.database.post("recover", json!({})).await?, recovered),
            Self::Delete(it) => (it.database.delete(it.force).await?, deleted),
        };
        if !json && response["warning"].is_string() {
            warn(&format!("nilas: {}", cell(&response["warning"])));
        }
        Ok(report(&response, json, describe(&response)))
    }
}

impl CreateArguments {
    async fn send(self) -> Result<Value, Failure> {
        let mut body = json!(self);
        if let Value::Object(fields) = &mut body {
            fields.retain(|_, value| !value.is_null());
        }
        self.connection.connect()?.post(PATH, &body).await
    }
}

impl NameArguments {
    fn path(&self) -> String {
        format!("{PATH}/{}", encode(&self.name))
    }

    async fn url(self) -> Result<Value, Failure> {
        let path = format!("{}/url", self.path());
        self.connection.connect()?.get(&path).await
    }

    async fn post(self, action: &str, body: Value) -> Result<Value, Failure> {
        let path = format!("{}/{action}", self.path());
        self.connection.connect()?.post(&path, &body).await
    }

    async fn delete(self, force: bool) -> Result<Value, Failure> {
        let request = Request::delete(self.path() + if force { "?force=true" } else { "" });
        self.connection.connect()?.send(request, Bytes::new()).await
    }
}

/// JSON would turn an infinite number into null, and so into the default.
fn parse_cores(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .ok()
        .filter(|cores: &f64| cores.is_finite())
        .ok_or("expected a number, such as 0.5")
}

fn created(database: &Value) -> String {
    let name = cell(&database["name"]);
    let protection = match database["wal"].as_str() {
        Some("streaming") => "Each commit waits until the node has its WAL.",
        _ => {
            "Its WAL is archived once a minute; with [write_back], the node protects every commit."
        }
    };
    format!("Created {name}. {protection}\nConnect with: psql \"$(nilas db url {name})\"")
}

fn altered(database: &Value) -> String {
    let [name, cpu] = ["name", "cpu"].map(|field| cell(&database[field]));
    let [idle, retention] = ["idle_ms", "retention_ms"].map(|it| duration_cell(&database[it]));
    let memory = database["memory_bytes"].as_u64().unwrap_or_default() >> 20;
    let durability = durability_cell(database);
    format!(
        "Changed {name}: durability {durability}, memory {memory} MiB, cpu {cpu}, idle {idle}, \
         retention {retention}."
    )
}

fn durability_cell(database: &Value) -> String {
    if database["follows_cluster"] == true {
        return "default".to_owned();
    }
    cell(&database["durability"])
}

fn enabled(extension: &Value) -> String {
    let [name, version, database] = ["name", "version", "database"].map(|it| cell(&extension[it]));
    format!("Enabled {name} {version} in {database}.")
}

fn backed_up(database: &Value) -> String {
    format!("Backed up {} at {}.", cell(&database["name"]), time_cell(&database["last_backup_at"]))
}

fn recovered(database: &Value) -> String {
    let [name, generation] = ["name", "generation"].map(|field| cell(&database[field]));
    format!("Recovered {name} from the bucket, as generation {generation}.")
}

fn kept(database: &Value) -> String {
    let [name, generation] = ["name", "generation"].map(|field| cell(&database[field]));
    format!("Recovered {name} from its data directory, as generation {generation}.")
}

fn deleted(response: &Value) -> String {
    let (name, until) = (cell(&response["name"]), time_cell(&response["backups_kept_until"]));
    let effect = match response["warning"].is_null() {
        true => "brings it back",
        false => "brings back what the bucket has",
    };
    format!("Deleted {name}. Until {until}, `nilas db restore {name} --as NAME` {effect}.")
}

fn listing(response: &Value) -> String {
    let databases = items(&response["databases"]);
    if databases.is_empty() {
        return "There are no databases. Start with `nilas db create NAME`.".to_owned();
    }
    let rows = databases.iter().map(|database| {
        let wal = match cell(&database["wal"]) {
            wal if wal == "streaming" => format!("{wal} ({})", durability_cell(database)),
            wal => wal,
        };
        [
            cell(&database["name"]),
            cell(&database["state"]),
            cell(&database["connections"]),
            cell(&database["placement"]),
            wal,
            time_cell(&database["last_backup_at"]),
            duration_cell(&database["retention_ms"]),
        ]
    });
    let heads = ["NAME", "STATE", "CONNECTIONS", "PLACEMENT", "WAL", "LAST BACKUP", "RETENTION"];
    let errors = databases.iter().flat_map(|database| {
        let problems = [&database["error"], &database["warning"]].into_iter();
        let name = cell(&database["name"]);
        problems.filter(|it| !it.is_null()).map(move |it| format!("{name}: {}", cell(it)))
    });
    [table(heads, rows)].into_iter().chain(errors).collect::<Vec<_>>().join("\n\n")
}

fn duration_cell(ms: &Value) -> String {
    ms.as_u64().map_or_else(|| cell(ms), |ms| human_duration(Duration::from_millis(ms)))
}
