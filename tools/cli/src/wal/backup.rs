//! `nilas wal backup`: streams the tar files of `pg_basebackup` to the archive. A backup holds no WAL, so its manifest is
//! written only once the archive has all WAL that makes it consistent. Until then it counts as unfinished.
//! `source` runs the program, `parts` stores and reads the tar files, and `catalog` has the manifests.

mod catalog;
mod parts;
mod source;

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) use catalog::Manifest;
pub(super) use catalog::{Catalog, Tablespace};
use clap::Args;
use jiff::Timestamp;
use nilas_base::{Clock, human_duration, random_bytes};
use nilas_wal::archive::{Location, Marker};
use nilas_wal::name::Lsn;
use parts::retry;
pub(super) use parts::{check_part, unpack};
use source::{Facts, Program};

use super::bucket::Archive;
use super::index::Index;
use super::walk::{Ending, Walk};
use super::{AdminArguments, ask_owner, now};
use crate::admin::{AdminPort, parse_duration};
use crate::exit::{Exit, Failure, Report, interruption};
use crate::object::EndpointArguments;
use crate::output::{self, json_text, size_text};

/// The pause between two looks at an archive that lacks the backup's WAL.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a failed backup tries to delete what it has stored. `prune` deletes the rest.
const CLEAN_UP_TIME_MAX: Duration = Duration::from_secs(60);

#[derive(Args)]
pub(crate) struct BackupArguments {
    /// s3://BUCKET/PREFIX, which receives the server's WAL
    location: Location,
    /// The server, as a libpq connection string [default: PGHOST and the other variables of libpq]
    #[arg(long, short = 'd', value_name = "STRING")]
    connection: Option<String>,
    /// The program, of the server's version or later
    #[arg(long, value_name = "FILE", default_value = "pg_basebackup")]
    pg_basebackup: PathBuf,
    /// A directory with room for the uncompressed backup; only a server with tablespaces needs it
    #[arg(long, value_name = "DIRECTORY")]
    spool: Option<PathBuf>,
    /// How long to wait for the backup's WAL to reach the archive
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_duration)]
    wal_timeout: Duration,
    #[command(flatten)]
    endpoint: EndpointArguments,
    #[command(flatten)]
    nodes: AdminArguments,
}

impl BackupArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report, Failure> {
        let archive = Archive::new(&self.endpoint, self.location.clone())?;
        let ports = self.nodes.ports(&self.endpoint)?;
        let marker = archive.marker().await.map_err(|mut failure| {
            if failure.exit == Exit::NotFound {
                failure.message += ". A new archive needs a running stream; or archive_mode = on, \
                    archive_command, and a first segment from SELECT pg_switch_wal()";
            }
            failure
        })?;
        let random = random_bytes::<2>().map_err(|error| format!("no random bytes: {error}"))?;
        let id = format!("{}-{}", now().strftime("%Y%m%dT%H%M%SZ"), hex::encode(random));
        let interrupted = interruption();
        archive.begin_backup(&id).await?;
        let result = tokio::select! {
            result = self.take(&archive, &ports, marker, &id) => result,
            failure = interrupted => Err(failure),
        };
        let manifest = match result {
            Ok(manifest) => manifest,
            Err(failure) => {
                let deleting = tokio::time::timeout(CLEAN_UP_TIME_MAX, archive.delete_backup(&id));
                if !matches!(deleting.await, Ok(Ok(()))) {
                    output::warn(&format!("nilas: `nilas wal prune` will delete the rest of {id}"));
                }
                return Err(failure);
            }
        };
        archive.finish_backup(&manifest).await?;
        let [bytes, stored_bytes] = [manifest.bytes(), manifest.stored_bytes()].map(size_text);
        Ok(Report::from(match json {
            true => json_text(&manifest.summary()),
            false => format!("backup {id}: {bytes}, stored in {stored_bytes}"),
        }))
    }

    async fn take(
        &self,
        archive: &Archive,
        ports: &[AdminPort],
        marker: Marker,
        id: &str,
    ) -> Result<Manifest, Failure> {
        let program = Program {
            path: &self.pg_basebackup,
            connection: self.connection.as_deref(),
            id,
            wal_timeout: self.wal_timeout,
        };
        let (tars, facts) = match &self.spool {
            None => program.stream(archive).await?,
            Some(folder) => program.spool(archive, folder).await?,
        };
        let system = Marker::new(facts.system_identifier, marker.segment_bytes, false);
        marker.accepts(&system, &archive.location)?;
        self.wait_for_wal(archive, ports, &marker, &facts).await?;
        let last_commit = retry(|| check_wal(archive, &marker, &facts)).await??;
        Ok(Manifest {
            id: id.to_owned(),
            system_identifier: marker.system_identifier,
            postgres_version: facts.version,
            start: facts.start,
            stop: facts.stop,
            consistent_at_us: last_commit.max(facts.started_at).as_microsecond(),
            tars,
        })
    }

    async fn wait_for_wal(
        &self,
        archive: &Archive,
        ports: &[AdminPort],
        marker: &Marker,
        facts: &Facts,
    ) -> Result<(), Failure> {
        let ((timeline, stop), size) = (facts.stop, marker.segment_bytes);
        let segment = size.segment(timeline, Lsn(stop.0.saturating_sub(1)));
        let clock = Clock::system();
        let deadline = clock.now().after(self.wal_timeout);
        loop {
            let mut flushed = Ok(());
            if marker.is_streamed {
                flushed = ask_owner(ports.to_vec(), "flush", &archive.location).await.map(drop);
            }
            let lookup = retry(|| async {
                let later = archive.list_after(&segment.to_string()).await?;
                Index::of_listing(archive, size, later, None).await?.find(segment).await
            });
            let lookup = lookup.await?;
            let end = size.start(segment).after(lookup.found.map_or(0, |it| it.extent.end as u64));
            if end >= stop || lookup.defect.is_some() {
                return Ok(());
            }
            if clock.now() >= deadline {
                let cause =
                    flushed.err().map(|it| format!(" ({})", it.message)).unwrap_or_default();
                return Err(Failure::from(format!(
                    "the backup needs the WAL up to {stop} in {segment}, which has not reached {} \
                     within {}{cause}; check the stream with `nilas wal status`, or archive_command",
                    archive.location,
                    human_duration(self.wal_timeout)
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Reads the WAL that was written during a backup, and returns the time of its last commit.
/// The inner error says what is wrong with it.
async fn check_wal(
    archive: &Archive,
    marker: &Marker,
    facts: &Facts,
) -> Result<Result<Timestamp, String>, Failure> {
    let ((_, start), (timeline, stop)) = (facts.start, facts.stop);
    let index = Index::load(archive, marker.segment_bytes).await?;
    let history = index.history(timeline)?;
    let (mut last_commit_us, mut end) = (0, Lsn(0));
    let walk = Walk { index: &index, history: &history, from: start, reads_damaged_files: false };
    let walking = walk.run(|record| {
        last_commit_us = last_commit_us.max(record.transaction_end_us.unwrap_or(0));
        end = record.end;
        if end >= stop { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    let cause = match walking.await? {
        Ending::Found if end == stop => {
            return Ok(Ok(Timestamp::from_microsecond(last_commit_us).unwrap_or(Timestamp::MAX)));
        }
        Ending::Defect(cause) => cause,
        Ending::Found | Ending::End => {
            format!(
                "{} has other WAL there; check that it is this server's archive",
                archive.location
            )
        }
    };
    Ok(Err(format!("the backup needs the WAL from {start} to {stop}, but {cause}")))
}
