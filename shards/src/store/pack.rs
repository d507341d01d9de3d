//! Lets small objects share slots.
//!
//! **Packs.** A fill always writes to slots of its own. When it ends with a block of at most half a sector, the block is
//! copied to the end of the *open* pack: a held slot with up to eight such blocks. If that pack is too full, the block's
//! own slot becomes the open one. A slot is only ever appended to, so the leases of a pack stay valid.
//!
//! Packed blocks are evicted one by one like any others, which leaves holes. Once a quarter of a pack is holes, its
//! blocks move to the open pack before anything more is evicted. So an evicted byte causes at most three to be moved.
//!
//! **Tables.** The budget for the tables assumes one block for each slot. With more blocks, the store *cedes* slots: it
//! gives their memory back to the system, and lets the tables grow by as much. Tables do not shrink, so this is final.
//! A store of large objects cedes nothing.

use std::collections::BTreeSet;
use std::ops::Range;

use arrayvec::ArrayVec;
use nilas_base::HashMap;

use super::fill::IN_FLIGHT_DIVISOR;
use super::index::BlockNumber;
use super::{INDEX_BYTES_PER_SECTOR_MAX, NoSpace, Store};
use crate::sys::memory::SlotNumber;

/// A block counts as at least this part of a pack, which bounds the number of blocks.
const MEMBERS_MAX: usize = 8;
/// A pack is sparse once its holes reach a slot divided by this.
const HOLES_DIVISOR: u32 = 4;
/// At most a sixteenth of the slots is ceded. With sectors of 64 KiB, that pays for eight blocks in each other slot.
const CEDED_DIVISOR: u32 = 16;

/// The memory that a block of this length takes in a pack. `None` if it is too long to be packed.
pub(crate) fn packed_bytes(block_length: u32, sector_bytes: u32) -> Option<u32> {
    (block_length <= sector_bytes / 2).then(|| block_length.max(sector_bytes / MEMBERS_MAX as u32))
}

/// The packs of one store.
#[derive(Default)]
pub(super) struct Packs {
    is_enabled: bool,
    all: HashMap<SlotNumber, Pack>,
    open: Option<SlotNumber>,
    sparse: BTreeSet<SlotNumber>,
    /// The members of all packs.
    blocks: u32,
}

#[derive(Default)]
struct Pack {
    members: ArrayVec<BlockNumber, MEMBERS_MAX>,
    /// The [`packed_bytes`] of all blocks that were added, and of those that have left.
    used_bytes: u32,
    hole_bytes: u32,
}

impl Packs {
    pub(super) fn blocks(&self) -> u32 {
        self.blocks
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        // The nodes of a tree are at least half full.
        (self.all.allocation_size() + self.sparse.len() * 4 * size_of::<SlotNumber>()) as u64
    }

    /// The open pack, if at most `used_bytes_max` of it are used.
    fn open_within(&self, used_bytes_max: u32) -> Option<SlotNumber> {
        self.open.filter(|slot| self.all[slot].used_bytes <= used_bytes_max)
    }

    /// Adds a block to the pack in `slot`, which becomes the open one.
    fn add(&mut self, slot: SlotNumber, number: BlockNumber, bytes: u32) {
        let pack = self.all.entry(slot).or_default();
        pack.members.push(number);
        pack.used_bytes += bytes;
        self.blocks += 1;
        self.open = Some(slot);
    }

    /// Takes a block out of its pack. Returns whether that has ended the pack, whose slot must then be given back.
    pub(super) fn remove(
        &mut self,
        slot: SlotNumber,
        number: BlockNumber,
        bytes: u32,
        sector_bytes: u32,
    ) -> bool {
        let pack = self.all.get_mut(&slot).expect("a packed block has a pack");
        pack.members.retain(|member| *member != number);
        pack.hole_bytes += bytes;
        self.blocks -= 1;
        if pack.members.is_empty() {
            self.dissolve(slot);
            return true;
        }
        if pack.hole_bytes >= sector_bytes / HOLES_DIVISOR {
            self.sparse.insert(slot);
        }
        false
    }

