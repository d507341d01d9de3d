//! Reads the pages and records of WAL segments, without I/O, to find where their valid WAL ends and when transactions
//! committed. Postgres takes the first invalid byte for the end of the WAL, so damage must be found before it gets a file.
//! The layouts are `XLogPageHeaderData` and `XLogRecord`, in the byte order of the server, which has 64 bits.

mod page;
#[cfg(test)]
mod tests;

use std::ffi::OsStr;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use crate::name::{Lsn, Segment, SegmentSize};
use page::{ByteOrder, CONTINUES_RECORD, Header, OVERWRITES_RECORD, Pages};

const RECORD_HEADER_BYTES: usize = 24;
/// The header's checksum is its last field, and covers the data first.
const CHECKED_HEADER_BYTES: usize = 20;
/// Postgres allocates a record in one piece, which has at most 1 GiB.
const RECORD_BYTES_MAX: usize = 1 << 30;
const RECORD_ALIGNMENT: usize = 8;
/// The resource managers and kinds of the records that matter here.
const XLOG_MANAGER: u8 = 0;
const XLOG_SHUTDOWN_CHECKPOINT: u8 = 0x00;
const XLOG_SWITCH: u8 = 0x40;
const XLOG_END_OF_RECOVERY: u8 = 0x90;
const TRANSACTION_MANAGER: u8 = 1;
/// Commit, abort, and the same for a prepared transaction.
const TRANSACTION_ENDS: [u8; 4] = [0x00, 0x20, 0x30, 0x40];
const TABLESPACE_MANAGER: u8 = 5;
const TABLESPACE_CREATE: u8 = 0x00;
/// Postgres counts time from the year 2000.
const POSTGRES_EPOCH_US: i64 = 946_684_800_000_000;
/// Where a checkpoint has its time in Postgres 15 to 18, and the seconds that show it to be there in a later version.
const CHECKPOINT_TIME_OFFSET: usize = 64;
const PLAUSIBLE_SECONDS: Range<i64> = 1_000_000_000..10_000_000_000;

/// A record whose checksum is right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// Its first byte.
    pub start: Lsn,
    /// Where the next one may start.
    pub end: Lsn,
    /// If it commits or aborts a transaction: the server's time, in microseconds since 1970.
    pub transaction_end_us: Option<i64>,
    /// If it is of a kind that begins a timeline: the earliest and the latest time at which it may have been written.
    pub timeline_start_us: Option<(i64, i64)>,
}

/// Why a segment has no further WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// WAL fills it, and its last record may continue in the next segment.
    Full,
    /// A record has ended it early.
    Switch,
    /// The file ends before the segment does.
    Cut,
    /// Zeros or the pages of a recycled file follow.
    Unwritten,
    /// Bytes follow that are not WAL.
    Invalid,
    /// The WAL breaks off, but later pages belong to this segment.
    Hole,
}

/// The valid WAL in a file. Offsets count from the start of its segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The end of the last whole record.
    pub records_end: usize,
    /// The end of the pages that continue an unfinished record after it, or of the segment after a switch.
    pub end: usize,
    /// What follows.
    pub stop: Stop,
}

impl Extent {
    /// Of one file by itself. The records that cross its ends cannot be checked.
    pub fn of(segment: Segment, size: SegmentSize, content: &[u8]) -> Extent {
        Reader::default().read(segment, size, content, |_| {})
    }

    /// Whether the WAL goes on in the next segment.
    pub fn is_finished(&self) -> bool {
        matches!(self.stop, Stop::Full | Stop::Switch)
    }

    /// Whether its last record continues in the next segment.
    pub fn has_crossing_record(&self) -> bool {
        self.stop == Stop::Full && self.records_end < self.end
    }
}

/// Reads consecutive segments.
#[derive(Debug, Default)]
pub struct Reader {
    has_started: bool,
    /// The start of the last whole record.
    previous: Option<Lsn>,
    /// The start of the record that is being read; `None` if it precedes the first segment.
    start: Option<Lsn>,
    /// The bytes of that record that have been read, and the number that are left.
    record: Vec<u8>,
    missing_bytes: usize,
    tablespaces: Vec<(Lsn, PathBuf)>,
}

