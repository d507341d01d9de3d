//! Finds a segment for `restore`. One that is complete and sound comes from the cache. For any other, the node uploads
//! what it holds, and the rest of the archive must show that the WAL really ends there. Postgres replaces its own file
//! with the one that it gets, so it gets none that has less WAL.

use std::time::Duration;

use nilas_wal::name::{FileName, Segment};
use serde_json::json;
use tokio::task::JoinHandle;

use super::super::PATH;
use super::super::file::SegmentFile;
use super::super::index::{Index, Lookup};
use super::server::{LocalSegment, Server};
use super::{Outcome, Restore};
use crate::exit::Failure;
use crate::output;

/// How long a finished download waits for the node to take its prefetch request.
const PREFETCH_WAIT_MAX: Duration = Duration::from_millis(50);

impl Restore<'_> {
    pub(super) async fn find_segment(&self, segment: Segment) -> Result<Outcome, Failure> {
        if let Some(found) = self.archive.load_cached(segment).await? {
            let prefetch = self.prefetch(segment, &found);
            let outcome = self.weigh(segment, found);
            let _ = tokio::time::timeout(PREFETCH_WAIT_MAX, prefetch).await;
            return outcome;
        }
        let marker = self.marker().await?;
        let stream = self.flush(&marker).await?;
        let later = self.archive.list_after(&segment.to_string()).await?;
        let (size, timeline) = (marker.segment_bytes, segment.timeline);
        let mut index = Index::of_listing(&self.archive, size, later, Some(timeline)).await?;
        index.add_stream(&stream);
        // The notice says what the primary has written. A standby need not have all of that to be promoted.
        if !self.server.is_some_and(Server::is_standby) {
            index.add_gap_notice().await?;
        }
        let Lookup { found, mut defect } = index.find(segment).await?;
        if found.is_none() && defect.is_none() {
            defect = self.unknown_timeline(&index, timeline).await?;
        }
        match defect {
            Some(_) if self.has_all_that_is_known(&index, segment) => {}
            Some(defect) if self.arguments.allow_incomplete => {
                output::warn(&format!("nilas: {defect}"))
            }
            Some(defect) => return Ok(Outcome::Incomplete(defect)),
            None => {}
        }
        found.map_or_else(|| Ok(self.absent()), |found| self.weigh(segment, found))
    }

    /// Whether the server has a segment that was never archived, as far as a fork or the notice of a gap shows it to go.
    fn has_all_that_is_known(&self, index: &Index<'_>, segment: Segment) -> bool {
        let local = self.server.and_then(|server| server.segment(segment));
        let local_bytes = local.map_or(0, |local| local.extent.records_end as u64);
        (1..=local_bytes).contains(&index.contents.required_bytes(segment))
            && !index.listing.keys().any(|name| name.starts_with(&segment.to_string()))
    }

    /// Asks for the following segments. A recovery is only slower if that fails.
    fn prefetch(&self, segment: Segment, found: &SegmentFile) -> JoinHandle<()> {
        let (port, location) = (self.ports.first().cloned(), self.archive.location.to_string());
        let (segment, bytes) = (segment.to_string(), found.size.bytes());
        let body = json!({"location": location, "after": segment, "segment_bytes": bytes});
        tokio::spawn(async move {
            if let Some(port) = port {
                let _ = port.order(&format!("{PATH}/prefetch"), &body).await;
            }
        })
    }

    /// A copy of a database keeps its system identifier, but writes its own timelines to its own archive.
    async fn unknown_timeline(
        &self,
        index: &Index<'_>,
        timeline: u32,
    ) -> Result<Option<String>, Failure> {
        if let Some(message) = index.unknown_histories.get(&timeline) {
            return Ok(Some(message.clone()));
        }
        let is_plausible = self.server.is_none_or(Server::is_standby)
            || index.contents.history(timeline).is_some()
            || (timeline == 1 && index.timelines().iter().all(|it| *it == 1))
            || !self.archive.list_prefix(&format!("{timeline:08X}")).await?.is_empty();
        Ok((!is_plausible).then(|| {
            format!(
                "{} has nothing of timeline {timeline}, which the server is on; check that it is \
                 this server's archive",
                self.archive.location
            )
        }))
    }

    /// Chooses between the archive's file and the server's own.
    fn weigh(&self, segment: Segment, found: SegmentFile) -> Result<Outcome, Failure> {
        let give = |found: SegmentFile| Ok(Outcome::Give(found.file.content, found.size.bytes()));
        let Some(server) = self.server else { return give(found) };
        if found.file.damage.is_none() {
            found.system.iter().try_for_each(|system| self.check_system(system))?;
        }
        if let Some(path) = server.foreign_tablespace(segment, &found) {
            return Ok(Outcome::Conflict(format!(
                "{segment} creates a tablespace in {path:?}, which has another server's files; \
                 recover on another machine, or put an empty directory there if that server is gone"
            )));
        }
        let (local, archived) = (server.segment(segment), found.extent);
        let local_bytes = local.as_ref().map_or(0, |local| local.extent.records_end);
        if let Some(LocalSegment { content, extent, checked_bytes }) = local {
            let shared = ..checked_bytes.min(archived.records_end);
            if content.get(shared) != found.file.content.get(shared) {
                return Ok(Outcome::Conflict(format!(
                    "pg_wal/{segment} and {}/{} have different WAL, so two servers have written \
                     this timeline; move away the file that is not wanted",
                    self.archive.location, found.name
                )));
            }
            if (extent.records_end, extent.end) > (archived.records_end, archived.end) {
                return Ok(Outcome::Withhold(format!(
                    "pg_wal has more of {segment} than the archive"
                )));
            }
        }
        // Postgres asks for the parent's file when it cannot get the first one of its timeline, as in an outage.
        if server.is_standby()
            && let Some((timeline, fork_bytes)) = server.fork_within(segment, found.size)
            && (local_bytes..archived.records_end).contains(&fork_bytes)
        {
            let history = FileName::History(timeline);
            return Ok(Outcome::Withhold(format!(
                "{segment} goes past the fork in pg_wal/{history}"
            )));
        }
        give(found)
    }
}
