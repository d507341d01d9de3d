//! The single task that writes a journal. Batches are written in order. When a caller waits for
//! durability, the writer commits:
//!
//! 1. It syncs the batches.
//! 2. It writes and syncs both copies of a ledger that names them.
//! 3. It acknowledges the entries.
//!
//! Every write is read back, ledgers after their sync. If a batch and its ledger were both
//! misdirected, recovery would otherwise trust the previous ledger.
//!
//! Any failure is permanent. The writer then writes a void ledger, so that the next startup does
//! not replay entries that have become stale.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use super::Core;
use crate::disk::format::{BatchHeader, Generation, Ledger, PAGE_BYTES};

/// How long entries that no caller awaits may wait for others to share their page.
const LINGER: Duration = Duration::from_millis(100);
/// The delay before retrying a void ledger that could not be written.
const VOID_RETRY: Duration = Duration::from_secs(5);
/// Limit on consecutive attempts to write a void ledger.
const VOID_LEDGERS_MAX: usize = 8;
/// Two consecutive ledgers overwrite all ledger pages.
const LEDGERS_TO_REPLACE_ALL: usize = 2;

/// The writer for one generation of a journal.
pub(super) struct Writer {
    core: Rc<Core>,
    generation: Generation,
    /// The sequence number of the next ledger.
    sequence: u64,
}

pub(super) enum Stop {
    /// A write, sync or read-back failed.
    Unwritable(io::Error),
    /// The next batch would overwrite a live one.
    Full,
}

impl From<io::Error> for Stop {
    fn from(cause: io::Error) -> Stop {
        Stop::Unwritable(cause)
    }
}

impl Writer {
    pub(super) fn new(core: Rc<Core>, generation: Generation, sequence: u64) -> Writer {
        Writer { core, generation, sequence }
    }

    /// Starts a generation: makes the replayed batches durable, and prevents earlier generations
    /// from continuing the chain. All ledger pages are rewritten, so that no unreadable one
    /// remains. After damage the ledgers are void, because the owner may crash before it has
    /// handled the damage.
    pub(super) async fn begin(&mut self, is_damaged: bool) -> Result<(), Stop> {
        // After a process crash, the replayed batches may still be only in a volatile cache.
        self.sync().await?;
        for _ in 0..LEDGERS_TO_REPLACE_ALL {
            let ledger = self.next_ledger(is_damaged);
            self.write_ledger(&ledger).await?;
        }
        Ok(())
    }

    /// Writes until the first failure.
    pub(super) async fn run(mut self) {
        loop {
            self.wait_for_work().await;
            if let Err(stop) = self.round().await {
                return self.give_up(stop).await;
            }
        }
    }

    /// Marks the journal as failed and voids the area, retrying until that succeeds.
    pub(super) async fn give_up(mut self, stop: Stop) {
        self.core.state.borrow_mut().usage.is_full = matches!(stop, Stop::Full);
        let mut is_void = self.write_void().await;
        let note = |is_void| {
            let mut state = self.core.state.borrow_mut();
            state.usage.is_void = is_void;
            if let Stop::Unwritable(cause) = &stop {
                state.usage.error = cause.raw_os_error();
            }
            state.fail();
        };
        note(is_void);
        self.core.settled.raise();
        while !is_void {
            self.core.area.reactor.sleep(VOID_RETRY).await;
            is_void = self.write_void().await;
        }
        self.core.state.borrow_mut().usage.is_void = true;
    }

    async fn wait_for_work(&self) {
        let Core { area, state, work, .. } = &*self.core;
        work.until(|| state.borrow().has_work().then_some(())).await;
        let urgent = work.until(|| state.borrow().is_urgent().then_some(()));
        // Write now, whether the wait timed out or not.
        let _ = area.reactor.timeout(LINGER, urgent).await;
    }

    /// Writes the queued batches, and commits if a caller waits for that.
    async fn round(&mut self) -> Result<(), Stop> {
        let last = self.core.state.borrow().queue.last();
        while self.write_next(last).await? {}
        if self.core.state.borrow().wants_commit() {
            self.commit().await?;
        }
        Ok(())
    }

