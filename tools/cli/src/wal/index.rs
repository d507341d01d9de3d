//! What an archive has, and what shows how far its timelines go: a listing, the histories and the notice of a gap.
//! With that, a segment that is missing or short is either the end of the WAL or a gap. The evidence is always older
//! than the files that it is compared with, so a stream that uploads meanwhile causes no false alarm.

use std::collections::{BTreeMap, BTreeSet};

use nilas_wal::archive::{CHECKSUM_BYTES_MAX, Contents, GAP_NAME, GapNotice, checked_file, unseal};
use nilas_wal::history::History;
use nilas_wal::name::{FileName, Lsn, Segment, SegmentSize};
use nilas_wal::records::{Extent, Stop};
use serde_json::Value;

use super::bucket::{Archive, Listing, Source};
use super::file::{File, SegmentFile, Stored};
use crate::exit::Failure;

/// See the module.
pub(super) struct Index<'a> {
    pub(super) archive: &'a Archive,
    pub(super) size: SegmentSize,
    pub(super) listing: Listing,
    pub(super) contents: Contents,
    /// The timelines whose history files are damaged or lost, each with a message.
    pub(super) unknown_histories: BTreeMap<u32, String>,
    /// The timeline that the stream is on. It has archived that history, even if nothing of it is left.
    streamed_timeline: Option<u32>,
}

/// The WAL that an archive has for one segment.
#[derive(Default)]
pub(super) struct Lookup {
    pub(super) found: Option<SegmentFile>,
    /// The gap or the damage for which that is less than the segment has had.
    pub(super) defect: Option<String>,
}

impl<'a> Index<'a> {
    /// Of the whole archive.
    pub(super) async fn load(
        archive: &'a Archive,
        size: SegmentSize,
    ) -> Result<Index<'a>, Failure> {
        let mut index =
            Index::of_listing(archive, size, archive.list_after("").await?, None).await?;
        index.add_gap_notice().await?;
        Ok(index)
    }

    /// Of a part of it. The history of `timeline` is read even if it is not listed.
    pub(super) async fn of_listing(
        archive: &'a Archive,
        size: SegmentSize,
        listing: Listing,
        timeline: Option<u32>,
    ) -> Result<Index<'a>, Failure> {
        let mut contents = Contents::new(size, listing.keys().filter_map(|it| it.parse().ok()));
        let mut timelines = BTreeSet::from_iter(timeline.filter(|it| *it > 1));
        for name in listing.keys() {
            match (name.parse().ok(), checked_file(name)) {
                (Some(FileName::History(it)), _) | (_, Some(FileName::History(it))) => {
                    timelines.insert(it);
                }
                (_, Some(FileName::Segment(it) | FileName::Partial(it))) => {
                    contents.add_reach(it.timeline, size.start(it));
                }
                _ => {}
            }
        }
        let mut unknown_histories = BTreeMap::new();
        for timeline in timelines {
            match archive.load_history(timeline).await? {
                Some(Ok((history, _))) => contents.add_history(timeline, history),
                Some(Err(message)) => drop(unknown_histories.insert(timeline, message)),
                None => {}
            }
        }
        Ok(Index { archive, size, listing, contents, unknown_histories, streamed_timeline: None })
    }

    pub(super) async fn add_gap_notice(&mut self) -> Result<(), Failure> {
        for (timeline, end) in self.archive.gap_notice().await?.reached {
            self.contents.add_reach(timeline, end);
        }
        Ok(())
    }

    /// Adds how far a stream says that it has archived, which shows the loss of the newest file with its checksum.
    /// `stream` is its status from before the listing. Returns that file if it is not listed.
    pub(super) fn add_stream(&mut self, stream: &Value) -> Option<FileName> {
        let timeline = u32::try_from(stream["timeline"].as_u64()?).ok().filter(|it| *it > 0)?;
        let end: Lsn = stream["archived"].as_str()?.parse().ok()?;
        self.contents.add_reach(timeline, end);
        self.streamed_timeline = Some(timeline);
        let last = self.size.segment(timeline, end);
        let is_listed = self.files().any(|file| file.segment() == Some(last));
        (end > self.size.start(last) && !is_listed).then_some(FileName::Partial(last))
    }

    /// The listed files of Postgres, in order.
    pub(super) fn files(&self) -> impl Iterator<Item = FileName> {
        self.listing.keys().filter_map(|name| name.parse().ok())
    }

    /// The timelines that have a file, or have had one.
    pub(super) fn timelines(&self) -> BTreeSet<u32> {
        self.listing
            .keys()
            .filter_map(|name| timeline_of(name))
            .chain(self.streamed_timeline)
            .collect()
    }

    /// A timeline's history, which is empty for the one on which the archive begins. An error says why it is unknown.
    pub(super) fn history(&self, timeline: u32) -> Result<History, String> {
        if let Some(message) = self.unknown_histories.get(&timeline) {
            return Err(message.clone());
        }
        match self.contents.history(timeline) {
            Some(history) => Ok(history.clone()),
            None if self.timelines().first().is_some_and(|first| *first < timeline) => {
                Err(self.archive.gap_message(FileName::History(timeline)))
            }
            None => Ok(History::parse(timeline, b"").expect("an empty history is valid")),
        }
    }

    pub(super) async fn find(&self, segment: Segment) -> Result<Lookup, Failure> {
        let lookup = self.find_own(segment).await?;
        let parent = self.contents.history(segment.timeline).and_then(|it| it.ancestors().last());
        let Some(&(parent, fork)) = parent else { return Ok(lookup) };
        let fork_bytes = fork.since(self.size.start(segment)) as usize;
        if self.size.segment(segment.timeline, fork) != segment
            || lookup.defect.is_some()
            || lookup.found.as_ref().is_some_and(|it| it.extent.end >= fork_bytes)
        {
            return Ok(lookup);
        }
        // A timeline's first segment repeats its parent's WAL up to the fork. Without it Postgres would read the parent's
        // file, and go on with what that has after the fork.
        let parent = self.size.segment(parent, fork);
        let Lookup { found, defect } = self.find_own(parent).await?;
        let is_enough = match &found {
            Some(found) => found.file.damage.is_none() && found.extent.end >= fork_bytes,
            None => fork_bytes == 0,
        };
        let gap = || self.archive.gap_message(FileName::Segment(parent));
        let defect = (!is_enough).then(|| defect.unwrap_or_else(gap));
        Ok(Lookup { found: found.map(|it| it.cut(fork_bytes)), defect })
    }

    /// Looks only at the segment's own files.
    async fn find_own(&self, segment: Segment) -> Result<Lookup, Failure> {
        let name = FileName::Segment(segment);
        let load = |name| self.archive.load_segment(name, self.size, Source::Origin);
        let (mut complete, mut partial) = (load(name).await?, Stored::Absent);
        if !matches!(complete, Stored::Present(_)) {
            partial = load(FileName::Partial(segment)).await?;
        }
        // A segment may be completed, and its partial file deleted, at any moment.
        if matches!((&complete, &partial), (Stored::Absent, Stored::Absent | Stored::Lost)) {
            complete = load(name).await?;
        }
        let (found, is_lost) = match (complete, partial) {
            (Stored::Present(found), _) => (Some(found), false),
            (complete, Stored::Present(found)) => (Some(found), matches!(complete, Stored::Lost)),
            (Stored::Absent, Stored::Absent) => (None, false),
            _ => (None, true),
        };
        let bytes = found.as_ref().map_or(0, |it| match it.extent.stop {
            Stop::Cut => it.file.content.len() as u64,
            _ => it.extent.end as u64,
        });
        let is_short = is_lost || bytes < self.contents.required_bytes(segment);
        let damage = found.as_ref().and_then(|it| Some((it.name, it.file.damage.as_ref()?)));
        let defect = match damage {
            Some((name, cause)) => Some(self.archive.damage_message(name, cause)),
            None => is_short.then(|| self.archive.gap_message(name)),
        };
        Ok(Lookup { found, defect })
    }
}

