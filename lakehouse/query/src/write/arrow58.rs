//! Conversions between DataFusion's Arrow and the older Arrow that `iceberg` uses.
//! The two versions share no types, so schemas and batches cross as IPC bytes.

use std::fmt::Display;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::ipc::reader::StreamReader;
use datafusion::arrow::ipc::writer::StreamWriter;
use datafusion::arrow::record_batch::RecordBatch;

use crate::error::{ErrorKind, QueryError, Result};

/// The Arrow schema of data files, with field IDs.
pub(crate) fn file_schema(schema: &iceberg::spec::Schema) -> Result<SchemaRef> {
    let schema = iceberg::arrow::schema_to_arrow_schema(schema)?;
    let writer = arrow_ipc_58::writer::StreamWriter::try_new(Vec::new(), &schema);
    let bytes = writer.and_then(|writer| writer.into_inner()).map_err(failed)?;
    Ok(StreamReader::try_new(bytes.as_slice(), None)?.schema())
}

/// The same rows in Arrow 58.
pub(crate) fn convert(batch: &RecordBatch) -> Result<arrow_array_58::RecordBatch> {
    let mut writer = StreamWriter::try_new(Vec::new(), batch.schema_ref())?;
    writer.write(batch)?;
    let bytes = writer.into_inner()?;
    let reader = arrow_ipc_58::reader::StreamReader::try_new(bytes.as_slice(), None);
    reader.map_err(failed)?.next().ok_or_else(|| failed("the batch is missing"))?.map_err(failed)
}

fn failed(error: impl Display) -> QueryError {
    ErrorKind::Internal.error(format!("cannot convert between Arrow versions: {error}"))
}
