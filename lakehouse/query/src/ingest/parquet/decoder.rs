//! Decodes some columns of some row groups, one batch at a time and within the query's memory.
//! Every open column holds a page and a decompressor. If those of all columns do not fit, each batch is
//! read in several bands of columns, which is slower.

use std::collections::VecDeque;
use std::ops::Range;

use datafusion::arrow::array::ArrayRef;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::parquet::arrow::ProjectionMask;
use datafusion::parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder,
};
use datafusion::parquet::basic::Compression;
use datafusion::parquet::file::metadata::{ColumnChunkMetaData, RowGroupMetaData};
use nilas_base::{KIB, MIB};

use super::chunks::{Chunks, damaged};
use crate::error::{QueryError, Result};
use crate::ingest::input::Input;
use crate::ingest::spool;
use crate::ingest::upload::Stop;

const BATCH_ROWS_MAX: u64 = 8192;
/// A batch of wide rows aims at the size of this many blocks of text, as only one is in work.
const BATCH_BLOCKS: u64 = 8;
/// The same if it is read in bands, each of which has to skip the rows before it.
const BANDED_BATCH_BLOCKS: u64 = 32;
/// The open columns take at most this share of the query's memory.
const MEMORY_DIVISOR: u64 = 4;
/// Estimates for one open column: its reader, the usual largest page, and a context of zstd.
const READER_BYTES: u64 = 4 * KIB;
const PAGE_BYTES: u64 = MIB;
const ZSTD_BYTES: u64 = 160 * KIB;

/// Decoded columns in the order of the file, and their number of rows.
pub(crate) type Rows = (Vec<ArrayRef>, usize);

pub(crate) struct Decoder {
    input: Input,
    metadata: ArrowReaderMetadata,
    /// The primitive columns of each wanted one.
    columns: Vec<Range<usize>>,
    groups: VecDeque<usize>,
    group: Option<Group>,
    /// For the open columns, and for the batch that was last returned.
    reader_memory: MemoryReservation,
    batch_memory: MemoryReservation,
}

/// The row group that is being read.
struct Group {
    index: usize,
    /// Those that are still to be read.
    rows: Range<usize>,
    batch_rows: usize,
    /// The primitive columns that are open together.
    bands: Vec<Vec<usize>>,
    /// Stays open if there is only one band.
    reader: Option<(Chunks, ParquetRecordBatchReader)>,
}

impl Decoder {
    /// `roots` are the ascending indexes of the wanted columns.
    pub(crate) fn new(
        input: Input,
        metadata: ArrowReaderMetadata,
        roots: &[usize],
        groups: Vec<usize>,
    ) -> Self {
        let schema = metadata.parquet_schema();
        let owners =
            Vec::from_iter((0..schema.num_columns()).map(|it| schema.get_column_root_idx(it)));
        let first = |root: usize| owners.partition_point(|owner| *owner < root);
        Self {
            columns: roots.iter().map(|&root| first(root)..first(root + 1)).collect(),
            groups: groups.into(),
            group: None,
            reader_memory: spool::reservation(&input.runtime, "the file's pages"),
            batch_memory: spool::reservation(&input.runtime, "the file's rows"),
            input,
            metadata,
        }
    }

    /// The next batch. Call it on a blocking thread.
    pub(crate) fn next(&mut self, stop: &Stop) -> Result<Option<Rows>> {
        self.batch_memory.free();
        let mut group = loop {
            match self.group.take() {
                Some(group) if !group.rows.is_empty() => break group,
                _ => match self.groups.pop_front() {
                    Some(index) => self.group = Some(self.plan(index)),
                    None => return Ok(None),
                },
            }
        };
        let (count, mut arrays) = (group.batch_rows.min(group.rows.len()), Vec::new());
        for band in &group.bands {
            stop.check()?;
            let (chunks, mut reader) = match group.reader.take() {
                Some(open) => open,
                None => self.open(&group, band)?,
            };
            let batch = chunks.decoded(|| reader.next().transpose())?;
            let batch = batch.filter(|batch| batch.num_rows() == count).ok_or_else(miscounted)?;
            self.batch_memory.try_grow(batch.get_array_memory_size())?;
            arrays.extend_from_slice(batch.columns());
            if count == group.rows.len() && chunks.decoded(|| reader.next().transpose())?.is_some()
            {
                return Err(miscounted());
            }
            group.reader = (group.bands.len() == 1).then_some((chunks, reader));
        }
        group.rows.start += count;
        self.group = Some(group);
        Ok(Some((arrays, count)))
    }

