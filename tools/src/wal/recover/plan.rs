//! Chooses what a recovery follows, and reads its WAL beforehand. A time means the database as it was then, so it selects
//! the timeline that was current then, not the newest. The target becomes the position of the last record to replay,
//! since Postgres fails on a target time after which it finds no commit.

use std::ops::ControlFlow;

use jiff::{SignedDuration, Timestamp};
use nilas_engine::wal::history::History;
use nilas_engine::wal::name::{FileName, Lsn};

use super::super::backup::{Catalog, Manifest};
use super::super::bucket::Archive;
use super::super::index::Index;
use super::super::status::is_caught_up;
use super::super::walk::{Ending, Walk};
use super::super::{flush, now};
use super::RecoverArguments;
use crate::exit::Failure;
use crate::output::{self, escape};

pub(super) struct Plan {
    pub(super) backup: Manifest,
    pub(super) timeline: u32,
    /// The start of the last record to replay; `None` for all WAL that there is when the server starts.
    pub(super) target: Option<Lsn>,
    pub(super) last_commit: Option<Timestamp>,
}

impl Plan {
    pub(super) async fn make(
        arguments: &RecoverArguments,
        archive: &Archive,
    ) -> Result<Plan, Failure> {
        let (marker, location) = (archive.marker().await?, &archive.location);
        // Whether the archive is known to have all commits up to the target. The clock is read in milliseconds.
        let mut is_current =
            arguments.to.is_some_and(|to| to.as_millisecond() <= now().as_millisecond());
        if marker.is_streamed && !arguments.archive_only {
            let ports = arguments.nodes.ports(&arguments.endpoint)?;
            is_current = is_current && is_caught_up(&ports, location).await;
            flush(ports, location).await?;
        } else {
            is_current = false;
        }
        let catalog = Catalog::load(archive).await?;
        let index = Index::load(archive, marker.segment_bytes).await?;
        let timeline = choose_timeline(arguments, &index).await?;
        let history = index.history(timeline)?;
        let backup = choose_backup(arguments, &catalog, timeline, &history)?.clone();
        if backup.system_identifier != marker.system_identifier {
            let id = escape(&backup.id);
            return Err(format!("backup {id} is of another database system than {location}").into());
        }
        let is_abandoned = index.timelines().last().is_some_and(|newest| *newest > timeline);
        let mut plan = Plan { backup, timeline, target: None, last_commit: None };
        let ending = plan.read_wal(arguments, &index, &history).await?;
        match (ending, arguments.to) {
            (Ending::Defect(defect), _) if arguments.allow_incomplete => {
                output::warn(&format!("nilas: {defect}"));
            }
            (Ending::Defect(defect), _) => {
                return Err(Failure::from(format!(
                    "{defect}. With --allow-incomplete, the recovery ends there, {}",
                    plan.end_text()
                )));
            }
            (Ending::End, Some(to)) if !is_current && !is_abandoned => {
                return Err(Failure::from(format!(
                    "the WAL in {location} ends {}, and nothing shows that there was no further \
                     commit before {to}; leave out --to to recover all that it has",
                    plan.end_text()
                )));
            }
            (Ending::End | Ending::Found, _) => {}
        }
        plan.target = plan.target.filter(|_| arguments.to.is_some());
        Ok(plan)
    }

    /// Finds the last record before the first commit that is too late. Fails unless that makes the backup consistent.
    async fn read_wal(
        &mut self,
        arguments: &RecoverArguments,
        index: &Index<'_>,
        history: &History,
    ) -> Result<Ending, Failure> {
        let ((_, from), (_, stop)) = (self.backup.start, self.backup.stop);
        let walk = Walk { index, history, from, reads_damaged_files: arguments.allow_incomplete };
        let mut end = Lsn(0);
        let walking = walk.run(|record| {
            let time =
                record.transaction_end_us.and_then(|it| Timestamp::from_microsecond(it).ok());
            if arguments.to.is_some() && time > arguments.to {
                return ControlFlow::Break(());
            }
            self.last_commit = self.last_commit.max(time);
            (self.target, end) = (Some(record.start), record.end);
            ControlFlow::Continue(())
        });
        let ending = walking.await?;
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

async fn choose_timeline(arguments: &RecoverArguments, index: &Index<'_>) -> Result<u32, Failure> {
    let (timelines, location) = (index.timelines(), &index.archive.location);
    let oldest = *timelines.first().ok_or_else(|| format!("{location} has no WAL yet"))?;
    if let Some(timeline) = arguments.timeline {
        if !timelines.contains(&timeline) {
            return Err(
                format!("{location} has no timeline {timeline}; it has {timelines:?}").into()
            );
        }
        return Ok(timeline);
    }
    for timeline in timelines.into_iter().rev().filter(|it| *it > oldest) {
        let Some(time) = arguments.to else { return Ok(timeline) };
        if had_begun(index, timeline, time).await? {
            return Ok(timeline);
        }
    }
    Ok(oldest)
}

/// Whether a timeline's history was archived by some time, or its first commit made.
async fn had_begun(index: &Index<'_>, timeline: u32, time: Timestamp) -> Result<bool, Failure> {
    let listed = index.listing.get(&FileName::History(timeline).to_string());
    let archived_at = listed.and_then(|listed| listed.modified);
    if archived_at.is_some_and(|it| time.duration_since(it) >= SignedDuration::from_secs(1)) {
        return Ok(true);
    }
    // The object's time alone proves nothing: an outage delays it, and a copy of the bucket resets it.
    let history = index.history(timeline)?;
    let first = index.files().filter_map(FileName::segment).find(|it| it.timeline == timeline);
    let Some(first) = first else { return Ok(false) };
    let from = index.size.start(first).max(history.fork().unwrap_or_default());
    let mut first_commit_us = None;
    let walk = Walk { index, history: &history, from, reads_damaged_files: true };
    let walking = walk.run(|record| {
        first_commit_us = record.transaction_end_us;
        if first_commit_us.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    match walking.await? {
        Ending::Defect(defect) => Err(Failure::from(format!(
            "it is unknown whether timeline {timeline} began before {time}, so set --timeline: {defect}"
        ))),
        Ending::End | Ending::Found => {
            Ok(first_commit_us.is_some_and(|it| it <= time.as_microsecond()))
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
    // The backup that should be used may be one of those.
    if let Some(defect) = catalog.defects.first().filter(|_| arguments.backup.is_none()) {
        return Err(format!("{defect}, or choose a backup with --backup").into());
    }
    let is_named = |backup: &&Manifest| arguments.backup.as_ref().is_none_or(|id| *id == backup.id);
    let named: Vec<&Manifest> = catalog.backups.iter().filter(is_named).collect();
    let related: Vec<&Manifest> =
        named.iter().copied().filter(|it| history.includes(it.stop.0, it.stop.1)).collect();
    let is_early = |backup: &&&Manifest| arguments.to.is_none_or(|to| backup.consistent_at() <= to);
    if let Some(backup) = related.iter().rfind(is_early) {
        return Ok(backup);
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
