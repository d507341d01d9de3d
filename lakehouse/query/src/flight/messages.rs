//! Encodes rows so that clients read them with their default settings: in the types that every
//! driver knows, and in messages below gRPC's limit of 4 MiB.

use std::sync::Arc;

use arrow_flight::{FlightData, IpcMessage, SchemaAsIpc};
use bytes::Bytes;
use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::arrow::compute::{CastOptions, cast_with_options, concat_batches};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use datafusion::arrow::ipc::reader::StreamReader;
use datafusion::arrow::ipc::writer::{
    DictionaryTracker, IpcDataGenerator, IpcWriteContext, IpcWriteOptions, StreamWriter,
};
use datafusion::error::DataFusionError;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use tonic::Status;

use super::protocol::Messages;
use super::upload_error;
use crate::error::{QueryError, Result};
use crate::memory::rows_within;

/// What is converted and encoded at a time. Only a single row can exceed it.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// Leaves room for the framing of a message. Only a single row can exceed it.
const MESSAGE_BYTES_MAX: usize = 3 << 20;

/// The schema without views, dictionaries and metadata. All fields are nullable, since optimising
/// a query may prove that one is not, after its schema was announced.
pub(crate) fn plain_schema(schema: &Schema) -> SchemaRef {
    Arc::new(Schema::new(schema.fields().iter().map(plain_field).collect::<Vec<_>>()))
}

/// Converts a batch to its [`plain_schema`].
pub(crate) fn plain_batch(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
    let strict = CastOptions { safe: false, ..CastOptions::default() };
    let columns = batch.columns().iter().zip(schema.fields());
    let columns = columns
        .map(|(column, field)| cast_with_options(column, field.data_type(), &strict))
        .collect::<Result<_, _>>()?;
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    Ok(RecordBatch::try_new_with_options(schema.clone(), columns, &options)?)
}

/// Converts rows to their [`plain_schema`], in batches of a bounded size.
pub(crate) fn plain(rows: SendableRecordBatchStream) -> SendableRecordBatchStream {
    let schema = plain_schema(&rows.schema());
    let target = schema.clone();
    let batches = rows.map_ok(pieces).try_flatten();
    let batches = batches.map(move |batch| Ok(plain_batch(&batch?, &target)?));
    Box::pin(RecordBatchStreamAdapter::new(schema, batches))
}

/// After a join, thousands of rows can share one long string, of which each gets its own copy.
fn pieces(batch: RecordBatch) -> impl Stream<Item = Result<RecordBatch, DataFusionError>> {
    stream::unfold(Some(batch), |rest| async {
        let batch = rest?;
        let (rows, all) = (rows_within(&batch, BATCH_BYTES_MAX), batch.num_rows());
        if rows == all {
            return Some((Ok(batch), None));
        }
        // Lets a request that has been stopped end here.
        tokio::task::yield_now().await;
        Some((Ok(batch.slice(0, rows)), Some(batch.slice(rows, all - rows))))
    })
}

fn plain_field(field: &FieldRef) -> FieldRef {
    Arc::new(Field::new(field.name(), plain_type(field.data_type()), true))
}

fn plain_type(data_type: &DataType) -> DataType {
    use DataType::*;
    match data_type {
        Utf8View | LargeUtf8 => Utf8,
        BinaryView | LargeBinary => Binary,
        Decimal32(precision, scale) | Decimal64(precision, scale) => Decimal128(*precision, *scale),
        Dictionary(_, values) => plain_type(values),
        RunEndEncoded(_, values) => plain_type(values.data_type()),
        List(item)
        | LargeList(item)
        | ListView(item)
        | LargeListView(item)
        | FixedSizeList(item, _) => DataType::new_list(plain_type(item.data_type()), true),
        Struct(fields) => Struct(fields.iter().map(plain_field).collect()),
        Map(entries, sorted) => match entries.data_type() {
            Struct(pair) if pair.len() == 2 => {
                let key = Field::new("key", plain_type(pair[0].data_type()), false);
                let value = Field::new("value", plain_type(pair[1].data_type()), true);
                Map(Arc::new(Field::new_struct("entries", vec![key, value], false)), *sorted)
            }
            _ => data_type.clone(),
        },
        _ => data_type.clone(),
    }
}

/// A schema as Flight's messages embed it.
pub(crate) fn schema(schema: &Schema) -> Result<Bytes> {
    Ok(IpcMessage::try_from(SchemaAsIpc::new(schema, &IpcWriteOptions::default()))?.0)
}

/// The messages for rows without dictionaries. A failure ends the call with its status.
pub(crate) fn from_stream(rows: SendableRecordBatchStream) -> Messages<FlightData> {
    let schema = SchemaAsIpc::new(&rows.schema(), &IpcWriteOptions::default()).into();
    let batches = rows
        .map(|batch| -> Result<_> { Ok(stream::iter(encode(batch?)?).map(Ok::<_, QueryError>)) });
    let messages = stream::iter([Ok(schema)]).chain(batches.try_flatten());
    messages.map_err(Status::from).boxed()
}

/// The messages for one batch without dictionaries.
pub(crate) fn from_batch(batch: RecordBatch) -> Messages<FlightData> {
    from_stream(Box::pin(RecordBatchStreamAdapter::new(batch.schema(), stream::iter([Ok(batch)]))))
}

/// Splits by encoded size. `arrow-flight`'s encoder splits by the average size of a row, and so
/// exceeds its limit when large rows lie together.
fn encode(batch: RecordBatch) -> Result<Vec<FlightData>> {
    let (mut messages, mut pending) = (Vec::new(), vec![batch]);
    let (options, mut context) = (IpcWriteOptions::default(), IpcWriteContext::default());
    let mut dictionaries = DictionaryTracker::new(true);
    while let Some(batch) = pending.pop() {
        let (_, encoded) = IpcDataGenerator::default().encode(
            &batch,
            &mut dictionaries,
            &options,
            &mut context,
        )?;
        let (bytes, rows) =
            (encoded.ipc_message.len() + encoded.arrow_data.len(), batch.num_rows());
        if bytes <= MESSAGE_BYTES_MAX || rows <= 1 {
            messages.push(encoded.into());
            continue;
        }
        let step = rows.div_ceil(bytes.div_ceil(MESSAGE_BYTES_MAX));
        let starts = (0..rows).step_by(step).rev();
        pending.extend(starts.map(|start| batch.slice(start, step.min(rows - start))));
    }
    Ok(messages)
}

/// A batch as an Arrow IPC stream, for a handle or a ticket.
pub(crate) fn to_ipc(batch: &RecordBatch) -> Result<Bytes> {
    let mut writer = StreamWriter::try_new(Vec::new(), &batch.schema())?;
    writer.write(batch)?;
    Ok(writer.into_inner()?.into())
}

/// The reverse of [`to_ipc`].
pub(crate) fn from_ipc(bytes: &[u8]) -> Result<RecordBatch> {
    let reader = StreamReader::try_new(bytes, None).map_err(upload_error)?;
    let schema = reader.schema();
    let batches = reader.collect::<Result<Vec<_>, _>>().map_err(upload_error)?;
    Ok(concat_batches(&schema, &batches)?)
}
