//! Statements and prepared statements. A handle is the SQL text with its bound values.
//! A query runs when its ticket is fetched. A write runs before its ticket is issued, and the ticket
//! holds the result: so a write happens once, whether the client fetches it twice or never.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use arrow_flight::FlightData;
use arrow_flight::sql::{
    ActionCreatePreparedStatementResult, ProstMessageExt, TicketStatementQuery,
};
use bytes::Bytes;
use datafusion::arrow::compute::concat_batches;
use datafusion::arrow::datatypes::Schema;
use datafusion::common::ScalarValue;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::TryStreamExt;
use prost::Message;
use sha2::{Digest, Sha256};

use super::keys::RowKeys;
use super::protocol::Messages;
use super::{Call, messages, parameters};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Freshness;
use crate::service::{Query, QueryOptions};
use crate::sql::{self, Output};

/// How a ticket's query can fail on an older version of a table.
const MISMATCHES: [ErrorKind; 3] =
    [ErrorKind::Conflict, ErrorKind::InvalidSql, ErrorKind::NotFound];

/// The content of a prepared statement's handle, and of a ticket.
#[derive(Clone, Message)]
pub(crate) struct Statement {
    #[prost(string, tag = "1")]
    sql: String,
    /// The bound values, as an Arrow IPC stream of one row.
    #[prost(bytes = "bytes", optional, tag = "2")]
    parameters: Option<Bytes>,
    /// The result of a write that has run, as an Arrow IPC stream.
    #[prost(bytes = "bytes", optional, tag = "3")]
    result: Option<Bytes>,
    /// The digest of the schema that was announced with a ticket.
    #[prost(bytes = "bytes", optional, tag = "4")]
    announced: Option<Bytes>,
}

impl Statement {
    pub(crate) fn new(sql: &str) -> Self {
        Self { sql: sql.to_owned(), ..Self::default() }
    }

    fn values(&self) -> Result<Vec<ScalarValue>> {
        match &self.parameters {
            Some(bytes) => parameters::row(&messages::from_ipc(bytes)?, 0),
            None => Ok(Vec::new()),
        }
    }

    fn ticket(&self) -> Bytes {
        let statement_handle = self.encode_to_vec().into();
        TicketStatementQuery { statement_handle }.as_any().encode_to_vec().into()
    }
}

/// Describes a statement without running it.
pub(crate) async fn prepare(
    call: &Call,
    statement: Statement,
) -> Result<ActionCreatePreparedStatementResult> {
    let query = call.begin(&statement.sql).await?;
    let description = sql::describe(&query, &statement.sql).await?;
    // JDBC runs a statement as an update if it has no columns.
    let columns = if description.is_query { &description.columns } else { &Schema::empty() };
    let plain = messages::plain_schema(&description.parameters);
    let placeholders = if call.is_java { &parameters::for_java(&plain) } else { &*plain };
    Ok(ActionCreatePreparedStatementResult {
        prepared_statement_handle: statement.encode_to_vec().into(),
        dataset_schema: messages::schema(&messages::plain_schema(columns))?,
        parameter_schema: messages::schema(placeholders)?,
    })
}

/// Returns a new handle, which holds the uploaded values.
pub(crate) async fn bind(
    call: &Call,
    statement: Statement,
    upload: Messages<FlightData>,
) -> Result<Bytes> {
    let values = parameters::receive(call, &statement.sql, upload).await?;
    if let Some(values) = values.as_ref().filter(|values| values.num_rows() != 1) {
        return Err(ErrorKind::InvalidInput.error(format!(
            "a query takes one row of parameters, but {} were bound; run it once for each row",
            values.num_rows()
        )));
    }
    let parameters = values.as_ref().map(messages::to_ipc).transpose()?;
    Ok(Statement { parameters, ..statement }.encode_to_vec().into())
}

