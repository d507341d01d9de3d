//! Chooses the backup and the last record of a recovery, and reads its WAL beforehand. A time becomes the position of the
//! last record to replay, since Postgres fails on a target time after which it finds no commit.

use std::ops::ControlFlow;
use std::path::PathBuf;

use jiff::Timestamp;
use nilas_wal::history::History;
use nilas_wal::name::Lsn;
use nilas_wal::records::Reader;
use serde_json::Value;

use super::super::backup::{Catalog, Manifest};
use super::super::bucket::Archive;
use super::super::index::Index;
use super::super::walk::{Ending, Walk};
use super::super::{flush, now};
use super::RecoverArguments;
use super::branches::Branches;
use super::timeline::{self, Choice};
use crate::exit::Failure;
use crate::output::{self, escape};

pub(super) struct Plan {
    pub(super) backup: Manifest,
    pub(super) timeline: u32,
    /// The start of the last record to replay; `None` for all WAL that there is when the server starts.
    pub(super) target: Option<Lsn>,
    pub(super) last_commit: Option<Timestamp>,
    /// How far the WAL was read.
    pub(super) end: Lsn,
    /// The directories of the tablespaces that the replayed WAL creates.
    pub(super) new_tablespaces: Vec<PathBuf>,
}

impl Plan {
    /// `damaged` are the IDs of the backups that have been tried.
    pub(super) async fn make(
        arguments: &RecoverArguments,
        archive: &Archive,
        damaged: &[String],
    ) -> Result<Plan, Failure> {
        let (marker, location) = (archive.marker().await?, &archive.location);
        // The clock is read in milliseconds.
        let is_past = arguments.to.is_some_and(|to| to.as_millisecond() <= now().as_millisecond());
        let mut stream = Value::Null;
        if marker.is_streamed && !arguments.archive_only {
            stream = flush(arguments.nodes.ports(&arguments.endpoint)?, location).await?;
        }
        let is_current = arguments.fully_archived
            || (stream["state"] == "streaming" && stream["lag_bytes"] == 0);
        let mut catalog = Catalog::load(archive).await?;
        let mut index = Index::load(archive, marker.segment_bytes).await?;
        index.add_stream(&stream);
        let Choice { timeline, rival } = timeline::choose(arguments, &index).await?;
        let history = index.history(timeline)?;
        if arguments.timeline.is_none() {
            let is_streamed = stream["timeline"].as_u64() >= Some(u64::from(timeline));
            let (index, catalog, history, to) = (&index, &catalog, &history, arguments.to);
            Branches { index, catalog, timeline, history, to, is_streamed }.check().await?;
        }
        catalog.backups.retain(|backup| !damaged.contains(&backup.id));
        let backup = choose_backup(arguments, &catalog, timeline, &history)?.clone();
        if backup.system_identifier != marker.system_identifier {
            let id = escape(&backup.id);
            return Err(format!("backup {id} is of another database system than {location}").into());
        }
        let is_abandoned = index.timelines().last().is_some_and(|newest| *newest > timeline);
        let mut plan = Plan {
            backup,
            timeline,
            target: None,
            last_commit: None,
            end: Lsn(0),
            new_tablespaces: Vec::new(),
        };
        let ending = plan.read_wal(arguments, &index, &history).await?;
        let end = plan.end_text();
        let problem = match (ending, arguments.to, rival) {
            (Ending::Defect(defect), ..) if arguments.allow_incomplete => {
                output::warn(&format!("nilas: {defect}"));
                None
            }
            (Ending::Defect(defect), ..) => {
                Some(format!("{defect}. With --allow-incomplete, the recovery ends there, {end}"))
            }
            (Ending::End, Some(to), Some(rival)) => Some(format!(
                "timeline {rival} may have replaced timeline {timeline} by {to}; set --timeline"
            )),
            (Ending::End, Some(to), None) if !is_past => {
                Some(format!("{to} is in the future; check its offset from UTC, or leave out --to"))
            }
            (Ending::End, Some(to), None) if !is_current && !is_abandoned => Some(format!(
                "the WAL in {location} ends {end}, and nothing shows that there was no further \
                 commit before {to}; leave out --to to recover all that it has"
            )),
            _ => None,
        };
        if let Some(problem) = problem {
            return Err(problem.into());
        }
        plan.target = plan.target.filter(|_| arguments.to.is_some());
        Ok(plan)
    }

