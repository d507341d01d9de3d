//! Recovers a journal. It finds the latest ledger, and follows the chain of batches from the first
//! one that the ledger names.
//!
//! Every batch up to the ledger's last durable one must be present, or the journal is damaged.
//! Later batches were never acknowledged, so they are replayed for as long as they continue the
//! chain. The generation in each batch distinguishes leftovers of earlier runs, which end the
//! chain, from evidence that a later ledger was lost.

use super::log::Log;
use super::pages::AreaPages;
use super::reread::InSequence;
use super::stream::PageStream;
use super::{Damage, Replay, Span};
use crate::disk::format::{Batch, Generation, Ledger};

/// Without a ledger, the generation skips this many values, because earlier opens may have left no
/// batch that reveals theirs.
const OPENINGS_UNSEEN_MAX: u64 = 1 << 32;
/// Copies of a ledger.
const COPIES: u32 = 2;

/// The result of recovery, and the state from which the writer continues.
pub(super) struct Found {
    pub(super) replay: Replay,
    pub(super) log: Log,
    /// Higher than any generation in the area.
    pub(super) generation: Generation,
    /// The sequence number of the next ledger.
    pub(super) sequence: u64,
}

/// Reads the journal of `owner`, passing each entry to `look`.
pub(super) async fn read(area: &AreaPages, owner: [u8; 16], look: impl FnMut(&[u8])) -> Found {
    let Ledgers { latest, is_missing } = read_ledgers(area).await;
    let has_other_owner = latest.is_some_and(|ledger| ledger.owner != owner);
    let whole = match &latest {
        None => Err(None),
        Some(_) if is_missing => Err(Some(Damage::NoLedger)),
        Some(_) if has_other_owner => Err(None),
        Some(ledger) if ledger.is_void => Err(Some(Damage::Void)),
        Some(ledger) => walk(area, ledger, look).await.map_err(Some),
    };
    let known = latest.map_or(Generation(0), |ledger| ledger.generation);
    let sequence = latest.map_or(0, |ledger| ledger.sequence + 1);
    let damage = match whole {
        Ok((span, log)) => {
            let generation = Generation(known.0 + 1);
            return Found { replay: Replay::Whole(span), log, generation, sequence };
        }
        Err(damage) => damage,
    };
    let remains = scan(area).await;
    let is_blank = !remains.has_any && !remains.is_incomplete;
    let replay = match damage {
        Some(damage) => Replay::Damaged(damage),
        None if latest.is_none() && !is_blank => Replay::Damaged(Damage::NoLedger),
        None if has_other_owner => Replay::Another,
        None => Replay::Fresh,
    };
    let unseen = if latest.is_some() || is_blank { 0 } else { OPENINGS_UNSEEN_MAX };
    let generation = Generation(known.max(remains.generation).0.saturating_add(1 + unseen));
    let log = Log::empty(area.shape, 1, area.shape.ring_start(), 0);
    Found { replay, log, generation, sequence }
}

/// The result of reading the four ledger pages.
struct Ledgers {
    /// The latest readable ledger.
    latest: Option<Ledger>,
    /// Whether both copies of a ledger are unreadable, so that it may have been the latest. A crash
    /// cannot cause that, because a ledger fits into one sector.
    is_missing: bool,
}

async fn read_ledgers(area: &AreaPages) -> Ledgers {
    let (shape, place) = (area.shape, area.place);
    let mut latest: Option<Ledger> = None;
    let mut unreadable = [0; 2];
    for end in [0..shape.ring_start(), shape.ring_end()..shape.area_pages()] {
        let mut stream = PageStream::new(area, std::iter::once(end.clone()));
        for (which, page) in end.enumerate() {
            let bytes = stream.pages(page, 1).await.expect("this end is asked for");
            let is_zeros = bytes.iter().all(|byte| *byte == 0);
            match Ledger::decode(bytes, place.device, place.number, page) {
                Ok(ledger) if latest.is_none_or(|latest| latest.age() < ledger.age()) => {
                    latest = Some(ledger);
                }
                Ok(_) => {}
                Err(_) => unreadable[which] += u32::from(!is_zeros || stream.is_incomplete),
            }
        }
    }
    Ledgers { latest, is_missing: unreadable.contains(&COPIES) }
}

/// The result of scanning every page of the area.
struct Remains {
    /// The highest generation of any batch.
    generation: Generation,
    /// Whether the area has any batch or ledger of this device.
    has_any: bool,
    is_incomplete: bool,
}

