//! `nilas wal restore`: what to tell Postgres. Exit code 1 ends an archive recovery, so there it needs proof that the WAL
//! ends. A standby only tries again after it, and is killed by 255, so there a failure gives 1 with a warning.
//! `segment` and `history` find the file, and `server` knows the data directory.

mod history;
mod segment;
mod server;

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use nilas_base::Clock;
use nilas_wal::archive::{Location, Marker};
use nilas_wal::name::FileName;
use serde_json::Value;

use super::bucket::{Archive, Source};
use super::file::Stored;
use super::{AdminArguments, flush};
use crate::admin::AdminPort;
use crate::exit::{Exit, Failure, Report};
use crate::object::EndpointArguments;
use crate::output;
use server::Server;

/// How long a standby waits for a response. It does not stream meanwhile, so commits may be waiting for it.
const STANDBY_RESPONSE_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a promotion waits for the archive, which covers the restart of a node, and its pause between attempts.
const PROMOTION_WAIT_MAX: Duration = Duration::from_secs(10);
const PROMOTION_RETRY_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Args)]
pub(crate) struct RestoreArguments {
    /// s3://BUCKET/PREFIX
    location: Location,
    /// The file's name: %f
    name: FileName,
    /// Where to write it: %p
    path: PathBuf,
    /// Use only what the bucket has, because the receiving node is lost
    #[arg(long)]
    archive_only: bool,
    /// End the recovery at a gap or at damage, and lose what follows, instead of aborting it
    #[arg(long)]
    allow_incomplete: bool,
    #[command(flatten)]
    endpoint: EndpointArguments,
    #[command(flatten)]
    nodes: AdminArguments,
}

enum Outcome {
    /// The content, and the length to which zeros extend it.
    Give(Vec<u8>, u64),
    /// Postgres gets no file, for this reason.
    Withhold(String),
    /// The archive has a gap or damage here.
    Incomplete(String),
    /// The archive contradicts the data directory.
    Conflict(String),
}

/// One attempt.
struct Restore<'a> {
    arguments: &'a RestoreArguments,
    archive: Archive,
    ports: Vec<AdminPort>,
    /// `None` if Postgres is not the caller.
    server: Option<&'a Server>,
    /// Whether a standby may make do with the bucket when the node does not upload.
    may_skip_node: bool,
}

impl RestoreArguments {
    pub(super) async fn run(self) -> Result<Report, Failure> {
        let server = Server::find(&self.path);
        let is_standby = server.as_ref().is_some_and(Server::is_standby);
        let can_do_without = || server.as_ref().is_some_and(|it| it.can_do_without(self.name));
        // A standby restarts from its own files, and every recovery reads a history once more at its very end.
        // Neither should wait for the archive.
        let is_hurried = match self.name {
            FileName::History(_) => server.as_ref().is_some_and(|it| !it.is_recovering()),
            _ => is_standby,
        };
        let outcome = match is_hurried && can_do_without() {
            true => Ok(Outcome::Withhold(format!("{} is not needed from the archive", self.name))),
            false => self.keep_trying(server.as_ref()).await,
        };
        let warning = match outcome {
            Ok(Outcome::Give(content, length)) => {
                return self.save(&content, length).map(|()| String::new().into());
            }
            Ok(Outcome::Withhold(reason)) => reason,
            Ok(Outcome::Incomplete(message)) | Err(Failure { message, .. }) if can_do_without() => {
                format!("{message}. Postgres does not need {} from the archive", self.name)
            }
            Ok(Outcome::Incomplete(message))
                if !is_standby || server.as_ref().is_some_and(Server::is_promotion_requested) =>
            {
                return Err(Failure::from(format!(
                    "{message}, or recover from a later base backup. With --allow-incomplete, the \
                     recovery ends here and loses what follows"
                )));
            }
            Ok(Outcome::Conflict(message)) if !is_standby => return Err(message.into()),
            Err(failure) if !is_standby => return Err(failure),
            Ok(Outcome::Incomplete(message) | Outcome::Conflict(message))
            | Err(Failure { message, .. }) => {
                format!("{message}. The standby goes on without {} for now", self.name)
            }
        };
        output::warn(&format!("nilas: {warning}"));
        Ok(Report { text: String::new(), exit: Exit::Failed })
    }

