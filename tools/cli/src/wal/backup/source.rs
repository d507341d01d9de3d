//! Runs `pg_basebackup`, which brings all of libpq's ways to connect, and finds in its output what the manifest needs.
//! It writes to a pipe only for a server without tablespaces. Otherwise its tar files wait in a directory.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use nilas_base::human_duration;
use nilas_wal::name::Lsn;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};

use super::super::bucket::Archive;
use super::super::now;
use super::catalog::{Tablespace, Tar};
use super::parts::store;
use crate::exit::Failure;
use crate::output::escape_lines;

/// What a backup says about itself.
pub(super) struct Facts {
    pub(super) system_identifier: u64,
    pub(super) version: String,
    /// The timeline and the position at which its WAL begins, and at which it ends.
    pub(super) start: (u32, Lsn),
    pub(super) stop: (u32, Lsn),
    /// The server's time after the backup's checkpoint.
    pub(super) started_at: Timestamp,
}

/// The files of the data directory's tar that have those facts.
#[derive(Default)]
struct Inspection {
    control: Vec<u8>,
    version: String,
    tablespace_map: Vec<u8>,
    started_at: Timestamp,
    manifest: PostgresManifest,
}

/// `backup_manifest`.
#[derive(Default, Deserialize)]
struct PostgresManifest {
    #[serde(rename = "WAL-Ranges")]
    ranges: Vec<WalRange>,
}

#[derive(Deserialize)]
struct WalRange {
    #[serde(rename = "Timeline")]
    timeline: u32,
    #[serde(rename = "Start-LSN")]
    start: Lsn,
    #[serde(rename = "End-LSN")]
    end: Lsn,
}

pub(super) struct Program<'a> {
    pub(super) path: &'a Path,
    pub(super) connection: Option<&'a str>,
    pub(super) id: &'a str,
    pub(super) wal_timeout: Duration,
}

/// The process, which is killed when this is dropped, and what it prints.
struct Running {
    child: Child,
    errors: JoinHandle<Vec<u8>>,
    /// Whether the server says that it is waiting for its `archive_command`.
    is_waiting: watch::Receiver<bool>,
}

impl Program<'_> {
    pub(super) async fn stream(&self, archive: &Archive) -> Result<(Vec<Tar>, Facts), Failure> {
        let mut running = self.start(Path::new("-"))?;
        let output = running.child.stdout.take().expect("it is piped");
        let (tar, inspection) = tokio::select! {
            stored = store(archive, self.id, None, output, |it| inspect(it)) => stored,
            failure = self.timed_out(running.is_waiting.clone()) => Err(failure),
        }?;
        running.finish().await?;
        Ok((vec![tar], inspection.map_err(unreadable)?.facts()?))
    }

    pub(super) async fn spool(
        &self,
        archive: &Archive,
        parent: &Path,
    ) -> Result<(Vec<Tar>, Facts), Failure> {
        let folder = tempfile::Builder::new().prefix("nilas-backup-").tempdir_in(parent);
        let folder =
            folder.map_err(|error| format!("cannot use --spool {}: {error}", parent.display()))?;
        let running = self.start(folder.path())?;
        tokio::select! {
            failure = self.timed_out(running.is_waiting.clone()) => Err(failure),
            finished = running.finish() => finished,
        }?;
        let open = |name: &str| File::open(folder.path().join(name)).map_err(unreadable);
        let (base, inspection) =
            store(archive, self.id, None, open("base.tar")?, |it| inspect(it)).await?;
        let mut inspection = inspection.map_err(unreadable)?;
        inspection.manifest = read_manifest(open("backup_manifest")?).map_err(unreadable)?;
        let mut tars = vec![base];
        for tablespace in parse_tablespace_map(&inspection.tablespace_map)? {
            let file = open(&format!("{}.tar", tablespace.oid))?;
            let (tar, read) = store(archive, self.id, Some(tablespace), file, |_| Ok(())).await?;
            tars.push(read.map(|()| tar).map_err(unreadable)?);
        }
        // A tablespace that is not in the map would be left out in silence.
        if std::fs::read_dir(folder.path()).map_err(unreadable)?.count() != tars.len() + 1 {
            let problem = "the server has a tablespace inside its data directory; move it outside";
            return Err(problem.to_owned().into());
        }
        Ok((tars, inspection.facts()?))
    }

    /// With `archive_mode`, the server itself waits for the backup's WAL, and `pg_basebackup` has no limit for that.
    async fn timed_out(&self, mut is_waiting: watch::Receiver<bool>) -> Failure {
        let has_begun = is_waiting.wait_for(|it| *it).await.is_ok();
        let ending = is_waiting.wait_for(|it| !*it);
        if !has_begun || tokio::time::timeout(self.wal_timeout, ending).await.is_ok() {
            return std::future::pending().await;
        }
        Failure::from(format!(
            "the server has not archived the backup's WAL within {}, so its archive_command is \
             failing or behind; see the server's log",
            human_duration(self.wal_timeout)
        ))
    }

    fn start(&self, target: &Path) -> Result<Running, Failure> {
        let mut command = Command::new(self.path);
        command.args(["--format=tar", "--wal-method=none", "--checkpoint=fast", "--no-sync"]);
        command
            .args(["--no-password", &format!("--label=nilas {}", self.id), "--pgdata"])
            .arg(target);
        command.args(self.connection.map(|connection| format!("--dbname={connection}")));
        // One of its messages is recognised below.
        command
            .env("LC_ALL", "C")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|error| {
            let path = self.path.display();
            format!("cannot run {path}: {error}; install Postgres's client programs, or set --pg-basebackup")
        })?;
        let stream = child.stderr.take().expect("it is piped");
        let (waiting, is_waiting) = watch::channel(false);
        let errors = spawn_blocking(move || {
            let mut errors = Vec::new();
            for line in BufReader::new(stream).split(b'\n').map_while(Result::ok) {
                let text = String::from_utf8_lossy(&line);
                // The notice comes after 5 s. A warning after 60 s names the setting in every language.
                if text.contains("waiting for required WAL") || text.contains("archive_command") {
                    waiting.send_replace(true);
                } else if text.contains("have been archived") {
                    waiting.send_replace(false);
                }
                errors.extend_from_slice(&line);
                errors.push(b'\n');
            }
            errors
        });
        Ok(Running { child, errors, is_waiting })
    }
}