async fn scan(area: &AreaPages) -> Remains {
    let device = area.place.device;
    let mut stream = PageStream::new(area, std::iter::once(0..area.shape.area_pages()));
    let (mut generation, mut has_any) = (Generation(0), false);
    for page in 0..area.shape.area_pages() {
        let bytes = stream.pages(page, 1).await.expect("the whole area is asked for");
        let is_batch = Batch::is_begun(bytes, device);
        has_any |= is_batch || Ledger::is_begun(bytes, device);
        if is_batch && let Ok(batch) = stream.batch(page).await {
            generation = generation.max(batch.header.generation);
        }
    }
    Remains { generation, has_any, is_incomplete: stream.is_incomplete }
}

/// Follows the chain that a ledger names.
async fn walk(
    area: &AreaPages,
    ledger: &Ledger,
    mut look: impl FnMut(&[u8]),
) -> Result<(Span, Log), Damage> {
    let shape = area.shape;
    if !shape.may_begin(ledger.first_page) {
        return Err(Damage::NoLedger);
    }
    let mut chain = Chain::begin(area, ledger);
    let mut sequence = InSequence::default();
    let mut stream = PageStream::new(area, shape.lap(ledger.first_page));
    loop {
        let page = chain.log.head;
        let batch = stream.batch(page).await.ok().filter(|it| chain.log.has_room(it.pages));
        if !chain.take(batch, &mut |entry| sequence.pass(entry, &mut look))? {
            sequence.end(&mut look);
            return Ok((chain.span(), chain.log));
        }
    }
}

/// The batches that were accepted so far.
struct Chain<'a> {
    ledger: &'a Ledger,
    log: Log,
    generation: Generation,
    /// The checksum of the last batch, if it is known.
    previous: Option<u32>,
    entries: u64,
}

impl<'a> Chain<'a> {
    fn begin(area: &AreaPages, ledger: &'a Ledger) -> Chain<'a> {
        let log = Log::empty(area.shape, ledger.first, ledger.first_page, ledger.durable_checksum);
        let previous = (ledger.first > ledger.durable).then_some(ledger.durable_checksum);
        Chain { ledger, log, generation: Generation(0), previous, entries: 0 }
    }

    fn span(&self) -> Span {
        let Ledger { first, first_page, .. } = *self.ledger;
        Span { first, first_page, last: self.log.last, entries: self.entries }
    }

    /// Accepts the batch at the next position if it continues the chain. Returns whether it did.
    fn take(
        &mut self,
        batch: Option<Batch<'_>>,
        look: &mut impl FnMut(&[u8]),
    ) -> Result<bool, Damage> {
        let is_next = if self.log.last < self.ledger.durable {
            self.must_be_next(batch)?
        } else {
            self.may_be_next(batch)?
        };
        let Some(batch) = batch.filter(|_| is_next) else { return Ok(false) };
        self.entries += batch.entries().inspect(|entry| look(entry)).count() as u64;
        self.generation = batch.header.generation;
        self.previous = Some(batch.checksum);
        self.log.push(batch.pages, batch.checksum);
        Ok(true)
    }

    /// Checks a batch that the ledger declares durable. Anything but the next batch of the chain is
    /// a gap.
    fn must_be_next(&self, batch: Option<Batch<'_>>) -> Result<bool, Damage> {
        let ledger = self.ledger;
        let is_it = |batch: &Batch<'_>| {
            let is_last = batch.header.number == ledger.durable;
            self.is_following(batch)
                && batch.header.generation <= ledger.generation
                && (!is_last || batch.checksum == ledger.durable_checksum)
        };
        if batch.as_ref().is_some_and(is_it) {
            return Ok(true);
        }
        if crate::mutation::journal_has(crate::mutation::JournalMutation::GapsIgnored) {
            return Ok(false);
        }
        Err(Damage::Gap { number: self.log.last + 1 })
    }

    /// Checks a batch after the last durable one. A batch from an earlier generation or an earlier
    /// pass over the ring ends the chain. Any other batch that does not continue the chain shows
    /// that a later ledger was lost.
    fn may_be_next(&self, batch: Option<Batch<'_>>) -> Result<bool, Damage> {
        let Some(batch) = batch else { return Ok(false) };
        let (header, ledger) = (batch.header, self.ledger);
        let is_of_earlier_lap = header.number <= self.log.last;
        if header.generation < ledger.generation {
            Ok(false)
        } else if header.generation > ledger.generation {
            Err(Damage::Outdated)
        } else if self.is_following(&batch) {
            Ok(true)
        } else if is_of_earlier_lap {
            Ok(false)
        } else {
            Err(Damage::Outdated)
        }
    }

    fn is_following(&self, batch: &Batch<'_>) -> bool {
        let header = batch.header;
        header.owner == self.ledger.owner
            && header.number == self.log.last + 1
            && header.generation >= self.generation
            && self.previous.is_none_or(|previous| previous == header.previous)
    }
}