    /// A standby that is being promoted does not ask again by itself.
    async fn keep_trying(&self, server: Option<&Server>) -> Result<Outcome, Failure> {
        let (clock, is_standby) = (Clock::system(), server.is_some_and(Server::is_standby));
        let deadline = clock.now().after(PROMOTION_WAIT_MAX);
        let waits = || server.is_some_and(Server::is_promotion_requested) && clock.now() < deadline;
        let mut restore = Restore {
            arguments: self,
            archive: Archive::new(&self.endpoint, self.location.clone())?,
            ports: self.nodes.ports(&self.endpoint)?,
            server,
            may_skip_node: false,
        };
        if is_standby {
            restore.archive.fail_fast(STANDBY_RESPONSE_TIME_MAX);
            let hurry = |port: AdminPort| port.with_timeout(STANDBY_RESPONSE_TIME_MAX);
            restore.ports = restore.ports.into_iter().map(hurry).collect();
        }
        loop {
            let is_last = !waits();
            restore.may_skip_node = is_standby && is_last;
            match restore.find().await {
                Err(_) if !is_last => tokio::time::sleep(PROMOTION_RETRY_INTERVAL).await,
                outcome => return outcome,
            }
        }
    }

    fn save(&self, content: &[u8], length: u64) -> Result<(), Failure> {
        let failure =
            |error| Failure::from(format!("cannot write {}: {error}", self.path.display()));
        let mut file = File::create(&self.path).map_err(failure)?;
        let mut written = file.write_all(content);
        if length > content.len() as u64 {
            written = written.and_then(|()| file.set_len(length));
        }
        if written.is_err() {
            // Only regular files can be cut, so a device that was named by mistake stays.
            let _ = file.set_len(0).and_then(|()| std::fs::remove_file(&self.path));
        }
        written.map_err(failure)
    }
}

impl Restore<'_> {
    async fn find(&self) -> Result<Outcome, Failure> {
        let name = self.arguments.name;
        match name {
            FileName::Segment(segment) => return self.find_segment(segment).await,
            FileName::History(timeline) => return self.find_history(timeline).await,
            FileName::Partial(_) | FileName::Backup(..) => {
                self.flush(&self.marker().await?).await?;
            }
        }
        Ok(match self.archive.load(name, Source::Origin).await? {
            Stored::Absent => self.absent(),
            Stored::Lost => Outcome::Incomplete(self.archive.gap_message(name)),
            Stored::Present(file) => match file.damage {
                Some(cause) => Outcome::Incomplete(self.archive.damage_message(name, &cause)),
                None => Outcome::Give(file.content, 0),
            },
        })
    }

    fn absent(&self) -> Outcome {
        Outcome::Withhold(format!("{} has no {}", self.archive.location, self.arguments.name))
    }

    /// Fails if the location is not the archive of the calling server's system.
    async fn marker(&self) -> Result<Marker, Failure> {
        let marker = self.archive.marker().await?;
        self.check_system(&marker).map(|()| marker)
    }

    fn check_system(&self, archived: &Marker) -> Result<(), Failure> {
        match self.server.map(|server| server.system_identifier.to_string()) {
            Some(own) if own != archived.system_identifier => Err(Failure::from(format!(
                "{} is the archive of the database system {}, but the data directory belongs to \
                 {own}; name that system's location in restore_command",
                self.archive.location, archived.system_identifier
            ))),
            _ => Ok(()),
        }
    }

    /// Has the node upload the WAL that it holds. Returns the stream's status, or null if no node is asked.
    async fn flush(&self, marker: &Marker) -> Result<Value, Failure> {
        if !marker.is_streamed || self.arguments.archive_only {
            return Ok(Value::Null);
        }
        match flush(self.ports.clone(), &self.archive.location).await {
            Err(failure) if self.may_skip_node => {
                output::warn(&format!("nilas: {}", failure.message));
                Ok(Value::Null)
            }
            result => result,
        }
    }
}
