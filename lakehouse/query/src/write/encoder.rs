//! Encodes one Parquet file in memory, with the columns of a large batch in parallel.
//! Encoding and compression take most of a write's time, and `ArrowWriter` does both on one thread.

mod wide;

use std::mem;

use arrow_array_58::{ArrayRef, RecordBatch};
use arrow_schema_58::{FieldRef, SchemaRef};
use futures::future::try_join_all;
use parquet_58::arrow::arrow_writer::{
    ArrowColumnWriter, ArrowRowGroupWriterFactory, compute_leaves,
};
use parquet_58::errors::{ParquetError, Result};
use parquet_58::file::metadata::ParquetMetaData;
use parquet_58::file::writer::SerializedFileWriter;

use self::wide::{FOOTER_COLUMN_BYTES, HeldRows, OPEN_COLUMNS_MAX};

/// Fewer rows are encoded sooner than they are handed to another thread.
const PARALLEL_ROWS_MIN: usize = 2048;

/// The writers of one top-level column, one for each of its leaves.
type Column = Vec<ArrowColumnWriter>;

/// A file that is being encoded.
pub(crate) struct Encoder {
    file: SerializedFileWriter<Vec<u8>>,
    factory: ArrowRowGroupWriterFactory,
    schema: SchemaRef,
    /// The open row group, if it has rows.
    columns: Vec<Column>,
    /// The same in a file with too many columns to keep open.
    held: Option<HeldRows>,
    rows: usize,
}

impl Encoder {
    /// Encodes batches of `schema` into `file`.
    pub(crate) fn new(file: SerializedFileWriter<Vec<u8>>, schema: SchemaRef) -> Self {
        let factory = ArrowRowGroupWriterFactory::new(&file, schema.clone());
        let held = (file.schema_descr().num_columns() > OPEN_COLUMNS_MAX).then(HeldRows::default);
        Self { file, factory, schema, columns: Vec::new(), held, rows: 0 }
    }

    /// Adds rows, and ends the row group if that fills it. After an error the file cannot be used.
    pub(crate) async fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        match &mut self.held {
            Some(held) => held.push(batch, self.file.schema_descr().num_columns())?,
            None => self.write_columns(batch).await?,
        }
        self.rows += batch.num_rows();
        let limits = self.file.properties();
        if limits.max_row_group_row_count().is_some_and(|max| self.rows >= max)
            || limits.max_row_group_bytes().is_some_and(|max| self.pending_bytes() >= max)
        {
            self.end_row_group()?;
        }
        Ok(())
    }

    /// Moves the open row group to the output.
    pub(crate) fn end_row_group(&mut self) -> Result<()> {
        if mem::take(&mut self.rows) == 0 {
            return Ok(());
        }
        if let Some(held) = &mut self.held {
            return mem::take(held).encode(&mut self.file, &self.schema);
        }
        let mut group = self.file.next_row_group()?;
        for leaf in self.columns.drain(..).flatten() {
            leaf.close()?.append_to_row_group(&mut group)?;
        }
        group.close().map(drop)
    }

    /// Ends the file, and returns its footer.
    pub(crate) fn finish(&mut self) -> Result<ParquetMetaData> {
        self.end_row_group()?;
        self.file.finish()
    }

    /// The encoded bytes that have not been taken from here yet.
    pub(crate) fn output(&mut self) -> &mut Vec<u8> {
        self.file.inner_mut()
    }

    /// The size of the file without the open row group.
    pub(crate) fn written_bytes(&self) -> usize {
        self.file.bytes_written()
    }

    /// An estimate of the open row group's size, which is too high for rows that are not yet compressed.
    pub(crate) fn pending_bytes(&self) -> usize {
        let columns =
            self.columns.iter().flatten().map(ArrowColumnWriter::get_estimated_total_bytes);
        columns.sum::<usize>() + self.held.as_ref().map_or(0, |held| held.bytes)
    }

    /// The memory of the open row group and the output.
    pub(crate) fn memory_bytes(&self) -> usize {
        let columns = self.columns.iter().flatten().map(ArrowColumnWriter::memory_size);
        let chunks = self.file.flushed_row_groups().len() * self.file.schema_descr().num_columns();
        let wide = self.held.as_ref().map_or(0, |held| held.bytes + chunks * FOOTER_COLUMN_BYTES);
        columns.sum::<usize>() + wide + self.file.inner().len()
    }

    async fn write_columns(&mut self, batch: &RecordBatch) -> Result<()> {
        if self.columns.is_empty() {
            self.begin_row_group()?;
        }
        let arrays = self.schema.fields().iter().cloned().zip(batch.columns().iter().cloned());
        let work = mem::take(&mut self.columns).into_iter().zip(arrays);
        self.columns = if batch.num_rows() < PARALLEL_ROWS_MIN {
            work.map(encode).collect::<Result<_>>()?
        } else {
            let tasks: Vec<_> = work.map(|it| tokio::spawn(async move { encode(it) })).collect();
            let encoded = try_join_all(tasks).await;
            let encoded = encoded.map_err(|error| ParquetError::External(error.into()))?;
            encoded.into_iter().collect::<Result<_>>()?
        };
        Ok(())
    }

    fn begin_row_group(&mut self) -> Result<()> {
        let leaves = self.factory.create_column_writers(self.file.flushed_row_groups().len())?;
        self.columns.resize_with(self.schema.fields().len(), Vec::new);
        for (index, leaf) in leaves.into_iter().enumerate() {
            self.columns[self.file.schema_descr().get_column_root_idx(index)].push(leaf);
        }
        Ok(())
    }
}

fn encode((mut column, (field, array)): (Column, (FieldRef, ArrayRef))) -> Result<Column> {
    for (writer, leaf) in column.iter_mut().zip(compute_leaves(&field, &array)?) {
        writer.write(&leaf)?;
    }
    Ok(column)
}
