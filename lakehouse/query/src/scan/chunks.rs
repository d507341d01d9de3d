//! Reads the column chunks of one row group, each from the column cache or else from Parquet.
//!
//! A cached chunk is a list of packed batches of the scan's batch size, with the values as the file stores them. Deletes,
//! defaults and type promotions are applied afterwards, so no commit can make it stale. A scan fills the cache from the
//! batches that it decodes anyway, and never waits for another scan. If it ends early, as for `LIMIT`, it stores nothing.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Int64Array};
use datafusion::datasource::physical_plan::parquet::RowGroupAccess;
use datafusion::error::Result;
use datafusion::parquet::arrow::arrow_reader::{ArrowReaderMetadata, RowSelection};
use datafusion::parquet::arrow::async_reader::ParquetRecordBatchStream;
use datafusion::parquet::arrow::{ParquetRecordBatchStreamBuilder, ProjectionMask};
use futures::TryStreamExt;

use super::packed::{Batches, Packed};
use super::packed_rows::PackedRows;
use super::plan::damaged;
use super::storage::DataReader;
use crate::lakehouse::{ChunkKey, ColumnCache, FileIdentity, Fill};
use crate::memory;

/// Filling reads the whole row group, which would delay a scan that needs less than one row in this many.
const ROWS_PER_SELECTED_ROW_MAX: usize = 8;

/// The columns that a scan reads of one file.
pub(super) struct FileColumns {
    pub reader: DataReader,
    pub metadata: ArrowReaderMetadata,
    /// Indexes of top-level columns, in ascending order.
    pub roots: Vec<usize>,
    /// Whether the rows' positions follow as a further column.
    pub has_positions: bool,
    pub batch_rows: usize,
    /// `None` if the scan bypasses the cache.
    pub cached_as: Option<Arc<FileIdentity>>,
    /// Whether other partitions read other rows of the same row groups.
    pub is_divided: bool,
}

enum Chunk {
    Cached(Arc<Vec<Packed>>),
    Decoded,
    /// Decoded, and copied into the cache.
    Filling(Fill, Batches),
}

/// The rest of one row group.
pub(super) struct GroupRows {
    group: usize,
    first_position: i64,
    /// The rows to come, counted from the start of the row group.
    ranges: VecDeque<Range<usize>>,
    selected_rows: usize,
    remaining_rows: usize,
    chunks: Vec<Chunk>,
    /// Yields the chunks that are not cached.
    decoder: Option<ParquetRecordBatchStream<DataReader>>,
}

impl FileColumns {
    fn cache(&self) -> &Arc<ColumnCache> {
        self.reader.storage.table.column_cache()
    }

    fn key(&self, group: usize, column: usize) -> Option<ChunkKey> {
        Some(ChunkKey { file: self.cached_as.clone()?, group, column, batch_rows: self.batch_rows })
    }

    fn rows_in(&self, group: usize) -> usize {
        usize::try_from(self.metadata.metadata().row_group(group).num_rows()).unwrap_or(0)
    }

    /// Whether the cache has all the columns of a row group.
    pub(crate) fn is_cached(&self, group: usize) -> bool {
        let is_cached =
            |&root| self.key(group, root).is_some_and(|key| self.cache().contains(&key));
        !self.roots.is_empty() && self.roots.iter().all(is_cached)
    }

    /// Starts to read the rows that `access` selects. To fill the cache, it may read the row group's other rows too.
    pub(crate) fn open(&self, group: usize, access: &RowGroupAccess) -> Result<GroupRows> {
        let rows = self.rows_in(group);
        let mut ranges = selected_ranges(access, rows);
        let mut selected_rows: usize = ranges.iter().map(|range| range.len()).sum();
        let may_fill = !self.is_divided && selected_rows * ROWS_PER_SELECTED_ROW_MAX >= rows;
        let mut chunks: Vec<_> =
            self.roots.iter().map(|&root| self.find(group, root, may_fill)).collect();
        if chunks.iter().any(|chunk| matches!(chunk, Chunk::Filling(..))) {
            (ranges, selected_rows) = (selected_ranges(&RowGroupAccess::Scan, rows), rows);
        } else if selected_rows < rows && chunks.iter().any(|it| matches!(it, Chunk::Decoded)) {
            // The batches of a decoder that skips rows do not line up with the cached ones.
            chunks.fill_with(|| Chunk::Decoded);
        }
        let missing = self.roots.iter().zip(&chunks).filter(|it| !matches!(it.1, Chunk::Cached(_)));
        let missing: Vec<usize> = missing.map(|(&root, _)| root).collect();
        if self.cached_as.is_some() {
            self.cache().count(chunks.len() - missing.len(), missing.len());
        }
        let mut decoder = None;
        if !missing.is_empty() {
            let (reader, metadata) = (self.reader.clone(), self.metadata.clone());
            let mut builder = ParquetRecordBatchStreamBuilder::new_with_metadata(reader, metadata)
                .with_projection(ProjectionMask::roots(self.metadata.parquet_schema(), missing))
                .with_batch_size(self.batch_rows)
                .with_row_groups(vec![group]);
            if selected_rows < rows {
                let selection = RowSelection::from_consecutive_ranges(ranges.iter().cloned(), rows);
                builder = builder.with_row_selection(selection);
            }
            decoder = Some(builder.build()?);
        }
        Ok(GroupRows {
            group,
            first_position: (0..group).map(|earlier| self.rows_in(earlier) as i64).sum(),
            ranges,
            selected_rows,
            remaining_rows: selected_rows,
            chunks,
            decoder,
        })
    }

