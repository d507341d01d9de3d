//! The index: which blocks there are, and what is known of each.
//! A block has a number for as long as it is in the index or a fill of it goes on; a fill holds
//! the number, so it outlives the block's id. Never more blocks than slots: each has a sector.

use std::collections::VecDeque;
use std::ops::Range;

use nilas_base::{ByteRange, HashMap};

use super::BlockId;
use super::sector::{Sector, SectorTable};
use crate::policy::eviction::Place;
use crate::policy::share::ShareId;

/// A block's place in the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BlockNumber(u32);

/// What is known of a block.
pub(super) struct Block {
    pub(super) id: BlockId,
    /// In the map under its id; false once removed while a fill goes on.
    pub(super) linked: bool,
    /// Fills that have not ended.
    pub(super) fills: u32,
    /// With the policy: only while it is linked and holds a sector, and then always unless it is protected or set aside.
    pub(super) place: Option<Place>,
    pub(super) sectors: SectorTable,
    /// Where the next read of the same reader begins; `None` before the first.
    read_end: Option<u32>,
    /// From the lowest to the highest byte that has been read.
    read_span: Range<u32>,
    /// Whether the last read repeated an earlier one, or continued such a read.
    pub(super) is_rereading: bool,
    /// Of its entry among the store's repeated reads.
    pub(super) repeat_position: Option<u16>,
    /// It has an entry in the store's table of protected blocks.
    pub(super) is_protected: bool,
    /// To leave before all others; a read takes that back.
    pub(super) is_demoted: bool,
    /// Its number stands in `Index::demoted`, whichever block has had it since.
    is_queued: bool,
    /// Which of the store's policies gets it.
    pub(super) is_replica: bool,
    pub(super) share: ShareId,
    /// It was read again since its share last cleared this.
    pub(super) was_reread: bool,
}

impl Block {
    /// Whether it is unprotected, and neither the policy nor a reader has met it.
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

    /// Whether a read has reached the last of its sectors.
    pub(super) fn is_read_to_last_sector(&self, sector_bytes: u32) -> bool {
        self.sectors.last().is_none_or(|last| self.read_span.end > u32::from(last) * sector_bytes)
    }

    /// A reader was told to come back for the byte at `start`.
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

    /// Blocks under an id.
    pub(super) fn blocks(&self) -> usize {
        self.numbers.len()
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

    /// Whether the policy may let the block go: a fill's sectors cannot leave.
    pub(super) fn may_leave(&self, id: BlockId) -> bool {
        self.find(id).is_some_and(|number| self.get(number).fills == 0)
    }

    pub(super) fn find_or_add(&mut self, id: BlockId) -> BlockNumber {
        if let Some(number) = self.find(id) {
            return number;
        }
        let number = self.vacant.pop().unwrap_or_else(|| {
            self.blocks.push(Block {
                id,
                linked: false,
                fills: 0,
                place: None,
                sectors: SectorTable::new(),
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

    /// The block that was demoted first and is neither read since nor being filled.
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

    /// Takes a block from under its id; its number stays.
    pub(super) fn unlink(&mut self, number: BlockNumber) {
        let block = &mut self.blocks[number.0 as usize];
        (block.linked, block.is_demoted, block.is_protected) = (false, false, false);
        block.was_reread = false;
        self.numbers.remove(&block.id);
    }

    /// Ends a block that is unlinked, empty and not being filled.
    pub(super) fn vacate(&mut self, number: BlockNumber) {
        let block = self.get_mut(number);
        assert!(!block.linked && block.fills == 0 && block.place.is_none(), "nobody knows it");
        block.sectors.reset();
        self.vacant.push(number);
    }

    /// What the index takes with `sectors` sectors in its tables, estimated.
    pub(super) fn memory_bytes(&self, sectors: u32) -> u64 {
        let map_entry_bytes = size_of::<(BlockId, BlockNumber)>() + 1;
        let tables = self.numbers.capacity() * map_entry_bytes
            + self.blocks.capacity() * size_of::<Block>()
            + (self.vacant.capacity() + self.demoted.capacity()) * size_of::<BlockNumber>()
            // A table grows by doubling.
            + sectors as usize * 2 * size_of::<Sector>();
        tables as u64
    }
}