/// The progress within one segment.
struct Pass<'a, V> {
    reader: &'a mut Reader,
    pages: Pages<'a>,
    visit: V,
    records_end: usize,
    end: usize,
}

impl Reader {
    /// Passes each whole record to `visit`. The next segment can be read only if this one is finished.
    pub fn read(
        &mut self,
        segment: Segment,
        size: SegmentSize,
        content: &[u8],
        visit: impl FnMut(Record),
    ) -> Extent {
        let pages = match Pages::new(segment, size, content) {
            Ok(pages) => pages,
            Err(stop) => return Extent { records_end: 0, end: 0, stop },
        };
        let mut pass = Pass { reader: self, pages, visit, records_end: 0, end: 0 };
        for page in pages.offsets() {
            let stop = match pass.read_page(page) {
                Ok(()) => continue,
                Err(Stop::Unwritten | Stop::Invalid) if pages.has_valid_page_after(page) => {
                    Stop::Hole
                }
                Err(stop) => stop,
            };
            return Extent { records_end: pass.records_end, end: pass.end, stop };
        }
        Extent { records_end: pass.records_end, end: pass.end, stop: Stop::Full }
    }

    /// The start and the directory of each `CREATE TABLESPACE` so far. A server that replays one writes to that directory.
    pub fn created_tablespaces(&self) -> &[(Lsn, PathBuf)] {
        &self.tablespaces
    }

    /// Checks that a page continues what came before it.
    fn enter_page(&mut self, header: &Header) -> Result<(), Stop> {
        let is_first = !std::mem::replace(&mut self.has_started, true);
        let continues = header.flags & CONTINUES_RECORD != 0;
        if continues != (header.continued_bytes > 0) {
            return Err(Stop::Invalid);
        }
        // After a crash, Postgres abandons a record whose end was never written.
        if is_first || (header.flags & OVERWRITES_RECORD != 0 && !continues) {
            (self.start, self.missing_bytes) = (None, header.continued_bytes);
        }
        if self.missing_bytes == header.continued_bytes { Ok(()) } else { Err(Stop::Invalid) }
    }

    /// Checks the record that has just been completed.
    fn is_record_valid(&mut self, start: Lsn, order: ByteOrder) -> bool {
        let length = self.record.len();
        self.record.extend_from_within(..CHECKED_HEADER_BYTES);
        let checksum = crc_fast::crc32_iscsi(&self.record[RECORD_HEADER_BYTES..]);
        self.record.truncate(length);
        let previous = Lsn(order.u64(&self.record, 8));
        checksum == order.u32(&self.record, CHECKED_HEADER_BYTES)
            && self.previous.replace(start).map_or(previous < start, |it| it == previous)
    }
}

impl<V: FnMut(Record)> Pass<'_, V> {
    /// Succeeds if the WAL goes on in the next page.
    fn read_page(&mut self, page: usize) -> Result<(), Stop> {
        let header = self.pages.header(page)?;
        self.reader.enter_page(&header)?;
        let (content, page_end) = (self.pages.content, page + self.pages.page_bytes);
        let available_end = page_end.min(content.len());
        let mut at = page + header.length;
        while at < page_end {
            if self.reader.missing_bytes == 0 {
                self.begin_record(at, available_end)?;
            }
            let taken = self.reader.missing_bytes.min(available_end - at);
            if self.reader.start.is_some() {
                self.reader.record.extend_from_slice(&content[at..at + taken]);
            }
            self.reader.missing_bytes -= taken;
            if self.reader.missing_bytes > 0 {
                self.end = available_end;
                return if available_end < page_end { Err(Stop::Cut) } else { Ok(()) };
            }
            at = (at + taken).next_multiple_of(RECORD_ALIGNMENT);
            self.end_record(at)?;
        }
        Ok(())
    }

    fn begin_record(&mut self, at: usize, available_end: usize) -> Result<(), Stop> {
        let content = self.pages.content;
        if at + size_of::<u32>() > available_end {
            return Err(Stop::Cut);
        }
        let length = self.pages.order.u32(content, at) as usize;
        if !(RECORD_HEADER_BYTES..=RECORD_BYTES_MAX).contains(&length) {
            let is_unwritten = is_zero(&content[at..available_end]);
            return Err(if is_unwritten { Stop::Unwritten } else { Stop::Invalid });
        }
        self.reader.record.clear();
        (self.reader.start, self.reader.missing_bytes) = (Some(self.pages.position(at)), length);
        Ok(())
    }

    fn end_record(&mut self, end: usize) -> Result<(), Stop> {
        let (pages, start) = (self.pages, self.reader.start);
        let is_switch = match start {
            Some(start) if !self.reader.is_record_valid(start, pages.order) => {
                self.end = self.records_end;
                return Err(Stop::Invalid);
            }
            Some(_) => kind(&self.reader.record) == (XLOG_MANAGER, XLOG_SWITCH),
            // A switch has only a header, which may begin in the segment before.
            None => {
                end < page::LONG_HEADER_BYTES + RECORD_HEADER_BYTES
                    && pages.content.len() == pages.segment_bytes
                    && is_zero(&pages.content[end..])
            }
        };
        (self.records_end, self.end) = (end, if is_switch { pages.segment_bytes } else { end });
        if let Some(start) = start {
            let (record, order) = (&self.reader.record, pages.order);
            self.reader.tablespaces.extend(tablespace_path(record).map(|path| (start, path)));
            (self.visit)(Record {
                start,
                end: pages.position(self.end),
                transaction_end_us: transaction_end_us(record, order),
                timeline_start_us: timeline_start_us(record, order),
            });
        }
        if is_switch { Err(Stop::Switch) } else { Ok(()) }
    }
}

