//! Applies the limits of `policy::share` in memory. They cost a hit only the setting of one flag.
//!
//! **Guarantees.** All blocks compete in the store's one eviction policy, so others can use an unused share without any
//! bookkeeping. A policy for each share would divide spare memory evenly instead of by use, and a rule could let a scan
//! displace hot data. If the policy chooses a block whose share is within its guarantee, the block is *set aside*
//! instead. Once the share is above its guarantee, those blocks are evicted first, unless they have been read
//! meanwhile.
//!
//! **Maximums.** A share with a maximum also has its blocks in an S3-FIFO of its own, which chooses the victims when the
//! share is too large. It learns of a read only when it chooses the block.

use std::collections::BTreeMap;

use nilas_base::HashMap;

use super::index::{Block, BlockNumber};
use super::{BlockId, Store};
use crate::policy::eviction::{Eviction, Fifo, Place, S3Fifo};
use crate::policy::protection::Protection;
use crate::policy::share::{ShareBytes, ShareId, ShareLimits, ShareUsage};

/// Fills may evict guaranteed blocks until an eighth of the arena is in flight, so that reads make progress under any
/// rules. Further fills wait for those. Uploads, whose clients can stall, never hold more than this part.
const IN_FLIGHT_DIVISOR: u32 = 8;
/// For this many calls of [`Store::trim_shares`], a maximum spares a block that its reader has not finished. Evicting
/// it would make the reader fetch it again.
const SPARED_TRIMS: u8 = 2;

/// The shares of one store.
#[derive(Default)]
pub(super) struct Shares {
    /// Only the blocks that belong to a share.
    members: HashMap<BlockId, Member>,
    held: ShareBytes,
    limited: BTreeMap<ShareId, Share>,
    trims: u64,
}

/// A share that has limits.
#[derive(Default)]
struct Share {
    guaranteed_bytes: u64,
    set_aside: Fifo,
    max: Option<Maximum>,
}

struct Maximum {
    bytes: u64,
    policy: S3Fifo,
}

/// A block of a share.
#[derive(Default)]
struct Member {
    /// Its sectors, including those in flight.
    bytes: u32,
    /// In [`Share::set_aside`]. Such a block is not with the store's policy, not protected, and not being filled.
    set_aside: Option<Place>,
    /// In [`Maximum::policy`].
    capped: Option<Place>,
    /// It is spared while [`Shares::trims`] is below this.
    spared_until: u64,
}

impl Shares {
    pub(super) fn memory_bytes(&self) -> u64 {
        let policies = self.limited.values().map(|share| {
            share.set_aside.memory_bytes()
                + share.max.as_ref().map_or(0, |max| max.policy.memory_bytes())
        });
        self.members.allocation_size() as u64 + policies.sum::<u64>()
    }

    /// Removes the block from its share's set-aside queue, and returns whether it was there.
    fn take_back(&mut self, block: &Block) -> bool {
        if block.share == ShareId::NONE {
            return false;
        }
        let member = self.members.get_mut(&block.id).expect("a block of a share is a member");
        let Some(place) = member.set_aside.take() else { return false };
        let share = self.limited.get_mut(&block.share).expect("it has a guarantee");
        share.set_aside.remove(place);
        true
    }

    /// Takes a block out of its share.
    pub(super) fn remove(&mut self, block: &mut Block) {
        if block.share == ShareId::NONE {
            return;
        }
        self.take_back(block);
        let share = std::mem::take(&mut block.share);
        let member = self.members.remove(&block.id).expect("a block of a share is a member");
        self.held.subtract(share, member.bytes.into());
        if let Some(place) = member.capped {
            self.maximum(share).expect("its policy has the block").policy.remove(place);
        }
    }

    fn maximum(&mut self, share: ShareId) -> Option<&mut Maximum> {
        self.limited.get_mut(&share)?.max.as_mut()
    }

