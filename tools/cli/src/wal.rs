//! `nilas wal`: its commands and their arguments. Postgres takes any exit code from 1 to 125 of a `restore_command`
//! for the end of the WAL, so 1 is reserved for a file that is known not to exist, and all failures exit with 255.

mod archive;
mod backup;
mod bucket;
mod file;
mod index;
mod prune;
pub(crate) mod recover;
mod restore;
pub(crate) mod status;
mod verify;
mod walk;

use std::ffi::OsString;

use clap::{Args, Subcommand};
use jiff::Timestamp;
use nilas_base::Clock;
use nilas_wal::archive::Location;
use serde_json::{Value, json};
use tokio::task::JoinSet;

pub(crate) use self::backup::Manifest;
use crate::admin::{AdminPort, NodesArguments, TokenArguments, default_url, list};
use crate::cli::examples;
use crate::exit::{Exit, Failure, Report};
use crate::object::EndpointArguments;
use crate::output::json_text;

/// The status page. The commands' routes are below it.
const PATH: &str = "/admin/wal";

#[derive(Subcommand)]
pub(crate) enum WalCommand {
    /// Fetch a file from an archive; this is Postgres's restore_command
    ///
    /// Exits with 1 only if the file is known not to exist, which ends a recovery.
    /// Any other failure exits with 255, which aborts it. A standby gets 1 then, and tries again.
    #[command(verbatim_doc_comment, after_help = examples(&["wal restore s3://backups/orders 000000010000000000000002 pg_wal/RECOVERYXLOG"]))]
    Restore(restore::RestoreArguments),
    /// Add a file to an archive; this is Postgres's archive_command
    #[command(after_help = examples(&["wal archive s3://backups/orders pg_wal/000000010000000000000002"]))]
    Archive(archive::ArchiveArguments),
    /// Stream a base backup to an archive, compressed with zstd
    ///
    /// It runs pg_basebackup, and succeeds once the archive has the backup's WAL too.
    #[command(verbatim_doc_comment, after_help = examples(&["wal backup s3://backups/orders --connection postgresql://nilas@db"]))]
    Backup(backup::BackupArguments),
    /// Build a data directory from a backup, which recovers when it is started
    #[command(after_help = examples(&["wal recover s3://backups/orders data", "wal recover s3://backups/orders data --to 2026-03-01T14:30:00+01:00"]))]
    Recover(recover::RecoverArguments),
    /// Read all backups and WAL of an archive, and check that nothing is damaged or missing
    #[command(after_help = examples(&["wal verify s3://backups/orders"]))]
    Verify(verify::VerifyArguments),
    /// Show the positions of the streams, and the backups and gaps of their archives
    #[command(after_help = examples(&["wal status", "wal status s3://backups/orders --archive-only"]))]
    Status(status::StatusArguments),
    /// Delete the backups and the WAL that a retention period does not need
    #[command(after_help = examples(&["wal prune s3://backups/orders --retain 14d", "wal prune s3://backups/orders --before 00000001000000000000002A"]))]
    Prune(prune::PruneArguments),
    /// Accept a gap, so that a stopped stream continues
    ///
    /// No recovery can cross the gap. Take a new base backup afterwards.
    #[command(verbatim_doc_comment, after_help = examples(&["wal reset s3://backups/orders"]))]
    Reset(ResetArguments),
}

#[derive(Args)]
pub(crate) struct ResetArguments {
    /// s3://BUCKET/PREFIX
    location: Location,
    #[command(flatten)]
    nodes: NodesArguments,
}

/// For commands that use both ports of a node, and so share `--ca-bundle` between them.
#[derive(Args)]
#[command(next_help_heading = "Node options")]
struct AdminArguments {
    /// The admin ports of the nodes that may run the stream; repeat it or use commas, or '' for none
    #[arg(long, value_name = "URL", default_value = default_url(), value_delimiter = ',')]
    admin: Vec<String>,
    #[command(flatten)]
    token: TokenArguments,
}

impl AdminArguments {
    fn ports(&self, endpoint: &EndpointArguments) -> Result<Vec<AdminPort>, Failure> {
        let (token, ca_bundle) = (self.token.read()?, endpoint.ca_bundle.as_deref());
        let urls = self.admin.iter().filter(|url| !url.is_empty());
        urls.map(|url| AdminPort::new(url, token.as_deref(), ca_bundle)).collect()
    }
}

/// Whether a command line is for `nilas wal`, however wrong the rest of it is.
pub(crate) fn is_invoked(mut words: impl Iterator<Item = OsString>, root: &clap::Command) -> bool {
    let command = words.find(|word| word == "restore" || root.find_subcommand(word).is_some());
    command.is_some_and(|word| word == "wal" || word == "restore")
}

/// A panic would exit with 101.
pub(crate) fn abort_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        std::process::exit(Exit::Aborted as i32);
    }));
}

impl WalCommand {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        match self {
            WalCommand::Restore(it) => it.run().await,
            WalCommand::Archive(it) => it.run().await.map(|()| String::new().into()),
            WalCommand::Backup(it) => it.run(json).await,
            WalCommand::Recover(it) => it.run(json).await,
            WalCommand::Verify(it) => it.run(json).await,
            WalCommand::Status(it) => it.run(json).await,
            WalCommand::Prune(it) => it.run(json).await,
            WalCommand::Reset(it) => it.run(json).await,
        }
    }
}

impl ResetArguments {
    async fn run(self, json: bool) -> Result<Report, Failure> {
        ask_owner(self.nodes.ports()?, "reset", &self.location).await?;
        Ok(Report::from(match json {
            true => json_text(&json!({"location": self.location.to_string()})),
            false => "the stream continues after the gap; take a new base backup now".to_owned(),
        }))
    }
}

fn now() -> Timestamp {
    Timestamp::from_millisecond(Clock::system().wall().0.cast_signed()).unwrap_or(Timestamp::MAX)
}

/// Has the node that runs a stream upload all WAL that it has acknowledged. Returns the stream's status after that.
async fn flush(ports: Vec<AdminPort>, location: &Location) -> Result<Value, Failure> {
    let flushing = async { ask_owner(ports, "flush", location).await?.page(PATH).await };
    let page = flushing.await.map_err(|Failure { message, .. }| {
        Failure::from(format!(
            "the node may have WAL that {location} lacks: {message}. If the node is lost for good, \
             add --archive-only"
        ))
    })?;
    let stream = list(&page["streams"]).find(|stream| stream["location"] == location.to_string());
    Ok(stream.cloned().unwrap_or_default())
}

/// Sends a command to all nodes at once. Only the one that runs the stream can succeed, and it is returned.
async fn ask_owner(
    ports: Vec<AdminPort>,
    verb: &str,
    location: &Location,
) -> Result<AdminPort, Failure> {
    if ports.is_empty() {
        return Err("--admin names no node".to_owned().into());
    }
    let mut requests = JoinSet::new();
    for port in ports {
        let (path, body) = (format!("{PATH}/{verb}"), json!({"location": location.to_string()}));
        requests.spawn(async move { port.order(&path, &body).await.map(|_| port) });
    }
    let mut failures = Vec::new();
    while let Some(result) = requests.join_next().await {
        match result.expect("a request does not panic") {
            Ok(port) => return Ok(port),
            Err(failure) => failures.push(failure.message),
        }
    }
    Err(failures.join("; ").into())
}
