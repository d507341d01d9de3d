//! One shard's journal: a log of opaque entries in an area of the cache device.
//!
//! Recovery is all or nothing. Either every entry that was acknowledged as durable is replayed in
//! order, or the journal is reported as damaged and none of it is used. A partial replay would be
//! unsafe, because a lost entry may have invalidated an earlier one.
//!
//! Entries are written in *batches* to a ring of pages. Each batch holds the checksum of the
//! previous one. A *ledger* is the commit record, which names the first live batch and the last
//! durable one. A *checkpoint* frees space: the owner appends its whole live state again, and a
//! ledger then moves the start of the log. A journal that cannot be written is *voided*, so that
//! its stale entries are not replayed.
//!
//! The owner reads the log twice at startup, first to validate it and then to apply it, because a
//! single pass would need memory for all of it.
//!
//! `writer` defines the order of writes, and `replay` the rules of recovery. The formats are in
//! `disk::format`.

mod log;
mod offline;
mod pages;
mod queue;
mod replay;
mod reread;
mod state;
mod stream;
#[cfg(test)]
mod tests;
mod writer;

pub use crate::disk::format::ENTRY_BYTES_MAX;
pub use offline::OfflineJournals;
pub(crate) use reread::Reread;
pub use reread::Span;

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use crate::disk::format::AreaPlace;
use crate::io::file::File;
use crate::runtime::reactor::Reactor;
use crate::runtime::signal::Signal;
use pages::AreaPages;
use queue::Urgency;
use state::State;
use writer::Writer;

pub struct JournalConfig {
    pub reactor: Reactor,
    pub file: File,
    /// The journal's area, which nothing else may write.
    pub place: AreaPlace,
    /// Identifies the owner. Entries of a different owner are discarded.
    pub owner: [u8; 16],
}

/// What a journal held when it was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Replay {
    /// Every entry since the start of the last completed checkpoint was replayed, in append order.
    /// That includes all that were acknowledged as durable.
    Whole(Span),
    /// The journal is new, or has another format.
    Fresh,
    /// The journal had a different owner, whose entries are discarded.
    Another,
    /// A lost entry may have invalidated others, so none may be used. Every later open reports
    /// damage too, until something is made durable, so that an owner that crashes while handling
    /// the damage handles it again.
    Damaged(Damage),
}

/// Why a journal's entries cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// No ledger can be read.
    #[error("no copy of its ledger can be read")]
    NoLedger,
    /// A batch that was durable is missing.
    #[error("batch {number} is missing")]
    Gap { number: u64 },
    /// Some batches are newer than the latest ledger allows, so a later ledger was lost.
    #[error("its ledger is older than its batches")]
    Outdated,
    /// The journal was voided after a failure or damage, and nothing has been made durable since.
    #[error("it failed or was damaged in the previous run")]
    Void,
    /// The journal cannot be written now, so the previous run may also have failed to write or void
    /// it.
    #[error("it cannot be written")]
    Unwritable,
}

/// The journal is full or cannot be written, and persists nothing more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the journal cannot be written")]
pub struct JournalFailed;

/// A journal's current size, and its counters since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalUsage {
    /// Bytes from the first live batch to the last, including unused space between them.
    pub log_bytes: u64,
    /// The capacity of the log. The journal fails if it needs more.
    pub area_bytes: u64,
    /// Bytes of entries that wait to be written.
    pub queued_bytes: u64,
    pub entries: u64,
    /// Entries that [`Journal::append`] rejected.
    pub dropped_entries: u64,
    pub batches: u64,
    pub syncs: u64,
    /// Whether the journal has stopped persisting entries.
    pub has_failed: bool,
    /// The `errno` that caused the failure, if any.
    pub error: Option<i32>,
    pub checkpoints: u64,
    /// Whether the journal failed because the ring was full. This is set before the area is voided,
    /// and `has_failed` after.
    pub is_full: bool,
    /// Whether the failed journal has been voided on the device. Until then, a restart that can
    /// write the area would replay the stale entries.
    pub is_void: bool,
}

