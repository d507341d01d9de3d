//! Receives the values that a client binds to a prepared statement: one column for each
//! placeholder, and one row for each execution.

use arrow_flight::FlightData;
use arrow_flight::decode::FlightRecordBatchStream;
use datafusion::arrow::array::{ArrayRef, RecordBatch};
use datafusion::arrow::compute::concat_batches;
use datafusion::arrow::datatypes::{DataType, Field, Schema, TimeUnit};
use datafusion::common::ScalarValue;
use futures::{TryStreamExt, stream};

use super::protocol::Messages;
use super::{Call, messages, upload_error};
use crate::error::{ErrorKind, QueryError, Result};

/// Bound values travel back to the client in a handle, which has to fit into one message.
const PARAMETER_BYTES_MAX: usize = 2 << 20;
/// Each row is a commit.
const PARAMETER_ROWS_MAX: usize = 1000;

/// The types to announce to the JDBC driver. It stores Java's milliseconds unconverted in whatever unit
/// is announced, and cuts a `long` to the announced width.
pub(crate) fn for_java(parameters: &Schema) -> Schema {
    let fields = parameters.fields().iter().map(|field| {
        let data_type = match field.data_type() {
            DataType::Timestamp(_, zone) => {
                DataType::Timestamp(TimeUnit::Millisecond, zone.clone())
            }
            DataType::Time32(_) | DataType::Time64(_) => DataType::Time32(TimeUnit::Millisecond),
            integer if integer.is_integer() => DataType::Int64,
            other => other.clone(),
        };
        Field::new(field.name(), data_type, true)
    });
    Schema::new(fields.collect::<Vec<_>>())
}

/// The uploaded values, or `None` if there is no column.
pub(crate) async fn receive(
    call: &Call,
    sql: &str,
    upload: Messages<FlightData>,
) -> Result<Option<RecordBatch>> {
    // As a query, a slow upload is subject to the caller's limits.
    let query = call.begin(sql).await?;
    query.run(collect(upload)).await
}

/// The values of one execution.
pub(crate) fn row(values: &RecordBatch, index: usize) -> Result<Vec<ScalarValue>> {
    if index >= values.num_rows() {
        return Err(ErrorKind::InvalidInput.error("the handle has no parameters; bind them again"));
    }
    let value = |column: &ArrayRef| {
        let value = ScalarValue::try_from_array(column, index)?;
        Ok(match column.data_type() {
            // DataFusion cannot compare it with a table's times.
            DataType::Time32(_) => value.cast_to(&DataType::Time64(TimeUnit::Microsecond))?,
            _ => value,
        })
    };
    values.columns().iter().map(value).collect()
}

async fn collect(mut upload: Messages<FlightData>) -> Result<Option<RecordBatch>> {
    let (mut received, mut bytes) = (Vec::new(), 0);
    while let Some(message) = upload.try_next().await.map_err(upload_error)? {
        bytes += message.data_body.len() + message.data_header.len();
        if bytes > PARAMETER_BYTES_MAX {
            return Err(too_large());
        }
        received.push(Ok(message));
    }
    let mut decoded = FlightRecordBatchStream::new_from_flight_data(stream::iter(received));
    let (mut batches, mut rows) = (Vec::new(), 0_usize);
    while let Some(batch) = decoded.try_next().await.map_err(upload_error)? {
        rows = rows.saturating_add(batch.num_rows());
        if rows > PARAMETER_ROWS_MAX {
            return Err(too_large());
        }
        batches.push(batch);
    }
    let Some(schema) = decoded.schema().filter(|schema| !schema.fields().is_empty()) else {
        return Ok(None);
    };
    let values = concat_batches(schema, &batches).map_err(upload_error)?;
    Ok(Some(messages::plain_batch(&values, &messages::plain_schema(schema))?))
}

fn too_large() -> QueryError {
    ErrorKind::LimitExceeded.error(format!(
        "the parameters exceed {PARAMETER_ROWS_MAX} rows or {} MiB, and nothing was run; \
         use bulk ingest, which appends any number of rows in one commit",
        PARAMETER_BYTES_MAX >> 20
    ))
}
