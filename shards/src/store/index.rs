//! The index maps block IDs to the state of each block. That includes the block's place in the eviction policy, so a
//! hit takes one hash lookup.
//!
//! A block has a number for as long as it is in the index or is being filled. A fill holds the number, so it survives
//! the removal of the ID. Each block has an extent, so only `pack` allows more blocks than slots.

use std::collections::VecDeque;
use std::ops::Range;

use nilas_base::{ByteRange, HashMap};

use super::extent::{Extent, ExtentTable};
use super::{BlockId, reserve_one};
use crate::policy::eviction::Place;
use crate::policy::share::ShareId;

/// A block's position in the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BlockNumber(u32);

/// The state of a block.
pub(super) struct Block {
    pub(super) id: BlockId,
    /// Whether its ID maps to it. False if it was removed during a fill.
    pub(super) linked: bool,
    /// Fills that have not ended.
    pub(super) fills: u32,
    /// Its handle in the policy. Set only while it is linked and holds an extent, and then always, unless it is
    /// protected or set aside.
    pub(super) place: Option<Place>,
    pub(super) extents: ExtentTable,
    /// Where a read that continues the last one would begin. `None` before the first read.
    read_end: Option<u32>,
    /// From the lowest to the highest byte that has been read.
    read_span: Range<u32>,
    /// Whether the last read repeated an earlier one, or continued such a read.
    pub(super) is_rereading: bool,
    /// The position of its entry among the store's repeated reads.
    pub(super) repeat_position: Option<u16>,
    /// It has an entry in the store's table of protected blocks.
    pub(super) is_protected: bool,
    /// It is evicted before all others, unless a read clears this flag.
    pub(super) is_demoted: bool,
    /// Its number is in `Index::demoted`, possibly from an earlier block with the same number.
    is_queued: bool,
    /// Selects which of the store's two policies has the block.
    pub(super) is_replica: bool,
    pub(super) share: ShareId,
    /// It was read again since its share last cleared this.
    pub(super) was_reread: bool,
}

impl Block {
    /// Whether the block is unprotected, unread and not yet in the policy.
    pub(super) fn is_new(&self) -> bool {
        self.place.is_none() && self.read_end.is_none() && !self.is_protected
    }

    /// Notes a read, and returns whether it repeats an earlier one. It does not if it continues the last read, gets what
    /// it missed before, or starts outside what has been read. So a scan of several chunks of a block is a single use.
    pub(super) fn note_read(&mut self, read: ByteRange) -> bool {
        self.is_demoted = false;
        let (start, end) = (read.start as u32, read.end as u32);
        let span = self.read_span.clone();
        self.read_span =
            if span.is_empty() { start..end } else { span.start.min(start)..span.end.max(end) };
        let continues = self.read_end.replace(end) == Some(start);
        self.is_rereading = span.contains(&start) && (self.is_rereading || !continues);
        let is_repeated = self.is_rereading && !continues;
        self.was_reread |= is_repeated;
        is_repeated
    }

    /// Whether a read has reached the last of its extents.
    pub(super) fn is_read_to_last_extent(&self) -> bool {
        let last = self.extents.all().last();
        last.is_none_or(|last| u64::from(self.read_span.end) > last.range().start)
    }

    /// Records that a reader will retry at `start`, so that the retry does not count as a repeated read.
    pub(super) fn expect_read(&mut self, start: u64) {
        self.read_end = Some(start as u32);
    }
}

/// All blocks of a store.
pub(super) struct Index {
    numbers: HashMap<BlockId, BlockNumber>,
    blocks: Vec<Block>,
    vacant: Vec<BlockNumber>,
    /// Blocks that were demoted, in order; each number once.
    demoted: VecDeque<BlockNumber>,
}

impl Index {
    pub(super) fn new() -> Index {
        Index {
            numbers: HashMap::default(),
            blocks: Vec::new(),
            vacant: Vec::new(),
            demoted: VecDeque::new(),
        }
    }

    /// The number of linked blocks.
    pub(super) fn blocks(&self) -> usize {
        self.numbers.len()
    }

    /// The blocks that are linked or still being filled.
    pub(super) fn numbers_in_use(&self) -> u64 {
        (self.blocks.len() - self.vacant.len()) as u64
    }

    pub(super) fn find(&self, id: BlockId) -> Option<BlockNumber> {
        self.numbers.get(&id).copied()
    }

    pub(super) fn get(&self, number: BlockNumber) -> &Block {
        &self.blocks[number.0 as usize]
    }

    pub(super) fn get_mut(&mut self, number: BlockNumber) -> &mut Block {
        &mut self.blocks[number.0 as usize]
    }

    /// Whether the block is evictable, which it is not during a fill.
    pub(super) fn may_leave(&self, id: BlockId) -> bool {
        self.find(id).is_some_and(|number| self.get(number).fills == 0)
    }

    pub(super) fn find_or_add(&mut self, id: BlockId) -> BlockNumber {
        if let Some(number) = self.find(id) {
            return number;
        }
        let number = self.vacant.pop().unwrap_or_else(|| {
            reserve_one(&mut self.blocks);
            self.blocks.push(Block {
                id,
                linked: false,
                fills: 0,
                place: None,
                extents: ExtentTable::default(),
                read_end: None,
                read_span: 0..0,
                is_rereading: false,
                repeat_position: None,
                is_protected: false,
                is_demoted: false,
                is_queued: false,
                is_replica: false,
                share: ShareId::NONE,
                was_reread: false,
            });
            BlockNumber(self.blocks.len() as u32 - 1)
        });
        let block = self.get_mut(number);
        (block.id, block.linked, block.read_end, block.read_span) = (id, true, None, 0..0);
        (block.repeat_position, block.is_replica) = (None, false);
        self.numbers.insert(id, number);
        number
    }

    pub(super) fn demote(&mut self, number: BlockNumber) {
        let block = self.get_mut(number);
        block.is_demoted = true;
        if !std::mem::replace(&mut block.is_queued, true) {
            self.demoted.push_back(number);
        }
    }

    /// Takes the earliest demoted block that has not been read since and is not being filled.
    pub(super) fn take_demoted(&mut self) -> Option<BlockId> {
        loop {
            let number = self.demoted.pop_front()?;
            let block = self.get_mut(number);
            block.is_queued = false;
            if std::mem::take(&mut block.is_demoted) && block.fills == 0 {
                return Some(block.id);
            }
        }
    }

    /// Removes the mapping from the block's ID. Its number stays valid.
    pub(super) fn unlink(&mut self, number: BlockNumber) {
        let block = &mut self.blocks[number.0 as usize];
        (block.linked, block.is_demoted, block.is_protected) = (false, false, false);
        block.was_reread = false;
        self.numbers.remove(&block.id);
    }

    /// Frees the number of a block that is unlinked, empty and not being filled.
    pub(super) fn vacate(&mut self, number: BlockNumber) {
        let block = self.get_mut(number);
        assert!(!block.linked && block.fills == 0 && block.place.is_none(), "nobody knows it");
        block.extents.reset();
        self.vacant.push(number);
    }

    /// Estimates the memory of the index when its blocks have `extents` extents in total.
    pub(super) fn memory_bytes(&self, extents: u32) -> u64 {
        let map_entry_bytes = size_of::<(BlockId, BlockNumber)>() + 1;
        let tables = self.numbers.capacity() * map_entry_bytes
            + self.blocks.capacity() * size_of::<Block>()
            + (self.vacant.capacity() + self.demoted.capacity()) * size_of::<BlockNumber>()
            // A table grows by doubling.
            + extents as usize * 2 * size_of::<Extent>();
        tables as u64
    }
}
