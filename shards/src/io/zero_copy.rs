//! Decides which sends of a connection use zero copy (`SEND_ZC`).
//!
//! A zero-copy send completes when the socket has queued it, like any other. But the kernel keeps
//! reading its memory until the peer has acknowledged the bytes, and only then *releases* it. The
//! ring holds the send's parts, including their leases, until that release. Nothing waits for a
//! release: a connection with too many unreleased bytes uses copying sends instead.
//!
//! With each release, the kernel reports whether it had to copy after all, as it does for a local
//! peer or a network card without scatter-gather. A connection therefore tries one send, and
//! continues only if that send was not copied.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use crate::io::paths::{IoPath, IoPaths, PathState};

/// Below this, pinning the pages and the second completion cost more than a copy.
pub(crate) const BYTES_MIN: usize = 32 << 10;
/// Unreleased bytes of one connection: one batch of leases, and a quarter of what its socket would hold as a copy.
const HELD_BYTES_MAX: usize = 1 << 20;
/// Unsent bytes that a zero-copy socket may queue beyond those in flight, so that a stream stays
/// below [`HELD_BYTES_MAX`].
pub(crate) const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// Whether the kernel copies this connection's zero-copy sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Unknown,
    NotCopied,
    Copied,
}

/// A shard's limit on unreleased bytes. They count towards the user's locked memory, even after the
/// process has exited.
pub(crate) struct LockedBudget {
    left_bytes: Cell<usize>,
    paths: Arc<IoPaths>,
}

impl LockedBudget {
    pub(crate) fn new(bytes: u64, paths: Arc<IoPaths>) -> Rc<LockedBudget> {
        let left_bytes = Cell::new(usize::try_from(bytes).unwrap_or(usize::MAX));
        Rc::new(LockedBudget { left_bytes, paths })
    }

    pub(crate) fn unlimited() -> Rc<LockedBudget> {
        LockedBudget::new(u64::MAX, Arc::default())
    }
}

/// The state of one connection.
pub(crate) struct ZeroCopySends {
    budget: Rc<LockedBudget>,
    verdict: Cell<Verdict>,
    held_bytes: Cell<usize>,
}

/// Counts a send against the limits of its connection and shard until it is dropped.
pub(crate) struct Hold {
    sends: Rc<ZeroCopySends>,
    bytes: usize,
}

impl ZeroCopySends {
    pub(crate) fn new(verdict: Verdict, budget: Rc<LockedBudget>) -> Rc<ZeroCopySends> {
        Rc::new(ZeroCopySends { budget, verdict: verdict.into(), held_bytes: Cell::new(0) })
    }

    pub(crate) fn verdict(&self) -> Verdict {
        self.verdict.get()
    }

    /// Reserves budget for a zero-copy send. Returns `None` if the send must be copied.
    pub(crate) fn hold(self: &Rc<Self>, bytes: usize) -> Option<Hold> {
        let held_bytes = self.held_bytes.get();
        let may_hold = match self.verdict.get() {
            Verdict::Unknown => held_bytes == 0,
            Verdict::NotCopied => true,
            Verdict::Copied => false,
        };
        if !may_hold || held_bytes + bytes > HELD_BYTES_MAX {
            return None;
        }
        let Some(left_bytes) = self.budget.left_bytes.get().checked_sub(bytes) else {
            self.budget.paths.set_state(IoPath::SendZc, PathState::LockedMemory);
            return None;
        };
        self.budget.left_bytes.set(left_bytes);
        self.held_bytes.set(held_bytes + bytes);
        Some(Hold { sends: Rc::clone(self), bytes })
    }
}

impl Hold {
    /// Records whether the kernel copied the send. Releases arrive in any order, so a single copy
    /// disables zero copy for the connection permanently.
    pub(crate) fn report(&self, was_copied: bool) {
        let is_copying = was_copied || self.sends.verdict() == Verdict::Copied;
        self.sends.verdict.set(if is_copying { Verdict::Copied } else { Verdict::NotCopied });
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.sends.held_bytes.update(|held| held - self.bytes);
        self.sends.budget.left_bytes.update(|left| left + self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEND_BYTES: usize = HELD_BYTES_MAX / 4;

    #[test]
    fn the_connections_of_a_shard_share_its_locked_memory() {
        let budget = LockedBudget::new(SEND_BYTES as u64, Arc::default());
        let [one, other] =
            [(); 2].map(|()| ZeroCopySends::new(Verdict::Unknown, Rc::clone(&budget)));
        let held = one.hold(SEND_BYTES);
        assert!(held.is_some() && other.hold(SEND_BYTES).is_none());
        assert_eq!(budget.paths.state(IoPath::SendZc), PathState::LockedMemory);
        drop(held);
        assert!(other.hold(SEND_BYTES).is_some());
    }

    #[test]
    fn a_connection_tries_one_send_and_then_holds_up_to_its_limit_until_one_is_copied() {
        let sends = ZeroCopySends::new(Verdict::Unknown, LockedBudget::unlimited());
        let first = sends.hold(SEND_BYTES).unwrap();
        assert!(sends.hold(SEND_BYTES).is_none());
        first.report(false);
        drop(first);
        let held: Vec<Hold> = std::iter::from_fn(|| sends.hold(SEND_BYTES)).collect();
        assert_eq!(held.len(), 4);
        held[2].report(true);
        held[1].report(false);
        drop(held);
        assert!(sends.hold(SEND_BYTES).is_none());
    }
}
