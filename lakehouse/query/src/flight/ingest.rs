//! Bulk ingest: appends an upload of Arrow batches in one commit, to a new table if asked.
//! The upload is stored in a temporary file first, because an idempotency key needs the digest of
//! all rows before anything is written.

use std::sync::Arc;

use arrow_flight::FlightData;
use arrow_flight::decode::FlightRecordBatchStream;
use arrow_flight::error::FlightError;
use arrow_flight::sql::{CommandStatementIngest, TableExistsOption, TableNotExistOption};
use datafusion::arrow::datatypes::{Schema, SchemaRef};
use datafusion::execution::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::{FutureExt, TryStreamExt, future, stream};
use sha2::{Digest, Sha256};

use super::protocol::Messages;
use super::{Call, refuse_transaction, unsupported, upload_error};
use crate::error::{ErrorKind, QueryError, Result};
use crate::ingest::{Spool, SpoolWriter};
use crate::lakehouse::{Access, Freshness, NameDefaults, TableName};
use crate::service::Query;
use crate::write::{self, TableDefinition, Target};

/// Returns the number of rows.
pub(crate) async fn ingest(
    call: &Call,
    command: CommandStatementIngest,
    upload: Messages<FlightData>,
) -> Result<u64> {
    refuse_transaction(command.transaction_id.as_ref())?;
    if command.temporary {
        return Err(unsupported("temporary tables"));
    }
    if let Some(option) = command.options.keys().min() {
        return Err(unsupported(&format!("the ingest option {option:?}")));
    }
    let name = table_name(call, &command)?;
    let options = command.table_definition_options.unwrap_or_default();
    let query = call.begin(&format!("Flight SQL ingest into {name}")).await?;
    query.run(store(&query, &name, (options.if_not_exist(), options.if_exists()), upload)).await
}

fn table_name(call: &Call, command: &CommandStatementIngest) -> Result<TableName> {
    let given = |name: &Option<String>| name.clone().filter(|name| !name.is_empty());
    let defaults = NameDefaults {
        catalog: given(&command.catalog).or(call.options.defaults.catalog.clone()),
        schema: given(&command.schema).or(call.options.defaults.schema.clone()),
    };
    match given(&command.schema) {
        Some(_) => {
            call.service.lakehouse.table_name(std::slice::from_ref(&command.table), &defaults)
        }
        None => call.service.lakehouse.parse_table_name(&command.table, &defaults),
    }
}

async fn store(
    query: &Arc<Query>,
    name: &TableName,
    (if_missing, if_exists): (TableNotExistOption, TableExistsOption),
    upload: Messages<FlightData>,
) -> Result<u64> {
    query.permit(Access::Write)?;
    let (name, branch) = &query.service.lakehouse.split_branch(&query.caller, name).await?;
    let may_create = if_missing == TableNotExistOption::Create && branch.is_none();
    let may_append = if_exists == TableExistsOption::Append;
    let lakehouse = &query.service.lakehouse;
    let exists =
        match lakehouse.load(&query.caller, name, Access::Write, Freshness::Revalidate).await {
            Err(error) if error.kind == ErrorKind::NotFound && may_create => false,
            loaded => loaded.map(|_| true)?,
        };
    if exists && if_exists == TableExistsOption::Replace {
        return Err(ErrorKind::Unsupported.error(format!(
            "the ingest mode `replace` is not supported; drop table {name} first, or append to it"
        )));
    }
    // With a key, the table may come from an earlier attempt, whose result is then returned.
    let may_replay = may_create && query.options.idempotency_key.is_some();
    if exists && !may_append && !may_replay {
        return Err(ErrorKind::Conflict
            .error(format!("table {name} already exists; use the ingest mode `append`")));
    }

    let stored = StoredUpload::receive(query, name, upload).await?;
    let target = Target { query, name, branch: branch.as_deref(), digest: stored.digest };
    let rows = |_| future::ready(Ok(stored.rows())).boxed();
    if !(exists && may_append) {
        let fields = stored.schema.fields().iter();
        let fields: Vec<_> =
            fields.map(|field| field.as_ref().clone().with_nullable(true)).collect();
        let schema = Arc::new(Schema::new(fields));
        let definition =
            TableDefinition { schema, partitioning: Vec::new(), properties: Default::default() };
        match write::create_with_rows(&target, definition, &rows).await {
            // Another client created the table in the meantime.
            Err(error) if error.kind == ErrorKind::Conflict && may_append => {}
            result => return Ok(result?.rows),
        }
    }
    Ok(write::append(&target, &rows).await?.rows)
}

/// The header and body of each message, each after its length.
struct StoredUpload {
    file: Spool,
    schema: SchemaRef,
    digest: [u8; 32],
}

impl StoredUpload {
    async fn receive(
        query: &Query,
        name: &TableName,
        mut upload: Messages<FlightData>,
    ) -> Result<Self> {
        let mut writer = SpoolWriter::new(query.session().runtime_env())?;
        let mut digest = Sha256::new_with_prefix(format!("flight ingest\0{name}\0"));
        let mut schema = None;
        while let Some(message) = upload.try_next().await.map_err(upload_error)? {
            if schema.is_none() {
                schema = Some(Arc::new(Schema::try_from(&message).map_err(upload_error)?));
            }
            for part in [&message.data_header, &message.data_body] {
                let length = (part.len() as u64).to_be_bytes();
                check_size(query, writer.length() + (length.len() + part.len()) as u64)?;
                for piece in [&length[..], part] {
                    digest.update(piece);
                    writer.write(piece)?;
                }
            }
        }
        let schema = schema.ok_or_else(|| {
            ErrorKind::InvalidInput.error("the upload is empty; send at least a schema")
        })?;
        Ok(Self { file: writer.finish()?, schema, digest: digest.finalize().into() })
    }

    fn rows(&self) -> SendableRecordBatchStream {
        let (file, mut offset) = (self.file.clone(), 0);
        let messages =
            std::iter::from_fn(move || (offset < file.length).then(|| message(&file, &mut offset)));
        let messages =
            stream::iter(messages).map_err(|error| FlightError::ExternalError(error.into()));
        let batches = FlightRecordBatchStream::new_from_flight_data(messages).map_err(|error| {
            QueryError::find(&error).unwrap_or_else(|| upload_error(error)).into()
        });
        Box::pin(RecordBatchStreamAdapter::new(self.schema.clone(), batches))
    }
}

/// Reads the message at `offset`, and moves that to the next.
fn message(file: &Spool, offset: &mut u64) -> Result<FlightData> {
    let mut part = || -> Result<Vec<u8>> {
        let length = file.read(*offset, 8)?.try_into().map_or(0, u64::from_be_bytes);
        *offset += 8 + length;
        file.read(*offset - length, length)
    };
    Ok(FlightData::new().with_data_header(part()?).with_data_body(part()?))
}

fn check_size(query: &Query, bytes: u64) -> Result<()> {
    let limit = query.service.config.upload_bytes;
    if bytes <= limit {
        return Ok(());
    }
    Err(ErrorKind::LimitExceeded.error(format!(
        "the upload exceeds query.upload_bytes ({limit} bytes); split it, or raise the setting"
    )))
}
