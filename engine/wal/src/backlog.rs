//! The WAL that a stream holds, without I/O: from the start of the first incomplete segment in the bucket to the last
//! received byte, all on one timeline. Its pieces share their memory with the log's records.
//!
//! A record is a version byte (1), a timeline (4 bytes), a position (8 bytes), both big-endian, and the WAL from that
//! position on, within one segment. A record without WAL starts a new backlog; what precedes it is in the bucket.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{Buf, Bytes};

use crate::name::{Lsn, Segment, SegmentSize};

pub(crate) const RECORD_HEADER_BYTES: usize = 13;
const RECORD_VERSION: u8 = 1;

pub(crate) fn record_header(timeline: u32, at: Lsn) -> [u8; RECORD_HEADER_BYTES] {
    let mut header = [RECORD_VERSION; RECORD_HEADER_BYTES];
    header[1..5].copy_from_slice(&timeline.to_be_bytes());
    header[5..].copy_from_slice(&at.0.to_be_bytes());
    header
}

#[derive(Debug)]
struct Piece {
    at: Lsn,
    bytes: Bytes,
    /// The log position of its record; `None` if the bucket has it.
    record: Option<u64>,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Backlog {
    pub(crate) timeline: u32,
    /// The bucket has the WAL before this position.
    pub(crate) archived: Lsn,
    pub(crate) end: Lsn,
    /// Consecutive. None spans `archived` or two segments.
    pieces: VecDeque<Piece>,
}

impl Backlog {
    /// An empty one. Unless `at` starts a segment, it needs [`Backlog::note_archived`] for the bytes before that.
    pub(crate) fn new(timeline: u32, at: Lsn) -> Backlog {
        Backlog { timeline, archived: at, end: at, pieces: VecDeque::new() }
    }

    /// Rebuilds it from a log whose first record has position `first`; `None` if there is no record.
    pub(crate) fn replay(first: u64, records: &[Bytes]) -> Result<Option<Backlog>, &'static str> {
        let mut backlog = None;
        for (position, record) in (first..).zip(records) {
            let Some(mut header) = record.strip_prefix(&[RECORD_VERSION]) else {
                return Err("a record has a newer format");
            };
            let fields = header.try_get_u32().ok().zip(header.try_get_u64().ok().map(Lsn));
            let (timeline, at) = fields.ok_or("a record is too short")?;
            if header.is_empty() {
                backlog = Some(Backlog::new(timeline, at));
                continue;
            }
            let backlog = backlog.get_or_insert_with(|| Backlog::new(timeline, at));
            if (backlog.timeline, backlog.end) != (timeline, at) {
                return Err("its records are not consecutive");
            }
            backlog.push(position, record);
        }
        Ok(backlog)
    }

    /// Adds the record that continues it.
    pub(crate) fn push(&mut self, position: u64, record: &Bytes) {
        let (at, bytes) = (self.end, record.slice(RECORD_HEADER_BYTES..));
        self.end = at.after(bytes.len() as u64);
        self.pieces.push_back(Piece { at, bytes, record: Some(position) });
    }

    /// The first segment that the bucket does not have in full.
    pub(crate) fn open_segment(&self, size: SegmentSize) -> Segment {
        size.segment(self.timeline, self.archived)
    }

    /// The held bytes within a range, in order.
    pub(crate) fn slices(&self, range: Range<Lsn>) -> impl Iterator<Item = &[u8]> {
        let first = self.pieces.partition_point(|it| it.at <= range.start).saturating_sub(1);
        self.pieces.range(first..).take_while(move |it| it.at < range.end).map(move |piece| {
            let offset = |at: Lsn| at.since(piece.at).min(piece.bytes.len() as u64) as usize;
            &piece.bytes[offset(range.start)..offset(range.end)]
        })
    }