    /// Writes the next batch, unless its number is above `last`. Returns whether it wrote one.
    async fn write_next(&self, last: u64) -> Result<bool, Stop> {
        let (number, page, pages, bytes, checksum) = {
            let mut state = self.core.state.borrow_mut();
            if state.log.last >= last {
                return Ok(false);
            }
            let Some((number, entries)) = state.queue.pop() else { return Ok(false) };
            let header = self.header(number, state.log.head, state.log.last_checksum);
            let (bytes, checksum) = header.encode(&entries);
            let pages = (bytes.len() / PAGE_BYTES) as u32;
            if !state.log.has_room(pages) {
                return Err(Stop::Full);
            }
            (number, header.page, pages, bytes, checksum)
        };
        // Wake the tasks that wait for room in the queue.
        self.core.settled.raise();
        self.core.area.write(page, &bytes).await?;
        self.core.area.verify(page, &bytes).await?;
        self.core.state.borrow_mut().note_written(number, pages, checksum);
        Ok(true)
    }

    fn header(&self, number: u64, page: u32, previous: u32) -> BatchHeader {
        let place = self.core.area.place;
        BatchHeader {
            device: place.device,
            area: place.number,
            owner: self.core.owner,
            page,
            number,
            generation: self.generation,
            previous,
        }
    }

    async fn commit(&mut self) -> Result<(), Stop> {
        let is_synced_first =
            !crate::mutation::journal_has(crate::mutation::JournalMutation::LedgerBeforeSync);
        if is_synced_first {
            self.sync().await?;
        }
        // The ledger names all written batches, which are now durable.
        let ledger = self.next_ledger(false);
        self.write_ledger(&ledger).await?;
        let first = (ledger.first, ledger.first_page);
        self.core.state.borrow_mut().note_durable(first, ledger.durable);
        self.core.settled.raise();
        Ok(())
    }

    /// Writes, syncs and verifies both copies of a ledger.
    async fn write_ledger(&self, ledger: &Ledger) -> Result<(), Stop> {
        let Core { area, .. } = &*self.core;
        for page in area.shape.ledger_pages(ledger.sequence) {
            area.write(page, &ledger.encode(page)).await?;
        }
        self.sync().await?;
        for page in area.shape.ledger_pages(ledger.sequence) {
            area.verify(page, &ledger.encode(page)).await?;
        }
        Ok(())
    }

    /// Overwrites all ledger pages with void ledgers. Returns whether one is durable, which is
    /// enough because it is the latest.
    async fn write_void(&mut self) -> bool {
        let mut is_durable = false;
        for count in 0..VOID_LEDGERS_MAX {
            if is_durable && count >= LEDGERS_TO_REPLACE_ALL {
                break;
            }
            let ledger = self.next_ledger(true);
            let pages = self.core.area.shape.ledger_pages(ledger.sequence);
            for page in pages {
                // The other copy may still succeed.
                let _ = self.core.area.write(page, &ledger.encode(page)).await;
            }
            let is_synced = self.sync().await.is_ok();
            for page in pages {
                let is_there = self.core.area.verify(page, &ledger.encode(page)).await.is_ok();
                is_durable |= is_synced && is_there;
            }
        }
        is_durable
    }

    fn next_ledger(&mut self, is_void: bool) -> Ledger {
        let state = self.core.state.borrow();
        let place = self.core.area.place;
        let (first, first_page) = state.next_first();
        self.sequence += 1;
        Ledger {
            device: place.device,
            area: place.number,
            owner: self.core.owner,
            generation: self.generation,
            sequence: self.sequence - 1,
            first,
            first_page,
            durable: state.log.last,
            durable_checksum: state.log.last_checksum,
            is_void,
        }
    }

    async fn sync(&self) -> Result<(), Stop> {
        self.core.area.sync().await?;
        self.core.state.borrow_mut().usage.syncs += 1;
        Ok(())
    }
}
