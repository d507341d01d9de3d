//! Deletes what a lane no longer needs: the copies of terms that the layout has left behind, and the chunks of blobs that
//! their log's writer calls free. Without a trustworthy layout it deletes nothing.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use nilas_ec::layout::{Document, Layout};
use nilas_ec::message::{Request, Response};
use nilas_ec::mutation::Loss;
use nilas_ec::placement::Directory;
use nilas_ec::store::Key;
use nilas_ec::{BlobId, StreamId};

use super::Lane;
use crate::Local;
use crate::transport::REQUEST_TIME_MAX;

/// The pause between two sweeps, and what each blob that stays adds to it.
const INTERVAL_MIN: Duration = Duration::from_millis(500);
const INTERVAL_PER_BLOB: Duration = Duration::from_micros(100);
/// Blobs that are looked at between two waits.
const PAGE_BLOBS_MAX: usize = 4096;
const WRITERS_AT_ONCE: usize = 16;

pub(super) async fn repeat(local: Rc<Local>, lane: Rc<Lane>) {
    let mut blobs = 0;
    while !local.node.is_failed() {
        local.shard.reactor.sleep(INTERVAL_MIN + INTERVAL_PER_BLOB * blobs).await;
        let view = local.view();
        if view.is_known && view.problem.is_none() {
            let document = local.node.document();
            lane.prune_replicas(&document, &view.directory);
            lane.prune_deposits();
            lane.review_doubt(&document);
            blobs = free_blobs(&local, &lane, &view.layout).await;
        }
    }
}

/// Returns how many blobs there were.
async fn free_blobs(local: &Rc<Local>, lane: &Lane, layout: &Layout) -> u32 {
    let (mut last, mut count) = (None, 0);
    loop {
        let mut page: BTreeMap<StreamId, Vec<BlobId>> = BTreeMap::new();
        for blob in std::iter::successors(lane.blob_after(last), |it| lane.blob_after(Some(*it)))
            .take(PAGE_BLOBS_MAX)
        {
            page.entry(blob.stream).or_default().push(blob);
            (last, count) = (Some(blob), count + 1);
        }
        if page.is_empty() {
            return count;
        }
        let asking =
            stream::iter(page).map(|(stream, blobs)| find_free(local, layout, stream, blobs));
        let mut asking = asking.buffer_unordered(WRITERS_AT_ONCE);
        while let Some(free) = asking.next().await {
            for blob in free {
                lane.put(Key::Freed(blob), Bytes::new());
            }
        }
    }
}

async fn find_free(
    local: &Rc<Local>,
    layout: &Layout,
    stream: StreamId,
    mut blobs: Vec<BlobId>,
) -> Vec<BlobId> {
    if !layout.logs.contains_key(&stream) {
        blobs.retain(|blob| layout.is_obsolete(stream, blob.term));
        return blobs;
    }
    match local.ask_writer(stream, Request::FindFree(stream, blobs), REQUEST_TIME_MAX).await {
        Ok(Response::Blobs(free)) => free,
        _ => Vec::new(),
    }
}

impl Lane {
    /// An earlier term's copy stays while the active term's are not all in sight, in case it is the last one left.
    fn prune_replicas(&self, document: &Document, directory: &Directory) {
        for (stream, (replica, ticket)) in self.replicas.borrow_mut().iter_mut() {
            let endangered = document.layout.active(*stream).filter(|active| {
                let reachable = active.replicas.iter().filter(|it| directory.is_reachable(it));
                reachable.count() < active.quorum && !Loss::ReleaseTooEarly.is_planted()
            });
            let is_obsolete = |term: u64| {
                document.is_obsolete(*stream, term) && endangered.is_none_or(|it| term > it.term)
            };
            if replica.prune(is_obsolete) {
                *ticket = self.put(Key::Replica(*stream), replica.header());
            }
        }
    }

    /// Whether it has a chunk, or is about to write one.
    pub(crate) fn has_chunks(&self) -> bool {
        self.blob_after(None).is_some() || self.chunks.borrow().bytes > 0
    }

    /// The next blob that has a chunk here.
    fn blob_after(&self, blob: Option<BlobId>) -> Option<BlobId> {
        let last_record = Key::Record(StreamId(u64::MAX), u64::MAX, u64::MAX);
        let after = blob.map_or(last_record, |blob| *Key::chunks(blob, blob).end());
        match self.ring.borrow().range((Bound::Excluded(after), Bound::Unbounded)).next()? {
            (Key::Chunk(chunk), _) => Some(chunk.blob),
            _ => None,
        }
    }
}