    /// Whether it holds exactly these bytes at a position.
    pub(crate) fn holds(&self, at: Lsn, mut bytes: &[u8]) -> bool {
        let mut slices = self.slices(at..at.after(bytes.len() as u64));
        slices.all(|held| bytes.split_off(..held.len()) == Some(held)) && bytes.is_empty()
    }

    /// The bucket has the open segment up to the end of a record, with this content.
    pub(crate) fn note_archived(&mut self, size: SegmentSize, content: Bytes) {
        let start = size.round_down(self.archived);
        self.archived = start.after(content.len() as u64);
        let covered = self.pieces.partition_point(|it| it.at < self.archived);
        self.pieces.drain(..covered);
        if self.archived != size.round_down(self.archived) {
            self.pieces.push_front(Piece { at: start, bytes: content, record: None });
        }
    }

    /// The log position of the first record that the bucket lacks.
    pub(crate) fn first_record(&self) -> Option<u64> {
        self.pieces.iter().find_map(|piece| piece.record)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: usize = 1 << 20;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// Each step appends so many bytes, and then perhaps uploads and releases, or restarts from the log and the bucket.
        #[test]
        fn the_bucket_and_the_backlog_together_are_the_wal(
            steps in prop::collection::vec((1..MIB / 4, 0..4), 1..16),
        ) {
            let size = SegmentSize::try_from(MIB as u64).unwrap();
            let wal: Vec<u8> = (0..251).collect::<Vec<u8>>().repeat(4 * MIB / 250);
            let bytes = |range: Range<Lsn>| &wal[range.start.0 as usize..range.end.0 as usize];
            let mut backlog = Backlog::new(7, Lsn(0));
            let (mut log, mut first) = (vec![Bytes::from(record_header(7, Lsn(0)).to_vec())], 0);
            for (length, action) in steps {
                let at = backlog.end;
                let end = at.after(length as u64).min(size.end(size.segment(7, at)));
                log.push([&record_header(7, at), bytes(at..end)].concat().into());
                backlog.push(log.len() as u64 - 1, log.last().unwrap());
                if action == 0 {
                    let open = backlog.open_segment(size);
                    let range = size.start(open)..size.end(open).min(end);
                    let content = backlog.slices(range.clone()).collect::<Vec<_>>().concat();
                    prop_assert!(content == bytes(range));
                    backlog.note_archived(size, content.into());
                    first = backlog.first_record().unwrap_or(log.len() as u64 - 1);
                } else if action == 1 {
                    let archived = backlog.archived;
                    backlog = Backlog::replay(first, &log[first as usize..]).unwrap().unwrap();
                    prop_assert!(backlog.archived <= archived);
                    let stored = bytes(size.round_down(backlog.archived)..backlog.archived);
                    backlog.note_archived(size, Bytes::copy_from_slice(stored));
                }
                let start = size.round_down(backlog.archived);
                prop_assert_eq!(backlog.end, end);
                prop_assert!(backlog.holds(start, bytes(start..end)));
                prop_assert!(!backlog.holds(start, bytes(start..end.after(1))));
                prop_assert!(!backlog.holds(at, bytes(at.after(1)..end.after(1))));
            }
        }
    }

    #[test]
    fn a_log_that_cannot_be_trusted_is_refused() {
        let record =
            |timeline, at| Bytes::from([&record_header(timeline, Lsn(at))[..], b"x"].concat());
        let begin = Bytes::from(record_header(2, Lsn(64)).to_vec());
        let switched = Backlog::replay(0, &[record(1, 0), begin, record(2, 64)]).unwrap().unwrap();
        assert_eq!(
            (switched.timeline, switched.end, switched.first_record()),
            (2, Lsn(65), Some(2))
        );
        for records in [
            vec![record(1, 0), record(1, 2)],
            vec![record(1, 0), record(2, 1)],
            vec![record(1, 0).slice(..12)],
            vec![Bytes::from(vec![2; 20])],
        ] {
            assert!(Backlog::replay(0, &records).is_err());
        }
    }
}
