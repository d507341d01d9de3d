//! A limit on memory, and the rules by which operators share it. Operators that can spill are made to do so at a
//! third of the limit, since spilling itself takes memory. The others can count on the remaining two thirds.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// An operator keeps some memory even after it has spilled, so a share is not divided below this.
const SMALLEST_SHARE_BYTES: usize = 1 << 20;

/// What a refusal would mean to the operator that asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// It cannot spill, and fails.
    Unspillable,
    /// It spills, or merges fewer files at once. Otherwise it would hold `wanted_bytes`.
    Optional { wanted_bytes: usize },
    /// It can spill, but fails without this memory: for its first batch, or to sort and merge what it holds.
    Essential,
}

#[derive(Debug, Default)]
struct Usage {
    unspillable_bytes: usize,
    spillable_bytes: usize,
    spillers: usize,
}

impl Usage {
    fn bytes(&mut self, spills: bool) -> &mut usize {
        if spills { &mut self.spillable_bytes } else { &mut self.unspillable_bytes }
    }
}

/// The memory of one query, or of all.
#[derive(Debug)]
pub(super) struct Budget {
    pub(super) bytes_max: usize,
    usage: Mutex<Usage>,
}

impl Budget {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, usage: Mutex::default() }
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn used_bytes(&self) -> usize {
        let usage = self.usage();
        usage.unspillable_bytes + usage.spillable_bytes
    }

    pub(super) fn add_spiller(&self) {
        self.usage().spillers += 1;
    }

    pub(super) fn remove_spiller(&self) {
        self.usage().spillers -= 1;
    }

    pub(super) fn take(&self, spills: bool, bytes: usize) {
        *self.usage().bytes(spills) += bytes;
    }

    pub(super) fn release(&self, spills: bool, bytes: usize) {
        *self.usage().bytes(spills) -= bytes;
    }

    /// Takes `bytes` if the rules allow. An operator that is spilling cannot wait for others to release memory,
    /// so it may overdraw the budget by as much again.
    pub(super) fn try_take(&self, need: Need, bytes: usize) -> bool {
        let mut usage = self.usage();
        let (third, overdrawn) = (self.bytes_max / 3, self.bytes_max.saturating_mul(2));
        let smallest_share = SMALLEST_SHARE_BYTES.min(self.bytes_max / 32);
        let share = smallest_share.max(third / usage.spillers.max(1));
        let total_max = match need {
            Need::Unspillable => {
                let excess = usage.spillable_bytes.saturating_sub(third);
                overdrawn.min(self.bytes_max.saturating_add(excess))
            }
            Need::Optional { wanted_bytes } if wanted_bytes > share => third,
            Need::Optional { .. } | Need::Essential => overdrawn,
        };
        let total = (usage.unspillable_bytes + usage.spillable_bytes).saturating_add(bytes);
        if total > total_max {
            return false;
        }
        *usage.bytes(need != Need::Unspillable) += bytes;
        true
    }
}
