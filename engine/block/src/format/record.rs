//! The records of a device's log. Writes and trims have consecutive sequence numbers, by which the head says what the
//! bucket holds. A long write takes several records, and is replayed only if all of them are there.

use bytes::{Buf, BufMut, Bytes};
use nilas_base::ByteRange;

use super::Head;
use crate::{Error, ErrorKind};

const VERSION: u8 = 1;

/// The header of a record. A write's data follows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    /// Whether the range is set to zeros.
    pub is_trim: bool,
    /// The device's incarnation.
    pub incarnation: u64,
    /// The number of the write or trim.
    pub sequence: u64,
    /// Its whole range on the device.
    pub range: ByteRange,
    /// Where this record's data belongs.
    pub offset: u64,
}

impl Record {
    /// The length of the header.
    pub(crate) const BYTES: usize = 42;

    /// The version, `is_trim`, and the other fields as little-endian numbers.
    pub(crate) fn encode(&self) -> [u8; Record::BYTES] {
        let mut bytes = [0; Record::BYTES];
        let mut rest = &mut bytes[..];
        rest.put_slice(&[VERSION, self.is_trim.into()]);
        let fields =
            [self.incarnation, self.sequence, self.range.start, self.range.end, self.offset];
        fields.into_iter().for_each(|field| rest.put_u64_le(field));
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Record> {
        let [VERSION, kind @ 0..=1, rest @ ..] = bytes.get(..Record::BYTES)? else { return None };
        let mut rest = rest;
        let [incarnation, sequence, start, end, offset] = [(); 5].map(|()| rest.get_u64_le());
        let range = (start < end).then_some(ByteRange { start, end })?;
        Some(Record { is_trim: *kind == 1, incarnation, sequence, range, offset })
    }
}

/// What a log adds to a head.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Replay {
    /// The ranges in the order of their writes, each with its data or `None` for zeros.
    pub writes: Vec<(ByteRange, Option<Bytes>)>,
    /// The sequence number of the last write.
    pub sequence: u64,
}

impl Replay {
    /// Reads the records that are not released. Fails if they do not continue where the head ends.
    pub fn new(name: &str, head: &Head, records: &[Bytes]) -> Result<Replay, Error> {
        let mut replay = Replay { writes: Vec::new(), sequence: head.sequence };
        // The records so far of a long write. A crash can leave it incomplete, and its number is then used again.
        let mut parts: Vec<(ByteRange, Option<Bytes>)> = Vec::new();
        for bytes in records {
            let record = Record::decode(bytes).ok_or_else(|| mismatch(name))?;
            if record.incarnation != head.incarnation || record.sequence <= head.sequence {
                continue;
            }
            if record.offset == record.range.start {
                parts.clear();
            }
            let data = (!record.is_trim).then(|| bytes.slice(Record::BYTES..));
            let length = data.as_ref().map_or(record.range.len(), |data| data.len() as u64);
            let end = record.offset.saturating_add(length);
            if record.sequence - 1 != replay.sequence
                || record.offset != parts.last().map_or(record.range.start, |(it, _)| it.end)
                || length == 0
                || end > record.range.end.min(head.size_bytes)
            {
                return Err(mismatch(name));
            }
            parts.push((ByteRange::new(record.offset, end), data));
            if end == record.range.end {
                replay.writes.append(&mut parts);
                replay.sequence = record.sequence;
            }
        }
        Ok(replay)
    }
}

fn mismatch(name: &str) -> Error {
    let message = format!(
        "the log of device {name} does not continue its head; restore the newest head if it was \
         replaced, or upgrade this node if a newer release wrote the log"
    );
    Error::new(ErrorKind::Damaged, message)
}
