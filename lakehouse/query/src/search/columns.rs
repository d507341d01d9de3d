//! Returns the columns of rows that a search has found. A file's column is decoded once and cached. Of a column
//! that is too large for that, only the pages with the wanted rows are read.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, RecordBatch, RecordBatchOptions, new_empty_array,
};
use datafusion::arrow::compute::{concat, interleave};

use super::Source;
use super::source::FILES_IN_FLIGHT_MAX;
use crate::error::{ErrorKind, Result};

/// One column of a snapshot may take at most an eighth of the cache.
const CACHE_DIVISOR: u64 = 8;
/// What a column of any file may take, since small arrays have a large overhead.
const FILE_BYTES_MIN: u64 = 4 << 10;
/// Arrow's offsets have 31 bits.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// A column of one file, with its deleted rows. `None` if it is too large.
struct WholeColumn(Option<ArrayRef>);

impl Source {
    /// The `columns` of `rows`, in that order. Each row is the index of a file and a position in it.
    pub(crate) async fn take(
        &self,
        rows: &[(usize, u32)],
        columns: &[usize],
    ) -> Result<RecordBatch> {
        let mut by_file = BTreeMap::<usize, Vec<u32>>::new();
        for &(file, position) in rows {
            by_file.entry(file).or_default().push(position);
        }
        let (files, mut positions): (Vec<usize>, Vec<Vec<u32>>) = by_file.into_iter().unzip();
        for positions in &mut positions {
            positions.sort_unstable();
            positions.dedup();
        }
        let mut arrays = Vec::new();
        for &column in columns {
            let part = |slot: usize| self.part(files[slot], column, &positions[slot]);
            let parts = Self::load_each(files.len(), part).await?;
            let indices = rows.iter().map(|&(file, position)| {
                let slot = files.partition_point(|&other| other < file);
                // A part has either all rows of its file or exactly the wanted ones.
                match parts[slot].len() == self.file_rows(file) {
                    true => (slot, position as usize),
                    false => (slot, positions[slot].partition_point(|&other| other < position)),
                }
            });
            let indices: Vec<_> = indices.collect();
            let parts: Vec<&dyn Array> = parts.iter().map(AsRef::as_ref).collect();
            arrays.push(match parts.is_empty() {
                true => new_empty_array(self.scan.columns().field(column).data_type()),
                false => compact(&interleave(&parts, &indices)?),
            });
        }
        let schema = Arc::new(self.scan.columns().project(columns)?);
        let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
        Ok(RecordBatch::try_new_with_options(schema, arrays, &options)?)
    }

    /// A column of one file, including its deleted rows, unless it is too large to be cached.
    pub(super) async fn whole_column(
        &self,
        file: usize,
        column: usize,
    ) -> Result<Option<ArrayRef>> {
        let load = async {
            let array =
                Box::pin(self.read_column(file, column, None, self.column_bytes_max(file))).await?;
            let bytes = array.as_ref().map_or(0, |array| array.get_array_memory_size());
            Ok((WholeColumn(array), bytes))
        };
        let key = (self.schema_key, self.file_key(file).content, column);
        Ok(self.table().cached(key, load).await?.0.clone())
    }

    /// All columns together must fit beside the vectors, or each search would evict what the next one needs.
    fn column_bytes_max(&self, file: usize) -> usize {
        let service = &self.query.service;
        let cache_bytes = service.search.cache_bytes;
        let left = cache_bytes.saturating_sub(self.vector_bytes.get().copied().unwrap_or(0));
        let of_snapshot =
            (left / self.scan.columns().fields().len() as u64).min(cache_bytes / CACHE_DIVISOR);
        let of_file = of_snapshot as f64 * self.file_rows(file) as f64 / self.rows().max(1) as f64;
        let of_query = service.config.query_memory_bytes / (2 * FILES_IN_FLIGHT_MAX as u64);
        (of_file as u64 + FILE_BYTES_MIN).min(of_query).min(FILE_BYTES_MAX) as usize
    }

    async fn part(&self, file: usize, column: usize, positions: &[u32]) -> Result<ArrayRef> {
        if let Some(array) = self.whole_column(file, column).await? {
            return Ok(array);
        }
        let read = self.read_column(file, column, Some(positions), FILE_BYTES_MAX as usize);
        Box::pin(read).await?.ok_or_else(|| {
            let name = self.scan.columns().field(column).name();
            let message = format!("the result has over 1 GiB in the column {name}; lower k");
            ErrorKind::LimitExceeded.error(message)
        })
    }

    /// `None` if the values exceed `bytes_max`.
    async fn read_column(
        &self,
        file: usize,
        column: usize,
        positions: Option<&[u32]>,
        bytes_max: usize,
    ) -> Result<Option<ArrayRef>> {
        let mut rows = self.read_raw(file, column, positions)?;
        let mut chunks = vec![new_empty_array(self.scan.columns().field(column).data_type())];
        let memory = self.charge("the columns of a search", 0)?;
        while let Some((batch, _)) = rows.next().await? {
            let chunk = compact(batch.column(0));
            if memory.size() + chunk.get_array_memory_size() > bytes_max {
                return Ok(None);
            }
            memory.try_grow(chunk.get_array_memory_size())?;
            chunks.push(chunk);
        }
        let array = concat(&chunks.iter().map(AsRef::as_ref).collect::<Vec<&dyn Array>>())?;
        if array.len() != positions.map_or(self.file_rows(file), <[u32]>::len) {
            return Err(ErrorKind::Internal.error("a file did not yield the requested rows"));
        }
        Ok(Some(array))
    }
}

/// String views keep whole pages or columns in memory, unless they are copied.
fn compact(array: &ArrayRef) -> ArrayRef {
    match array.as_string_view_opt() {
        Some(views) => Arc::new(views.gc()),
        None => Arc::clone(array),
    }
}
