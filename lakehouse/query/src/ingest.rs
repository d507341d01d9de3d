//! Reads CSV, JSON, Parquet and Excel files, from an upload or a bucket, into a table in one commit or as a table of SQL.
//! Text is read twice, in parallel blocks: a survey finds the types and spellings of the whole file, and a second
//! pass converts it. Whatever has two readings is refused.
//! An `input` is one file. `source` has all files surveyed by their format, and `table` offers the result to SQL.

mod binary;
mod blocks;
mod bucket;
mod column;
mod csv;
mod date;
mod defaults;
mod encoding;
mod folders;
mod input;
mod json;
mod names;
mod number;
mod options;
mod parquet;
mod profile;
mod source;
mod spool;
mod table;
pub(crate) mod transaction;
mod upload;
mod workbook;

use std::sync::Arc;

use datafusion::arrow::datatypes::{FieldRef, Schema, SchemaRef};
use datafusion::catalog::TableProvider;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::future::{BoxFuture, ready};
use futures::{FutureExt, TryStreamExt};
use serde::Serialize;

pub(crate) use self::defaults::table_columns;
use self::input::Input;
pub(crate) use self::json::json_rows;
pub(crate) use self::json::value::not_finite;
use self::options::Format;
pub(crate) use self::options::{Options, Parameters};
use self::source::{Goal, Source};
pub(crate) use self::spool::{Spool, SpoolWriter};
pub(crate) use self::upload::Body;
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::{Access, Freshness, NamespaceChange, Table, TableName};
use crate::service::Query;
use crate::write::{self, Plan, TableDefinition, Target, WriteResult};

/// Columns of a file, nested ones included. A spreadsheet has no more.
const COLUMNS_MAX: usize = 16_384;
/// Notes in a response. The rest are counted.
const NOTES_MAX: usize = 50;
/// Characters of a value that a message shows.
const SHOWN_CHARACTERS_MAX: usize = 80;
/// `nilas ingest` recognises an existing table by the start of this message.
const EMPTY_FILE: &str = "the file is empty, so nothing was loaded";

/// A committed load.
pub(crate) struct Outcome {
    /// The commit.
    pub written: WriteResult,
    /// Whether this request created the table.
    pub created: bool,
    /// How the files were read.
    pub detected: Detected,
    /// The columns that the files filled.
    pub columns: SchemaRef,
}

/// How a file was read, whether by detection or by option. Of several files, it describes the first.
#[derive(Clone, Default, Serialize)]
pub(crate) struct Detected {
    format: Format,
    /// The number of files that were read from a bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    files: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    compression: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sheet: Option<String>,
    #[serde(flatten)]
    csv: Option<csv::Detected>,
    /// What the user should check in any file: skipped lines, renamed columns, and why a column stayed text.
    notes: Vec<String>,
}

/// Appends the file in `body`, or the files that the option `source` names, to the table `name`.
/// Creates the table from them if the options allow.
pub(crate) async fn ingest(
    query: &Arc<Query>,
    name: &TableName,
    options: &Options,
    body: Body,
) -> Result<Outcome> {
    query.permit(Access::Write)?;
    let (name, branch) = &query.service.lakehouse.split_branch(&query.caller, name).await?;
    let existing = existing_schema(query, name, options.create && branch.is_none()).await?;
    let (inputs, digest) = inputs(query, options, body).boxed().await?;
    let target = Target { query, name, branch: branch.as_deref(), digest };
    let goal = existing.clone().map_or(Goal::NewTable, Goal::Table);
    let source = Source::survey(inputs, options, &goal).boxed().await?;

    let rows = |_: Arc<Table>| -> BoxFuture<'_, Result<SendableRecordBatchStream>> {
        let batches = source.rows_to_write().map_err(Into::into);
        let stream = RecordBatchStreamAdapter::new(source.schema.clone(), batches);
        ready(Ok(Box::pin(stream) as SendableRecordBatchStream)).boxed()
    };
    let written = match existing {
        Some(_) => write::append(&target, &rows).await?,
        None => create(&target, &source.schema, &rows).await?,
    };
    let created = existing.is_none() && !written.replayed;
    let (detected, columns) = (source.detected.clone(), source.schema.clone());
    Ok(Outcome { written, created, detected, columns })
}

/// The files that `location` names, as a table for one statement.
pub(crate) async fn files_table(
    query: &Query,
    location: &str,
    options: &Options,
) -> Result<Arc<dyn TableProvider>> {
    let inputs = bucket::find(query, location).boxed().await?;
    let source = Source::survey(inputs, options, &Goal::Query).boxed().await?;
    query.uuids.add_file(source.schema.clone());
    Ok(Arc::new(table::FilesTable::new(location, source)))
}

/// The files of a request, and the digest that tells a repeat from another use of its idempotency key.
async fn inputs(
    query: &Query,
    options: &Options,
    mut body: Body,
) -> Result<(Vec<Input>, [u8; 32])> {
    let Some(location) = &options.source else {
        let (file, digest) = upload::receive(query, body, options).await?;
        return Ok((vec![Input::uploaded(query, file)?], digest));
    };
    while let Some(bytes) = body.chunks.try_next().await? {
        if !bytes.is_empty() {
            return Err(invalid("the request has both a body and the option source; send one"));
        }
    }
    let inputs = bucket::find(query, location).await?;
    let digest = bucket::digest(&inputs, options);
    Ok((inputs, digest))
}

/// Creates the table with its rows, and its namespace if that is missing too.
async fn create(target: &Target<'_>, schema: &SchemaRef, rows: Plan<'_>) -> Result<WriteResult> {
    let Target { query, name, .. } = *target;
    let definition = || TableDefinition {
        schema: schema.clone(),
        partitioning: Vec::new(),
        properties: Default::default(),
    };
    match write::create_with_rows(target, definition(), rows).await {
        Err(error) if error.kind == ErrorKind::NotFound => {}
        result => return result,
    }
    let lakehouse = &query.service.lakehouse;
    let change = NamespaceChange::Create(&[]);
    match lakehouse.change_namespace(&query.caller, &name.catalog, &name.namespace, change).await {
        Err(error) if error.kind != ErrorKind::Conflict => Err(error),
        _ => write::create_with_rows(target, definition(), rows).await,
    }
}

/// The table's columns, or `None` if it is to be created.
async fn existing_schema(
    query: &Query,
    name: &TableName,
    create: bool,
) -> Result<Option<SchemaRef>> {
    // A cached schema could lack a column that was added for this file.
    let lakehouse = &query.service.lakehouse;
    match lakehouse.load(&query.caller, name, Access::Write, Freshness::Revalidate).await {
        Ok(table) => table_columns(table.metadata.current_schema()).map(Some),
        Err(error) if error.kind != ErrorKind::NotFound => Err(error),
        Err(_) if create => Ok(None),
        Err(error) => {
            Err(error.kind.error(format!("{error}; create=true creates it from the file")))
        }
    }
}

fn schema_of(fields: impl IntoIterator<Item = FieldRef>) -> SchemaRef {
    Arc::new(Schema::new(fields.into_iter().collect::<Vec<_>>()))
}

fn invalid(message: impl Into<String>) -> QueryError {
    ErrorKind::InvalidInput.error(message)
}

fn empty_file() -> QueryError {
    invalid(EMPTY_FILE)
}

/// A value from the file as messages show it: quoted, escaped and cut short.
fn shown(value: &str) -> String {
    match value.char_indices().nth(SHOWN_CHARACTERS_MAX) {
        Some((end, _)) => format!("{:?}...", &value[..end]),
        None => format!("{value:?}"),
    }
}
