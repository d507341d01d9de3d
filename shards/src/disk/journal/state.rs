//! The state that a journal's appenders and its writer share: which batches are queued, written,
//! durable and awaited. Nothing here waits or does I/O. `journal` does the waiting, and `writer`
//! the I/O.

use super::log::Log;
use super::queue::{Queue, Urgency};
use super::{JournalFailed, JournalUsage};
use crate::disk::format::{BATCH_PAGES_MAX, ENTRY_BYTES_MAX, Entries, LogShape, PAGE_BYTES};

/// Limit on queued entries. In a small area it is a quarter of the ring, so that the queue still
/// fits when a checkpoint is due.
const QUEUE_BYTES_MAX: usize = 8 * BATCH_PAGES_MAX * PAGE_BYTES;
const QUEUE_SHARE: usize = 4;

pub(super) struct State {
    pub(super) queue: Queue,
    pub(super) log: Log,
    /// Number of the last batch that is known to be durable.
    pub(super) durable: u64,
    /// Number of the last batch whose durability a caller awaits.
    pub(super) wanted: u64,
    pub(super) checkpoint: Option<PendingCheckpoint>,
    /// The ticket of the last checkpoint that began.
    begun: u64,
    /// The ticket of the last checkpoint that finished.
    finished: u64,
    /// Number of tasks that wait for room in the queue.
    pub(super) waiting: usize,
    pub(super) has_failed: bool,
    pub(super) usage: JournalUsage,
}

#[derive(Clone, Copy)]
pub(super) struct PendingCheckpoint {
    /// Identifies the checkpoint. Starts at 1.
    pub(super) ticket: u64,
    /// Number of its first batch.
    pub(super) first: u64,
    /// The page of batch `first`, once it is written.
    page: Option<u32>,
    /// Number of its last batch, once all its entries were appended.
    last: Option<u64>,
}

impl State {
    pub(super) fn new(shape: LogShape, log: Log) -> State {
        let ring_bytes = shape.ring_pages() as usize * PAGE_BYTES;
        let share = (ring_bytes / QUEUE_SHARE).max(Entries::bytes_of(ENTRY_BYTES_MAX));
        let bytes_max = QUEUE_BYTES_MAX.min(share);
        State {
            queue: Queue::new(log.last + 1, bytes_max, shape.batch_pages_max()),
            durable: log.last,
            wanted: log.last,
            log,
            checkpoint: None,
            begun: 0,
            finished: 0,
            waiting: 0,
            has_failed: false,
            usage: JournalUsage { area_bytes: ring_bytes as u64, ..JournalUsage::default() },
        }
    }

    /// Appends an entry. Returns `None` if the caller must wait for room.
    pub(super) fn push(
        &mut self,
        entry: &[u8],
        urgency: Urgency,
    ) -> Option<Result<(), JournalFailed>> {
        let result = self.room(entry.len(), urgency)?;
        if result.is_ok() {
            self.queue.push(entry);
            self.usage.entries += 1;
        }
        Some(result)
    }

    /// Checks for room. Returns `None` if the caller must wait.
    pub(super) fn room(&self, bytes: usize, urgency: Urgency) -> Option<Result<(), JournalFailed>> {
        if self.has_failed {
            return Some(Err(JournalFailed));
        }
        self.queue.has_room(bytes, urgency).then_some(Ok(()))
    }

    /// Checks that a batch and all earlier ones are durable. Returns `None` if the caller must
    /// wait.
    pub(super) fn settled(&self, number: u64) -> Option<Result<(), JournalFailed>> {
        if self.durable >= number {
            return Some(Ok(()));
        }
        self.has_failed.then_some(Err(JournalFailed))
    }

    /// Whether there is anything to write.
    pub(super) fn has_work(&self) -> bool {
        !self.queue.is_empty() || self.is_urgent()
    }

    /// Whether the writer should start without waiting for more entries.
    pub(super) fn is_urgent(&self) -> bool {
        self.queue.has_whole_batch() || self.waiting > 0 || self.wants_commit()
    }

    /// Whether what was written must be made durable.
    pub(super) fn wants_commit(&self) -> bool {
        self.wanted > self.durable || self.checkpoint.is_some_and(|it| it.last.is_some())
    }

    /// The number and page of the first batch that will be live once everything written is durable.
    pub(super) fn next_first(&self) -> (u64, u32) {
        match self.checkpoint.filter(|it| it.last.is_some_and(|last| last <= self.log.last)) {
            Some(it) => (it.first, it.page.unwrap_or(self.log.head)),
            None => (self.log.first, self.log.first_page),
        }
    }

    /// Records a batch that was written at the log's head.
    pub(super) fn note_written(&mut self, number: u64, pages: u32, checksum: u32) {
        if let Some(checkpoint) = &mut self.checkpoint
            && checkpoint.first == number
        {
            checkpoint.page = Some(self.log.head);
        }
        self.log.push(pages, checksum);
        self.usage.batches += 1;
    }

    /// Records that the ledger with `first` and `durable` is durable.
    pub(super) fn note_durable(&mut self, (first, page): (u64, u32), durable: u64) {
        self.durable = durable;
        if let Some(checkpoint) = self.checkpoint
            && checkpoint.first == first
            && checkpoint.last.is_some_and(|last| last <= durable)
        {
            self.log.begin_at(first, page);
            self.finished = checkpoint.ticket;
            self.usage.checkpoints += 1;
            self.checkpoint = None;
        }
    }

    /// Begins a checkpoint, replacing an unfinished one. Returns its ticket.
    pub(super) fn begin_checkpoint(&mut self) -> u64 {
        self.begun += 1;
        let first = self.queue.seal();
        let ticket = self.begun;
        self.checkpoint = Some(PendingCheckpoint { ticket, first, page: None, last: None });
        if crate::mutation::journal_has(crate::mutation::JournalMutation::ReusedBeforeLedger) {
            self.log.used = 0;
        }
        ticket
    }

    /// Records that all entries of a checkpoint have been appended.
    pub(super) fn finish_checkpoint(&mut self, ticket: u64) {
        let last = self.queue.last();
        if let Some(checkpoint) = self.checkpoint.as_mut().filter(|it| it.ticket == ticket) {
            checkpoint.last = Some(last);
        }
    }

    /// Abandons a checkpoint, unless all its entries have been appended.
    pub(super) fn drop_checkpoint(&mut self, ticket: u64) {
        self.checkpoint = self.checkpoint.filter(|it| it.ticket != ticket || it.last.is_some());
    }

    /// Checks that a checkpoint, or one that replaced it, has finished. Returns `None` if the
    /// caller must wait.
    pub(super) fn checkpoint_settled(&self, ticket: u64) -> Option<Result<(), JournalFailed>> {
        if self.finished >= ticket {
            return Some(Ok(()));
        }
        self.has_failed.then_some(Err(JournalFailed))
    }

    pub(super) fn fail(&mut self) {
        self.has_failed = true;
        self.queue.clear();
    }

    pub(super) fn usage(&self) -> JournalUsage {
        JournalUsage {
            log_bytes: u64::from(self.log.used) * PAGE_BYTES as u64,
            queued_bytes: self.queue.bytes() as u64,
            has_failed: self.has_failed,
            ..self.usage
        }
    }
}
