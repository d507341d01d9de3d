//! The writer of one term. It holds all records that are not released, and has one append in flight per replica, so
//! whatever arrives during one round trip forms the next.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::layout::Term;
use crate::message::Append;
use crate::mutation::Mutation;
use crate::wire::{self, Payload};
use crate::{BlobId, StreamId};

/// The records of one append, unless a single one is longer.
const APPEND_BYTES_MAX: usize = 512 << 10;
/// The same for a named log's replica on its owner, which is reached without a copy and may as well fill its batches.
const OWN_APPEND_BYTES_MAX: usize = 4 << 20;
/// So much is sent at once, whether or not anybody waits for it.
const BACKLOG_BYTES_MAX: usize = 256 << 10;
/// The encoding of an entry without blobs, up to its record: the version and two lengths.
const ENTRY_PREFIX_BYTES_MAX: usize = 12;

/// A record as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The blobs that it keeps, with their lengths.
    pub blobs: Vec<(BlobId, u64)>,
    /// The user's bytes.
    pub record: Payload,
}

/// Something to wait for: that all records so far are durable, and that the writer was not fenced before now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket(Progress);

/// What a replica has acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Progress {
    start: u64,
    end: u64,
    /// The number of tickets that had been issued when the append was sent.
    round: u64,
}

/// What the writer knows of one replica.
#[derive(Clone, Copy, Debug)]
struct Follower {
    /// What it has synced. This goes back if its store loses its last batch.
    acknowledged: Progress,
    /// The writer's own state when the append in flight was sent.
    sent: Progress,
}

/// See the module.
#[derive(Debug)]
pub struct Writer {
    stream: StreamId,
    term: u64,
    quorum: usize,
    own: Progress,
    /// The end of the log at the last ticket.
    awaited_end: u64,
    replicas: Vec<Follower>,
    entries: VecDeque<(Bytes, Vec<(BlobId, u64)>)>,
    /// How many entries name each blob.
    named: BTreeMap<BlobId, usize>,
    record_bytes: u64,
    blob_bytes: u64,
}

impl Writer {
    /// A writer whose first record has position `start`, and whose replicas have nothing yet.
    pub fn new(stream: StreamId, term: &Term, start: u64) -> Writer {
        assert!((1..=term.replicas.len()).contains(&term.quorum), "{term:?} has no quorum");
        let empty = Progress { start, end: start, round: 0 };
        Writer {
            stream,
            term: term.term,
            quorum: term.quorum,
            own: Progress { round: 1, ..empty },
            awaited_end: start,
            replicas: vec![Follower { acknowledged: empty, sent: empty }; term.replicas.len()],
            entries: VecDeque::new(),
            named: BTreeMap::new(),
            record_bytes: 0,
            blob_bytes: 0,
        }
    }

    /// Starts another term with the same records, whose replicas have nothing yet. Tickets stay valid.
    pub fn continue_in(&mut self, term: &Term) {
        assert!(term.term > self.term, "term {} does not follow {}", term.term, self.term);
        let empty = Progress { start: self.own.start, end: self.own.start, round: 0 };
        (self.term, self.quorum) = (term.term, term.quorum);
        self.replicas = vec![Follower { acknowledged: empty, sent: empty }; term.replicas.len()];
    }

    /// The position of the first record that is not released.
    pub fn start(&self) -> u64 {
        self.own.start
    }

    /// The position of the next record.
    pub fn end(&self) -> u64 {
        self.own.end
    }

    /// The length of the records that are not released.
    pub fn record_bytes(&self) -> u64 {
        self.record_bytes
    }

    /// The length of the blobs that they name.
    pub fn blob_bytes(&self) -> u64 {
        self.blob_bytes
    }

    /// Whether a record that is not released names a blob.
    pub fn names(&self, blob: BlobId) -> bool {
        self.named.contains_key(&blob)
    }

    /// Adds the concatenation of `parts` as a record without blobs, with a single copy. Returns that copy.
    pub fn push(&mut self, parts: &[&[u8]]) -> Bytes {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let mut bytes = Vec::with_capacity(ENTRY_PREFIX_BYTES_MAX + length);
        // A sequence is encoded as its length, followed by its items.
        bytes.extend_from_slice(&wire::encode(&(0_usize, length)));
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        self.add(bytes.into(), Vec::new(), length)
    }

    /// Adds a record, and returns the writer's copy of it.
    pub fn append(&mut self, entry: Entry) -> Bytes {
        self.add(wire::encode(&entry), entry.blobs, entry.record.0.len())
    }

    fn add(&mut self, bytes: Bytes, blobs: Vec<(BlobId, u64)>, record_bytes: usize) -> Bytes {
        let record = bytes.slice(bytes.len() - record_bytes..);
        for (blob, length) in &blobs {
            let count = self.named.entry(*blob).or_default();
            self.blob_bytes += if *count == 0 { *length } else { 0 };
            *count += 1;
        }
        self.record_bytes += bytes.len() as u64;
        self.entries.push_back((bytes, blobs));
        self.own.end += 1;
        record
    }

