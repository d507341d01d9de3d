//! Eviction from the cache device. It follows S3-FIFO, but works on whole segments, because a log
//! cannot free single records.
//!
//! Reclaim runs in the background when fewer than `FREE_MIN` segments are free, or the index is
//! nearly full. Its reads have a lower priority than those of clients. `segments` chooses the next
//! victim, and reclaim then does one of two things:
//!
//! - If more than a fifth of the segment is protected, or is worth keeping according to the
//!   `carry_over` policy, the segment is *requeued* as it is. That costs no write, whereas copying
//!   a series of such segments would keep new records waiting until memory evicts them.
//! - Otherwise those records are *carried over*: they are copied to the open segment, protected
//!   records first. The others that are worth keeping are merged with their neighbours in the
//!   block. The remaining records are dropped from the index, and the segment is free once no
//!   operation has it pinned.
//!
//! A record's worth comes from its *uses*, a saturating count of reads. Memory also reports its
//! hits (`AreaSet::note_use`). Otherwise the hottest data would look unread on the device, and
//! would be gone when memory evicts it or the node restarts.

use std::rc::Rc;

use nilas_base::{ByteRange, HashSet};

use super::reader::{DiskBytes, ReadRequest};
use super::writer::{Offer, Offered, RECORD_DATA_BYTES_MAX};
use super::{Area, AreaStore, IoClass};
use crate::disk::format::{PAGE_BYTES, RECORDS_PER_BLOCK_MAX, Run};
use crate::store::BlockId;

/// Reclaim runs until this many segments are free: one to open next, and one reserved for
/// carry-over.
const FREE_MIN: usize = 2;
/// Limits the unprotected bytes that are carried over from a segment to its size divided by this. A
/// segment with more that is worth keeping is requeued.
const CARRIED_DIVISOR: u64 = 5;
/// Limit on consecutive requeues. Each costs a read of a summary, while new records wait.
const REQUEUED_MAX: u32 = 64;

/// A point in time in an area's log, to the precision of a segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPosition(u64);

impl AreaStore {
    /// The current end of the log.
    pub fn position(&self) -> LogPosition {
        LogPosition(self.0.segments.borrow().seals())
    }

    /// Whether writing one more block could evict records that were written at or after `position`.
    pub fn would_evict_since(&self, position: LogPosition) -> bool {
        let segments = self.0.segments.borrow();
        let has_room =
            segments.free() > FREE_MIN && self.0.index_fits(RECORDS_PER_BLOCK_MAX as u64);
        !has_room && !segments.oldest_precedes(position.0)
    }
}

impl Area {
    /// Starts the reclaim task if too few segments are free or the index is nearly full.
    pub(super) fn reclaim_soon(self: &Rc<Self>) {
        if !self.must_reclaim() || self.is_reclaiming.replace(true) {
            return;
        }
        let area = Rc::clone(self);
        self.reactor.spawn(async move {
            // Protected records can fill one area of several, or its index. If a whole pass over
            // the log frees no space, they are evicted like any others.
            let mut protected_segments = area.segments.borrow().count();
            let mut requeued = 0;
            while area.must_reclaim() {
                let Some(segment) = area.take_oldest() else { break };
                if area
                    .evict_segment(segment, protected_segments > 0, requeued < REQUEUED_MAX)
                    .await
                {
                    protected_segments = protected_segments.saturating_sub(1);
                    requeued = 0;
                } else {
                    requeued += 1;
                }
            }
            area.is_reclaiming.set(false);
            area.changed.raise();
        });
    }

    /// The bytes of the segments that hold records when the area is full.
    pub(super) fn usable_bytes(&self) -> u64 {
        self.place.length.saturating_sub(FREE_MIN as u64 * u64::from(self.place.segment_bytes))
    }

    fn must_reclaim(&self) -> bool {
        self.is_recovered.get()
            && !self.is_reclaim_held()
            && (self.segments.borrow().free() < FREE_MIN || self.index_is_short())
    }

    /// Whether a write would cause an eviction, now or soon.
    pub(super) fn is_under_pressure(&self) -> bool {
        self.segments.borrow().free() <= FREE_MIN || self.index_is_short()
    }

    /// Whether there is room for bytes that were fetched again after `interval`, or a segment that
    /// yields to them.
    pub(super) fn make_way(&self, interval: u32, bytes: u64) -> bool {
        !self.is_under_pressure() || self.segments.borrow_mut().idleness.make_way(interval, bytes)
    }