impl SegmentFile {
    /// Keeps the WAL before an offset.
    fn cut(mut self, bytes: usize) -> SegmentFile {
        self.file.content.truncate(bytes);
        let segment = self.name.segment().expect("it is the name of a segment");
        self.extent = Extent::of(segment, self.size, &self.file.content);
        self
    }
}

impl Archive {
    /// A timeline's history and its file, or the message for a file that is damaged or lost.
    pub(super) async fn load_history(
        &self,
        timeline: u32,
    ) -> Result<Option<Result<(History, Vec<u8>), String>>, Failure> {
        let name = FileName::History(timeline);
        Ok(match self.load(name, Source::Origin).await? {
            Stored::Absent => None,
            Stored::Lost => Some(Err(self.gap_message(name))),
            Stored::Present(File { damage: Some(cause), .. }) => {
                Some(Err(self.damage_message(name, &cause)))
            }
            Stored::Present(File { content, has_checksum, .. }) => {
                let history = History::parse(timeline, &content);
                let history = history.filter(|it| has_checksum || it.fork().is_some());
                let malformed = || self.damage_message(name, "it is not a timeline's history");
                Some(history.map(|history| (history, content)).ok_or_else(malformed))
            }
        })
    }

    /// An empty one if the stream has never stopped at a gap.
    pub(super) async fn gap_notice(&self) -> Result<GapNotice, Failure> {
        let Some(object) = self.read(GAP_NAME, Source::Origin, CHECKSUM_BYTES_MAX).await? else {
            return Ok(GapNotice::default());
        };
        let advice = "it says that WAL is missing, and a recovery ignores that once it is deleted";
        Ok(unseal(&object)
            .map_err(|cause| format!("{}/{GAP_NAME} {cause}; {advice}", self.location))?)
    }
}

/// The timeline of a listed file, or of its checksum.
pub(super) fn timeline_of(name: &str) -> Option<u32> {
    match name.parse().ok().or_else(|| checked_file(name))? {
        FileName::History(timeline) => Some(timeline),
        other => other.segment().map(|segment| segment.timeline),
    }
}
