//! Reads an uploaded Parquet file, one batch at a time.
//! Columns are matched by name here. The writer converts their values, and refuses what does not fit.

use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{Field, SchemaRef, TimeUnit};
use datafusion::datasource::physical_plan::parquet::Int96Coercer;
use datafusion::parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader,
    ParquetRecordBatchReaderBuilder,
};
use datafusion::parquet::file::metadata::RowGroupMetaData;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use nilas_base::{HashSet, MIB};

use super::names::Names;
use super::upload::{Spool, blocking, disk_error, too_large};
use super::{Source, invalid, schema_of, shown};
use crate::error::{QueryError, Result};

const BATCH_ROWS_MAX: u64 = 8192;
/// The size that a batch of wide rows aims at.
const BATCH_BYTES: u64 = 8 * MIB;

/// Reads the footer. `bytes_max` limits the size of the pages after decompression.
pub async fn survey(file: Spool, table: Option<&SchemaRef>, bytes_max: u64) -> Result<Source> {
    let source = file.clone();
    let metadata = blocking(move |_| decoded(|| footer(&source))).await?;
    let groups = metadata.metadata().row_groups();
    let chunks = groups.iter().flat_map(RowGroupMetaData::columns);
    let sizes = chunks.map(|chunk| chunk.uncompressed_size().unsigned_abs());
    if sizes.fold(0, u64::saturating_add) > bytes_max {
        return Err(too_large("the decompressed file", bytes_max));
    }
    let row_bytes = groups.iter().map(row_bytes).max().unwrap_or(0);
    let batch_rows = (BATCH_BYTES / row_bytes.max(1)).clamp(1, BATCH_ROWS_MAX) as usize;

    let schema = renamed(metadata.schema(), table)?;
    let output = schema.clone();
    let batches = move || {
        let open = || {
            let file = file.file.try_clone().map_err(disk_error)?;
            let builder =
                ParquetRecordBatchReaderBuilder::new_with_metadata(file, metadata.clone());
            decoded(|| builder.with_batch_size(batch_rows).build())
        };
        let schema = output.clone();
        stream::iter([open()])
            .map_ok(move |reader| read(reader, schema.clone()))
            .try_flatten()
            .boxed()
    };
    Ok(Source { schema, batches: Box::new(batches) })
}

fn footer(file: &Spool) -> datafusion::parquet::errors::Result<ArrowReaderMetadata> {
    let metadata = ArrowReaderMetadata::load(&*file.file, ArrowReaderOptions::new())?;
    // As nanoseconds, the INT96 timestamps of Spark and Hive would wrap around after the year 2262.
    let unit = TimeUnit::Microsecond;
    match Int96Coercer::new(metadata.parquet_schema(), metadata.schema(), &unit).coerce() {
        Some(schema) => {
            let options = ArrowReaderOptions::new().with_schema(Arc::new(schema));
            ArrowReaderMetadata::try_new(metadata.metadata().clone(), options)
        }
        None => Ok(metadata),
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

fn read(
    reader: ParquetRecordBatchReader,
    schema: SchemaRef,
) -> BoxStream<'static, Result<RecordBatch>> {
    let step = move |mut reader: ParquetRecordBatchReader| {
        let schema = schema.clone();
        blocking(move |_| {
            let Some(batch) = decoded(|| reader.next().transpose())? else { return Ok(None) };
            Ok(Some((RecordBatch::try_new(schema, batch.columns().to_vec())?, reader)))
        })
    };
    stream::try_unfold(reader, step).boxed()
}

/// Runs the decoder, which panics on some damaged files.
fn decoded<T, E: Display>(work: impl FnOnce() -> Result<T, E>) -> Result<T> {
    let result = catch_unwind(AssertUnwindSafe(work)).map_err(|_| damaged("a page is invalid"))?;
    result.map_err(damaged)
}

fn damaged(cause: impl Display) -> QueryError {
    invalid(format!("the file is truncated, damaged or not Parquet ({cause}); send it again"))
}