    /// Takes the next victim. If the open segment alone fills the index, it is sealed and taken.
    fn take_oldest(self: &Rc<Self>) -> Option<u32> {
        let oldest = self.segments.borrow_mut().take_oldest();
        if oldest.is_none() && self.index_is_short() {
            self.submit();
            self.seal();
            return self.segments.borrow_mut().take_oldest();
        }
        oldest
    }

    /// Evicts a segment. Returns false if it was requeued instead.
    async fn evict_segment(
        self: &Rc<Self>,
        segment: u32,
        keeps_protected: bool,
        may_requeue: bool,
    ) -> bool {
        // Records that are still being written will enter the index, and must be evicted too.
        while self.is_being_written(segment) {
            self.changed.next().await;
        }
        // Inherited records are not carried over: other shards own their blocks.
        if !self.release_slot(segment) {
            let blocks = self.blocks_of(segment).await;
            self.expire_if_displaced(segment, &blocks);
            let runs = self.all_runs_in(segment, &blocks);
            let lost_uses = u8::from(self.segments.borrow_mut().renew(segment));
            if may_requeue && keeps_protected && self.requeue(segment, &runs, lost_uses) {
                return false;
            }
            let protected_bytes = match keeps_protected {
                true => self.carry_protected(&runs, lost_uses).await,
                false => 0,
            };
            self.carry_over(&runs, protected_bytes, lost_uses).await;
            self.forget(segment, &blocks);
        }
        while self.segments.borrow().is_pinned(segment) && !is_reused_early() {
            self.changed.next().await;
        }
        self.segments.borrow_mut().release(segment);
        self.is_reserved_for_reclaim.set(false);
        self.count(|counts| counts.reclaimed += 1);
        self.changed.raise();
        true
    }

    /// The blocks with records in a segment, from its summary or else from a slower scan of the
    /// index. After lost writes, the header and summary may belong to an earlier generation, and
    /// are then ignored.
    pub(super) async fn blocks_of(self: &Rc<Self>, segment: u32) -> HashSet<BlockId> {
        let scanned = self.scan(segment, IoClass::CarryOver).await;
        let life = self.segments.borrow().life(segment);
        match scanned.is_sealed() && scanned.header.ok() == life {
            true => scanned.entries.into_iter().map(|entry| entry.block).collect(),
            false => self.index.borrow().blocks_in(segment).collect(),
        }
    }

    /// A displaced segment keeps only the records that were read while it was idle.
    fn expire_if_displaced(&self, segment: u32, blocks: &HashSet<BlockId>) {
        let Some(round) = self.segments.borrow_mut().end_displaced_round(segment) else { return };
        for (block, run) in self.all_runs_in(segment, blocks) {
            self.index.borrow_mut().expire(block, run.place, round);
        }
    }

    /// Requeues a segment if much of it is worth keeping. Returns whether it did.
    fn requeue(&self, segment: u32, runs: &[(BlockId, Run)], lost_uses: u8) -> bool {
        let kept = runs.iter().filter(|(block, run)| {
            self.worth(*block, *run) > 0 || self.is_protected(*block, run.range())
        });
        let kept_bytes: u64 = kept.map(|(_, run)| u64::from(run.pages()) * PAGE_BYTES as u64).sum();
        if kept_bytes <= u64::from(self.place.segment_bytes) / CARRIED_DIVISOR {
            return false;
        }
        if lost_uses > 0 {
            let mut index = self.index.borrow_mut();
            runs.iter().for_each(|(block, run)| index.age(*block, run.place));
        }
        self.segments.borrow_mut().requeue(segment);
        true
    }

    /// Copies the protected records, and returns their size. They take at most one segment, so they
    /// fit into the reserved one.
    async fn carry_protected(self: &Rc<Self>, runs: &[(BlockId, Run)], lost_uses: u8) -> u64 {
        let mut runs = runs.to_vec();
        runs.retain(|(block, run)| self.is_protected(*block, run.range()));
        runs.sort_unstable_by_key(|(_, run)| run.place);
        if runs.is_empty() {
            return 0;
        }
        self.is_reserved_for_reclaim.set(true);
        for (block, run) in &runs {
            self.carry(*block, run.range(), run.uses.saturating_sub(lost_uses)).await;
        }
        // A copy is indexed only once it is written, and the originals are about to be dropped.
        AreaStore(Rc::clone(self)).flush().await;
        runs.iter().map(|(_, run)| u64::from(run.pages()) * PAGE_BYTES as u64).sum()
    }

