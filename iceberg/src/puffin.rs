//! Reads and writes Puffin files (Iceberg's "Puffin file format", version 1). The layout is magic,
//! blobs, magic, a JSON footer, its length, flags and magic. Blobs are opaque and their footer
//! entries are preserved, so that a blob can be added without changing the others.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::metadata::Snapshot;

const MAGIC: &[u8; 4] = b"PFA1";
/// Enough for the sketches of about ten thousand columns.
const FOOTER_BYTES_MAX: usize = 4 << 20;

/// One blob, and its entry in the footer.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Blob<'a> {
    #[serde(rename = "type")]
    pub kind: String,
    fields: Vec<i32>,
    snapshot_id: i64,
    sequence_number: i64,
    offset: usize,
    length: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    compression_codec: Option<String>,
    /// Left unparsed, because a tree of untrusted JSON can take a hundred times the size of its
    /// text.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    properties: Option<&'a RawValue>,
    /// Compressed if the footer entry names a codec.
    #[serde(skip)]
    pub bytes: &'a [u8],
}

impl<'a> Blob<'a> {
    /// Creates an uncompressed blob that describes `fields` of a snapshot.
    pub fn new(kind: &str, fields: Vec<i32>, of: &Snapshot, bytes: &'a [u8]) -> Blob<'a> {
        let (kind, snapshot_id, sequence_number) = (kind.to_owned(), of.id, of.sequence_number);
        Blob { kind, fields, snapshot_id, sequence_number, bytes, ..Blob::default() }
    }
}

#[derive(Deserialize, Serialize)]
struct Footer<'a> {
    #[serde(borrow)]
    blobs: Vec<Blob<'a>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a Puffin file with an uncompressed footer of at most {FOOTER_BYTES_MAX} bytes")]
pub struct NotPuffin;

/// Parses the blobs of a file. Their total length is at most the file's.
pub fn read(file: &[u8]) -> Result<Vec<Blob<'_>>, NotPuffin> {
    let blobs = || {
        let inner = file.strip_prefix(MAGIC)?.strip_suffix(MAGIC)?.strip_suffix(&[0; 4])?;
        let (inner, length) = inner.split_last_chunk::<4>()?;
        let length =
            Some(u32::from_le_bytes(*length) as usize).filter(|it| *it <= FOOTER_BYTES_MAX)?;
        let Footer { mut blobs } =
            serde_json::from_slice(&inner[inner.len().checked_sub(length)?..]).ok()?;
        let mut left = file.len();
        for blob in &mut blobs {
            blob.bytes = file.get(blob.offset..)?.get(..blob.length)?;
            left = left.checked_sub(blob.length)?;
        }
        Some(blobs)
    };
    blobs().ok_or(NotPuffin)
}

/// Returns a file of these blobs, and its footer size as table metadata records it.
pub fn write(mut blobs: Vec<Blob<'_>>) -> (Vec<u8>, usize) {
    let mut file = MAGIC.to_vec();
    for blob in &mut blobs {
        (blob.offset, blob.length) = (file.len(), blob.bytes.len());
        file.extend_from_slice(blob.bytes);
    }
    let payload = serde_json::to_vec(&Footer { blobs }).expect("numbers and texts are JSON");
    let length = (payload.len() as u32).to_le_bytes();
    let footer = [MAGIC, &payload[..], &length, &[0; 4], MAGIC].concat();
    file.extend_from_slice(&footer);
    (file, footer.len())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn blobs_are_read_as_written_and_no_damage_panics(all: [Vec<u8>; 3], at: usize, byte: u8) {
            let blobs = all.iter().map(|bytes| Blob { bytes, ..Blob::default() });
            let (mut file, footer_bytes) = write(blobs.collect());
            prop_assert!(file[file.len() - footer_bytes..].starts_with(MAGIC));
            prop_assert!(read(&file).unwrap().iter().map(|blob| blob.bytes).eq(&all));
            let at = at % file.len();
            file[at] = byte;
            let _ = (read(&file), read(&file[..at]));
        }
    }
}
