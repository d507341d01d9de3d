//! Reads the statistics files that Nilas writes, through the cache.
//! Their names and footers are in `nilas_catalog_client::statistics`.

use std::ops::Range;

use bytes::Bytes;
use nilas_base::ByteRange;
use nilas_catalog_client::statistics::{BlobEntry, FOOTER_BYTES_MAX, blob_entries, holds_index};
use nilas_iceberg::metadata::{StatisticsFile, TableMetadata};

use crate::reader::{Extent, Piece, Reader};

/// Bytes of one read, well within the limit of the node's own reads.
const PIECE_BYTES: u64 = 16 << 20;
/// The most that S3 accepts in one PUT.
const FILE_BYTES_MAX: u64 = 5 << 30;
/// Indexes of one table that are reported.
const INDEXES_MAX: usize = 64;

/// Reads a range of any size, in pieces.
pub(crate) async fn read(reader: &Reader, path: &str, range: Range<u64>) -> Result<Bytes, String> {
    if range.end > FILE_BYTES_MAX {
        return Err(format!("{path} is larger than the 5 GiB that one upload can hold"));
    }
    let mut bytes = Vec::new();
    for start in range.clone().step_by(PIECE_BYTES as usize) {
        let extent = Extent::Range(ByteRange::new(start, range.end.min(start + PIECE_BYTES)));
        let read = reader.read(path, Piece { extent, tail_start: None, gives_bytes: true }).await;
        let read = read.map_err(|trouble| format!("{path}: {}", trouble.cause()))?;
        bytes.extend_from_slice(&read.bytes);
    }
    Ok(bytes.into())
}

/// Reads the footer of a file that Nilas wrote.
pub(crate) async fn read_entries(
    reader: &Reader,
    file: &StatisticsFile,
) -> Result<Vec<BlobEntry>, String> {
    let start = file.size.saturating_sub(file.footer_size.min(FOOTER_BYTES_MAX));
    let tail = read(reader, &file.path, start..file.size).await?;
    blob_entries(&tail).ok_or_else(|| format!("the footer of {} is damaged", file.path))
}

/// A vector index in a table's latest statistics file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VectorIndex {
    /// The ID of the indexed column.
    pub field_id: i32,
    /// The snapshot that it was built from.
    pub snapshot_id: i64,
    /// The size of its blob.
    pub bytes: u64,
}

/// The indexes of a table. Searches cannot use those of an unreadable file either, so it has none.
pub(crate) async fn indexes(reader: &Reader, metadata: &TableMetadata) -> Vec<VectorIndex> {
    let Some(file) = metadata.latest_statistics().filter(|file| holds_index(&file.path)) else {
        return Vec::new();
    };
    let entries = read_entries(reader, file).await.unwrap_or_default();
    let indexes = entries.iter().filter_map(|entry| {
        let (snapshot_id, range) = (entry.snapshot_id, entry.range());
        let bytes = range.end - range.start;
        Some(VectorIndex { field_id: entry.indexed_field()?, snapshot_id, bytes })
    });
    indexes.take(INDEXES_MAX).collect()
}
