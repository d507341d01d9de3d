//! Loads an uploaded CSV, JSON Lines or Parquet file into a table, in one commit.
//! The upload is spooled to a temporary file. Text is then read twice, in parallel blocks: a survey finds the
//! types and spellings of the whole file, and a second pass converts it. Whatever has two readings is refused.

mod blocks;
mod column;
mod csv;
mod date;
mod encoding;
mod json;
mod names;
mod number;
mod options;
mod parquet;
mod profile;
mod spool;
mod upload;

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{FieldRef, Schema, SchemaRef};
use datafusion::execution::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::future::{BoxFuture, ready};
use futures::stream::BoxStream;
use futures::{FutureExt, TryStreamExt};
use serde::Serialize;

pub use self::json::json_rows;
use self::options::Format;
pub use self::options::Options;
pub use self::spool::{Spool, SpoolWriter};
pub use self::upload::Body;
use self::upload::Upload;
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

/// A committed upload.
pub struct Outcome {
    /// The commit.
    pub written: WriteResult,
    /// Whether this request created the table.
    pub created: bool,
    /// How the file was read.
    pub detected: Detected,
    /// The columns that the file filled.
    pub columns: SchemaRef,
}

/// How a file was read, whether by detection or by option.
#[derive(Default, Serialize)]
pub struct Detected {
    format: Format,
    #[serde(skip_serializing_if = "Option::is_none")]
    compression: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<String>,
    #[serde(flatten)]
    csv: Option<csv::Detected>,
    /// What the user should check: skipped lines, renamed columns, and why a column stayed text.
    notes: Vec<String>,
}

/// A file that has been surveyed and can be converted.
struct Source {
    schema: SchemaRef,
    batches: Box<dyn Fn() -> BoxStream<'static, Result<RecordBatch>> + Send + Sync>,
}

/// Appends the file in `body` to the table `name`, or creates the table from it if the options allow.
pub(crate) async fn ingest(
    query: &Arc<Query>,
    name: &TableName,
    options: &Options,
    body: Body,
) -> Result<Outcome> {
    query.permit(Access::Write)?;
    let existing = existing_schema(query, name, options.create).await?;
    let upload = Upload::receive(query, body, options).await?;
    let target = Target { query, name, digest: upload.digest };
    let mut detected = Detected::default();
    let source = survey(query, upload, options, existing.as_ref(), &mut detected).await?;
    if detected.notes.len() > NOTES_MAX {
        let rest = detected.notes.split_off(NOTES_MAX).len();
        detected.notes.push(format!("and {rest} more"));
    }

    let rows = |_: Arc<Table>| -> BoxFuture<'_, Result<SendableRecordBatchStream>> {
        let batches = (source.batches)().map_err(Into::into);
        let stream = RecordBatchStreamAdapter::new(source.schema.clone(), batches);
        ready(Ok(Box::pin(stream) as SendableRecordBatchStream)).boxed()
    };
    let written = match existing {
        Some(_) => write::append(&target, &rows).await?,
        None => create(&target, &source.schema, &rows).await?,
    };
    let created = existing.is_none() && !written.replayed;
    Ok(Outcome { written, created, detected, columns: source.schema.clone() })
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
        Ok(table) => crate::scan::arrow_schema(table.metadata.current_schema()).map(Some),
        Err(error) if error.kind != ErrorKind::NotFound => Err(error),
        Err(_) if create => Ok(None),
        Err(error) => {
            Err(error.kind.error(format!("{error}; create=true creates it from the file")))
        }
    }
}

async fn survey(
    query: &Arc<Query>,
    upload: Upload,
    options: &Options,
    table: Option<&SchemaRef>,
    detected: &mut Detected,
) -> Result<Source> {
    detected.compression = upload.gzipped.then_some("gzip");
    if upload.is_parquet(options.format)? {
        detected.format = Format::Parquet;
        options.check_format(detected.format)?;
        return parquet::survey(upload.file, table, query.service.config.upload_bytes).await;
    }
    let file = encoding::to_utf8(upload.file, options.encoding, detected).await?;
    let start = file.start()?;
    detected.format = match options.format {
        Some(format) => format,
        None if json::starts_like_json(&start) => Format::Jsonl,
        None => Format::Csv,
    };
    options.check_format(detected.format)?;
    match detected.format {
        Format::Jsonl => json::survey(file, options, table, &mut detected.notes).await,
        _ => csv::survey(file, options, table, detected).await,
    }
}

fn schema_of(fields: impl IntoIterator<Item = FieldRef>) -> SchemaRef {
    Arc::new(Schema::new(fields.into_iter().collect::<Vec<_>>()))
}

fn invalid(message: impl Into<String>) -> QueryError {
    ErrorKind::InvalidInput.error(message)
}

fn empty_file() -> QueryError {
    invalid("the file is empty, so nothing was loaded")
}

/// A value from the file as messages show it: quoted, escaped and cut short.
fn shown(value: &str) -> String {
    match value.char_indices().nth(SHOWN_CHARACTERS_MAX) {
        Some((end, _)) => format!("{:?}...", &value[..end]),
        None => format!("{value:?}"),
    }
}
