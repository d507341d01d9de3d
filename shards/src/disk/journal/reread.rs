//! The second pass over a recovered journal. The owner cannot rely on any entry until it has seen
//! all of them, and keeps only a summary of the first pass in memory. The chain is verified again,
//! and the pass stops at a batch that has been damaged since.

use super::log::Log;
use super::pages::AreaPages;
use super::stream::PageStream;

/// The batches that were found when a journal was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The number of the first batch.
    pub(super) first: u64,
    pub(super) first_page: u32,
    /// The number of the last batch, or `first - 1` if there is none.
    pub(super) last: u64,
    pub(super) entries: u64,
}

impl Span {
    pub fn entries(&self) -> u64 {
        self.entries
    }
}

/// A journal that is being read again.
pub struct Reread<'a> {
    stream: PageStream<'a>,
    owner: [u8; 16],
    log: Log,
    last: u64,
    /// The checksum of the last batch, if it is known.
    previous: Option<u32>,
    sequence: InSequence,
}

impl<'a> Reread<'a> {
    pub(super) fn new(area: &'a AreaPages, owner: [u8; 16], span: Span) -> Reread<'a> {
        let Span { first, first_page, last, .. } = span;
        let log = Log::empty(area.shape, first, first_page, 0);
        let stream = PageStream::new(area, area.shape.lap(first_page));
        let sequence = InSequence::default();
        Reread { stream, owner, log, last, previous: None, sequence }
    }

    /// Passes the entries of the next batch to `look`. Returns false if there is no batch.
    pub async fn batch(&mut self, mut look: impl FnMut(&[u8])) -> bool {
        if self.log.last == self.last {
            return self.sequence.end(&mut look);
        }
        let Ok(batch) = self.stream.batch(self.log.head).await else { return false };
        let header = batch.header;
        let is_next = header.owner == self.owner
            && header.number == self.log.last + 1
            && self.previous.is_none_or(|previous| previous == header.previous);
        if !is_next {
            return false;
        }
        batch.entries().for_each(|entry| self.sequence.pass(entry, &mut look));
        self.previous = Some(batch.checksum);
        self.log.push(batch.pages, batch.checksum);
        true
    }
}

/// Passes entries on in append order. Under fault injection, it delivers them all in reverse at the
/// end.
#[derive(Default)]
pub(super) struct InSequence {
    held: Vec<Box<[u8]>>,
}

impl InSequence {
    pub(super) fn pass(&mut self, entry: &[u8], look: &mut impl FnMut(&[u8])) {
        if crate::mutation::journal_has(crate::mutation::JournalMutation::SequenceIgnored) {
            self.held.push(entry.into());
        } else {
            look(entry);
        }
    }

    /// Delivers any withheld entries, and returns whether there were some.
    pub(super) fn end(&mut self, look: &mut impl FnMut(&[u8])) -> bool {
        let held = std::mem::take(&mut self.held);
        held.iter().rev().for_each(|entry| look(entry));
        !held.is_empty()
    }
}
