//! Cuts a UTF-8 file into blocks of whole rows, and works on several blocks at a time.
//! Blocks and their batches are charged to the query's memory until the writer takes them.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use memchr::{memchr_iter, memchr2_iter};
use nilas_base::MIB;

use super::column::Budget;
use super::invalid;
use super::spool::Spool;
use super::upload::{Stop, blocking};
use crate::error::{ErrorKind, Result};

/// A block grows to this size to hold one row.
const ROW_BYTES_MAX: u64 = 16 * MIB;
/// Blocks in work at a time. More would not keep the Parquet writer any busier.
const BLOCKS_IN_FLIGHT_MAX: usize = 8;

/// A place in the file at which a row starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Start {
    pub offset: u64,
    pub line: u64,
}

/// A file and the starts of its blocks.
#[derive(Clone)]
pub(crate) struct Blocks {
    file: Spool,
    starts: Arc<[Start]>,
}

impl Blocks {
    /// Cuts the file from `first` on, about every `block_bytes`. `rows_end` is given bytes that
    /// start with a row, and returns the offset at which a later row starts, usually the last.
    pub(crate) async fn cut(
        file: Spool,
        first: Start,
        block_bytes: u64,
        rows_end: impl Fn(&[u8]) -> Option<usize> + Send + 'static,
    ) -> Result<Self> {
        blocking(move |stop| {
            let starts = find_starts(&file, first, block_bytes, rows_end, stop)?;
            Ok(Self { file, starts: starts.into() })
        })
        .await
    }

    /// The blocks of an earlier cut, in another copy of the file.
    pub(crate) fn at(file: Spool, starts: Arc<[Start]>) -> Self {
        Self { file, starts }
    }

    pub(crate) fn starts(&self) -> Arc<[Start]> {
        self.starts.clone()
    }

    /// Calls `work` with each block's text and first line. Results come in the order of the file.
    pub(crate) fn map<T: Send + 'static>(
        &self,
        work: impl Fn(&str, u64) -> Result<T> + Send + Sync + 'static,
    ) -> BoxStream<'static, Result<T>> {
        self.run(work, |_| 0)
    }

    /// [`Self::map`] for results that are too large to go uncounted.
    pub(crate) fn batches(
        &self,
        work: impl Fn(&str, u64, Budget) -> Result<RecordBatch> + Send + Sync + 'static,
    ) -> BoxStream<'static, Result<RecordBatch>> {
        let file = self.file.clone();
        let work = move |text: &str, line| {
            let usual_values = text.len() + file.block_bytes() as usize;
            work(text, line, Budget::charged(file.reservation(), usual_values))
        };
        self.run(work, RecordBatch::get_array_memory_size)
    }

    fn run<T: Send + 'static>(
        &self,
        work: impl Fn(&str, u64) -> Result<T> + Send + Sync + 'static,
        bytes_of: fn(&T) -> usize,
    ) -> BoxStream<'static, Result<T>> {
        let (blocks, work) = (self.clone(), Arc::new(work));
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let tasks = stream::iter(0..self.starts.len()).map(move |index| {
            let (blocks, work) = (blocks.clone(), work.clone());
            blocking(move |_| {
                let Start { offset, line } = blocks.starts[index];
                let end =
                    blocks.starts.get(index + 1).map_or(blocks.file.length, |next| next.offset);
                let memory = blocks.file.reservation();
                memory.try_grow((end - offset) as usize)?;
                let bytes = blocks.file.read(offset, end - offset)?;
                let text = str::from_utf8(&bytes).map_err(|error| {
                    ErrorKind::Internal
                        .error(format!("the upload's temporary file changed: {error}"))
                })?;
                let result = work(text, line)?;
                memory.try_resize(bytes_of(&result))?;
                Ok((result, memory))
            })
        });
        tasks.buffered((cores + 1).min(BLOCKS_IN_FLIGHT_MAX)).map_ok(|(result, _)| result).boxed()
    }
}

fn find_starts(
    file: &Spool,
    mut next: Start,
    block_bytes: u64,
    rows_end: impl Fn(&[u8]) -> Option<usize>,
    stop: &Stop,
) -> Result<Vec<Start>> {
    let mut starts = Vec::new();
    let mut window_bytes = block_bytes;
    while next.offset < file.length {
        stop.check()?;
        let bytes = file.read(next.offset, window_bytes)?;
        let is_last = next.offset + bytes.len() as u64 == file.length;
        // A final CR may be the first half of a CRLF.
        let window = bytes.strip_suffix(b"\r").filter(|_| !is_last).unwrap_or(&bytes);
        match rows_end(window).or(is_last.then_some(bytes.len())) {
            Some(end) => {
                starts.push(next);
                next.offset += end as u64;
                next.line += line_breaks(&bytes[..end]);
                window_bytes = block_bytes;
            }
            None if window_bytes < ROW_BYTES_MAX => {
                window_bytes = ROW_BYTES_MAX.min(window_bytes * 2)
            }
            None => {
                let (line, limit) = (next.line, ROW_BYTES_MAX / MIB);
                return Err(invalid(format!(
                    "the row in line {line} is longer than {limit} MiB; check it for a quote that \
                     is not closed, or for missing line breaks"
                ))
                .at(line, 1));
            }
        }
    }
    Ok(starts)
}

/// Counts LF, CRLF and CR.
pub(crate) fn line_breaks(bytes: &[u8]) -> u64 {
    let lone_returns = memchr_iter(b'\r', bytes).filter(|at| bytes.get(at + 1) != Some(&b'\n'));
    (memchr_iter(b'\n', bytes).count() + lone_returns.count()) as u64
}

/// The offset after each LF, CRLF and CR.
pub(crate) fn line_ends(bytes: &[u8]) -> impl Iterator<Item = usize> {
    let breaks = memchr2_iter(b'\n', b'\r', bytes);
    breaks.filter(|at| !bytes[*at..].starts_with(b"\r\n")).map(|at| at + 1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::ingest::spool::SpoolWriter;

    proptest! {
        #[test]
        fn blocks_start_at_lines_and_know_their_numbers(text in "[ab\r\n]{0,40}", block_bytes in 1..9u64) {
            let mut file = SpoolWriter::new(&Arc::default()).unwrap();
            file.write(text.as_bytes()).unwrap();
            let (file, first) = (file.finish().unwrap(), Start { offset: 0, line: 1 });
            let rows_end = |bytes: &[u8]| line_ends(bytes).last();
            let starts = find_starts(&file, first, block_bytes, rows_end, &Stop::default()).unwrap();
            prop_assert_eq!(starts.first(), (!text.is_empty()).then_some(&first));
            let ends: Vec<usize> = line_ends(text.as_bytes()).collect();
            for start in starts.iter().skip(1) {
                prop_assert_eq!(ends[start.line as usize - 2] as u64, start.offset);
            }
        }
    }
}
