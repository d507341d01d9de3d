//! A shard's contribution to the index of inherited records (see `pool`). The shard adds the
//! records that begin in its own slots, charges them to its own index budget, and removes them
//! before it reuses a slot.

use nilas_base::{ByteRange, HashMap};

use super::pool::{INHERITED, Pool, PoolShare};
use super::{Area, IoClass};
use crate::disk::format::{PAGE_BYTES, Place, Run, ScanFault, ScannedSegment, SegmentHeader};
use crate::io::buffer::Buffer;
use crate::store::BlockId;

/// What a shard has added to the shared index.
#[derive(Default)]
pub(super) struct Contribution {
    segments: HashMap<u32, Added>,
    pub(super) memory_bytes: u64,
    pub(super) blocks: u64,
}

#[derive(Default)]
struct Added {
    /// Kept in memory, because the summary may lie in a slot that another shard reuses first.
    blocks: Vec<BlockId>,
    /// How many of `blocks` were new to the index.
    new_blocks: u64,
    memory_bytes: u64,
}

impl Area {
    /// The record that holds the first byte of `wanted`, and the prefix that it holds.
    #[inline]
    pub(super) fn find(&self, block: BlockId, wanted: ByteRange) -> Option<(Run, ByteRange)> {
        let own = self.index.borrow().find(block, wanted);
        own.or_else(|| self.inheritance()?.with_index(block, |index| index.find(block, wanted)))
    }

    /// The pool, while it has inherited records.
    #[inline]
    pub(super) fn inheritance(&self) -> Option<&Pool> {
        Some(&*self.share.as_ref()?.pool).filter(|pool| pool.has_inherited_records())
    }

    pub(super) fn pool(&self) -> &Pool {
        &self.share.as_ref().expect("only pooled devices have inherited segments").pool
    }

    /// Finds the segment in one of this shard's slots. Returns the number under which it is read, and its header.
    pub(super) async fn identify(
        &self,
        share: &PoolShare,
        segment: u32,
    ) -> Result<(u32, SegmentHeader), ScanFault> {
        let (pool, slot) = (&share.pool, share.slot(segment));
        let read = async |offset| {
            let page = vec![Buffer::aligned(PAGE_BYTES, PAGE_BYTES)];
            self.read_at(offset, page, IoClass::Fill).await.ok()?.pop()
        };
        let occupant = pool.occupant(slot, read).await?;
        if occupant.shards == pool.shards && occupant.place == pool.place(slot) {
            pool.release(slot);
            return Ok((segment, occupant.header));
        }
        Ok((pool.inherit(slot, occupant), occupant.header))
    }

    /// Retains the records of segment `source` that begin in this shard's `segment`. Returns
    /// whether `segment` holds any part of a record, the header or the summary.
    pub(super) fn narrow(&self, segment: u32, source: u32, scanned: &mut ScannedSegment) -> bool {
        let (pages, is_last) = self.segments.borrow().part_of(source, segment);
        scanned.entries.retain(|entry| pages.contains(&entry.page));
        pages.start < scanned.pages_end || is_last
    }

    /// Adds an inherited record that begins in `segment`. Returns false if newer ones cover it.
    pub(super) fn index_inherited(&self, segment: u32, block: BlockId, run: Run) -> bool {
        let pool = self.pool();
        let age = |place: Place| (pool.inherited(place.segment).header.generation, place.page);
        let (is_kept, new_blocks, mut bytes) = pool.with_index(block, |index| {
            let (blocks, bytes) = (index.len(), index.memory_bytes());
            let is_kept = index.insert_found(block, run, age);
            (is_kept, (index.len() - blocks) as u64, index.memory_bytes().saturating_sub(bytes))
        });
        let contribution = &mut *self.contribution.borrow_mut();
        let added = contribution.segments.entry(segment).or_default();
        if added.blocks.last() != Some(&block) {
            if added.blocks.len() == added.blocks.capacity() {
                let more = added.blocks.len() / 8 + 1;
                added.blocks.reserve_exact(more);
                bytes += (more * size_of::<BlockId>()) as u64;
            }
            added.blocks.push(block);
        }
        added.new_blocks += new_blocks;
        added.memory_bytes += bytes;
        contribution.blocks += new_blocks;
        contribution.memory_bytes += bytes;
        is_kept
    }

    /// Whether one of this shard's slots still holds a segment from another shard count.
    pub(super) fn has_inherited(&self, segment: u32) -> bool {
        self.share.as_ref().is_some_and(|share| !share.pool.is_released(share.slot(segment)))
    }

    /// Evicts what one of this shard's slots has inherited. Returns whether there was any such record.
    pub(super) fn release_slot(&self, segment: u32) -> bool {
        let Some(share) = &self.share else { return false };
        let slot = share.slot(segment);
        share.pool.release(slot);
        let mut contribution = self.contribution.borrow_mut();
        let Some(added) = contribution.segments.remove(&segment) else { return false };
        contribution.blocks -= added.new_blocks;
        contribution.memory_bytes -= added.memory_bytes;
        let is_here = |run: &&Run| run.place.segment == (slot | INHERITED);
        for block in added.blocks {
            share.pool.with_index(block, |index| {
                while let Some(run) = index.runs(block).iter().find(is_here).copied() {
                    index.remove(block, run.place);
                    self.count(|counts| counts.evicted += 1);
                }
                index.shrink();
            });
        }
        true
    }
}