    /// Finds the last commit before one that is too late, or else the backup's end. What lies between the two commits is
    /// not replayed, since some of it takes effect without a commit, as `DROP DATABASE` does.
    async fn read_wal(
        &mut self,
        arguments: &RecoverArguments,
        index: &Index<'_>,
        history: &History,
    ) -> Result<Ending, Failure> {
        let ((_, from), (_, stop)) = (self.backup.start, self.backup.stop);
        let walk = Walk { index, history, from, reads_damaged_files: arguments.allow_incomplete };
        let mut end = Lsn(0);
        let mut reader = Reader::default();
        let walking = walk.run_with(&mut reader, |record| {
            let time =
                record.transaction_end_us.and_then(|it| Timestamp::from_microsecond(it).ok());
            if arguments.to.is_some() && time > arguments.to {
                return ControlFlow::Break(());
            }
            self.last_commit = self.last_commit.max(time);
            if time.is_some() || end < stop {
                self.target = Some(record.start);
            }
            end = record.end;
            ControlFlow::Continue(())
        });
        let ending = walking.await?;
        self.end = end;
        let last = self.target.filter(|_| arguments.to.is_some()).unwrap_or(end);
        let created = reader.created_tablespaces().iter();
        let replayed = created.filter(|(start, _)| (from..=last).contains(start));
        self.new_tablespaces = replayed.map(|(_, path)| path.clone()).collect();
        if end >= stop {
            return Ok(ending);
        }
        let cause = match ending {
            Ending::Defect(defect) => defect,
            Ending::End | Ending::Found => "the archive does not have it".to_owned(),
        };
        let id = escape(&self.backup.id);
        Err(format!("backup {id} needs the WAL from {from} to {stop}, but {cause}").into())
    }

    fn end_text(&self) -> String {
        match self.last_commit {
            Some(time) => format!("after a commit at {time}"),
            None => format!("with the backup of {}", self.backup.consistent_at()),
        }
    }
}

fn choose_backup<'a>(
    arguments: &RecoverArguments,
    catalog: &'a Catalog,
    timeline: u32,
    history: &History,
) -> Result<&'a Manifest, Failure> {
    let location = &arguments.location;
    let is_named = |backup: &&Manifest| arguments.backup.as_ref().is_none_or(|id| *id == backup.id);
    let named: Vec<&Manifest> = catalog.backups.iter().filter(is_named).collect();
    let related: Vec<&Manifest> =
        named.iter().copied().filter(|it| history.includes(it.stop.0, it.stop.1)).collect();
    let is_early = |backup: &&&Manifest| arguments.to.is_none_or(|to| backup.consistent_at() <= to);
    if let Some(backup) = related.iter().rfind(is_early) {
        for defect in &catalog.defects {
            output::warn(&format!("nilas: a backup is ignored, because {defect}"));
        }
        return Ok(backup);
    }
    if let Some(defect) = catalog.defects.first().filter(|_| arguments.backup.is_none()) {
        return Err(defect.clone().into());
    }
    Err(Failure::from(match (named.first(), related.first(), &arguments.backup) {
        (_, Some(oldest), _) => format!(
            "that time is too early: backup {} recovers from {} on",
            escape(&oldest.id),
            oldest.consistent_at()
        ),
        (Some(_), None, _) => format!(
            "timeline {timeline} has forked before the backups on other timelines; see `nilas wal \
             status`, and set --timeline"
        ),
        (None, _, Some(id)) => {
            format!("{location} has no usable backup {}; see `nilas wal status`", escape(id))
        }
        (None, _, None) => format!("{location} has no backup; take one with `nilas wal backup`"),
    }))
}
