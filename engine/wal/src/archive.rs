//! The format of an archive, without I/O: its location, the marker object that identifies it, and the header by which
//! a segment is checked. `contents` decides whether a missing file is the end of the WAL or a gap.
//! `checksum` and `gap` define the objects that show damage and missing WAL, and `sealed` their common form.

mod checksum;
mod contents;
mod gap;
mod sealed;

use std::fmt;
use std::str::FromStr;

pub(crate) use checksum::Summing;
pub use checksum::{CHECKSUM_BYTES_MAX, Checksum, checked_file, checksum_name};
pub use contents::{Contents, Gap};
pub use gap::{GAP_NAME, GapNotice};
pub use sealed::{seal, unseal};
use serde::{Deserialize, Serialize};

use crate::name::{Segment, SegmentSize};

/// The name of the marker object.
pub const MARKER_NAME: &str = "nilas-wal.json";
/// The longest marker that is read.
pub const MARKER_BYTES_MAX: usize = 64 << 10;
/// The length of the header of a segment's first page.
pub const SEGMENT_HEADER_BYTES: usize = 40;
const FORMAT: u64 = 1;

/// The bucket and prefix of an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// The bucket.
    pub bucket: String,
    /// Not empty, and without a slash at either end.
    pub prefix: String,
}

impl Location {
    /// The key of a file.
    pub fn key(&self, name: impl fmt::Display) -> String {
        format!("{}/{name}", self.prefix)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "s3://{}/{}", self.bucket, self.prefix)
    }
}

impl FromStr for Location {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Location, Self::Err> {
        let path = text.strip_prefix("s3://").map(|it| it.strip_suffix('/').unwrap_or(it));
        let is_plain = |part: &str| !matches!(part, "" | "." | "..");
        let path = path.filter(|it| it.split('/').all(is_plain) && !it.contains(char::is_control));
        let (bucket, prefix) =
            path.and_then(|it| it.split_once('/')).ok_or("expected s3://BUCKET/PREFIX")?;
        Ok(Location { bucket: bucket.to_owned(), prefix: prefix.to_owned() })
    }
}

/// What the marker object says. A location without one is not an archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    format: u64,
    /// The identifier of the database system, in decimal.
    pub system_identifier: String,
    /// The size of its segments.
    pub segment_bytes: SegmentSize,
    /// Whether a node receives its WAL, and so may hold some that the bucket lacks.
    pub is_streamed: bool,
    /// Whether its files have had checksums from the start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_checksums: bool,
}

impl Marker {
    /// In the current format.
    pub fn new(system_identifier: u64, segment_bytes: SegmentSize, is_streamed: bool) -> Marker {
        let system_identifier = system_identifier.to_string();
        Marker {
            format: FORMAT,
            system_identifier,
            segment_bytes,
            is_streamed,
            has_checksums: false,
        }
    }

    /// For a new archive, all of whose files get checksums.
    #[must_use]
    pub fn with_checksums(self) -> Marker {
        Marker { has_checksums: true, ..self }
    }

    /// Whether all files of the archive must have checksums. Release 28b3ed13 wrote none.
    pub fn has_checksums(&self) -> bool {
        self.has_checksums
    }

    /// The system that wrote a segment, from its first [`SEGMENT_HEADER_BYTES`] and its length.
    /// An error says why this is not that segment.
    pub fn of_segment(segment: Segment, head: &[u8], length: u64) -> Result<Marker, String> {
        let size = SegmentSize::try_from(length)?;
        let header = head.get(..SEGMENT_HEADER_BYTES).ok_or("it has no header")?;
        // `XLogLongPageHeaderData`, in the server's byte order.
        let field = |range, is_big_endian: bool| {
            let bytes: &[u8] = &header[range];
            let add = |sum: u64, byte: &u8| sum << 8 | u64::from(*byte);
            if is_big_endian { bytes.iter().fold(0, add) } else { bytes.iter().rev().fold(0, add) }
        };
        let is_big_endian = field(32..36, true) == length;
        match (field(8..16, is_big_endian), field(32..36, is_big_endian)) {
            found if found == (size.start(segment).0, length) => {
                Ok(Marker::new(field(24..32, is_big_endian), size, false))
            }
            _ => Err("its header does not match its name and length".to_owned()),
        }
    }

    /// The content of the object.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a marker is valid JSON")
    }

    /// An error says what to do.
    pub fn decode(content: &[u8], location: &Location) -> Result<Marker, String> {
        let damaged = |error| {
            format!("{location}/{MARKER_NAME} is damaged ({error}); restore it from a copy")
        };
        let document: serde_json::Value = serde_json::from_slice(content).map_err(damaged)?;
        match document["format"].as_u64() {
            Some(format) if format != FORMAT => Err(format!(
                "the archive {location} has format {format}, but this version reads format \
                 {FORMAT}; upgrade Nilas"
            )),
            _ => serde_json::from_value(document).map_err(damaged),
        }
    }

    /// Checks that the WAL of `other` belongs into this archive. An error says what to do.
    pub fn accepts(&self, other: &Marker, location: &Location) -> Result<(), String> {
        let describe = |it: &Marker| {
            let mib = it.segment_bytes.bytes() >> 20;
            format!("system identifier {} and segments of {mib} MiB", it.system_identifier)
        };
        match [describe(self), describe(other)] {
            [own, other] if own == other => Ok(()),
            [own, other] => Err(format!(
                "{location} is the archive of a database system with {own}, but this WAL has \
                 {other}; use the right server, or give this one a location of its own"
            )),
        }
    }
}

/// The message for a file that the archive already has with other content.
pub fn conflict_message(location: &Location, name: impl fmt::Display) -> String {
    format!(
        "{location}/{name} is already archived with different content, and is not overwritten; \
         check that only one server writes to this location, then move that object away or use a \
         new location"
    )
}
