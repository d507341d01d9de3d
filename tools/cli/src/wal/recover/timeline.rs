//! Chooses the timeline of a recovery. A time means the database as it was then, so it selects the timeline that was
//! current then, not the newest. After an earlier recovery the two can differ by days of commits.

use std::ops::ControlFlow;

use jiff::{SignedDuration, Timestamp};
use nilas_wal::name::FileName;

use super::super::index::Index;
use super::super::walk::{Ending, Walk};
use super::RecoverArguments;
use crate::exit::Failure;

pub(super) struct Choice {
    pub(super) timeline: u32,
    /// A later one that may have begun by the time. The choice holds only if its timeline has a commit after that time.
    pub(super) rival: Option<u32>,
}

pub(super) async fn choose(
    arguments: &RecoverArguments,
    index: &Index<'_>,
) -> Result<Choice, Failure> {
    let (timelines, location) = (index.timelines(), &index.archive.location);
    let oldest = *timelines.first().ok_or_else(|| format!("{location} has no WAL yet"))?;
    let mut rival = None;
    if let Some(timeline) = arguments.timeline {
        if !timelines.contains(&timeline) {
            return Err(
                format!("{location} has no timeline {timeline}; it has {timelines:?}").into()
            );
        }
        return Ok(Choice { timeline, rival });
    }
    for timeline in timelines.into_iter().rev().filter(|it| *it > oldest) {
        let Some(time) = arguments.to else { return Ok(Choice { timeline, rival }) };
        match had_begun(index, timeline, time).await? {
            Some(true) => return Ok(Choice { timeline, rival }),
            Some(false) => {}
            None => rival = Some(timeline),
        }
    }
    Ok(Choice { timeline: oldest, rival })
}

/// `None` if neither the timeline's first records nor the upload of its history decide it.
async fn had_begun(
    index: &Index<'_>,
    timeline: u32,
    time: Timestamp,
) -> Result<Option<bool>, Failure> {
    let listed = index.listing.get(&FileName::History(timeline).to_string());
    let archived_at = listed.and_then(|listed| listed.modified);
    // A later time of the object proves nothing: an outage delays it, and a copy of the bucket resets it.
    if archived_at.is_some_and(|it| time.duration_since(it) >= SignedDuration::from_secs(1)) {
        return Ok(Some(true));
    }
    let history = index.history(timeline)?;
    let first = index.files().filter_map(FileName::segment).find(|it| it.timeline == timeline);
    let Some((first, fork)) = first.zip(history.fork()) else { return Ok(None) };
    let (from, time_us) = (index.size.start(first).max(fork), time.as_microsecond());
    let (mut is_first, mut answer) = (from == fork, None);
    let walk = Walk { index, history: &history, from, reads_damaged_files: true };
    let walking = walk.run(|record| {
        if let Some((earliest, latest)) = record.timeline_start_us {
            if latest <= time_us || (is_first && time_us < earliest) {
                answer = Some(latest <= time_us);
            }
            is_first = false;
        }
        if record.transaction_end_us.is_some_and(|it| it <= time_us) {
            answer = Some(true);
        }
        match answer.is_some() || record.transaction_end_us.is_some() {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    });
    match walking.await? {
        Ending::Defect(defect) => Err(Failure::from(format!(
            "it is unknown whether timeline {timeline} began before {time}, so set --timeline: {defect}"
        ))),
        Ending::End | Ending::Found => Ok(answer),
    }
}