/// Returns the encoded schema of the result, and the ticket for its rows.
pub(crate) async fn start(call: &Call, statement: Statement) -> Result<(Bytes, Bytes)> {
    let query = call.begin(&statement.sql).await?;
    let description = sql::describe(&query, &statement.sql).await?;
    if description.is_query {
        // Bound values can change the types, and clients reject rows that differ from the
        // announced schema. Without one, they take the schema from the rows.
        let schema = if description.parameters.fields().is_empty() {
            messages::schema(&messages::plain_schema(&description.columns))?
        } else {
            Bytes::new()
        };
        let announced = (!schema.is_empty()).then(|| digest(&description.columns)).transpose()?;
        return Ok((schema, Statement { announced, ..statement }.ticket()));
    }
    let rows =
        messages::plain(sql::execute(&query, &statement.sql, statement.values()?).await?.rows);
    let schema = rows.schema();
    let result = concat_batches(&schema, &rows.try_collect::<Vec<_>>().await?)?;
    let finished = Statement { result: Some(messages::to_ipc(&result)?), ..Statement::default() };
    Ok((messages::schema(&schema)?, finished.ticket()))
}

/// The rows of a ticket.
pub(crate) async fn fetch(call: &Call, statement: Statement) -> Result<Messages<FlightData>> {
    if let Some(result) = &statement.result {
        return Ok(messages::from_batch(messages::from_ipc(result)?));
    }
    let (query, output) = match open(call, &statement, call.options.freshness).await {
        // The process that issued the ticket may know a newer version of a table.
        Err(error) if MISMATCHES.contains(&error.kind) => {
            open(call, &statement, Freshness::Revalidate).await?
        }
        opened => opened?,
    };
    let schema = output.rows.schema();
    let counted = output.rows.inspect_ok(move |batch| {
        query.progress().rows_returned.fetch_add(batch.num_rows() as u64, Relaxed);
    });
    let rows = Box::pin(RecordBatchStreamAdapter::new(schema, counted));
    Ok(messages::from_stream(messages::plain(rows)))
}

/// Starts the query of a ticket, unless its columns differ from those that were announced.
async fn open(
    call: &Call,
    statement: &Statement,
    freshness: Freshness,
) -> Result<(Arc<Query>, Output)> {
    let options = QueryOptions { freshness, ..call.options.clone() };
    let query = call.service.begin(call.caller.clone(), statement.sql.clone(), options).await?;
    let output = sql::execute(&query, &statement.sql, statement.values()?).await?;
    if let Some(announced) = &statement.announced
        && output.rows_changed.is_none()
        && *announced != digest(&output.rows.schema())?
    {
        return Err(ErrorKind::Conflict.error(
            "the query's columns differ from those announced with its ticket, because a table has \
             changed; run it again, with the header cache-control: no-cache",
        ));
    }
    Ok((query, output))
}

/// Identifies the names and types of columns as a client gets them.
fn digest(columns: &Schema) -> Result<Bytes> {
    let encoded = messages::schema(&messages::plain_schema(columns))?;
    Ok(Sha256::digest(encoded).to_vec().into())
}

/// Runs a statement once for each row of parameters, and returns the number of changed rows.
pub(crate) async fn update(
    call: &Call,
    statement: Statement,
    upload: Messages<FlightData>,
) -> Result<u64> {
    let Some(values) = parameters::receive(call, &statement.sql, upload).await? else {
        return run(call, &statement.sql, statement.values()?, call.options.clone()).await;
    };
    let keys = RowKeys::choose(call, &statement.sql, &values).await?;
    let mut changed = 0;
    for index in 0..values.num_rows() {
        let options = keys.options(&call.options, index);
        let result = run(call, &statement.sql, parameters::row(&values, index)?, options).await;
        changed += result.map_err(|error| match index {
            0 => error,
            _ => QueryError {
                message: format!(
                    "row {} of the parameters failed, and the rows before it are committed: {error}",
                    index + 1
                ),
                ..error
            },
        })?;
    }
    Ok(changed)
}

async fn run(
    call: &Call,
    text: &str,
    values: Vec<ScalarValue>,
    options: QueryOptions,
) -> Result<u64> {
    let query = call.service.begin(call.caller.clone(), text.to_owned(), options).await?;
    let mut output = sql::execute(&query, text, values).await?;
    while output.rows.try_next().await?.is_some() {}
    Ok(output.rows_changed.unwrap_or(0))
}
