//! Checks that the newest timeline is really the database's. A copy that is started for a drill, or a standby that is
//! promoted by mistake, archives a timeline too, while the primary goes on with an older one. The sign of that is an older
//! timeline that was still written after the newer one began. Only the operator knows which one counts, and says so with
//! `--timeline`, or for good by taking a backup on the newer one.

use jiff::Timestamp;
use nilas_wal::history::History;
use nilas_wal::name::{FileName, Lsn, Segment};
use nilas_wal::records::Reader;

use super::super::backup::{Catalog, Manifest};
use super::super::index::Index;
use crate::exit::Failure;
use crate::output;

/// How far back the last commit of a timeline is looked for. With more WAL than that, it is assumed to have one.
const SEGMENTS_READ_MAX: usize = 8;

/// A recovery whose timeline was not named.
pub(super) struct Branches<'a> {
    pub(super) index: &'a Index<'a>,
    pub(super) catalog: &'a Catalog,
    pub(super) timeline: u32,
    pub(super) history: &'a History,
    pub(super) to: Option<Timestamp>,
    /// Whether the stream has gone on to that timeline, which shows it to be the primary's.
    pub(super) is_streamed: bool,
}

/// What some WAL shows about its server. Times are in microseconds since 1970.
#[derive(Default)]
struct Activity {
    has_commits: bool,
    /// The server was running by the first of these, and still at the second.
    first_us: Option<i64>,
    last_us: Option<i64>,
}

impl Branches<'_> {
    /// Fails if an older timeline may be the right one, and warns if nothing shows which is.
    pub(super) async fn check(&self) -> Result<(), Failure> {
        let chosen = self.timeline;
        for older in self.index.timelines().into_iter().filter(|it| *it < chosen) {
            let left_out = self.left_out(older).await?;
            let confirms = |backup: &Manifest| {
                backup.stop.0 > older
                    && self.history.includes(backup.stop.0, backup.stop.1)
                    && Some(backup.consistent_at_us) > left_out.last_us
                    && self.to.is_none_or(|to| backup.consistent_at() <= to)
            };
            if self.catalog.backups.iter().any(confirms) {
                continue;
            }
            let mut lineage = self.history.ancestors().iter().map(|(it, _)| *it);
            let newer = lineage.find(|it| *it > older).unwrap_or(chosen);
            if !self.is_streamed && self.has_outlived(older, &left_out, newer).await? {
                return Err(Failure::from(format!(
                    "timeline {older} went on after timeline {newer} began, so two servers have \
                     archived to {}. If timeline {newer} is from a drill, add --timeline {older}; \
                     if it has replaced timeline {older}, add --timeline {chosen}",
                    self.index.archive.location
                )));
            }
            if left_out.has_commits {
                output::warn(&format!(
                    "nilas: timeline {older} has commits that timeline {chosen} lacks; if timeline \
                     {newer} is from a drill, recover again with --timeline {older}"
                ));
            } else if !self.is_streamed && self.history.end_of(older).is_some() {
                output::warn(&format!(
                    "nilas: no backup shows that timeline {newer} has replaced timeline {older}; \
                     if it is from a drill, recover again with --timeline {older}"
                ));
            }
        }
        Ok(())
    }

    /// The end of a timeline and its backups, as far as they are not in the chosen history.
    async fn left_out(&self, timeline: u32) -> Result<Activity, Failure> {
        let from = self.history.end_of(timeline).unwrap_or_else(|| self.fork(timeline));
        let mut segments = self.segments(timeline);
        segments.retain(|it| self.index.size.end(*it) > from);
        let mut activity = Activity::default();
        for segment in segments.iter().rev().take(SEGMENTS_READ_MAX) {
            if !activity.has_commits {
                self.read(*segment, from, &mut activity).await?;
            }
        }
        activity.has_commits |= segments.len() > SEGMENTS_READ_MAX;
        let backups = self.catalog.backups.iter();
        let backups = backups.filter(|it| it.stop.0 == timeline && it.stop.1 > from);
        activity.last_us = activity.last_us.max(backups.map(|it| it.consistent_at_us).max());
        Ok(activity)
    }

    async fn has_outlived(
        &self,
        older: u32,
        left_out: &Activity,
        newer: u32,
    ) -> Result<bool, Failure> {
        let stored_at = |name: FileName| self.index.listing.get(&name.to_string())?.modified;
        let announced = stored_at(FileName::History(newer));
        // A primary archives its open segment later, with commits from before the drill.
        let last_stored =
            self.segments(older).last().and_then(|it| stored_at(FileName::Segment(*it)));
        if left_out.has_commits && announced.is_some() && last_stored > announced {
            return Ok(true);
        }
        let Some(last_us) = left_out.last_us else { return Ok(false) };
        let mut beginning = Activity::default();
        if let Some(first) = self.segments(newer).first() {
            self.read(*first, self.fork(newer), &mut beginning).await?;
        }
        // The time of an object may be rounded down to a second.
        let announced_us = announced.map(|it| it.as_microsecond() + 1_000_000);
        Ok(beginning.first_us.or(announced_us).is_some_and(|begun_us| last_us > begun_us))
    }

    fn fork(&self, timeline: u32) -> Lsn {
        self.index.contents.history(timeline).and_then(History::fork).unwrap_or(Lsn(0))
    }

    fn segments(&self, timeline: u32) -> Vec<Segment> {
        let all = self.index.files().filter_map(FileName::segment);
        let mut segments: Vec<Segment> = all.filter(|it| it.timeline == timeline).collect();
        segments.dedup();
        segments
    }

    /// Damage only hides records: it must not prevent a recovery that does not need the file.
    async fn read(&self, segment: Segment, from: Lsn, into: &mut Activity) -> Result<(), Failure> {
        let Some(found) = self.index.find(segment).await?.found else { return Ok(()) };
        Reader::default().read(segment, self.index.size, &found.file.content, |record| {
            let commit = record.transaction_end_us.map(|time| (time, time));
            if let Some((earliest, latest)) = commit.or(record.timeline_start_us)
                && record.start >= from
            {
                into.has_commits |= commit.is_some();
                into.first_us = into.first_us.or(Some(latest));
                into.last_us = into.last_us.max(Some(earliest));
            }
        });
        Ok(())
    }
}
