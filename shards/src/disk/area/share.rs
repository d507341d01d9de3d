//! Applies the limits of `policy::share` on the device. The index knows each block's share, and the
//! areas of a set are counted together, because a block has no fixed area.
//!
//! **Guarantees.** While a share is within its guarantee, its records count as protected: they
//! bypass admission, and `reclaim` keeps them. Above it, they are like any others.
//!
//! **Maximums.** A share at its maximum is refused further writes. Dropping its old records instead
//! would not help the other shares, because every write to a log evicts their segments. So that new
//! data can still replace old, a share that was refused loses a small part of its least read
//! records a minute later. This is a *renewal*.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use nilas_base::{HashSet, Monotonic};

use super::writer::RECORD_DATA_BYTES_MAX;
use super::{Area, AreaSet};
use crate::policy::share::{ShareId, ShareLimits, ShareUsage};
use crate::store::BlockId;

/// The minimum time from a refused write to the renewal.
const RENEWAL_DELAY: Duration = Duration::from_mins(1);
/// The delay is also at least this multiple of the duration of the last trim, which may have read
/// every segment's summary.
const TRIM_TIME_FACTOR: u32 = 20;
/// A renewal frees a share's maximum divided by this.
const RENEWAL_DIVISOR: u64 = 32;
/// A round of trimming takes one use from each record that it spares, and a record has at most three.
const TRIM_ROUNDS: usize = 4;

/// The share state that the areas of a set have in common.
#[derive(Default)]
pub(super) struct SetShares {
    areas: Vec<Weak<Area>>,
    capacity_bytes: u64,
    limits: RefCell<ShareLimits>,
    /// The shares that were refused a write since the last renewal.
    refused: RefCell<HashSet<ShareId>>,
    next_renewal: Cell<Option<Monotonic>>,
    is_trimming: Cell<bool>,
    trim_time: Cell<Duration>,
    holds_reclaim: Cell<bool>,
}

impl SetShares {
    pub(super) fn of<'a>(areas: impl Iterator<Item = &'a Rc<Area>> + Clone) -> Rc<SetShares> {
        let shares = Rc::new(SetShares {
            areas: areas.clone().map(Rc::downgrade).collect(),
            capacity_bytes: areas.clone().map(|area| area.usable_bytes()).sum(),
            ..SetShares::default()
        });
        for area in areas {
            area.shares.replace(Rc::clone(&shares));
        }
        shares
    }

    fn areas(&self) -> impl Iterator<Item = Rc<Area>> {
        self.areas.iter().filter_map(Weak::upgrade)
    }

    /// Includes what is being written.
    fn held_bytes(&self, share: ShareId) -> u64 {
        let of_area = |area: Rc<Area>| {
            area.index.borrow().share_bytes().of(share)
                + area.writer.borrow().unindexed_bytes(share)
        };
        self.areas().map(of_area).sum()
    }

    fn is_guaranteed(&self, share: ShareId) -> bool {
        let guaranteed_bytes = self.limits.borrow().guaranteed_bytes(share, self.capacity_bytes);
        // Excludes writes in flight, or a record would count twice while reclaim carries it over.
        let indexed = self.areas().map(|area| area.index.borrow().share_bytes().of(share));
        guaranteed_bytes > 0 && indexed.sum::<u64>() <= guaranteed_bytes
    }

    /// What all shares hold within their guarantees.
    fn guaranteed_held_bytes(&self) -> u64 {
        let limits = self.limits.borrow();
        let held =
            |share| self.held_bytes(share).min(limits.guaranteed_bytes(share, self.capacity_bytes));
        limits.shares().map(held).sum()
    }

    fn max_bytes(&self, share: ShareId) -> Option<u64> {
        self.limits.borrow().max_bytes(share, self.capacity_bytes)
    }

    /// Whether a share may write `bytes` more. A refusal is recorded for the next renewal.
    fn has_room(&self, share: ShareId, bytes: u64) -> bool {
        let has_room =
            self.max_bytes(share).is_none_or(|max| self.held_bytes(share) + bytes <= max);
        if !has_room {
            self.refused.borrow_mut().insert(share);
        }
        has_room
    }

    /// The shares that have to shrink now, each with the size to reach.
    fn targets(&self, now: Monotonic) -> Vec<(ShareId, u64)> {
        let mut renewed = HashSet::default();
        if self.refused.borrow().is_empty() {
            self.next_renewal.set(None);
        } else if self.next_renewal.get().is_none() {
            self.next_renewal
                .set(Some(now.after(RENEWAL_DELAY.max(self.trim_time.get() * TRIM_TIME_FACTOR))));
        } else if self.next_renewal.get() <= Some(now) {
            self.next_renewal.set(None);
            renewed = self.refused.take();
        }
        let target = |share: ShareId| {
            let max = self.max_bytes(share)?;
            // Room for at least one record, with its header.
            let freed_bytes = (max / RENEWAL_DIVISOR).max(2 * u64::from(RECORD_DATA_BYTES_MAX));
            let bytes =
                if renewed.contains(&share) { max.saturating_sub(freed_bytes) } else { max };
            (self.held_bytes(share) > bytes).then_some((share, bytes))
        };
        self.limits.borrow().shares().filter_map(target).collect()
    }

    /// Drops records until the shares reach their targets: the least read first, and among those
    /// the oldest.
    async fn trim(&self, mut targets: Vec<(ShareId, u64)>) {
        for area in std::iter::repeat_with(|| self.areas()).take(TRIM_ROUNDS).flatten() {
            let segments = area.segments.borrow().with_records();
            for segment in segments {
                let blocks = area.own_blocks_of(segment).await;
                targets.retain(|(share, _)| self.max_bytes(*share).is_some());
                for block in blocks {
                    let share = area.index.borrow().share(block);
                    let Some((_, bytes)) = targets.iter().find(|it| it.0 == share) else {
                        continue;
                    };
                    if self.held_bytes(share) > *bytes {
                        area.age_or_forget(segment, block);
                    }
                }
                targets.retain(|(share, bytes)| self.held_bytes(*share) > *bytes);
                if targets.is_empty() {
                    return;
                }
            }
        }
    }
}