    fn find(&self, group: usize, root: usize, may_fill: bool) -> Chunk {
        let Some(key) = self.key(group, root) else { return Chunk::Decoded };
        if let Some(batches) = self.cache().get(&key) {
            let is_current = self.reader.overwrites.try_use_cache();
            return if is_current { Chunk::Cached(batches) } else { Chunk::Decoded };
        }
        let fill = if may_fill { self.cache().begin_fill(key) } else { None };
        fill.map_or(Chunk::Decoded, |fill| Chunk::Filling(fill, Batches::default()))
    }
}

fn selected_ranges(access: &RowGroupAccess, rows: usize) -> VecDeque<Range<usize>> {
    let mut ranges = VecDeque::new();
    match access {
        RowGroupAccess::Skip => {}
        RowGroupAccess::Scan => ranges.push_back(0..rows),
        RowGroupAccess::Selection(selection) => {
            let mut start = 0;
            for selector in selection.iter() {
                if !selector.skip {
                    ranges.push_back(start..rows.min(start + selector.row_count));
                }
                start += selector.row_count;
            }
        }
    }
    ranges.retain(|range| !range.is_empty());
    ranges
}

impl GroupRows {
    /// The next batch of the columns of `file`.
    pub(crate) async fn next(&mut self, file: &FileColumns) -> Result<Option<PackedRows>> {
        let Some(range) = self.ranges.front().cloned() else { return Ok(None) };
        let (index, offset) = (range.start / file.batch_rows, range.start % file.batch_rows);
        let mut count = range.len().min(file.batch_rows - offset);
        let mut decoded = Vec::new().into_iter();
        if let Some(decoder) = &mut self.decoder {
            let is_whole = self.selected_rows == file.rows_in(self.group);
            let expected = if is_whole { count..=count } else { 1..=self.remaining_rows };
            let batch = decoder.try_next().await?;
            let Some(batch) = batch.filter(|batch| expected.contains(&batch.num_rows())) else {
                let reason = "a row group does not have as many rows as the footer says";
                return Err(damaged(file.reader.path.as_ref(), reason).into());
            };
            count = batch.num_rows();
            decoded = batch.into_parts().1.into_iter();
        }
        let mut rows = PackedRows { columns: Vec::new(), count, is_cached: false };
        for chunk in &mut self.chunks {
            if let Chunk::Cached(batches) = chunk {
                rows.columns.push(batches[index].slice(offset, count));
                rows.is_cached = true;
            } else {
                let Some(array) = decoded.next() else {
                    return Err(damaged(file.reader.path.as_ref(), "a column is empty").into());
                };
                memory::for_cache(|| chunk.copy(&array));
                rows.columns.push(Packed::plain(array));
            }
        }
        if file.has_positions {
            let positions = self.ranges.iter().cloned().flatten().take(count);
            let mut values = Vec::with_capacity(count);
            positions.for_each(|row| values.push(self.first_position + row as i64));
            rows.columns.push(Packed::plain(Arc::new(Int64Array::from(values))));
        }
        self.advance(count);
        if self.remaining_rows == 0 {
            self.finish(file);
        }
        Ok(Some(rows))
    }

    fn advance(&mut self, mut rows: usize) {
        self.remaining_rows -= rows;
        while let Some(range) = self.ranges.pop_front() {
            if rows < range.len() {
                return self.ranges.push_front(range.start + rows..range.end);
            }
            rows -= range.len();
        }
    }

    fn finish(&mut self, file: &FileColumns) {
        if file.reader.overwrites.is_overwritten() {
            return;
        }
        let share = self.selected_rows as f32 / file.rows_in(self.group) as f32;
        for (chunk, &root) in self.chunks.drain(..).zip(&file.roots) {
            match (chunk, file.key(self.group, root)) {
                (Chunk::Filling(fill, batches), _) => {
                    if let Ok(batches) = memory::for_cache(|| batches.finish()) {
                        fill.finish(batches);
                    }
                }
                (Chunk::Decoded, Some(key)) => file.cache().record_read(&key, share),
                _ => {}
            }
        }
    }
}

impl Chunk {
    /// Adds a batch to a chunk that is being filled, or gives the fill up if there is no room.
    fn copy(&mut self, array: &ArrayRef) {
        let Self::Filling(fill, batches) = self else { return };
        // The copy is charged to no query, so nothing else would stop a huge one.
        let is_kept = fill.could_hold(array.get_buffer_memory_size())
            && Packed::copy_of(array)
                .is_ok_and(|it| fill.grow(it.memory_bytes()) && batches.push(it).is_ok());
        if !is_kept {
            *self = Self::Decoded;
        }
    }
}
