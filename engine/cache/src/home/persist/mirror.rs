//! A shard's journal, with one copy on each device. It is mirrored and not partitioned, because a lost purge would make
//! every device unusable.
//!
//! Every entry goes to all copies, and is durable once it is on all. A copy that fails or lags is dropped until the
//! next start, and the others begin a new term without it; see `term`. A device that has always been alone has no
//! terms.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use nilas_shards::Reactor;
use nilas_shards::journal::{Checkpoint, Journal, JournalFailed, JournalUsage};

use super::entry::Entry;
use super::term::Term;

/// How long a copy may lag behind the fastest. A write waits for this and for the new term within its own 10 s.
const LAG_MAX: Duration = Duration::from_secs(4);

/// The copies of one shard's journal, in the order of the devices; clones are the same one.
#[derive(Clone)]
pub struct Mirror(Rc<Copies>);

struct Copies {
    reactor: Reactor,
    all: Vec<JournalCopy>,
    term: RefCell<Option<Term>>,
    is_term_durable: Cell<bool>,
}

struct JournalCopy {
    journal: Journal,
    /// The device's ID in terms.
    device: u64,
    is_dropped: Cell<bool>,
}

impl Mirror {
    pub(super) fn new(reactor: &Reactor, journals: Vec<(u64, Journal)>) -> Mirror {
        let copy =
            |(device, journal)| JournalCopy { journal, device, is_dropped: Cell::new(false) };
        Mirror(Rc::new(Copies {
            reactor: reactor.clone(),
            all: journals.into_iter().map(copy).collect(),
            term: RefCell::default(),
            is_term_durable: Cell::new(true),
        }))
    }

    /// Begins the first term of this run. `state` is the purges and holds. A copy that is not current is reset, and has
    /// no mappings until the next checkpoint.
    pub(super) async fn begin(
        &self,
        earlier: &[Term],
        is_current: &[bool],
        state: Vec<Vec<u8>>,
    ) -> Result<(), JournalFailed> {
        self.begin_term(earlier);
        let reset = Entry::Reset.encode().into_iter();
        let entries: Vec<_> = reset.chain(state).chain(self.term_entry()).collect();
        let entries: Vec<&[u8]> = entries.iter().map(Vec::as_slice).collect();
        // Current copies go first. Otherwise one could outlive a crash without a term, run alone, and still be taken for
        // an ancestor of the others.
        for (turn, entries) in [(true, &entries[1..]), (false, &entries[..])] {
            let write = async |number: usize, journal: &Journal| match is_current[number] == turn {
                true => journal.append_durably(entries).await,
                false => Ok(()),
            };
            self.on_each(write).await?;
        }
        let has_dropped = self.0.all.iter().any(|copy| copy.is_dropped.get());
        self.0.is_term_durable.set(!has_dropped);
        self.settle_term().await
    }

    /// One device's copy.
    pub(super) fn copy(&self, device: usize) -> &Journal {
        &self.0.all[device].journal
    }

    /// The entry that records the current term.
    pub(super) fn term_entry(&self) -> Option<Vec<u8>> {
        Entry::Term(self.0.term.borrow().clone()?).encode()
    }

    /// As [`Journal::append`], to all copies or to none.
    pub fn append(&self, entry: &[u8]) -> bool {
        let working = || self.kept().filter(|journal| !journal.has_failed());
        let refusing = match self.has_failed() {
            true => self.kept().next(),
            false => working().find(|journal| !journal.has_room(entry.len())),
        };
        match refusing {
            // It counts the entry as dropped.
            Some(journal) => journal.append(entry),
            None => working().all(|journal| journal.append(entry)),
        }
    }

    /// As [`Journal::append_durably`].
    ///
    /// # Errors
    /// If no copy can be written.
    pub(crate) async fn append_durably(&self, entries: &[&[u8]]) -> Result<(), JournalFailed> {
        self.on_each(async |_, journal| journal.append_durably(entries).await).await?;
        self.settle_term().await
    }

    /// As [`Journal::room`].
    ///
    /// # Errors
    /// If no copy can be written.
    pub async fn room(&self, bytes: usize) -> Result<(), JournalFailed> {
        self.on_each(async |_, journal| journal.room(bytes).await).await
    }

    /// As [`Journal::flush`].
    pub async fn flush(&self) {
        // Unlike a flush, an empty append tells a failed copy from one that has finished.
        let _ = self.append_durably(&[]).await;
    }

    /// Drops the copies that have failed since the last durable entry.
    pub(super) async fn drop_failed(&self) {
        if self.kept().any(Journal::has_failed) {
            self.flush().await;
        }
    }

    pub(super) fn wants_checkpoint(&self) -> bool {
        self.kept().any(Journal::wants_checkpoint)
    }

