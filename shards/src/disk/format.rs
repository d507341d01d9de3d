//! The on-disk format of a cache device, and its in-memory index. A device has a superblock with a
//! table of areas. Data and metadata areas hold segments of immutable records, and the other areas
//! hold journals. This module only encodes, decodes and verifies; it does no I/O.
//!
//! All structures are little-endian and page-aligned. Each checksum also covers the structure's
//! position, so a misdirected write or read is detected like a flipped bit.
//!
//! For blocks, read `superblock`, `segment` and `record`, then `scan` and `index`. For journals,
//! read `log`, `batch` and `ledger`.

mod batch;
mod field;
mod index;
mod layout;
mod ledger;
mod log;
mod page;
mod record;
mod scan;
mod segment;
mod slot;
mod superblock;

pub use batch::ENTRY_BYTES_MAX;
pub(crate) use batch::{BATCH_PAGES_MAX, Batch, BatchHeader, Entries};
pub(crate) use index::RECORDS_PER_BLOCK_MAX;
pub use index::{DiskIndex, Place, Run};
pub use layout::Layout;
pub(crate) use layout::{JOURNAL_BYTES, POOLED_AREAS_MAX};
pub(crate) use ledger::Ledger;
pub(crate) use log::LogShape;
pub use page::{PAGE_BYTES, PageSeed, pages_of};
pub use record::RecordHeader;
pub(crate) use record::{IDENTITY_BYTES_MAX, header_pages};
pub use scan::{PageFault, ScanFault, ScanStep, ScannedSegment, SegmentScan};
pub use segment::{SegmentHeader, Summary, SummaryEntry};
pub use slot::SegmentPlace;
pub(crate) use superblock::HEAD_BYTES;
pub use superblock::{AREAS_MAX, Area, AreaKind, SEGMENT_BYTES_MIN, Superblock};

/// A random ID that is chosen when a device is formatted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceId(pub [u8; 16]);

/// A counter that increases each time that a segment of an area, or a journal, is opened. A value
/// is never reused, so that data from an earlier use cannot be mistaken for current data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation(pub u64);

/// The position of an area: the part of the superblock that its shard needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AreaPlace {
    pub device: DeviceId,
    /// The area's number in the superblock's table.
    pub number: u16,
    /// In bytes from the start of the device.
    pub offset: u64,
    /// In bytes, and a whole number of segments.
    pub length: u64,
    pub segment_bytes: u32,
}

/// Why a structure on the device is invalid. It may be overwritten unless a newer version wrote it:
/// see [`Unreadable::is_of_newer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    /// The magic is missing, so the space is blank or holds something else.
    #[error("it is blank or not in the Nilas format")]
    Foreign,
    /// Another version of the format.
    #[error("it has format version {0}, but this program supports version {known}", known = FORMAT_VERSION)]
    Version(u16),
    /// The checksum does not match: the data is torn, corrupt or from another position.
    #[error("its checksum does not match")]
    Checksum,
    /// The structure belongs to another device, area, segment or generation.
    #[error("it belongs to another device, position or generation")]
    Misplaced,
    /// The checksum matches but the fields are invalid, so a faulty program wrote it.
    #[error("its fields have invalid values")]
    Impossible,
    /// An unknown kind of area, which may hold the only copy of some data. The node must not start
    /// on this device or overwrite it.
    #[error("it has an area of kind {0}, which this program does not support")]
    UnknownArea(u16),
}

impl Unreadable {
    /// Whether a newer version wrote the structure. It must then not be overwritten, because the
    /// device may hold the only copy of some data.
    pub(crate) fn is_of_newer(&self) -> bool {
        match self {
            Unreadable::Version(version) => *version > FORMAT_VERSION,
            Unreadable::UnknownArea(_) => true,
            _ => false,
        }
    }
}

/// One version covers all structures. A device with an older version is treated as an empty cache.
pub(crate) const FORMAT_VERSION: u16 = 1;

/// Limit on generations, batch numbers and ledger sequences, so that incrementing them cannot
/// overflow.
const NUMBER_MAX: u64 = u64::MAX >> 1;
