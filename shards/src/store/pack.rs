//! Lets short extents share slots: small objects, isolated ranges and the short gaps beside those.
//!
//! **Packs.** A fill always writes to slots of its own. When it ends with an extent of at most half a sector, the extent
//! is copied to the end of the *open* pack: a held slot with up to eight such extents. If that pack is too full, the
//! extent's own slot becomes the open one. A slot is only ever appended to, so the leases of a pack stay valid.
//!
//! Blocks are evicted one by one as ever, which leaves holes. Once a quarter of a pack is holes, its extents move to the
//! open pack before anything more is evicted. So an evicted byte causes at most three to be moved.
//!
//! **Tables.** The budget for the tables assumes one block for each slot. With more blocks, the store *cedes* slots: it
//! gives their memory back to the system, and lets the tables grow by as much. Tables do not shrink, so this is final.
//! A store of large objects cedes nothing.

use std::collections::BTreeSet;
use std::ops::Range;

use arrayvec::ArrayVec;
use nilas_base::{ByteRange, HashMap};

use super::extent::Extent;
use super::fill::IN_FLIGHT_DIVISOR;
use super::index::BlockNumber;
use super::{INDEX_BYTES_PER_SECTOR_MAX, NoSpace, Store};
use crate::disk::format::PAGE_BYTES;
use crate::sys::memory::SlotNumber;

/// An extent counts as at least this part of a pack, which bounds the number of extents.
const MEMBERS_MAX: usize = 8;
/// A pack is sparse once its holes reach a slot divided by this.
const HOLES_DIVISOR: u32 = 4;
/// At most a sixteenth of the slots is ceded. With sectors of 64 KiB, that pays for eight blocks in each other slot.
const CEDED_DIVISOR: u32 = 16;
/// The budget of one block's tables pays for this many further packed extents.
const LATER_EXTENTS_PER_BLOCK: u32 = 4;
/// An extent has 16 bits for its offset in a pack.
const SECTOR_BYTES_MAX: u32 = 64 << 10;

/// The memory that an extent of this length takes in a pack. `None` if it is too long to be packed.
pub(crate) fn packed_bytes(length: u32, sector_bytes: u32) -> Option<u32> {
    (length <= sector_bytes / 2).then(|| length.max(sector_bytes / MEMBERS_MAX as u32))
}

/// Whether a range of a block may be packed if it is short. The odd end of a longer block keeps its slot, because moving
/// it would cost most objects a copy and save little of their memory.
pub(crate) fn is_packable(range: ByteRange) -> bool {
    range.start == 0 || range.len().is_multiple_of(PAGE_BYTES as u64)
}

/// The packs of one store.
#[derive(Default)]
pub(super) struct Packs {
    is_enabled: bool,
    all: HashMap<SlotNumber, Pack>,
    open: Option<SlotNumber>,
    sparse: BTreeSet<SlotNumber>,
    /// The members of all packs.
    extents: u32,
    /// Those that do not start their block. The budget of a block covers only one extent.
    later_extents: u32,
}

#[derive(Default)]
struct Pack {
    /// The block of each extent.
    members: ArrayVec<BlockNumber, MEMBERS_MAX>,
    /// The [`packed_bytes`] of all extents that were added, and of those that have left.
    used_bytes: u32,
    hole_bytes: u32,
}

impl Packs {
    pub(super) fn extents(&self) -> u32 {
        self.extents
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        // The nodes of a tree are at least half full.
        (self.all.allocation_size() + self.sparse.len() * 4 * size_of::<SlotNumber>()) as u64
    }

    /// The open pack, if at most `used_bytes_max` of it are used.
    fn open_within(&self, used_bytes_max: u32) -> Option<SlotNumber> {
        self.open.filter(|slot| self.all[slot].used_bytes <= used_bytes_max)
    }

    /// Adds an extent to the pack in its slot, which becomes the open one.
    fn add(&mut self, number: BlockNumber, extent: &Extent, sector_bytes: u32) {
        let pack = self.all.entry(extent.slot).or_default();
        pack.members.push(number);
        pack.used_bytes += extent.weight_bytes(sector_bytes);
        self.extents += 1;
        self.later_extents += u32::from(extent.range().start > 0);
        self.open = Some(extent.slot);
    }

