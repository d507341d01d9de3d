//! Merges the frozen writes into whole chunks, and uploads these in packs.
//! Requests to the origin are repeated until they succeed or the device is closed.

use std::pin::pin;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use nilas_base::{Backoff, ByteRange};

use super::{Device, RETRY_INTERVAL_MAX, RETRY_INTERVAL_MIN};
use crate::dirty::overlay;
use crate::format::{CHUNK_BYTES, Change, ObjectId, PAGE_BYTES, PackBuilder};
use crate::{Error, ErrorKind};

/// The old chunks that are read at a time for one pack.
const MERGES_IN_FLIGHT_MAX: usize = 16;

/// What becomes of a chunk whose old content is partly missing or corrupt.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnDamage {
    /// It is written, and reads of the lost pages keep failing. Refusing it would stop all writes to the device.
    MarkPages,
    /// It stays in its pack, which an operator can still restore.
    Skip,
}

impl Device {
    /// Uploads chunks, and returns the changes that are then to be applied to the map.
    pub(super) async fn upload_chunks(
        &self,
        chunks: &[u32],
        on_damage: OnDamage,
    ) -> Result<Vec<Change>, Error> {
        let batches = stream::iter(chunks.chunks(self.store.settings().pack_chunks()));
        let uploads = batches.map(|batch| self.upload_pack(batch, on_damage));
        // Unordered: a finished upload must not keep the next one from starting.
        uploads.buffer_unordered(self.store.settings().uploads()).try_concat().await
    }

    async fn upload_pack(&self, chunks: &[u32], on_damage: OnDamage) -> Result<Vec<Change>, Error> {
        let _permit = self.store.shared.uploads.acquire().await;
        let (id, mut changes) = (self.new_id(), Vec::new());
        let mut pack = PackBuilder::new(self.content.lineage.own.incarnation, id, chunks.len());
        let merges = stream::iter(chunks).map(|chunk| self.merge(*chunk));
        let mut merges = pin!(merges.buffered(MERGES_IN_FLIGHT_MAX));
        while let Some((chunk, content, lost_pages)) = merges.try_next().await? {
            self.store.reactor().pace(CHUNK_BYTES).await;
            if lost_pages == 0 && content.chunks(64).all(|line| line == [0; 64]) {
                changes.push(Change::Trim(chunk, chunk + 1));
            } else if lost_pages == 0 || on_damage == OnDamage::MarkPages {
                pack.push(chunk, &content, lost_pages);
            }
        }
        let (bytes, chunks) = pack.finish();
        if !chunks.is_empty() {
            let key = self.content.lineage.pack_key(id);
            let etag = self.upload(&key, &bytes).await?;
            self.store.write_allocate(&key, etag, bytes).await;
            // Waits for the cache to take the pack, and finds its version while the origin is known to respond.
            let _ = self.content.cached(id).read(ByteRange::new(0, 0)).await;
            changes.push(Change::Pack(id, chunks));
        }
        Ok(changes)
    }

    /// A chunk, its content with the frozen writes, and a bit for each page that is lost.
    async fn merge(&self, chunk: u32) -> Result<(u32, Vec<u8>, u16), Error> {
        let start = u64::from(chunk) * CHUNK_BYTES;
        let range = ByteRange::new(start, start + CHUNK_BYTES);
        let frozen = |range| self.content.dirty.borrow().frozen.first_piece(range);
        let mut content = vec![0; CHUNK_BYTES as usize];
        let gaps = overlay(frozen, range, &mut content);
        let old = self.content.map.borrow().first_run(range, 1).filter(|_| !gaps.is_empty());
        let Some(old) = old else { return Ok((chunk, content, 0)) };
        let damaged = self.persist(async || self.content.read_run(old, &mut content).await).await?;
        overlay(frozen, range, &mut content);
        let is_lost = |page: &&u64| {
            let page =
                ByteRange::new(start + **page * PAGE_BYTES, start + (**page + 1) * PAGE_BYTES);
            gaps.iter().any(|gap| gap.intersection(page).is_some())
        };
        let lost_pages = damaged.iter().filter(is_lost).fold(0, |bits, page| bits | 1 << page);
        if lost_pages != 0 {
            let pack = self.content.lineage.pack_key(old.pack);
            tracing::error!(
                device = self.name,
                offset = start,
                "{pack} is missing or corrupt; reads of the affected pages fail until they are overwritten"
            );
        }
        Ok((chunk, content, lost_pages))
    }

    pub(super) fn new_id(&self) -> ObjectId {
        let id = self.next_id.get();
        self.next_id.set(ObjectId(id.0 + 1));
        id
    }

    /// Uploads a pack or map part, and returns its ETag.
    pub(super) async fn upload(&self, key: &str, bytes: &Bytes) -> Result<String, Error> {
        let etag = self.persist(async || self.store.upload(key, bytes).await).await?;
        self.set_stored_bytes(self.stored_bytes.get() + bytes.len() as u64);
        Ok(etag)
    }

    /// Repeats a request for as long as the origin is unavailable and the device is open.
    pub(super) async fn persist<T>(
        &self,
        mut request: impl AsyncFnMut() -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut backoff = Backoff::new(RETRY_INTERVAL_MIN, RETRY_INTERVAL_MAX);
        loop {
            self.check_open()?;
            match request().await {
                Err(error) if error.kind == ErrorKind::Unavailable => self.note_failure(&error),
                result => return result,
            }
            self.store.reactor().sleep(self.store.local.jittered(backoff.advance())).await;
        }
    }

    /// Logs ever more rarely, so that an outage does not flood the log.
    pub(super) fn note_failure(&self, error: &Error) {
        let failures = self.store.counters().origin_failures.add(1) + 1;
        if failures.is_power_of_two() || failures.is_multiple_of(1024) {
            tracing::warn!(
                device = self.name,
                "background work of a block device failed and will be retried: {error}"
            );
        }
    }
}