/// Whether these bytes were never written.
pub fn is_zero(bytes: &[u8]) -> bool {
    // Comparing slices is much faster than comparing bytes.
    const ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|chunk| chunk == &ZEROS[..chunk.len()])
}

/// A record's resource manager, and the bits of its `info` that belong to that.
fn kind(record: &[u8]) -> (u8, u8) {
    (record[17], record[16] & 0xf0)
}

fn transaction_end_us(record: &[u8], order: ByteOrder) -> Option<i64> {
    let (manager, info) = kind(record);
    if manager != TRANSACTION_MANAGER || !TRANSACTION_ENDS.contains(&(info & 0x70)) {
        return None;
    }
    main_field(record, order, 0)?.checked_add(POSTGRES_EPOCH_US)
}

/// A promotion ends a recovery with a record of its own. Any other end is a checkpoint, which has only the second.
fn timeline_start_us(record: &[u8], order: ByteOrder) -> Option<(i64, i64)> {
    match kind(record) {
        (XLOG_MANAGER, XLOG_END_OF_RECOVERY) => {
            let time = main_field(record, order, 0)?.checked_add(POSTGRES_EPOCH_US)?;
            Some((time, time))
        }
        (XLOG_MANAGER, XLOG_SHUTDOWN_CHECKPOINT) => {
            let second = main_field(record, order, CHECKPOINT_TIME_OFFSET)?;
            PLAUSIBLE_SECONDS
                .contains(&second)
                .then(|| (second * 1_000_000, (second + 1) * 1_000_000))
        }
        _ => None,
    }
}

/// The record has an OID and a C string, which is empty for a tablespace within the data directory.
fn tablespace_path(record: &[u8]) -> Option<PathBuf> {
    if kind(record) != (TABLESPACE_MANAGER, TABLESPACE_CREATE) {
        return None;
    }
    let path = main_data(record)?.get(size_of::<u32>()..)?.split(|byte| *byte == 0).next()?;
    (!path.is_empty()).then(|| PathBuf::from(OsStr::from_bytes(path)))
}

/// Eight bytes of the main data.
fn main_field(record: &[u8], order: ByteOrder, offset: usize) -> Option<i64> {
    let field = main_data(record)?.get(offset..)?.get(..size_of::<u64>())?;
    Some(order.u64(field, 0).cast_signed())
}

/// The main data of a record that refers to no blocks.
fn main_data(record: &[u8]) -> Option<&[u8]> {
    let mut at = RECORD_HEADER_BYTES;
    let data = loop {
        match *record.get(at)? {
            // The top-level transaction, and the replication origin.
            252 => at += 5,
            253 => at += 3,
            // The length of the main data, in four bytes or in one.
            254 => break at + 5,
            255 => break at + 2,
            _ => return None,
        }
    };
    record.get(data..)
}