    /// Takes an extent out of its pack. Returns whether that has ended the pack, whose slot must then be given back.
    pub(super) fn remove(
        &mut self,
        number: BlockNumber,
        extent: &Extent,
        sector_bytes: u32,
    ) -> bool {
        let slot = extent.slot;
        let pack = self.all.get_mut(&slot).expect("a packed extent has a pack");
        let member = pack.members.iter().position(|member| *member == number);
        pack.members.remove(member.expect("a pack lists its extents"));
        pack.hole_bytes += extent.weight_bytes(sector_bytes);
        self.extents -= 1;
        self.later_extents -= u32::from(extent.range().start > 0);
        if pack.members.is_empty() {
            self.all.remove(&slot);
            self.sparse.remove(&slot);
            self.open.take_if(|open| *open == slot);
            return true;
        }
        if pack.hole_bytes >= sector_bytes / HOLES_DIVISOR {
            self.sparse.insert(slot);
        }
        false
    }
}

/// An extent, by its position in its block's table.
#[derive(Clone, Copy)]
struct Member {
    number: BlockNumber,
    position: usize,
}

impl Store {
    /// Lets extents of at most half a sector share slots, unless a sector is larger than 64 KiB.
    pub fn enable_packing(&mut self) {
        self.packs.is_enabled = self.geometry.sector_bytes <= SECTOR_BYTES_MAX;
    }

    /// Packs the short ones among the extents that a fill has just completed.
    pub(super) fn pack(&mut self, number: BlockNumber, positions: Range<usize>) {
        if !self.packs.is_enabled {
            return;
        }
        let sector_bytes = self.geometry.sector_bytes;
        for position in positions {
            let extent = self.index.get(number).extents.all()[position];
            let bytes = packed_bytes(extent.length(), sector_bytes);
            let Some(bytes) = bytes.filter(|_| is_packable(extent.range())) else { continue };
            let member = Member { number, position };
            if let Some(pack) = self.packs.open_within(sector_bytes - bytes) {
                let content = self.arena.filled(extent.slot).to_vec();
                self.arena.give_back(extent.slot);
                let offset = self.arena.append_to_held(pack, &content);
                self.join_pack(member, pack, offset);
            } else {
                self.join_pack(member, extent.slot, 0);
            }
        }
    }

    fn join_pack(&mut self, Member { number, position }: Member, slot: SlotNumber, offset: u32) {
        let extents = &mut self.index.get_mut(number).extents;
        extents.move_to_pack(position, slot, offset);
        self.packs.add(number, &extents.all()[position], self.geometry.sector_bytes);
    }

    /// Moves the extents of a sparse pack to the open one. Returns false if there is none that is not leased.
    pub(super) fn repack(&mut self) -> bool {
        let mut sparse = self.packs.sparse.iter().copied();
        let Some(slot) = sparse.find(|slot| !self.arena.is_out(*slot)) else { return false };
        let sector_bytes = self.geometry.sector_bytes;
        let content = self.arena.filled(slot).to_vec();
        self.arena.give_back(slot);
        for member in self.dissolve(slot) {
            let extent = self.index.get(member.number).extents.all()[member.position];
            let (old, bytes) = (extent.in_slot(extent.range()), extent.weight_bytes(sector_bytes));
            // A new pack has room for all the remaining extents, so the slot that was just freed is enough.
            let pack = self.packs.open_within(sector_bytes - bytes).unwrap_or_else(|| {
                let pack = self.arena.take().expect("the old pack's slot is free");
                self.arena.keep(pack);
                pack
            });
            let offset =
                self.arena.append_to_held(pack, &content[old.start as usize..old.end as usize]);
            self.join_pack(member, pack, offset);
        }
        true
    }

    /// Ends a pack, and returns the extents that were still in it.
    fn dissolve(&mut self, slot: SlotNumber) -> ArrayVec<Member, MEMBERS_MAX> {
        let mut members = ArrayVec::new();
        while let Some(number) = self.packs.all.get(&slot).map(|pack| pack.members[0]) {
            let extents = self.index.get(number).extents.all().iter().enumerate();
            for (position, extent) in extents.filter(|(_, extent)| extent.slot == slot) {
                self.packs.remove(number, extent, self.geometry.sector_bytes);
                members.push(Member { number, position });
            }
        }
        members
    }

    /// Cedes slots or evicts blocks until the tables are within their budget. It leaves `slots` slots free.
    pub(super) fn make_room_in_tables(&mut self, slots: u32) -> Result<(), NoSpace> {
        while self.blocks_charged() > self.blocks_max() {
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

    fn blocks_charged(&self) -> u64 {
        self.index.numbers_in_use() + u64::from(self.packs.later_extents / LATER_EXTENTS_PER_BLOCK)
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