    fn set_bytes(&mut self, block: &Block, bytes: u32) {
        let member = self.members.entry(block.id).or_default();
        let before = std::mem::replace(&mut member.bytes, bytes);
        self.held.add(block.share, bytes.into());
        self.held.subtract(block.share, before.into());
        let Some(max) = self.limited.get_mut(&block.share).and_then(|it| it.max.as_mut()) else {
            return;
        };
        match member.capped {
            Some(place) => max.policy.grow(place, bytes.saturating_sub(before).into()),
            None => member.capped = Some(max.policy.insert(block.id, bytes.into())),
        }
    }
}

impl Store {
    /// Replaces the limits. Blocks keep their shares, and [`Store::trim_shares`] applies a lower maximum.
    pub fn set_share_limits(&mut self, limits: &ShareLimits) {
        let ids: Vec<BlockId> = self.shares.members.keys().copied().collect();
        let numbers: Vec<BlockNumber> = ids.iter().filter_map(|id| self.index.find(*id)).collect();
        for number in &numbers {
            self.return_to_policy(*number);
        }
        let capacity_bytes = self.capacity_bytes();
        let share = |id: ShareId| Share {
            guaranteed_bytes: limits.guaranteed_bytes(id, capacity_bytes),
            set_aside: Fifo::new(),
            max: limits
                .max_bytes(id, capacity_bytes)
                .map(|bytes| Maximum { bytes, policy: S3Fifo::new() }),
        };
        self.shares.limited = limits.shares().map(|id| (id, share(id))).collect();
        self.shares.members.values_mut().for_each(|member| member.capped = None);
        for number in numbers {
            self.weigh_shared(number, 0);
        }
        self.protections.set_pinned_bytes_max(limits.pinned_bytes_max(capacity_bytes));
        self.release_excess();
    }

    /// Moves a block to a share, if the store has it. Returns whether it was in another one.
    pub fn set_share(&mut self, id: BlockId, share: ShareId) -> bool {
        let Some(number) = self.index.find(id) else { return false };
        if self.index.get(number).share == share {
            return false;
        }
        self.return_to_policy(number);
        let block = self.index.get_mut(number);
        self.shares.remove(block);
        block.share = share;
        self.weigh_shared(number, 0);
        true
    }

    /// Evicts what shares hold above their maximums. Call it about once a second.
    pub fn trim_shares(&mut self) {
        self.shares.trims += 1;
        let shares: Vec<ShareId> = self.shares.limited.keys().copied().collect();
        for share in shares {
            self.trim(share);
        }
    }

    pub fn share_usage(&self) -> ShareUsage {
        ShareUsage {
            capacity_bytes: self.capacity_bytes(),
            pinned_bytes: self.protections.pinned_bytes(),
            held: self.shares.held.clone(),
        }
    }

    fn capacity_bytes(&self) -> u64 {
        u64::from(self.arena.counts().all()) * self.sector_bytes()
    }

    /// Charges a share for the sectors of a fill that is about to begin, so that a share at a limit evicts its own
    /// blocks.
    pub(super) fn charge_share(&mut self, number: BlockNumber, sectors: usize) {
        let Block { id, share, .. } = *self.index.get(number);
        if share == ShareId::NONE {
            return;
        }
        self.return_to_policy(number);
        self.weigh_shared(number, sectors);
        let member = self.shares.members.get_mut(&id).expect("it was just weighed");
        member.spared_until = self.shares.trims + u64::from(SPARED_TRIMS);
        self.trim(share);
    }

    /// Counts a block's sectors, plus `more_sectors`, towards its share.
    pub(super) fn weigh_shared(&mut self, number: BlockNumber, more_sectors: usize) {
        let block = self.index.get(number);
        if block.share != ShareId::NONE {
            let sector_bytes = self.geometry.sector_bytes;
            let bytes = block.extents.bytes(sector_bytes) as u32;
            self.shares.set_bytes(block, bytes + more_sectors as u32 * sector_bytes);
        }
    }