/// A handle to one shard's journal. Clones share the journal.
///
/// **Faults that it tolerates.** The process may crash or lose power at any time, losing any part
/// of the unsynced data. Any segments of the area may be corrupted, truncated, swapped or reverted,
/// as long as one copy of the latest ledger survives. The copies are in the area's first two and
/// last two pages.
///
/// **Faults that it cannot detect.** An area that is reverted as a whole, at once or by several
/// faults between two opens, looks like a valid older journal. The journal also cannot know what a
/// node did while it ran without it.
///
/// **Capacity.** The live state that a checkpoint appends must take at most a third of
/// [`JournalUsage::area_bytes`]. Otherwise the log may fill up before the checkpoint finishes.
///
/// The writer task ends with the reactor. Entries that were not flushed by then may be lost.
#[derive(Clone)]
pub struct Journal(Rc<Core>);

struct Core {
    area: AreaPages,
    owner: [u8; 16],
    state: RefCell<State>,
    /// Raised when the writer may have something to do.
    work: Signal,
    /// Raised when the writer has made progress or has failed.
    settled: Signal,
}

impl Journal {
    /// Replays the journal, passing each entry to `look`, and opens it for appends. The journal
    /// consists of the ranges `extents` of its device, in order. The caller must not rely on any
    /// entry unless the result is [`Replay::Whole`]. A journal that cannot be written is returned in
    /// the failed state.
    ///
    /// # Panics
    /// If the area is below the minimum size.
    pub async fn open(
        config: JournalConfig,
        extents: Vec<Range<u64>>,
        look: impl FnMut(&[u8]),
    ) -> (Journal, Replay) {
        let JournalConfig { reactor, file, place, owner } = config;
        let area = AreaPages::new(reactor.clone(), file, place, extents);
        let found = replay::read(&area, owner, look).await;
        let state = RefCell::new(State::new(area.shape, found.log));
        let (work, settled) = (Signal::default(), Signal::default());
        let core = Rc::new(Core { area, owner, state, work, settled });
        let mut writer = Writer::new(Rc::clone(&core), found.generation, found.sequence);
        let is_damaged = matches!(found.replay, Replay::Damaged(_));
        let replay = match writer.begin(is_damaged).await {
            Ok(()) => {
                reactor.spawn(writer.run());
                found.replay
            }
            Err(stop) => {
                reactor.spawn(writer.give_up(stop));
                core.settled.until(|| core.state.borrow().has_failed.then_some(())).await;
                Replay::Damaged(Damage::Unwritable)
            }
        };
        (Journal(core), replay)
    }