    /// Ends a pack, and returns the blocks that were still in it.
    fn dissolve(&mut self, slot: SlotNumber) -> ArrayVec<BlockNumber, MEMBERS_MAX> {
        self.sparse.remove(&slot);
        self.open.take_if(|open| *open == slot);
        let members = self.all.remove(&slot).expect("it is a pack").members;
        self.blocks -= members.len() as u32;
        members
    }
}

impl Store {
    /// Lets blocks of at most half a sector share slots.
    pub fn enable_packing(&mut self) {
        self.packs.is_enabled = true;
    }

    /// Packs a block whose first fill has just ended, if it is short enough.
    pub(super) fn pack(&mut self, number: BlockNumber) {
        let sector_bytes = self.geometry.sector_bytes;
        let sectors = &self.index.get(number).sectors;
        let Some(slot) = sectors.sole_slot().filter(|_| self.packs.is_enabled) else { return };
        let length = self.arena.filled_bytes(slot);
        let Some(bytes) = packed_bytes(length, sector_bytes) else { return };
        if let Some(pack) = self.packs.open_within(sector_bytes - bytes) {
            let content = self.arena.filled(slot).to_vec();
            self.arena.give_back(slot);
            let place = self.arena.append_to_held(pack, &content);
            self.join_pack(number, pack, place);
        } else {
            self.join_pack(number, slot, 0..length);
        }
    }

    fn join_pack(&mut self, number: BlockNumber, slot: SlotNumber, place: Range<u32>) {
        let sectors = &mut self.index.get_mut(number).sectors;
        sectors.move_to_pack(slot, place);
        self.packs.add(slot, number, sectors.packed_bytes(self.geometry.sector_bytes));
    }

    /// Moves the blocks of a sparse pack to the open one. Returns false if there is none that is not leased.
    pub(super) fn repack(&mut self) -> bool {
        let mut sparse = self.packs.sparse.iter().copied();
        let Some(slot) = sparse.find(|slot| !self.arena.is_out(*slot)) else { return false };
        let sector_bytes = self.geometry.sector_bytes;
        let content = self.arena.filled(slot).to_vec();
        self.arena.give_back(slot);
        for number in self.packs.dissolve(slot) {
            let sectors = &self.index.get(number).sectors;
            let (old, bytes) = (sectors.place_in_pack(), sectors.packed_bytes(sector_bytes));
            // A new pack has room for all the remaining blocks, so the slot that was just freed is enough.
            let pack = self.packs.open_within(sector_bytes - bytes).unwrap_or_else(|| {
                let pack = self.arena.take().expect("the old pack's slot is free");
                self.arena.keep(pack);
                pack
            });
            let place =
                self.arena.append_to_held(pack, &content[old.start as usize..old.end as usize]);
            self.join_pack(number, pack, place);
        }
        true
    }

    /// Cedes slots or evicts blocks until the tables are within their budget. It leaves `slots` slots free.
    pub(super) fn make_room_in_tables(&mut self, slots: u32) -> Result<(), NoSpace> {
        while self.index.numbers_in_use() > self.blocks_max() {
            if self.may_cede() {
                self.free_slots(slots + 1)?;
                if self.arena.cede() {
                    continue;
                }
            }
            if !self.evict() {
                return Err(NoSpace);
            }
        }
        Ok(())
    }

    fn blocks_max(&self) -> u64 {
        let counts = self.arena.counts();
        let ceded_bytes = u64::from(counts.ceded) * self.sector_bytes();
        u64::from(counts.all() + counts.ceded) + ceded_bytes / INDEX_BYTES_PER_SECTOR_MAX
    }

    fn may_cede(&self) -> bool {
        let counts = self.arena.counts();
        let in_flight_max = u64::from((counts.all() - 1) / IN_FLIGHT_DIVISOR);
        counts.ceded < (counts.all() + counts.ceded) / CEDED_DIVISOR
            && in_flight_max * self.sector_bytes() >= self.geometry.block_bytes
    }
}