    /// Prepares a block for a protection, which takes the place of being set aside.
    pub(super) fn protect_shared(&mut self, number: BlockNumber, kind: Protection) {
        let block = self.index.get(number);
        self.shares.take_back(block);
        // No reader waits for warmed or written data.
        if block.share != ShareId::NONE && kind != Protection::Ahead {
            self.shares.members.entry(block.id).and_modify(|member| member.spared_until = 0);
        }
    }

    /// Gives a block back to the store's policy, if it was set aside.
    fn return_to_policy(&mut self, number: BlockNumber) {
        let sector_bytes = self.geometry.sector_bytes;
        let block = self.index.get_mut(number);
        if self.shares.take_back(block) {
            let place =
                self.eviction.of(block).insert(block.id, block.extents.held_bytes(sector_bytes));
            if block.was_reread {
                self.eviction.of(block).touch(place);
            }
            block.place = Some(place);
        }
    }

    /// Sets a victim of the policy aside if its share is within its guarantee, and returns whether it did.
    pub(super) fn set_aside(&mut self, number: BlockNumber) -> bool {
        let block = self.index.get_mut(number);
        let Some(share) = self.shares.limited.get_mut(&block.share) else { return false };
        if self.shares.held.of(block.share) > share.guaranteed_bytes {
            return false;
        }
        let member = self.shares.members.get_mut(&block.id).expect("it is in a share");
        member.set_aside = Some(share.set_aside.insert(block.id, member.bytes.into()));
        block.was_reread = false;
        true
    }

    /// Evicts a block that was set aside, of a share that has since outgrown its guarantee.
    pub(super) fn evict_unguaranteed(&mut self) -> bool {
        loop {
            let Shares { limited, held, .. } = &self.shares;
            let outgrown = limited.iter().find(|(id, share)| {
                held.of(**id) > share.guaranteed_bytes && share.set_aside.oldest().is_some()
            });
            let Some(id) = outgrown.and_then(|(_, share)| share.set_aside.oldest()) else {
                return false;
            };
            let number = self.index.find(id).expect("a removed block is not set aside");
            if !self.index.get(number).was_reread {
                self.evict_block(id);
                return true;
            }
            self.return_to_policy(number);
        }
    }

    /// The last resort: evicts a block of the share that is nearest to its guarantee, or else a pinned block.
    pub(super) fn evict_guaranteed(&mut self) -> bool {
        let counts = self.arena.counts();
        if counts.in_flight > counts.all() / IN_FLIGHT_DIVISOR {
            return false;
        }
        let Shares { limited, held, .. } = &self.shares;
        let candidates = limited.iter().filter_map(|(id, share)| {
            Some((share.guaranteed_bytes.saturating_sub(held.of(*id)), share.set_aside.oldest()?))
        });
        let pinned = || self.protections.weakest_first().find(|id| self.index.may_leave(*id));
        let Some(id) = candidates.min().map(|(_, id)| id).or_else(pinned) else { return false };
        self.evict_block(id);
        true
    }

    /// Evicts a share's own blocks, protected or not, until it is within its maximum.
    fn trim(&mut self, share: ShareId) {
        loop {
            let Shares { limited, held, members, trims } = &mut self.shares;
            let max = limited.get_mut(&share).and_then(|it| it.max.as_mut());
            let Some(max) = max.filter(|max| held.of(share) > max.bytes) else { return };
            let index = &self.index;
            let may_leave = |id: BlockId| {
                let block = index.get(index.find(id).expect("a member is in the index"));
                let is_spared = *trims < members[&id].spared_until;
                block.fills == 0 && (!is_spared || block.is_read_to_last_extent())
            };
            let Some(id) = max.policy.evict(&may_leave) else { return };
            let member = members.get_mut(&id).expect("its policy holds only members");
            let number = self.index.find(id).expect("a member is in the index");
            if std::mem::take(&mut self.index.get_mut(number).was_reread) {
                let place = max.policy.insert(id, member.bytes.into());
                max.policy.touch(place);
                member.capped = Some(place);
            } else {
                member.capped = None;
                self.evict_block(id);
            }
        }
    }

    fn evict_block(&mut self, id: BlockId) {
        self.evictions += 1;
        self.remove(id);
    }
}
