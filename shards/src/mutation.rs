//! Bugs that are injected on purpose, to show that the tests and the simulator detect them: leases that are returned
//! too early, and violated invariants of a device's store or journal. An injected bug affects only the calling thread.
//! See `nilas_cache::mutation` for the other mutations and for how one is selected.

use std::cell::Cell;

/// Whether bugs can be injected: in debug builds, and with the `mutations` feature. Otherwise every check is a constant
/// `false`. Tests and the simulator thus share one build.
pub const ENABLED: bool = cfg!(any(debug_assertions, feature = "mutations"));

thread_local! {
    // A simulated world lives on one thread, so runs on several threads do not disturb each other.
    static FREES_AT_SUBMIT: Cell<bool> = const { Cell::new(false) };
    static FREES_BEFORE_RELEASE: Cell<bool> = const { Cell::new(false) };
    static OF_DISK: Cell<Option<DiskMutation>> = const { Cell::new(None) };
    static COLLIDES: Cell<bool> = const { Cell::new(false) };
    static RESHARD: Cell<Option<ReshardMutation>> = const { Cell::new(None) };
    static JOURNAL: Cell<Option<JournalMutation>> = const { Cell::new(None) };
}

/// A bug in the store on a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskMutation {
    /// Page checksums are not verified.
    ChecksumUnread,
    /// Checksums cover only the data, not its location or its owner.
    ChecksumUnbound,
    /// A segment summary is trusted without verifying its checksum.
    SummaryUnchecked,
    /// A segment is reused while a read of it is in flight.
    SegmentReusedEarly,
}

impl DiskMutation {
    pub const ALL: [DiskMutation; 4] = [
        DiskMutation::ChecksumUnread,
        DiskMutation::ChecksumUnbound,
        DiskMutation::SummaryUnchecked,
        DiskMutation::SegmentReusedEarly,
    ];

    /// Injects the bug into this thread's stores. `None` removes it.
    pub fn plant(mutation: Option<DiskMutation>) {
        OF_DISK.set(mutation);
    }

    pub(crate) fn is_planted(self) -> bool {
        ENABLED && OF_DISK.get() == Some(self)
    }
}

/// Simulates a hash collision on the device for half of all blocks. This is not a bug, but a case too rare to occur by
/// chance.
pub fn collide(planted: bool) {
    COLLIDES.set(planted);
}

pub(crate) fn collides(block: crate::store::BlockId) -> bool {
    ENABLED && COLLIDES.get() && !block.version[0].is_multiple_of(2)
}

/// Makes simulated sends return their leases at submission, and read the leased memory afterwards.
pub fn free_leases_at_submit(planted: bool) {
    FREES_AT_SUBMIT.set(planted);
}

pub(crate) fn frees_leases_at_submit() -> bool {
    ENABLED && FREES_AT_SUBMIT.get()
}

/// Makes a zero-copy send return its leases when it completes, although the kernel has not released their memory.
pub fn free_leases_before_release(planted: bool) {
    FREES_BEFORE_RELEASE.set(planted);
}

pub(crate) fn frees_leases_before_release() -> bool {
    ENABLED && FREES_BEFORE_RELEASE.get()
}

/// A bug in the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalMutation {
    /// A ledger is written before the batches that it lists are synced.
    LedgerBeforeSync,
    /// Replay stops silently at a missing batch, although the ledger lists it as durable.
    GapsIgnored,
    /// Space that holds live batches is reused before the ledger of a checkpoint is durable.
    ReusedBeforeLedger,
    /// Replay ignores the order of entries, so the first entry for a key wins instead of the last.
    SequenceIgnored,
}

impl JournalMutation {
    pub const ALL: [JournalMutation; 4] = [
        JournalMutation::LedgerBeforeSync,
        JournalMutation::GapsIgnored,
        JournalMutation::ReusedBeforeLedger,
        JournalMutation::SequenceIgnored,
    ];
}

/// Injects the bug into this thread's journals. `None` removes it.
pub fn plant_in_journal(mutation: Option<JournalMutation>) {
    JOURNAL.set(mutation);
}

pub(crate) fn journal_has(mutation: JournalMutation) -> bool {
    ENABLED && JOURNAL.get() == Some(mutation)
}

/// A bug in redistributing the journals when the number of shards changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReshardMutation {
    /// Writes do not invalidate earlier mappings.
    WritesIgnored,
    /// Purges are left out.
    PurgesIgnored,
}

impl ReshardMutation {
    /// Every mutation, with its command-line name.
    pub const ALL: &[(ReshardMutation, &str)] = &[
        (ReshardMutation::WritesIgnored, "reshard-ignores-writes"),
        (ReshardMutation::PurgesIgnored, "reshard-ignores-purges"),
    ];

    /// Injects the bug on this thread. `None` removes it.
    pub fn plant(mutation: Option<ReshardMutation>) {
        RESHARD.set(mutation);
    }

    /// Whether the bug is injected on this thread.
    pub fn is_planted(self) -> bool {
        ENABLED && RESHARD.get() == Some(self)
    }
}
