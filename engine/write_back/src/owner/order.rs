//! Keeps a late call from undoing a later write. A closed connection can still deliver a call long after its client has
//! had an error and has written the key again. So each write carries a [`Stamp`]: a log position that its sender had
//! from this owner before it sent the call. If the key has changed since, the call is refused with a new stamp. A sender
//! whose client still waits repeats it with that; one that has given up or died never does.

use std::cell::Cell;
use std::rc::Rc;

use nilas_ec::mutation::Loss;
use nilas_ec::partition::{Call, Name, Record, Reply};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Partition;
use crate::call::{ReplyV2, Stamp, Write};

/// Keys share slots by their hashes. A collision only costs a round trip.
const SLOTS: usize = 512;

/// For each slot, the position after the last record of this term that changed one of its keys or parts.
pub(super) struct Changes(Box<[Cell<u64>]>);

impl Default for Changes {
    fn default() -> Changes {
        Changes(vec![Cell::new(0); SLOTS].into())
    }
}

impl Changes {
    /// A part has a slot of its own, because those of one upload are written at the same time.
    fn slot(&self, name: &Name, part: u16) -> &Cell<u64> {
        &self.0[xxh3_64_with_seed(name.key.as_bytes(), part.into()) as usize % SLOTS]
    }

    /// Notes a record that ends at this position.
    pub(super) fn note(&self, record: &Record, end: u64) {
        match record {
            Record::OpenRelay(name, _) if name.key.is_empty() => {
                self.0.iter().for_each(|slot| slot.set(end));
            }
            Record::Version(name, _) | Record::OpenRelay(name, _) => self.slot(name, 0).set(end),
            Record::Part(name, _, part) => self.slot(name, part.number).set(end),
            _ => {}
        }
    }
}

impl Partition {
    /// `None` if the call should be sent again later.
    pub(super) async fn handle_write(self: Rc<Self>, write: Write) -> Option<ReplyV2> {
        let reply = match self.is_overtaken(&write) {
            false => Rc::clone(&self).handle(write.call).await?,
            true if self.absorb(&write) => {
                self.log.confirm().await.map_or(Reply::Unknown, |()| Reply::Done)
            }
            true => return Some(ReplyV2::Overtaken(self.stamp())),
        };
        Some(match reply {
            Reply::Unknown | Reply::Timeout => ReplyV2::Plain(reply),
            reply => ReplyV2::Written(reply, self.stamp()),
        })
    }

    fn stamp(&self) -> Stamp {
        Stamp { term: self.log.term().term, position: self.log.writer().end() }
    }

    /// Whether a call would be logged, although what it writes may have changed since its stamp. What is relayed instead
    /// needs a sender that is still there.
    fn is_overtaken(&self, write: &Write) -> bool {
        let (name, part) = match &write.call {
            Call::Put(name, _) | Call::Complete(name, ..) if self.admits(name, None, 0) => {
                (name, 0)
            }
            Call::Delete(name, _) if self.takes_tombstone(name) => (name, 0),
            Call::Discard(name) => (name, 0),
            Call::PutPart(name, _, part) => (name, part.number),
            _ => return false,
        };
        let Stamp { term, position } = self.stamp();
        // No sender can have had a position that the log has not reached.
        let is_known = write.stamp.term == term && write.stamp.position <= position;
        (!is_known || self.changes.slot(name, part).get() > write.stamp.position)
            && !Loss::LateCallAccepted.is_planted()
    }

    /// Lets a write count as overwritten at once, if a version was logged while its client was waiting. Otherwise the
    /// writers of a busy key could keep overtaking one another.
    fn absorb(&self, write: &Write) -> bool {
        let (Call::Put(name, _) | Call::Delete(name, _)) = &write.call else { return false };
        let is_concurrent = write.is_repeated
            && write.stamp.term == self.stamp().term
            && self.state().version(name).is_some_and(|it| it.sequence >= write.stamp.position);
        if is_concurrent && let Call::Put(_, object) = &write.call {
            for blob in object.parts().iter().filter_map(|part| part.content.blob()) {
                self.log.take_blob(blob.id);
            }
        }
        is_concurrent
    }
}
