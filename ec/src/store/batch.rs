//! A batch: what one write and one sync make durable. It is a header, a table of keys, lengths and checksums, and the
//! values in the table's order with the chunks last, padded to whole pages. Recovery thus need not read the chunks.
//! The header holds the sequence number (8 bytes), the table's length (4) and checksum (4), the length up to the first
//! chunk (4), the whole length without padding (4), and the checksum of these fields (4).

use bytes::{Buf, BufMut, Bytes};

use super::{Key, LaneArea, PAGE_BYTES, checked, checksum, salted_checksum};
use crate::wire;

const FIELD_BYTES: usize = 24;
const HEADER_BYTES: usize = FIELD_BYTES + 4;
/// The most that an item takes in the table, and what the header and the table's own length take.
const OVERHEAD_BYTES: u64 = 56;

/// A value to be stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// Its key.
    pub key: Key,
    /// The value.
    pub bytes: Bytes,
    /// The value's checksum. A corrupt value keeps the old one when it is copied forward, and so stays corrupt.
    pub checksum: u32,
}

impl Item {
    /// A new value.
    pub fn new(key: Key, bytes: Bytes) -> Item {
        Item { key, checksum: checksum(&bytes), bytes }
    }

    /// See [`cost`].
    pub fn cost(&self) -> u64 {
        cost(self.bytes.len() as u64)
    }
}

/// The most that a value of this length takes in a batch.
pub fn cost(length: u64) -> u64 {
    length + OVERHEAD_BYTES
}

/// The costs of a batch's items add up to this at most.
pub fn capacity(lane: &LaneArea) -> u64 {
    lane.batch_bytes - OVERHEAD_BYTES
}

/// Where a value is within its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slot {
    /// Its key.
    pub key: Key,
    /// Its offset from the start of the batch.
    pub offset: u32,
    /// Its length.
    pub length: u32,
    /// Its checksum.
    pub checksum: u32,
}

impl Slot {
    /// The value within the batch's bytes, if they include it and it is intact.
    pub fn value<'a>(&self, batch: &'a [u8]) -> Option<&'a [u8]> {
        let value = batch.get(self.offset as usize..)?.get(..self.length as usize)?;
        (checksum(value) == self.checksum).then_some(value)
    }
}

/// A batch that is ready to be written.
#[derive(Debug)]
pub struct Encoded {
    /// Its bytes, without the padding.
    pub pieces: Vec<Bytes>,
    /// Its length, with the padding.
    pub bytes: u64,
    /// Its values.
    pub slots: Vec<Slot>,
}

/// Encodes items that are within [`capacity`].
pub fn encode(lane: &LaneArea, sequence: u64, mut items: Vec<Item>) -> Encoded {
    let is_chunk = |key: Key| matches!(key, Key::Chunk(_));
    items.sort_by_key(|item| is_chunk(item.key));
    let rows: Vec<Row> =
        items.iter().map(|it| (it.key, it.bytes.len() as u32, it.checksum)).collect();
    let table = wire::encode(&rows);
    let (slots, length) = slots(&rows, table.len()).expect("a batch is shorter than 4 GiB");
    let front = slots.iter().find(|slot| is_chunk(slot.key)).map_or(length, |slot| slot.offset);
    let mut header = sequence.to_le_bytes().to_vec();
    for field in [table.len() as u32, checksum(&table), front, length] {
        header.put_u32_le(field);
    }
    header.put_u32_le(salted_checksum(&lane.salt, &header));
    let bytes = u64::from(length).next_multiple_of(PAGE_BYTES);
    assert!(bytes <= lane.batch_bytes, "a batch of {bytes} bytes");
    let values = items.into_iter().map(|item| item.bytes);
    Encoded { pieces: [header.into(), table].into_iter().chain(values).collect(), bytes, slots }
}

type Row = (Key, u32, u32);

/// The slots of a table, and where the last one ends.
fn slots(rows: &[Row], table_bytes: usize) -> Option<(Vec<Slot>, u32)> {
    let mut offset = u32::try_from(HEADER_BYTES + table_bytes).ok()?;
    let mut slots = Vec::with_capacity(rows.len());
    for &(key, length, checksum) in rows {
        slots.push(Slot { key, offset, length, checksum });
        offset = offset.checked_add(length)?;
    }
    Some((slots, offset))
}

/// A batch's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// One more than that of the batch before it.
    pub sequence: u64,
    /// The length up to the first chunk, in whole pages.
    pub front_bytes: u64,
    /// The whole length, with the padding.
    pub bytes: u64,
    table_bytes: usize,
    table_checksum: u32,
}

impl Header {
    /// Reads the start of a batch.
    pub fn decode(lane: &LaneArea, page: &[u8]) -> Option<Header> {
        let mut fields = checked(page, FIELD_BYTES, &lane.salt)?;
        let sequence = fields.get_u64_le();
        let (table_bytes, table_checksum) = (fields.get_u32_le() as usize, fields.get_u32_le());
        let [front_bytes, bytes] =
            [(); 2].map(|()| u64::from(fields.get_u32_le()).next_multiple_of(PAGE_BYTES));
        let header = Header { sequence, front_bytes, bytes, table_bytes, table_checksum };
        (0 < front_bytes && front_bytes <= bytes && bytes <= lane.batch_bytes).then_some(header)
    }

    /// Reads the table from the batch's front.
    pub fn slots(&self, front: &[u8]) -> Option<Vec<Slot>> {
        let table = front.get(HEADER_BYTES..)?.get(..self.table_bytes)?;
        (checksum(table) == self.table_checksum).then_some(())?;
        let (slots, length) = slots(&wire::decode::<Vec<Row>>(table)?, table.len())?;
        (u64::from(length) <= self.bytes).then_some(slots)
    }
}
