//! The bytes of a Parquet file for the decoder, which runs on a blocking thread.
//! Each column is read through a window of its own, so neither a file nor a row group has to fit in memory.

use std::fmt::Display;
use std::io::{self, Read};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::{Buf, Bytes};
use datafusion::parquet::errors::{ParquetError, Result as ParquetResult};
use datafusion::parquet::file::metadata::ColumnChunkMetaData;
use datafusion::parquet::file::reader::{ChunkReader, Length};
use nilas_base::{KIB, MIB};
use tokio::runtime::Handle;

use crate::error::{QueryError, Result};
use crate::ingest::input::Input;
use crate::ingest::{invalid, spool};

/// The windows of one reader together have the size of this many blocks of text.
const WINDOW_BLOCKS: u64 = 16;
const WINDOW_BYTES_MAX: u64 = 4 * MIB;
/// A temporary file needs no more than the header of a page.
const WINDOW_BYTES_MIN: u64 = 4 * KIB;
/// Small columns that lie this close are fetched together.
const GAP_BYTES_MAX: u64 = KIB;

/// Some column chunks of a file. Clones share their windows.
#[derive(Clone)]
pub(crate) struct Chunks(Arc<Shared>);

struct Shared {
    input: Input,
    window_bytes: u64,
    /// Sorted by their start.
    regions: Vec<Region>,
    /// The decoder keeps only the text of an error, so its kind is kept here.
    failure: OnceLock<QueryError>,
}

struct Region {
    range: Range<u64>,
    /// An offset in the file, and the bytes there.
    window: Mutex<(u64, Bytes)>,
}

impl Chunks {
    pub(crate) fn new<'a>(
        input: &Input,
        chunks: impl Iterator<Item = &'a ColumnChunkMetaData>,
    ) -> Self {
        let mut ranges: Vec<Range<u64>> = chunks.map(range_of).collect();
        ranges.sort_by_key(|range| range.start);
        let all_bytes = spool::block_bytes(&input.runtime) * WINDOW_BLOCKS;
        let window_bytes = match input.object {
            Some(_) => (all_bytes / ranges.len().max(1) as u64).min(WINDOW_BYTES_MAX),
            None => 0,
        };
        let window_bytes = window_bytes.max(WINDOW_BYTES_MIN);
        let mut regions: Vec<Region> = Vec::new();
        for range in ranges {
            match regions.last_mut().map(|region| &mut region.range) {
                Some(last)
                    if range.start <= last.end.saturating_add(GAP_BYTES_MAX)
                        && range.end - last.start <= window_bytes =>
                {
                    last.end = last.end.max(range.end);
                }
                _ => regions.push(Region { range, window: Mutex::default() }),
            }
        }
        let (input, failure) = (input.clone(), OnceLock::new());
        Self(Arc::new(Shared { input, window_bytes, regions, failure }))
    }

    /// The most memory that the windows take, apart from pages that are larger.
    pub(crate) fn window_bytes(&self) -> u64 {
        let lengths = self.0.regions.iter().map(|region| region.range.end - region.range.start);
        lengths.map(|length| length.min(self.0.window_bytes)).sum()
    }

    /// Runs the decoder on these bytes.
    pub(crate) fn decoded<T, E: Display>(&self, work: impl FnOnce() -> Result<T, E>) -> Result<T> {
        decoded(work).map_err(|error| self.0.failure.get().cloned().unwrap_or(error))
    }

    /// At least `length` bytes from `start`.
    fn at_least(&self, start: u64, length: u64) -> ParquetResult<Bytes> {
        let Shared { regions, window_bytes, .. } = &*self.0;
        let end = start.checked_add(length).filter(|end| *end <= self.len());
        let end = end.ok_or_else(|| ParquetError::EOF("a page ends after the file".into()))?;
        let before = &regions[..regions.partition_point(|region| region.range.start <= start)];
        let Some(Region { range, window }) = before.last() else { return self.fetch(start..end) };
        let mut window = window.lock().unwrap_or_else(PoisonError::into_inner);
        if start < window.0 || end > window.0 + window.1.len() as u64 {
            let is_whole = range.end - range.start <= *window_bytes && end <= range.end;
            let first = if is_whole { range.start } else { start };
            *window = (first, self.fetch(first..end.max(range.end.min(first + window_bytes)))?);
        }
        Ok(window.1.slice((start - window.0) as usize..))
    }

    fn fetch(&self, range: Range<u64>) -> ParquetResult<Bytes> {
        read(&self.0.input, range).map_err(|error| {
            ParquetError::General(self.0.failure.get_or_init(|| error).message.clone())
        })
    }
}

/// Where the footer says that a chunk is.
pub(crate) fn range_of(chunk: &ColumnChunkMetaData) -> Range<u64> {
    let start = chunk.dictionary_page_offset().unwrap_or(chunk.data_page_offset()).unsigned_abs();
    start..start.saturating_add(chunk.compressed_size().unsigned_abs())
}

/// Reads from a blocking thread.
pub(crate) fn read(input: &Input, range: Range<u64>) -> Result<Bytes> {
    Handle::current().block_on(input.read(range.start, range.end - range.start))
}

/// Runs the decoder, which panics on some damaged files.
pub(crate) fn decoded<T, E: Display>(work: impl FnOnce() -> Result<T, E>) -> Result<T> {
    let result = catch_unwind(AssertUnwindSafe(work)).map_err(|_| damaged("a page is invalid"))?;
    result.map_err(damaged)
}

pub(crate) fn damaged(cause: impl Display) -> QueryError {
    invalid(format!("the file is truncated, damaged or not Parquet ({cause}); write it again"))
}

impl Length for Chunks {
    fn len(&self) -> u64 {
        self.0.input.length()
    }
}

impl ChunkReader for Chunks {
    type T = Cursor;

    fn get_read(&self, start: u64) -> ParquetResult<Cursor> {
        Ok(Cursor { chunks: self.clone(), next: start, buffer: Bytes::new() })
    }

    fn get_bytes(&self, start: u64, length: usize) -> ParquetResult<Bytes> {
        Ok(self.at_least(start, length as u64)?.slice(..length))
    }
}

/// Reads the header of a page.
pub(crate) struct Cursor {
    chunks: Chunks,
    /// The offset after `buffer`.
    next: u64,
    buffer: Bytes,
}

impl Read for Cursor {
    fn read(&mut self, target: &mut [u8]) -> io::Result<usize> {
        if self.buffer.is_empty() && self.next < self.chunks.len() {
            self.buffer = self.chunks.at_least(self.next, 1).map_err(io::Error::other)?;
            self.next += self.buffer.len() as u64;
        }
        let count = target.len().min(self.buffer.len());
        self.buffer.copy_to_slice(&mut target[..count]);
        Ok(count)
    }
}