    async fn carry_over(
        self: &Rc<Self>,
        runs: &[(BlockId, Run)],
        protected_bytes: u64,
        lost_uses: u8,
    ) {
        let with_worth = runs.iter().map(|&(block, run)| (self.worth(block, run), block, run));
        let mut hot: Vec<(u8, BlockId, Run)> =
            with_worth.filter(|(worth, ..)| *worth > 0).collect();
        // Prefer the records that save the most origin requests per byte written.
        hot.sort_unstable_by_key(|(worth, _, run)| (run.data_bytes / u32::from(*worth), run.place));
        let segment_bytes = u64::from(self.place.segment_bytes);
        let mut bytes_left =
            (segment_bytes / CARRIED_DIVISOR).min(segment_bytes.saturating_sub(protected_bytes));
        for (_, block, run) in hot {
            // The record may already have been carried over as another's neighbour.
            let is_still_there =
                self.index.borrow().runs(block).iter().any(|it| it.place == run.place);
            let range = self.with_neighbours(block, run);
            // Includes one page for the header.
            let bytes = range.len() + PAGE_BYTES as u64;
            if bytes <= bytes_left && is_still_there {
                bytes_left -= bytes;
                self.carry(block, range, run.uses.saturating_sub(lost_uses)).await;
            }
        }
    }

    fn all_runs_in(&self, segment: u32, blocks: &HashSet<BlockId>) -> Vec<(BlockId, Run)> {
        let of_block = |&block| self.runs_in(segment, block).map(move |run| (block, run));
        blocks.iter().flat_map(of_block).collect()
    }

    fn worth(&self, block: BlockId, run: Run) -> u8 {
        self.carry_over.borrow().worth(block, run.uses)
    }

    pub(super) fn runs_in(
        &self,
        segment: u32,
        block: BlockId,
    ) -> impl Iterator<Item = Run> + use<> {
        let runs: Vec<Run> = self.index.borrow().runs(block).to_vec();
        runs.into_iter().filter(move |run| run.place.segment == segment)
    }

    fn forget(
        &self,
        segment: u32,
        blocks: impl IntoIterator<Item = impl std::borrow::Borrow<BlockId>>,
    ) {
        for block in blocks {
            let block = *block.borrow();
            for run in self.runs_in(segment, block) {
                self.drop_record(block, run.place);
                self.segments.borrow_mut().note_evicted(block);
                self.count(|counts| counts.evicted += 1);
            }
        }
    }

    /// Rewrites a range of a block as one record. On any failure, the data is simply no longer
    /// cached.
    async fn carry(self: &Rc<Self>, block: BlockId, range: ByteRange, uses: u8) {
        let mut pieces = Vec::new();
        let mut header = None;
        let mut at = range.start;
        while at < range.end {
            let identity = header
                .as_ref()
                .map(|header: &Rc<crate::disk::format::RecordHeader>| &*header.identity);
            let wanted = ByteRange::new(at, range.end);
            let class = IoClass::CarryOver;
            let request = ReadRequest { block, identity, wanted, buffers: Vec::new(), class };
            let Ok((bytes, of)) = self.read_checked(request).await else { return };
            at = bytes.range().end;
            pieces.push(bytes);
            header.get_or_insert(of);
        }
        let Some(header) = header else { return };
        let slices: Vec<&[u8]> = pieces.iter().flat_map(DiskBytes::pieces).collect();
        let first_byte = range.start as u32;
        let identity = &*header.identity;
        let mut offer = Offer {
            block,
            identity,
            first_byte,
            pieces: &slices,
            leases: Vec::new(),
            share: self.index.borrow().share(block),
            carried_uses: Some(uses),
        };
        loop {
            match self.append(&mut offer) {
                // This task is the one that reclaims, so it can wait only for writes in flight.
                Offered::Busy if self.writes_are_in_flight() => self.changed.next().await,
                Offered::Busy | Offered::Refused => return,
                Offered::Taken | Offered::Held => break,
            }
        }
        self.count(|counts| counts.carried_bytes += range.len());
    }

    /// The range of a record, extended by adjacent and overlapping records up to the maximum record
    /// size.
    fn with_neighbours(&self, block: BlockId, run: Run) -> ByteRange {
        let index = self.index.borrow();
        let mut whole = run.range();
        loop {
            let joined = index.runs(block).iter().map(Run::range).find_map(|other| {
                let touches = other.start <= whole.end && whole.start <= other.end;
                let both = ByteRange::new(whole.start.min(other.start), whole.end.max(other.end));
                let fits = both.len() <= u64::from(RECORD_DATA_BYTES_MAX);
                (touches && fits && both != whole).then_some(both)
            });
            match joined {
                Some(both) => whole = both,
                None => return whole,
            }
        }
    }
}

/// Fault injection: a segment is reused while a read of it is in flight.
fn is_reused_early() -> bool {
    crate::mutation::DiskMutation::SegmentReusedEarly.is_planted()
}