    /// Reads the replayed entries again, stopping at a batch that is no longer readable. Valid only
    /// until a checkpoint begins.
    pub fn reread(&self, span: Span) -> Reread<'_> {
        Reread::new(&self.0.area, self.0.owner, span)
    }

    /// Queues an entry without waiting for durability. Returns false if the queue is full, the
    /// journal has failed, or the entry is longer than [`ENTRY_BYTES_MAX`].
    pub fn append(&self, entry: &[u8]) -> bool {
        let mut state = self.0.state.borrow_mut();
        let had_work = state.has_work();
        let is_appended =
            entry.len() <= ENTRY_BYTES_MAX && state.push(entry, Urgency::Soon) == Some(Ok(()));
        state.usage.dropped_entries += u64::from(!is_appended);
        let is_work = !had_work || state.is_urgent();
        drop(state);
        if is_appended && is_work {
            self.0.work.raise();
        }
        is_appended
    }

    /// Whether [`Journal::append`] would accept an entry of this size now.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.0.state.borrow().room(bytes, Urgency::Soon) == Some(Ok(()))
    }

    /// Appends entries and waits until they are durable. Concurrent appends share a commit. After
    /// cancellation or an error, any prefix of the entries may be replayed.
    ///
    /// # Errors
    /// If the journal has failed.
    ///
    /// # Panics
    /// If an entry is longer than [`ENTRY_BYTES_MAX`].
    pub async fn append_durably(&self, entries: &[&[u8]]) -> Result<(), JournalFailed> {
        for entry in entries {
            self.with_room(|state| state.push(entry, Urgency::Durable)).await?;
        }
        let last = self.0.state.borrow().queue.last();
        self.settle(last).await
    }

    /// Whether a checkpoint is due, because more than half of the ring is live.
    pub fn wants_checkpoint(&self) -> bool {
        let state = self.0.state.borrow();
        state.checkpoint.is_none() && !state.has_failed && state.log.wants_checkpoint()
    }

    /// Begins a checkpoint. The entries that are appended from now until [`Checkpoint::finish`]
    /// must be enough to rebuild the whole state. A new checkpoint replaces an unfinished one, and
    /// dropping a checkpoint abandons it.
    pub fn begin_checkpoint(&self) -> Checkpoint {
        let ticket = self.0.state.borrow_mut().begin_checkpoint();
        Checkpoint { journal: self.clone(), ticket }
    }

    /// Waits until [`Journal::append`] would accept an entry of this size.
    ///
    /// # Errors
    /// If the journal has failed.
    pub async fn room(&self, bytes: usize) -> Result<(), JournalFailed> {
        self.with_room(|state| state.room(bytes, Urgency::Soon)).await
    }

    /// Waits until all appended entries are durable, or the journal has failed. Call it at a clean
    /// shutdown, so that later damage to any entry is detected.
    pub async fn flush(&self) {
        let last = self.0.state.borrow().queue.last();
        // A caller that is shutting down cannot act on a failure.
        let _ = self.settle(last).await;
    }

    /// Whether the journal has stopped persisting entries.
    pub fn has_failed(&self) -> bool {
        self.0.state.borrow().has_failed
    }

    pub fn usage(&self) -> JournalUsage {
        self.0.state.borrow().usage()
    }

    /// Wakes the writer, and waits until `look` finds room in the queue.
    async fn with_room(
        &self,
        mut look: impl FnMut(&mut State) -> Option<Result<(), JournalFailed>>,
    ) -> Result<(), JournalFailed> {
        let core = &self.0;
        if let Some(result) = look(&mut core.state.borrow_mut()) {
            return result;
        }
        let _waiting = Waiting::begin(core);
        core.work.raise();
        core.settled.until(|| look(&mut core.state.borrow_mut())).await
    }

    async fn settle(&self, last: u64) -> Result<(), JournalFailed> {
        let Core { state, work, settled, .. } = &*self.0;
        let wanted = state.borrow().wanted.max(last);
        state.borrow_mut().wanted = wanted;
        work.raise();
        settled.until(|| state.borrow().settled(last)).await
    }
}

/// A checkpoint in progress.
#[must_use = "a checkpoint that is not finished is forgotten"]
pub struct Checkpoint {
    journal: Journal,
    ticket: u64,
}

impl Checkpoint {
    /// Waits until the checkpoint's entries are durable and the log starts with them. The space of
    /// earlier entries is then reused.
    ///
    /// # Errors
    /// If the journal has failed.
    pub async fn finish(self) -> Result<(), JournalFailed> {
        let Core { state, work, settled, .. } = &*self.journal.0;
        state.borrow_mut().finish_checkpoint(self.ticket);
        work.raise();
        settled.until(|| state.borrow().checkpoint_settled(self.ticket)).await
    }
}

impl Drop for Checkpoint {
    fn drop(&mut self) {
        self.journal.0.state.borrow_mut().drop_checkpoint(self.ticket);
    }
}

/// Counts a task in `State::waiting` while it waits for room.
struct Waiting<'a>(&'a Core);

impl Waiting<'_> {
    fn begin(core: &Core) -> Waiting<'_> {
        core.state.borrow_mut().waiting += 1;
        Waiting(core)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.state.borrow_mut().waiting -= 1;
    }
}
