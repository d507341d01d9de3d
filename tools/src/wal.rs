//! `nilas wal`: its commands and their arguments. Postgres takes any exit code from 1 to 125 of a `restore_command`
//! for the end of the WAL, so 1 is reserved for a file that is known not to exist, and all failures exit with 255.

mod bucket;
mod restore;
pub(crate) mod status;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use hyper::Method;
use nilas_base::counted;
use nilas_engine::wal::archive::{Location, MARKER_NAME, Marker, conflict_message};
use nilas_engine::wal::name::{FileName, Segment};
use serde_json::json;
use tokio::task::JoinSet;

use crate::admin::{AdminPort, DEFAULT_URL, NodesArguments, TokenArguments};
use crate::cli::examples;
use crate::exit::{Exit, Failure, Report};
use crate::object::EndpointArguments;
use crate::output::json_text;
use bucket::Archive;

/// The status page. The commands' routes are below it.
const PATH: &str = "/admin/wal";

#[derive(Subcommand)]
pub(crate) enum WalCommand {
    /// Fetch a file from an archive; this is Postgres's restore_command
    ///
    /// Exits with 1 only if the file is known not to exist, which ends a recovery.
    /// Any other failure exits with 255, which aborts it.
    #[command(verbatim_doc_comment, after_help = examples(&["wal restore s3://backups/orders 000000010000000000000002 pg_wal/RECOVERYXLOG"]))]
    Restore(restore::RestoreArguments),
    /// Add a file to an archive; this is Postgres's archive_command
    #[command(after_help = examples(&["wal archive s3://backups/orders pg_wal/000000010000000000000002"]))]
    Archive(ArchiveArguments),
    /// Show the positions of the streams, and any gaps in their archives
    #[command(after_help = examples(&["wal status", "wal status s3://backups/orders --archive-only"]))]
    Status(status::StatusArguments),
    /// Delete the segments before a base backup
    #[command(after_help = examples(&["wal prune s3://backups/orders --before 00000001000000000000002A"]))]
    Prune(PruneArguments),
    /// Accept a gap, so that a stopped stream continues
    ///
    /// No recovery can cross the gap. Take a new base backup afterwards.
    #[command(verbatim_doc_comment, after_help = examples(&["wal reset s3://backups/orders"]))]
    Reset(ResetArguments),
}

#[derive(Args)]
pub(crate) struct ArchiveArguments {
    /// s3://BUCKET/PREFIX
    location: Location,
    /// The file: %p
    path: PathBuf,
    #[command(flatten)]
    endpoint: EndpointArguments,
}

#[derive(Args)]
pub(crate) struct PruneArguments {
    /// s3://BUCKET/PREFIX
    location: Location,
    /// The oldest segment to keep, as in the backup's backup_label
    #[arg(long, value_name = "SEGMENT")]
    before: Segment,
    #[command(flatten)]
    endpoint: EndpointArguments,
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
    /// The admin ports of the nodes that may run the stream; repeat it or use commas
    #[arg(long, value_name = "URL", default_value = DEFAULT_URL, value_delimiter = ',')]
    admin: Vec<String>,
    #[command(flatten)]
    token: TokenArguments,
}

impl AdminArguments {
    /// At least one.
    fn ports(&self, endpoint: &EndpointArguments) -> Result<Vec<AdminPort>, Failure> {
        let (token, ca_bundle) = (self.token.read()?, endpoint.ca_bundle.as_deref());
        self.admin.iter().map(|url| AdminPort::new(url, token.as_deref(), ca_bundle)).collect()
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
            WalCommand::Status(it) => it.run(json).await,
            WalCommand::Prune(it) => it.run(json).await,
            WalCommand::Reset(it) => it.run(json).await,
        }
    }
}

impl ArchiveArguments {
    async fn run(self) -> Result<(), Failure> {
        let invalid = |cause: &str| {
            Exit::InvalidInput.because(format!("cannot archive {}: {cause}", self.path.display()))
        };
        let name = self.path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let name: FileName = name.parse().map_err(invalid)?;
        let content = std::fs::read(&self.path).map_err(|error| invalid(&error.to_string()))?;
        let archive = Archive::new(&self.endpoint, self.location.clone())?;
        if let FileName::Segment(segment) | FileName::Partial(segment) = name {
            let system = Marker::of_segment(segment, &content, content.len() as u64);
            let system = system.map_err(|cause| invalid(&cause))?;
            if let Some(stored) = archive.create(MARKER_NAME, system.encode().into()).await? {
                Marker::decode(&stored, &self.location)?.accepts(&system, &self.location)?;
            }
        }
        let content = bytes::Bytes::from(content);
        match archive.create(name, content.clone()).await? {
            Some(stored) if stored != content => Err(conflict_message(&self.location, name).into()),
            _ => Ok(()),
        }
    }
}

impl PruneArguments {
    /// Deletes in the order of the names, so that an interruption leaves no gap.
    async fn run(self, json: bool) -> Result<Report, Failure> {
        let (archive, before) = (Archive::new(&self.endpoint, self.location)?, self.before);
        let size = archive.marker().await?.segment_bytes;
        let files = archive.list("").await?;
        if !files.contains(&FileName::Segment(before))
            && !files.contains(&FileName::Partial(before))
        {
            return Err(Exit::NotFound.because(format!(
                "{} has no segment {before}, so nothing was deleted; check the name, or wait until \
                 it is archived",
                archive.location
            )));
        }
        let is_older = |it: Segment| it < before && size.start(it) < size.start(before);
        let mut deleted = 0;
        for file in files.into_iter().filter(|file| file.segment().is_some_and(is_older)) {
            archive.client.send(archive.request(Method::DELETE, file)).await?;
            deleted += 1;
        }
        Ok(Report::from(match json {
            true => json_text(&json!({"deleted": deleted})),
            false => format!("deleted {} before {before}", counted(deleted, "file")),
        }))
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

/// Sends a command to all nodes at once. Only the one that runs the stream can succeed.
async fn ask_owner(ports: Vec<AdminPort>, verb: &str, location: &Location) -> Result<(), Failure> {
    let mut requests = JoinSet::new();
    for port in ports {
        let (path, body) = (format!("{PATH}/{verb}"), json!({"location": location.to_string()}));
        requests.spawn(async move { port.order(&path, &body).await });
    }
    let mut failures = Vec::new();
    while let Some(result) = requests.join_next().await {
        match result.expect("a request does not panic") {
            Ok(_) => return Ok(()),
            Err(failure) => failures.push(failure.message),
        }
    }
    Err(failures.join("; ").into())
}