    /// Frees the records below a position. Whatever replaces them must be durable.
    pub fn release(&mut self, below: u64) {
        while self.own.start < below
            && let Some((bytes, blobs)) = self.entries.pop_front()
        {
            self.own.start += 1;
            self.record_bytes -= bytes.len() as u64;
            for (blob, length) in blobs {
                let count = self.named.get_mut(&blob).expect("each entry's blobs are counted");
                *count -= 1;
                if *count == 0 {
                    self.named.remove(&blob);
                    self.blob_bytes -= length;
                }
            }
        }
    }

    /// Frees all records and continues at a later position. Does nothing if the log has reached that position.
    pub fn skip_to(&mut self, position: u64) {
        if position > self.own.end {
            self.release(position);
            (self.own.start, self.own.end) = (position, position);
        }
    }

    /// Starts a round trip to the replicas, which it shares with all tickets that are issued before it is sent.
    pub fn ticket(&mut self) -> Ticket {
        self.own.round += 1;
        self.awaited_end = self.own.end;
        Ticket(self.own)
    }

    /// Whether a replica has acknowledged a ticket.
    pub fn has(&self, replica: usize, Ticket(wanted): Ticket) -> bool {
        let acknowledged = &self.replicas[replica].acknowledged;
        acknowledged.end >= wanted.end && acknowledged.round >= wanted.round
    }

    fn count(&self, ticket: Ticket) -> usize {
        (0..self.replicas.len()).filter(|replica| self.has(*replica, ticket)).count()
    }

    /// Whether a quorum has acknowledged a ticket.
    pub fn has_quorum(&self, ticket: Ticket) -> bool {
        self.count(ticket) + usize::from(Mutation::AckEarly.is_planted()) >= self.quorum
    }

    /// Whether every replica has.
    pub fn has_all(&self, ticket: Ticket) -> bool {
        self.count(ticket) == self.replicas.len()
    }

    /// Whether a replica has yet to acknowledge the last ticket.
    pub fn is_awaited(&self, replica: usize) -> bool {
        let acknowledged = &self.replicas[replica].acknowledged;
        acknowledged.round < self.own.round || acknowledged.end < self.awaited_end
    }

    /// Whether a replica lacks enough records to make a sync worthwhile.
    pub fn has_backlog(&self, replica: usize) -> bool {
        let missing = self.own.end.saturating_sub(self.replicas[replica].acknowledged.end);
        let mut length = 0;
        self.entries.iter().rev().take(missing as usize).any(|(bytes, _)| {
            length += bytes.len();
            length >= BACKLOG_BYTES_MAX
        })
    }

    /// The next append for a replica; `None` if it is up to date.
    pub fn next_append(&mut self, replica: usize) -> Option<Append> {
        (!self.is_up_to_date(replica)).then(|| self.probe(replica))
    }

    /// The same in any case. It has no records exactly if the replica has acknowledged all, so an empty append tells a
    /// replica where its copy must end.
    pub fn probe(&mut self, replica: usize) -> Append {
        let Follower { acknowledged, sent } = &mut self.replicas[replica];
        assert!(acknowledged.end <= self.own.end, "a replica is ahead of its writer");
        assert_eq!(self.entries.len() as u64, self.own.end - self.own.start);
        *sent = self.own;
        let position = acknowledged.end.max(self.own.start);
        let (mut records, mut length) = (Vec::new(), 0);
        let is_own = replica == 0 && self.stream.is_named();
        let length_max = if is_own { OWN_APPEND_BYTES_MAX } else { APPEND_BYTES_MAX };
        for (bytes, _) in self.entries.range((position - self.own.start) as usize..) {
            length += bytes.len();
            if length > length_max && !records.is_empty() {
                break;
            }
            records.push(Payload(bytes.clone()));
        }
        Append { stream: self.stream, term: self.term, start: self.own.start, position, records }
    }

    /// Whether a replica has acknowledged everything.
    pub fn is_up_to_date(&self, replica: usize) -> bool {
        self.replicas[replica].acknowledged == self.own
    }

    /// Whether a replica's copy can end at this position after its last append. Only this writer adds to it, and that
    /// append has moved its start.
    pub fn is_possible(&self, replica: usize, end: u64) -> bool {
        let sent = &self.replicas[replica].sent;
        (sent.start..=sent.end).contains(&end)
    }

    /// Takes a replica's response to its last append. One that is not [possible](Writer::is_possible) counts for nothing.
    pub fn acknowledge(&mut self, replica: usize, end: u64) {
        if self.is_possible(replica, end) {
            let Follower { acknowledged, sent } = &mut self.replicas[replica];
            assert!(sent.round >= acknowledged.round, "responses arrive in order");
            *acknowledged = Progress { end, ..*sent };
        }
    }
}
