//! How many bytes each request has allocated and not yet freed, on whichever thread.
//! The allocator calls this module, so it uses only atomics and a thread-local value without a destructor.

use std::cell::Cell;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicIsize, AtomicU8, AtomicU32, AtomicUsize};

use super::limits;
use crate::error::Result;

/// Names an account: the index of its slot, plus a multiple of [`SLOTS_MAX`] that changes when the slot is reused.
pub(super) type Owner = u32;
/// Owns what is allocated outside of a request.
pub(super) const NOBODY: Owner = 0;
/// Owners are below this, which leaves the allocator two bits of its own.
pub(super) const OWNERS_MAX: Owner = 1 << 30;
/// Twice the number of requests in progress.
const SLOTS_MAX: usize = 1024;
/// A thread updates the shared counters once its own count has moved this far.
pub(super) const BATCH_BYTES: isize = 64 << 10;
/// What a thread of a cancelled query may still allocate when there is no room, so that it can release its locks and
/// reach its next check.
const OVERDRAFT_BYTES: isize = 2 << 20;

/// The state of one account, in a cache line of its own.
#[repr(align(64))]
pub(super) struct Slot {
    owner: AtomicU32,
    holders: AtomicU32,
    pub(super) bytes: AtomicIsize,
    /// The limit that it has exceeded, or 0.
    pub(super) exceeded: AtomicU8,
    /// Its threads that wait in the allocator.
    pub(super) stalled: AtomicUsize,
}

static SLOTS: [Slot; SLOTS_MAX] = [const {
    Slot {
        owner: AtomicU32::new(NOBODY),
        holders: AtomicU32::new(0),
        bytes: AtomicIsize::new(0),
        exceeded: AtomicU8::new(0),
        stalled: AtomicUsize::new(0),
    }
}; SLOTS_MAX];
/// The slots from here on were never used.
static SLOTS_END: AtomicUsize = AtomicUsize::new(1);
/// The bytes of all owners, including [`NOBODY`] and closed accounts.
static TOTAL_BYTES: AtomicIsize = AtomicIsize::new(0);

struct Local {
    owner: Cell<Owner>,
    /// The owner's bytes that the shared counters lack.
    pending_bytes: Cell<isize>,
    /// The last account for which this thread has overdrawn, and by how many bytes.
    overdraft: Cell<(Owner, isize)>,
}

thread_local! {
    static LOCAL: Local = const {
        Local { owner: Cell::new(NOBODY), pending_bytes: Cell::new(0), overdraft: Cell::new((NOBODY, 0)) }
    };
}

/// The account that this thread works for.
pub(super) fn current() -> Owner {
    LOCAL.with(|local| local.owner.get())
}

/// Makes this thread work for `owner`, and returns the previous one.
pub(super) fn switch_to(owner: Owner) -> Owner {
    settle();
    LOCAL.with(|local| local.owner.replace(owner))
}

/// Counts a change on this thread alone, if it is small and `owner` is the current account.
pub(super) fn count_locally(owner: Owner, bytes: isize) -> bool {
    LOCAL.with(|local| {
        let pending_bytes = local.pending_bytes.get().saturating_add(bytes);
        let is_local = owner == local.owner.get()
            && owner != NOBODY
            && -BATCH_BYTES < pending_bytes
            && pending_bytes < BATCH_BYTES;
        if is_local {
            local.pending_bytes.set(pending_bytes);
        }
        is_local
    })
}

/// Adds this thread's own count to the shared counters, and returns it.
pub(super) fn settle() -> isize {
    let (owner, bytes) = LOCAL.with(|local| (local.owner.get(), local.pending_bytes.take()));
    if bytes != 0 {
        count(owner, bytes);
    }
    bytes
}

/// Takes `bytes` from this thread's overdraft, if `owner` is cancelled and enough is left.
pub(super) fn overdraw(owner: Owner, bytes: isize) -> bool {
    if slot(owner).is_none_or(|slot| slot.exceeded.load(Relaxed) == 0) {
        return false;
    }
    LOCAL.with(|local| {
        let (debtor, earlier_bytes) = local.overdraft.get();
        let total_bytes = bytes.saturating_add(if debtor == owner { earlier_bytes } else { 0 });
        local.overdraft.set((owner, total_bytes));
        total_bytes <= OVERDRAFT_BYTES
    })
}

/// Counts a change in the shared counters, and returns the new total.
pub(super) fn count(owner: Owner, bytes: isize) -> isize {
    // In this order, a reader never takes an account's bytes for those of nobody.
    let total_before = (bytes < 0).then(|| TOTAL_BYTES.fetch_add(bytes, AcqRel));
    if let Some(slot) = slot(owner) {
        slot.bytes.fetch_add(bytes, AcqRel);
    }
    total_before.unwrap_or_else(|| TOTAL_BYTES.fetch_add(bytes, AcqRel)).saturating_add(bytes)
}