impl AreaSet {
    /// Replaces the limits. Blocks keep their shares, and [`AreaSet::trim_shares`] applies a lower maximum.
    pub fn set_share_limits(&self, limits: &ShareLimits) {
        let limits = limits.for_device();
        let pinned_bytes_max = limits.pinned_bytes_max(self.shares.capacity_bytes);
        self.shares.limits.replace(limits);
        self.protections.borrow_mut().set_pinned_bytes_max(pinned_bytes_max);
    }

    /// Moves the records of a block to a share. Inherited records belong to no share.
    pub fn set_share(&self, block: BlockId, share: ShareId) {
        self.iter().for_each(|area| area.0.index.borrow_mut().set_share(block, share));
    }

    /// Whether a share is within its guarantee, so that its data bypasses the admission policy.
    pub fn is_guaranteed(&self, share: ShareId) -> bool {
        self.shares.is_guaranteed(share)
    }

    /// Whether a share is below its maximum. Writes check this too, so calling it only saves
    /// preparing one.
    pub fn has_room_in(&self, share: ShareId) -> bool {
        self.shares.has_room(share, 1)
    }

    /// While this is set, no record is evicted, and writes that need room are refused. Recovered records have no share
    /// until [`AreaSet::set_share`] gives them one.
    pub fn hold_reclaim(&self, holds: bool) {
        self.shares.holds_reclaim.set(holds);
        self.iter().for_each(|area| area.0.reclaim_soon());
    }

    /// Starts to evict what shares hold above their maximums, and limits protection to the space
    /// that guarantees leave. Call it about once a second.
    pub fn trim_shares(&self, now: Monotonic) {
        self.protections.borrow_mut().set_guaranteed_bytes(self.shares.guaranteed_held_bytes());
        if self.shares.is_trimming.get() || !self.is_recovered() {
            return;
        }
        let (targets, shares) = (self.shares.targets(now), Rc::clone(&self.shares));
        if !targets.is_empty() {
            shares.is_trimming.set(true);
            let reactor = &self.get(0).0.reactor;
            let clock = reactor.clock().clone();
            reactor.spawn(async move {
                let began = clock.now();
                shares.trim(targets).await;
                shares.trim_time.set(clock.now().since(began));
                shares.is_trimming.set(false);
            });
        }
    }

    pub fn share_usage(&self) -> ShareUsage {
        let mut usage = ShareUsage {
            capacity_bytes: self.shares.capacity_bytes,
            pinned_bytes: self.protections.borrow().pinned_bytes(),
            ..ShareUsage::default()
        };
        self.iter().for_each(|area| usage.held.add_all(area.0.index.borrow().share_bytes()));
        usage
    }
}

impl Area {
    pub(super) fn is_guaranteed(&self, block: BlockId) -> bool {
        let share = self.index.borrow().share(block);
        self.shares.borrow().is_guaranteed(share)
    }

    pub(super) fn has_room_in(&self, share: ShareId, bytes: u64) -> bool {
        self.shares.borrow().has_room(share, bytes)
    }

    pub(super) fn is_reclaim_held(&self) -> bool {
        self.shares.borrow().holds_reclaim.get()
    }

    /// The blocks of a segment that may have been opened or emptied since it was listed. Inherited records have no share.
    async fn own_blocks_of(self: &Rc<Self>, segment: u32) -> HashSet<BlockId> {
        if let Some(open) = self.segments.borrow().open.as_ref().filter(|it| it.number == segment) {
            return open.entries.iter().map(|entry| entry.block).collect();
        }
        if self.segments.borrow().life(segment).is_none() || self.has_inherited(segment) {
            return HashSet::default();
        }
        self.blocks_of(segment).await
    }

    fn age_or_forget(&self, segment: u32, block: BlockId) {
        for run in self.runs_in(segment, block) {
            if run.uses > 0 {
                self.index.borrow_mut().age(block, run.place);
            } else {
                self.drop_record(block, run.place);
                self.count(|counts| counts.evicted += 1);
            }
        }
    }
}
