//! `nilas wal prune`: deletes what no recovery within a period needs, or the segments before a backup that is kept
//! elsewhere. Backups go before their WAL, and WAL in the order of its names, so an interruption leaves no gap.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;

use clap::{ArgGroup, Args};
use jiff::{SignedDuration, Timestamp};
use nilas_base::counted;
use nilas_config::parse_period;
use nilas_wal::archive::{GAP_NAME, Location, checked_file};
use nilas_wal::name::{FileName, Segment};
use nilas_wal::records::Record;
use serde_json::json;

use super::backup::{Catalog, Manifest, check_part};
use super::bucket::Archive;
use super::index::{Index, timeline_of};
use super::now;
use super::walk::{Ending, Walk};
use crate::exit::{Exit, Failure, Report};
use crate::object::EndpointArguments;
use crate::output::{escape, json_text};

/// How long an unfinished backup must have stored nothing before it counts as abandoned.
const ABANDONED_AFTER: SignedDuration = SignedDuration::from_hours(24);

#[derive(Args)]
#[command(group(ArgGroup::new("limit").required(true)))]
pub(crate) struct PruneArguments {
    /// s3://BUCKET/PREFIX
    location: Location,
    /// Keep all that a recovery to any time in this period needs, such as 14d
    #[arg(long, value_name = "PERIOD", group = "limit", value_parser = parse_period)]
    retain: Option<Duration>,
    /// For a backup that is kept elsewhere: the oldest segment to keep, as in its backup_label
    #[arg(long, value_name = "SEGMENT", group = "limit")]
    before: Option<Segment>,
    #[command(flatten)]
    endpoint: EndpointArguments,
}

impl PruneArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report, Failure> {
        let archive = Archive::new(&self.endpoint, self.location)?;
        let size = archive.marker().await?.segment_bytes;
        let catalog = Catalog::load(&archive).await?;
        let index = Index::load(&archive, size).await?;
        if let Some(defect) = catalog.defects.first() {
            return Err(format!("nothing was deleted, because {defect}").into());
        }
        let (expired, limits) = match (self.before, self.retain) {
            (Some(before), _) => (Vec::new(), vec![check_limit(&index, &catalog, before)?]),
            (None, period) => {
                let start = now().saturating_sub(period.unwrap_or(Duration::MAX));
                apply_retention(&index, &catalog, start.unwrap_or(Timestamp::MIN)).await?
            }
        };
        let is_abandoned = |at: Timestamp| now().duration_since(at) >= ABANDONED_AFTER;
        let abandoned = catalog.unfinished.iter().filter(|(_, at)| at.is_some_and(is_abandoned));
        for id in expired.iter().copied().chain(abandoned.map(|(id, _)| id.as_str())) {
            archive.delete_backup(id).await?;
        }
        let deleted = delete_wal(&index, &limits).await?;
        let files = counted(deleted, "file");
        Ok(Report::from(match (json, self.before) {
            (true, _) => json_text(&json!({"deleted": deleted, "deleted_backups": expired})),
            (false, Some(before)) => format!("deleted {files} before {before}"),
            (false, None) => {
                format!("deleted {} and {files} of WAL", counted(expired.len() as u64, "backup"))
            }
        }))
    }
}

fn is_older(index: &Index<'_>, segment: Segment, limit: Segment) -> bool {
    segment < limit && index.size.start(segment) < index.size.start(limit)
}

fn check_limit(index: &Index<'_>, catalog: &Catalog, before: Segment) -> Result<Segment, Failure> {
    if !index.files().any(|it| it == FileName::Segment(before) || it == FileName::Partial(before)) {
        return Err(Exit::NotFound.because(format!(
            "{} has no segment {before}, so nothing was deleted; check the name, or wait until it \
             is archived",
            index.archive.location
        )));
    }
    match catalog.backups.iter().find(|it| is_older(index, it.first_segment(index.size), before)) {
        Some(backup) => Err(Failure::from(format!(
            "backup {} needs WAL before {before}, so nothing was deleted; use --retain, which \
             deletes backups too",
            escape(&backup.id)
        ))),
        None => Ok(before),
    }
}

