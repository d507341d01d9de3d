//! Parses a Parquet footer to find which column and row group each byte range of the file belongs
//! to.
//!
//! Footers are untrusted input, so they are decoded by our own Thrift reader, which never allocates
//! for a declared length. Data pages are not read. `mapper` stores the results.

mod decode;
mod error;
mod layout;
mod name_mapping;
mod schema;
#[cfg(test)]
mod tests;
mod thrift;

use nilas_base::ByteRange;

pub use error::FooterError;
pub use name_mapping::NameMapping;
#[cfg(test)]
pub(crate) use tests::write_file;

/// Size of the first read from the end of a file. Most footers are smaller.
pub const WINDOW_BYTES: u64 = 64 << 10;
/// The largest footer that is read, its last eight bytes included.
pub(crate) const FOOTER_BYTES_MAX: u64 = 64 << 20;

/// The least and the most of [`guess_bytes`].
const GUESS_BYTES_MIN: u64 = 256 << 10;
pub(crate) const GUESS_BYTES_MAX: u64 = 2 << 20;

/// The metadata's length and the magic.
const TRAILER_BYTES: u64 = 8;
/// The magic at a file's beginning.
pub(crate) const HEAD_BYTES: u64 = 4;

/// How much of a file's end engines read to find its footer. Polars, and DuckDB for a large file, read 256 KiB.
/// ClickHouse reads a hundredth of the file, up to 2 MiB (see its `input_format_parquet_footer_read_size`).
pub fn guess_bytes(file_bytes: u64) -> u64 {
    (file_bytes / 100).clamp(GUESS_BYTES_MIN, GUESS_BYTES_MAX).min(file_bytes)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FooterRead {
    /// The footer is larger than the supplied tail. This many bytes from the end of the file are
    /// needed.
    Needs(u64),
    Whole(Footer),
}

/// A parsed Parquet footer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Footer {
    pub rows: u64,
    pub row_groups: Vec<RowGroup>,
    /// The leaf columns, in order.
    pub columns: Vec<Column>,
    /// Sorted by offset, disjoint and never empty. Bytes between spans belong to no column.
    pub spans: Vec<Span>,
    /// The offset of the footer itself.
    pub start: u64,
}

impl Footer {
    /// The offset after which the file holds page indexes and the footer, but no data. `None` if
    /// the file has no indexes or interleaves them with data.
    pub fn indexes_start(&self) -> Option<u64> {
        let is_index = |span: &&Span| matches!(span.part, Part::OffsetIndex | Part::ColumnIndex);
        let start = self.spans.iter().find(is_index)?.range.start;
        let is_behind = |span: &Span| span.part == Part::Data && span.range.end > start;
        (!self.spans.iter().any(is_behind)).then_some(start)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowGroup {
    pub rows: u64,
}

/// A leaf column.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Column {
    /// The field ID, which survives renames and moves. A column without one, such as a part of a
    /// variant, has the ID of the nearest enclosing group. `None` if neither the file nor a name
    /// mapping gives an ID.
    pub field_id: Option<i32>,
    /// The names from the root, joined by dots.
    pub path: Box<str>,
}

/// A range of the file that belongs to one column of one row group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// Index of the row group.
    pub row_group: u32,
    /// Index of the column.
    pub column: u32,
    pub part: Part,
    pub range: ByteRange,
}

/// The part of a column chunk that a range holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The pages, including the dictionary page.
    Data,
    /// The locations of the pages.
    OffsetIndex,
    /// The minimum and maximum values of the pages.
    ColumnIndex,
    BloomFilter,
}

impl Part {
    /// In the order of the discriminants.
    pub(crate) const ALL: [Part; 4] =
        [Part::Data, Part::OffsetIndex, Part::ColumnIndex, Part::BloomFilter];
}

/// Parses the footer from `tail`, the end of a file of `file_bytes` bytes. `names` supplies field
/// IDs if the file has none.
///
/// # Errors
/// See [`FooterError`]. No input causes a panic, and memory is limited to [`CHUNKS_MAX`] chunks and
/// 16 MiB of paths.
pub fn read_footer(
    tail: &[u8],
    file_bytes: u64,
    names: Option<&NameMapping>,
) -> Result<FooterRead, FooterError> {
    let tail_bytes = tail.len() as u64;
    if file_bytes < HEAD_BYTES + TRAILER_BYTES || tail_bytes > file_bytes {
        return Err(FooterError::NotParquet);
    }
    let Some((rest, trailer)) = tail.split_last_chunk::<8>() else {
        return Ok(FooterRead::Needs(WINDOW_BYTES.min(file_bytes)));
    };
    let [a, b, c, d, magic @ ..] = *trailer;
    match &magic {
        b"PAR1" => {}
        b"PARE" => return Err(FooterError::Encrypted),
        _ => return Err(FooterError::NotParquet),
    }
    let metadata_bytes = u32::from_le_bytes([a, b, c, d]);
    let needed = u64::from(metadata_bytes) + TRAILER_BYTES;
    if needed + HEAD_BYTES > file_bytes {
        return Err(FooterError::Damaged("it is longer than the file"));
    }
    if needed > FOOTER_BYTES_MAX {
        let (found, most) = (needed, FOOTER_BYTES_MAX);
        return Err(FooterError::TooLarge { what: "bytes", found, most });
    }
    if needed > tail_bytes {
        return Ok(FooterRead::Needs(needed));
    }
    let metadata = &rest[rest.len() - metadata_bytes as usize..];
    decode::decode(metadata, file_bytes - needed, names).map(FooterRead::Whole)
}
