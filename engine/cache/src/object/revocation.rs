//! How a home withdraws the replicas of its mappings without a message. Each replica holds [`Stamp`]s of counters that
//! only the home increments, and is void once one has moved. The home increments before it replies to a write, so every
//! request that follows the write's response sees the increment. Readers never store, so the cache line stays shared.

use std::cell::{Ref, RefCell, RefMut};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Alone in its cache line, which therefore seldom changes.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Counter {
    revocations: AtomicU64,
}

/// Issues stamps and revokes them, at the latest when it is dropped.
#[derive(Debug, Default)]
pub(crate) struct Revoker(Arc<Counter>);

impl Revoker {
    /// Its allocation, with the reference counts and the padding for alignment.
    pub(crate) const BYTES: u64 = 3 * size_of::<Counter>() as u64;

    pub(crate) fn stamp(&self) -> Stamp {
        Stamp { counter: Arc::clone(&self.0), issued: self.0.revocations.load(Ordering::Relaxed) }
    }

    /// Voids all stamps issued so far.
    pub(crate) fn revoke(&self) {
        // There is one writer, so this needs no locked instruction.
        self.0.revocations.store(self.0.revocations.load(Ordering::Relaxed) + 1, Ordering::Release);
    }

    /// Whether any shard still holds one of its stamps.
    pub(crate) fn has_stamps(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

impl Drop for Revoker {
    fn drop(&mut self) {
        self.revoke();
    }
}

/// Shows on any shard that its [`Revoker`] has revoked nothing since it was issued.
#[derive(Debug)]
pub(crate) struct Stamp {
    counter: Arc<Counter>,
    issued: u64,
}

impl Stamp {
    pub(crate) fn is_current(&self) -> bool {
        self.counter.revocations.load(Ordering::Acquire) == self.issued
    }
}

/// A `RefCell` for state that decides whether a home's mappings may be served. Borrowing it mutably revokes all
/// replicas of them, so code that changes such state cannot forget to.
#[derive(Debug)]
pub struct Watched<T> {
    value: RefCell<T>,
    revoker: Rc<Revoker>,
}

impl<T> Watched<T> {
    pub(crate) fn new(value: T, revoker: &Rc<Revoker>) -> Watched<T> {
        Watched { value: RefCell::new(value), revoker: Rc::clone(revoker) }
    }

    /// Borrows the value.
    pub fn borrow(&self) -> Ref<'_, T> {
        self.value.borrow()
    }

    /// Borrows the value mutably, and revokes the replicas of all mappings of this shard.
    pub fn borrow_mut(&self) -> RefMut<'_, T> {
        self.revoker.revoke();
        self.value.borrow_mut()
    }

    /// For a change that concerns only one key, whose mapping the caller drops in the same turn. Other keys keep their
    /// replicas.
    pub(crate) fn borrow_mut_for_dropped_key(&self) -> RefMut<'_, T> {
        self.value.borrow_mut()
    }
}