impl Running {
    async fn finish(mut self) -> Result<(), Failure> {
        // A process that is still writing, because its output was not a tar file, ends at the closed pipe.
        let errors = (&mut self.errors).await.expect("reading does not panic");
        if self.child.wait().is_ok_and(|status| status.success()) {
            return Ok(());
        }
        let errors = escape_lines(&String::from_utf8_lossy(&errors).trim().replace('\t', "  "));
        Err(Failure::from(match errors.contains("single tablespace to stdout") {
            true => "the server has tablespaces, which pg_basebackup cannot stream; add --spool \
                     with a directory that has room for the backup"
                .to_owned(),
            false => format!("pg_basebackup has failed:\n{errors}"),
        }))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn inspect(tar: impl Read) -> io::Result<Inspection> {
    let mut found = Inspection::default();
    for entry in tar::Archive::new(tar).entries()? {
        let mut entry = entry?;
        match &entry.path_bytes().into_owned()[..] {
            b"global/pg_control" => drop(entry.read_to_end(&mut found.control)?),
            b"PG_VERSION" => drop(entry.read_to_string(&mut found.version)?),
            b"tablespace_map" => drop(entry.read_to_end(&mut found.tablespace_map)?),
            b"backup_manifest" => found.manifest = read_manifest(entry)?,
            b"backup_label" => {
                // The server's clock gives the second, and this machine's the fraction as far as the two agree.
                let second = entry.header().mtime()?.cast_signed();
                let second = Timestamp::from_second(second).map_err(io::Error::other)?;
                let next = second.saturating_add(SignedDuration::from_secs(1)).unwrap_or(second);
                found.started_at = now().clamp(second, next);
            }
            _ => {}
        }
    }
    Ok(found)
}

fn read_manifest(file: impl Read) -> io::Result<PostgresManifest> {
    Ok(serde_json::from_reader(BufReader::new(file))?)
}

impl Inspection {
    fn facts(self) -> Result<Facts, Failure> {
        let missing =
            |what: &str| Failure::from(format!("the output of pg_basebackup lacks {what}"));
        let identifier = self.control.first_chunk().ok_or_else(|| missing("pg_control"))?;
        let ranges = self.manifest.ranges.iter();
        let start = ranges.clone().map(|range| (range.timeline, range.start)).min();
        let stop = ranges.map(|range| (range.timeline, range.end)).max();
        let (start, stop) = start.zip(stop).ok_or_else(|| missing("its WAL range"))?;
        Ok(Facts {
            system_identifier: u64::from_ne_bytes(*identifier),
            version: self.version.trim().to_owned(),
            start,
            stop,
            started_at: self.started_at,
        })
    }
}

/// A line has an OID, a space and a path. A backslash in the path escapes a line break or another backslash.
fn parse_tablespace_map(content: &[u8]) -> Result<Vec<Tablespace>, Failure> {
    let (text, mut lines) = (String::from_utf8_lossy(content), vec![String::new()]);
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        let line = lines.last_mut().expect("there is a line");
        match character {
            '\\' => line.extend(characters.next()),
            '\n' => lines.push(String::new()),
            other => line.push(other),
        }
    }
    let parse = |line: &String| {
        let (oid, path) = line.split_once(' ')?;
        Some(Tablespace { oid: oid.parse().ok()?, path: path.to_owned() })
    };
    let tablespaces: Option<Vec<_>> = lines.iter().filter(|it| !it.is_empty()).map(parse).collect();
    tablespaces.ok_or_else(|| "the backup's tablespace_map is malformed".to_owned().into())
}

fn unreadable(error: io::Error) -> Failure {
    format!("cannot read the output of pg_basebackup: {error}").into()
}
