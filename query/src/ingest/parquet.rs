//! Reads an uploaded Parquet file, one batch at a time.
//! Columns are matched by name here. The writer converts their values, and refuses what does not fit.

use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{Field, SchemaRef, TimeUnit};
use datafusion::datasource::physical_plan::parquet::Int96Coercer;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader,
    ParquetRecordBatchReaderBuilder,
};
use datafusion::parquet::basic::Type;
use datafusion::parquet::column::reader::ColumnReaderImpl;
use datafusion::parquet::data_type::Int96Type;
use datafusion::parquet::file::metadata::RowGroupMetaData;
use datafusion::parquet::file::serialized_reader::SerializedPageReader;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use nilas_base::HashSet;

use super::names::Names;
use super::spool::{Spool, disk_error};
use super::upload::{Stop, blocking, too_large};
use super::{Source, invalid, schema_of, shown};
use crate::error::{QueryError, Result};

const BATCH_ROWS_MAX: u64 = 8192;
/// A batch of wide rows aims at the size of this many blocks of text, as only one is in work.
const BATCH_BLOCKS: u64 = 8;

/// Reads the footer. `bytes_max` limits the size of the pages after decompression.
pub(crate) async fn survey(
    file: Spool,
    table: Option<&SchemaRef>,
    bytes_max: u64,
) -> Result<Source> {
    let source = file.clone();
    let metadata = blocking(move |stop| footer(&source, bytes_max, stop)).await?;
    let row_bytes = metadata.metadata().row_groups().iter().map(row_bytes).max().unwrap_or(0);
    let batch_bytes = file.block_bytes() * BATCH_BLOCKS;
    let batch_rows = (batch_bytes / row_bytes.max(1)).clamp(1, BATCH_ROWS_MAX) as usize;

    let schema = renamed(metadata.schema(), table)?;
    let output = schema.clone();
    let batches = move || {
        let open = || {
            let file = file.file.try_clone().map_err(disk_error)?;
            let builder =
                ParquetRecordBatchReaderBuilder::new_with_metadata(file, metadata.clone());
            decoded(|| builder.with_batch_size(batch_rows).build())
        };
        match open() {
            Ok(reader) => read(reader, output.clone(), file.reservation()),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    };
    Ok(Source { schema, batches: Box::new(batches) })
}

fn footer(file: &Spool, bytes_max: u64, stop: &Stop) -> Result<ArrowReaderMetadata> {
    let metadata = decoded(|| ArrowReaderMetadata::load(&*file.file, ArrowReaderOptions::new()))?;
    let groups = metadata.metadata().row_groups();
    let chunks = groups.iter().flat_map(RowGroupMetaData::columns);
    let sizes = chunks.map(|chunk| chunk.uncompressed_size().unsigned_abs());
    if sizes.fold(0, u64::saturating_add) > bytes_max {
        return Err(too_large("the decompressed file", bytes_max));
    }
    let unit = int96_unit(file, groups, stop)?;
    decoded(|| {
        match Int96Coercer::new(metadata.parquet_schema(), metadata.schema(), &unit).coerce() {
            Some(schema) => {
                let options = ArrowReaderOptions::new().with_schema(Arc::new(schema));
                ArrowReaderMetadata::try_new(metadata.metadata().clone(), options)
            }
            None => Ok(metadata.clone()),
        }
    })
}

/// The unit that holds all INT96 timestamps of the file. The decoder would silently cut them to
/// microseconds, or wrap nanoseconds around after the year 2262.
fn int96_unit(file: &Spool, groups: &[RowGroupMetaData], stop: &Stop) -> Result<TimeUnit> {
    let (mut has_nanoseconds, mut is_far) = (false, false);
    let chunks = groups.iter().flat_map(|group| group.columns().iter().map(move |it| (group, it)));
    for (group, chunk) in chunks.filter(|(_, chunk)| chunk.column_type() == Type::INT96) {
        let rows = group.num_rows() as usize;
        let pages = decoded(|| SerializedPageReader::new(file.file.clone(), chunk, rows, None))?;
        let mut reader =
            ColumnReaderImpl::<Int96Type>::new(chunk.column_descr_ptr(), Box::new(pages));
        loop {
            stop.check()?;
            let (mut values, count) = (Vec::new(), BATCH_ROWS_MAX as usize);
            let (_, _, levels) = decoded(|| {
                reader.read_records(
                    count,
                    Some(&mut Vec::new()),
                    Some(&mut Vec::new()),
                    &mut values,
                )
            })?;
            if levels == 0 {
                break;
            }
            for value in values {
                has_nanoseconds |= value.to_nanos() != value.to_micros().wrapping_mul(1000);
                is_far |= value.to_micros().unsigned_abs() >= i64::MAX.unsigned_abs() / 1000;
            }
        }
    }
    match (has_nanoseconds, is_far) {
        (false, _) => Ok(TimeUnit::Microsecond),
        (true, false) => Ok(TimeUnit::Nanosecond),
        (true, true) => Err(invalid(
            "the file's INT96 timestamps have both nanoseconds and years outside 1677 to 2262, which \
             no column can hold; write the file with timestamps in microseconds",
        )),
    }
}

/// The average size of a row in memory, as far as the footer tells.
fn row_bytes(group: &RowGroupMetaData) -> u64 {
    let sizes = group.columns().iter().map(|chunk| {
        let decoded = chunk.unencoded_byte_array_data_bytes().unwrap_or(0);
        decoded
            .max(chunk.uncompressed_size())
            .max(chunk.num_values().saturating_mul(8))
            .unsigned_abs()
    });
    sizes.fold(0, u64::saturating_add) / group.num_rows().unsigned_abs().max(1)
}

/// The file's columns under the names that the table has for them, all nullable.
fn renamed(file: &SchemaRef, table: Option<&SchemaRef>) -> Result<SchemaRef> {
    let table = table.map(|table| (table, Names::new(table.fields())));
    let mut taken = HashSet::default();
    let mut fields = Vec::new();
    for field in file.fields() {
        let name = match &table {
            Some((table, names)) => {
                let index = names.find(field.name());
                table.field(index.map_err(|reason| invalid(format!("column {reason}")))?).name()
            }
            None => field.name(),
        };
        if !taken.insert(name) {
            return Err(invalid(format!(
                "the file has the column {} twice; remove one",
                shown(name)
            )));
        }
        fields.push(Arc::new(Field::clone(field).with_name(name).with_nullable(true)));
    }
    Ok(schema_of(fields))
}

/// `memory` holds the size of the batch that the writer is working on.
fn read(
    reader: ParquetRecordBatchReader,
    schema: SchemaRef,
    memory: MemoryReservation,
) -> BoxStream<'static, Result<RecordBatch>> {
    let step = move |(mut reader, memory): (ParquetRecordBatchReader, MemoryReservation)| {
        let schema = schema.clone();
        blocking(move |_| {
            let Some(batch) = decoded(|| reader.next().transpose())? else { return Ok(None) };
            memory.try_resize(batch.get_array_memory_size())?;
            Ok(Some((RecordBatch::try_new(schema, batch.columns().to_vec())?, (reader, memory))))
        })
    };
    stream::try_unfold((reader, memory), step).boxed()
}

/// Runs the decoder, which panics on some damaged files.
fn decoded<T, E: Display>(work: impl FnOnce() -> Result<T, E>) -> Result<T> {
    let result = catch_unwind(AssertUnwindSafe(work)).map_err(|_| damaged("a page is invalid"))?;
    result.map_err(damaged)
}

fn damaged(cause: impl Display) -> QueryError {
    invalid(format!("the file is truncated, damaged or not Parquet ({cause}); send it again"))
}