    fn plan(&self, index: usize) -> Group {
        let group = self.metadata.metadata().row_group(index);
        let band_bytes_max = spool::memory_bytes(&self.input.runtime) / MEMORY_DIVISOR;
        let (mut bands, mut band_bytes) = (Vec::<Vec<usize>>::new(), 0);
        for leaves in &self.columns {
            let bytes: u64 = group.columns()[leaves.clone()].iter().map(open_bytes).sum();
            match bands.last_mut().filter(|_| band_bytes + bytes <= band_bytes_max) {
                Some(band) => band.extend(leaves.clone()),
                None => {
                    bands.push(leaves.clone().collect());
                    band_bytes = 0;
                }
            }
            band_bytes += bytes;
        }
        let blocks = if bands.len() > 1 { BANDED_BATCH_BLOCKS } else { BATCH_BLOCKS };
        let batch_bytes = spool::block_bytes(&self.input.runtime) * blocks;
        let row_bytes = row_bytes(group, bands.iter().flatten());
        let batch_rows = (batch_bytes / row_bytes.max(1)).clamp(1, BATCH_ROWS_MAX) as usize;
        Group { index, rows: 0..group.num_rows() as usize, batch_rows, bands, reader: None }
    }

    fn open(&self, group: &Group, band: &[usize]) -> Result<(Chunks, ParquetRecordBatchReader)> {
        let stored = self.metadata.metadata().row_group(group.index);
        let columns = || band.iter().map(|&leaf| stored.column(leaf));
        let chunks = Chunks::new(&self.input, columns());
        let bytes = chunks.window_bytes() + columns().map(open_bytes).sum::<u64>();
        self.reader_memory.try_resize(bytes as usize)?;
        let mask = ProjectionMask::leaves(self.metadata.parquet_schema(), band.iter().copied());
        let mut builder = ParquetRecordBatchReaderBuilder::new_with_metadata(
            chunks.clone(),
            self.metadata.clone(),
        )
        .with_row_groups(vec![group.index])
        .with_projection(mask)
        .with_batch_size(group.batch_rows);
        if group.rows.start > 0 {
            builder = builder.with_offset(group.rows.start);
        }
        let reader = chunks.decoded(|| builder.build())?;
        Ok((chunks, reader))
    }
}

fn miscounted() -> QueryError {
    damaged("a row group has another number of rows than the footer says")
}

fn open_bytes(chunk: &ColumnChunkMetaData) -> u64 {
    let codec_bytes =
        if matches!(chunk.compression(), Compression::ZSTD(_)) { ZSTD_BYTES } else { 0 };
    READER_BYTES + codec_bytes + chunk.uncompressed_size().unsigned_abs().min(PAGE_BYTES)
}

/// The average size of a row in memory, as far as the footer tells.
fn row_bytes<'a>(group: &RowGroupMetaData, leaves: impl Iterator<Item = &'a usize>) -> u64 {
    let sizes = leaves.map(|&leaf| group.column(leaf)).map(|chunk| {
        let decoded = chunk.unencoded_byte_array_data_bytes().unwrap_or(0);
        decoded
            .max(chunk.uncompressed_size())
            .max(chunk.num_values().saturating_mul(8))
            .unsigned_abs()
    });
    sizes.fold(0, u64::saturating_add) / group.num_rows().unsigned_abs().max(1)
}