    /// Begins a checkpoint on every copy.
    pub(super) fn begin_checkpoint(&self) -> Vec<Cell<Option<Checkpoint>>> {
        self.0.all.iter().map(|copy| Cell::new(Some(copy.journal.begin_checkpoint()))).collect()
    }

    /// Afterwards no copy that a later start could trust holds anything older.
    pub(super) async fn finish_checkpoint(
        &self,
        checkpoints: Vec<Cell<Option<Checkpoint>>>,
    ) -> Result<(), JournalFailed> {
        let finish = async |number: usize, _: &Journal| {
            checkpoints[number].take().expect("each copy is visited once").finish().await
        };
        self.on_each(finish).await?;
        self.settle_term().await
    }

    /// Whether no copy can be written.
    pub fn has_failed(&self) -> bool {
        self.kept().all(Journal::has_failed)
    }

    /// Whether every copy is marked as not to be trusted.
    pub(super) fn is_void(&self) -> bool {
        self.usages().all(|usage| usage.is_void)
    }

    /// The size of the smallest copy.
    pub(super) fn area_bytes(&self) -> u64 {
        self.kept().map(|journal| journal.usage().area_bytes).min().unwrap_or(0)
    }

    /// The usage of each copy; a dropped one has failed.
    pub fn usages(&self) -> impl Iterator<Item = JournalUsage> {
        self.0.all.iter().map(|copy| {
            let usage = copy.journal.usage();
            JournalUsage { has_failed: usage.has_failed || copy.is_dropped.get(), ..usage }
        })
    }

    /// The copies that were not dropped: at least one.
    fn kept(&self) -> impl Iterator<Item = &Journal> {
        self.0.all.iter().filter(|copy| !copy.is_dropped.get()).map(|copy| &copy.journal)
    }

    fn begin_term(&self, earlier: &[Term]) {
        let kept = self.0.all.iter().filter(|copy| !copy.is_dropped.get());
        let members = kept.map(|copy| copy.device).collect();
        let wall_ms = self.0.reactor.clock().wall().0;
        self.0.term.replace(Some(Term::after(earlier.iter(), members, wall_ms)));
        self.0.is_term_durable.set(false);
    }

    /// Waits until the current term is durable, so that the dropped copies are known to be stale.
    async fn settle_term(&self) -> Result<(), JournalFailed> {
        while !self.0.is_term_durable.get()
            && let Some(entry) = self.term_entry()
        {
            self.on_each(async |_, journal| journal.append_durably(&[&entry]).await).await?;
            if self.term_entry().is_some_and(|current| current == entry) {
                self.0.is_term_durable.set(true);
            }
        }
        Ok(())
    }

    /// Runs an operation on all copies at once. If it succeeds on one, those on which it fails or lags are dropped.
    async fn on_each(
        &self,
        operation: impl AsyncFn(usize, &Journal) -> Result<(), JournalFailed>,
    ) -> Result<(), JournalFailed> {
        let Copies { all, reactor, .. } = &*self.0;
        let is_kept = |number: usize| !all[number].is_dropped.get();
        let works = |number: usize| is_kept(number) && !all[number].journal.has_failed();
        let start = |number: usize| (number, Box::pin(operation(number, &all[number].journal)));
        let mut running: Vec<_> = (0..all.len()).map(start).collect();
        let (mut done, mut lag) = (Vec::new(), None);
        poll_fn(|context| {
            running.retain_mut(|(number, future)| {
                let polled = is_kept(*number).then(|| future.as_mut().poll(context));
                done.extend((polled == Some(Poll::Ready(Ok(())))).then_some(*number));
                polled == Some(Poll::Pending)
            });
            if running.is_empty() {
                Poll::Ready(())
            } else if done.iter().copied().any(works) {
                lag.get_or_insert_with(|| Box::pin(reactor.sleep(LAG_MAX))).as_mut().poll(context)
            } else {
                Poll::Pending
            }
        })
        .await;
        let mut kept = (0..all.len()).filter(|number| is_kept(*number));
        if !done.iter().copied().any(works) {
            return kept.all(|number| done.contains(&number)).then_some(()).ok_or(JournalFailed);
        }
        for number in kept.filter(|number| !done.contains(number) || !works(*number)) {
            self.drop_copy(&all[number]);
        }
        Ok(())
    }

    fn drop_copy(&self, copy: &JournalCopy) {
        copy.is_dropped.set(true);
        // If a stalled device resumes, its copy is not trusted even without the others. A failed one voids itself.
        if let Some(reset) = Entry::Reset.encode().filter(|_| !copy.journal.has_failed()) {
            copy.journal.append(&reset);
        }
        let earlier = self.0.term.take();
        self.begin_term(earlier.as_slice());
    }
}