/// The IDs of the backups that a recovery from `start` on does not need, and the first segments of the others.
async fn apply_retention<'a>(
    index: &Index<'_>,
    catalog: &'a Catalog,
    start: Timestamp,
) -> Result<(Vec<&'a str>, Vec<Segment>), Failure> {
    let (older, newer): (Vec<&Manifest>, Vec<&Manifest>) =
        catalog.backups.iter().partition(|backup| backup.consistent_at() <= start);
    let Some(newest) = older.last() else { return Ok(Default::default()) };
    // After a recovery to an earlier time, a timeline may depend on a backup that is not the newest.
    let recent = index.listing.iter().filter(|(_, it)| it.modified.is_none_or(|it| it >= start));
    let mut timelines: BTreeSet<u32> = recent.filter_map(|(name, _)| timeline_of(name)).collect();
    timelines.extend(index.timelines().last());
    let mut needed = BTreeSet::from([&newest.id]);
    for timeline in timelines {
        let history =
            index.history(timeline).map_err(|it| format!("nothing was deleted, because {it}"))?;
        let related = older.iter().rfind(|it| history.includes(it.stop.0, it.stop.1));
        needed.extend(related.map(|backup| &backup.id));
    }
    let (kept, expired): (Vec<&Manifest>, Vec<&Manifest>) =
        older.iter().partition(|backup| needed.contains(&backup.id));
    // The period depends on these, so they are read before the older ones that could stand in for them are gone.
    for backup in kept.iter().filter(|_| !expired.is_empty()) {
        if let Some(problem) = first_problem(index, backup).await? {
            return Err(format!("nothing was deleted, because {problem}").into());
        }
    }
    let limits = kept.iter().chain(&newer).map(|backup| backup.first_segment(index.size));
    Ok((expired.iter().map(|backup| backup.id.as_str()).collect(), limits.collect()))
}

/// Why a backup cannot be recovered.
async fn first_problem(index: &Index<'_>, backup: &Manifest) -> Result<Option<String>, Failure> {
    let ((_, from), (timeline, stop)) = (backup.start, backup.stop);
    let history = index.history(timeline)?;
    let walk = Walk { index, history: &history, from, reads_damaged_files: false };
    let is_done = |record: Record| match record.end >= stop {
        true => ControlFlow::Break(()),
        false => ControlFlow::Continue(()),
    };
    match walk.run(is_done).await? {
        Ending::Found => {}
        Ending::Defect(defect) => return Ok(Some(defect)),
        Ending::End => return Ok(Some(format!("backup {} lacks its WAL", escape(&backup.id)))),
    }
    for (name, checksum) in backup.parts() {
        if let Err(problem) = check_part(index.archive, &name, checksum).await? {
            return Ok(Some(problem));
        }
    }
    Ok(None)
}

/// Deletes the files that are older than all limits, if there are any, and returns their number.
async fn delete_wal(index: &Index<'_>, limits: &[Segment]) -> Result<u64, Failure> {
    let is_expired = |segment: Segment| {
        !limits.is_empty() && limits.iter().all(|limit| is_older(index, segment, *limit))
    };
    let mut deleted = 0;
    for name in index.listing.keys() {
        let file: Option<FileName> = name.parse().ok();
        if file.or_else(|| checked_file(name)).and_then(FileName::segment).is_some_and(is_expired) {
            index.archive.delete(name).await?;
            deleted += u64::from(file.is_some());
        }
    }
    let reached = index.archive.gap_notice().await?.reached;
    let is_passed = |end| !limits.is_empty() && limits.iter().all(|it| index.size.end(*it) > end);
    if !reached.is_empty() && reached.iter().all(|(_, end)| is_passed(*end)) {
        index.archive.delete(GAP_NAME).await?;
    }
    Ok(deleted)
}
