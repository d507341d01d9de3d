//! The journal's objects, `FIRST_MS-LAST_MS-RANDOM.jsonl`, with one event on each line. They never change.
//!
//! Any number of processes may write and merge at once. A merge deletes only what it has stored again under a new name,
//! so the worst outcome is a second copy of an event, which readers skip. The bound is on bytes, and so needs no clock.

use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};

use super::{Event, random_id};
use crate::error::{Result, storage_failure};
use crate::storage::Storage;

const FOLDER: &str = "_nilas/journal/events";
/// About two million files and snapshots.
const JOURNAL_BYTES_MAX: u64 = 256 << 20;
/// Segments are merged until they have this size.
const MERGED_BYTES: u64 = 1 << 20;
const MERGED_SEGMENTS_MIN: usize = 8;
/// A newer event may still be withdrawn.
const MERGE_AGE_MIN_MS: u64 = 60_000;
/// The next merge or read goes on with the rest, which are the newest.
const SEGMENTS_LISTED_MAX: usize = 1_000_000;
pub(super) const REQUESTS_IN_FLIGHT_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Segment {
    pub(super) path: Path,
    pub(super) first_ms: i64,
    pub(super) last_ms: i64,
    bytes: u64,
}

impl Segment {
    fn parse(object: ObjectMeta) -> Option<Self> {
        let mut parts = object.location.filename()?.strip_suffix(".jsonl")?.split('-');
        let (first_ms, last_ms) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        Some(Self { path: object.location, first_ms, last_ms, bytes: object.size })
    }
}

pub(super) struct Segments {
    storage: Storage,
}

impl Segments {
    pub(super) fn new(storage: Storage) -> Self {
        Self { storage }
    }

    pub(super) async fn write(&self, events: &[Event]) -> Result<Path> {
        let times = || events.iter().map(|it| it.time_ms);
        let lines = Vec::from_iter(events.iter().map(|it| it.to_json() + "\n"));
        self.put(times().min().unwrap_or(0), times().max().unwrap_or(0), lines.concat().into())
            .await
    }

    /// Oldest first.
    pub(super) async fn list(&self) -> Result<Vec<Segment>> {
        let listing = self.storage.store().list(Some(&self.storage.path(FOLDER)));
        let objects: Result<Vec<_>, _> = listing.take(SEGMENTS_LISTED_MAX).try_collect().await;
        let objects = objects.map_err(|error| storage_failure("list the journal", &error))?;
        let mut segments = Vec::from_iter(objects.into_iter().filter_map(Segment::parse));
        segments.sort_by_key(|it| it.last_ms);
        Ok(segments)
    }

    /// `None` if it has been merged or withdrawn since it was listed.
    pub(super) async fn read(&self, path: &Path) -> Result<Option<Bytes>> {
        let failure = |error| storage_failure(&format!("read {path}"), &error);
        match self.storage.uncached().get(path).await {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            response => response.map_err(failure)?.bytes().await.map(Some).map_err(failure),
        }
    }

    pub(super) async fn delete(&self, path: &Path) -> Result<()> {
        match self.storage.store().delete(path).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(storage_failure(&format!("delete {path}"), &error)),
        }
    }

    pub(super) async fn merge_and_trim(&self, now_ms: i64) -> Result<()> {
        let segments = self.list().await?;
        let (excess, kept) = segments.split_at(excess_count(&segments, JOURNAL_BYTES_MAX));
        self.delete_all(excess).await?;
        for group in groups_to_merge(kept, now_ms) {
            self.merge(group).await?;
        }
        Ok(())
    }

    async fn merge(&self, group: &[Segment]) -> Result<()> {
        let mut lines = Vec::new();
        for segments in group.chunks(REQUESTS_IN_FLIGHT_MAX) {
            let reads = Vec::from_iter(segments.iter().map(|it| self.read(&it.path)));
            for content in try_join_all(reads).await? {
                // Another process is merging the same segments.
                let Some(content) = content else { return Ok(()) };
                lines.extend_from_slice(&content);
                // A segment that is cut off must not spoil the next one's first event.
                if !content.ends_with(b"\n") {
                    lines.push(b'\n');
                }
            }
        }
        let first_ms = group.iter().map(|it| it.first_ms).min().unwrap_or(0);
        let last_ms = group.iter().map(|it| it.last_ms).max().unwrap_or(0);
        self.put(first_ms, last_ms, lines).await?;
        self.delete_all(group).await
    }

    async fn delete_all(&self, segments: &[Segment]) -> Result<()> {
        for segments in segments.chunks(REQUESTS_IN_FLIGHT_MAX) {
            try_join_all(Vec::from_iter(segments.iter().map(|it| self.delete(&it.path)))).await?;
        }
        Ok(())
    }

    async fn put(&self, first_ms: i64, last_ms: i64, lines: Vec<u8>) -> Result<Path> {
        let name = format!("{FOLDER}/{first_ms:013}-{last_ms:013}-{}.jsonl", random_id());
        let path = self.storage.path(&name);
        match self.storage.store().put(&path, lines.into()).await {
            Ok(_) => Ok(path),
            Err(error) => Err(storage_failure(&format!("write {path}"), &error)),
        }
    }
}

/// How many of the oldest segments have to go.
fn excess_count(segments: &[Segment], bytes_max: u64) -> usize {
    let totals = segments.iter().rev().scan(0, |total, segment| {
        *total += segment.bytes;
        Some(*total)
    });
    segments.len() - totals.take_while(|total| *total <= bytes_max).count()
}

/// Runs of small neighbours. Each has less than twice [`MERGED_BYTES`].
fn groups_to_merge(segments: &[Segment], now_ms: i64) -> Vec<&[Segment]> {
    let stays =
        |it: &Segment| it.bytes >= MERGED_BYTES || it.last_ms.abs_diff(now_ms) < MERGE_AGE_MIN_MS;
    let mut groups = Vec::new();
    for run in segments.split(stays) {
        let (mut start, mut bytes) = (0, 0);
        for (index, segment) in run.iter().enumerate() {
            bytes += segment.bytes;
            if bytes >= MERGED_BYTES {
                groups.push(&run[start..=index]);
                (start, bytes) = (index + 1, 0);
            }
        }
        if run.len() - start >= MERGED_SEGMENTS_MIN {
            groups.push(&run[start..]);
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_newest_segments_stay_and_merges_are_bounded(
            sizes in prop::collection::vec(prop_oneof![1..1000_u64, 1..2 * MERGED_BYTES], 0..60),
            bytes_max in 0..30 * MERGED_BYTES,
        ) {
            let segment = |(time_ms, &bytes)| Segment { path: Path::default(), first_ms: time_ms, last_ms: time_ms, bytes };
            let all = Vec::from_iter((0..).zip(&sizes).map(segment));
            let total = |segments: &[Segment]| segments.iter().map(|it| it.bytes).sum::<u64>();
            let excess = excess_count(&all, bytes_max);
            prop_assert!(total(&all[excess..]) <= bytes_max);
            prop_assert!(excess == 0 || total(&all[excess - 1..]) > bytes_max);
            prop_assert!(groups_to_merge(&all, 0).is_empty());
            let groups = groups_to_merge(&all, i64::MAX);
            prop_assert!(groups.iter().all(|it| it.len() > 1 && total(it) < 2 * MERGED_BYTES));
            prop_assert!(groups.concat().is_sorted_by(|a, b| a.last_ms < b.last_ms));
        }
    }
}