pub(super) fn total_bytes() -> isize {
    TOTAL_BYTES.load(Acquire)
}

/// The slot of an account, unless another has taken it over.
pub(super) fn slot(owner: Owner) -> Option<&'static Slot> {
    let slot = &SLOTS[owner as usize % SLOTS_MAX];
    (owner != NOBODY && slot.owner.load(Acquire) == owner).then_some(slot)
}

pub(super) fn open_slots() -> impl Iterator<Item = &'static Slot> {
    SLOTS[..SLOTS_END.load(Relaxed)].iter().filter(|slot| slot.holders.load(Acquire) > 0)
}

/// What cannot end, because it waits in the allocator.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stalls {
    /// The threads that wait.
    pub threads: usize,
    /// The memory that their queries hold.
    pub bytes: isize,
}

/// The stalls of all accounts.
pub(crate) fn stalls() -> Stalls {
    let mut stalls = Stalls::default();
    for slot in open_slots().filter(|slot| slot.stalled.load(Relaxed) > 0) {
        stalls.threads += slot.stalled.load(Relaxed);
        stalls.bytes += slot.bytes.load(Relaxed);
    }
    stalls
}

/// The memory of one request. It is open until its last clone is dropped.
#[derive(Debug)]
pub(crate) struct Account(pub(super) Owner);

impl Account {
    /// The account that this thread works for.
    pub(crate) fn current() -> Self {
        Self::share(current())
    }

    /// Fails if it has exceeded a limit.
    pub(crate) fn check(&self) -> Result<()> {
        limits::check(self.0)
    }

    /// Whether one of its threads waits in the allocator.
    pub(crate) fn is_stalled(&self) -> bool {
        slot(self.0).is_some_and(|slot| slot.stalled.load(Relaxed) > 0)
    }

    fn share(owner: Owner) -> Self {
        if let Some(slot) = slot(owner) {
            slot.holders.fetch_add(1, Relaxed);
        }
        Self(owner)
    }
}

impl Default for Account {
    /// Opens an account. If all slots are taken, its memory counts only towards the total.
    fn default() -> Self {
        for (index, slot) in SLOTS.iter().enumerate().skip(1) {
            if slot.holders.compare_exchange(0, 1, Acquire, Relaxed).is_ok() {
                let previous = slot.owner.load(Relaxed).max(index as Owner);
                let owner = (previous + SLOTS_MAX as Owner) % OWNERS_MAX;
                slot.owner.store(owner, Release);
                slot.bytes.store(0, Release);
                slot.exceeded.store(0, Release);
                SLOTS_END.fetch_max(index + 1, Relaxed);
                return Self(owner);
            }
        }
        Self(NOBODY)
    }
}

impl Clone for Account {
    fn clone(&self) -> Self {
        Self::share(self.0)
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        if let Some(slot) = slot(self.0) {
            slot.holders.fetch_sub(1, Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(account: &Account) -> isize {
        slot(account.0).unwrap().bytes.load(Relaxed)
    }

    #[test]
    fn only_a_cancelled_query_may_overdraw_and_each_of_its_threads_only_once() {
        let account = Account::default();
        let owner = account.0;
        assert!(!overdraw(owner, 1));
        limits::give_up(slot(owner).unwrap());
        assert!(overdraw(owner, OVERDRAFT_BYTES) && !overdraw(owner, 1));
        assert!(std::thread::spawn(move || overdraw(owner, 1)).join().unwrap());
    }

    #[test]
    fn memory_returns_to_its_account_wherever_it_is_freed() {
        let (first, second) = (Account::default(), Account::default());
        let blocks = first.enter(|| [10, 100_000, 40 << 20].map(|size| vec![7_u8; size]));
        assert_eq!(bytes(&first), 10 + 100_000 + (40 << 20));
        second.enter(|| drop(blocks));
        assert_eq!((bytes(&first), bytes(&second)), (0, 0));
    }

    #[test]
    fn a_block_keeps_its_content_and_its_account_at_every_size() {
        let account = Account::default();
        let mut block = account.enter(|| vec![1_u8, 2, 3]);
        for size in [100, 1 << 20, 40 << 20, 90 << 20, 33 << 20, 5] {
            account.enter(|| {
                block.reserve_exact(size - block.len());
                block.shrink_to(size);
            });
            assert_eq!((&block[..], bytes(&account)), (&[1, 2, 3][..], size as isize));
        }
    }
}
