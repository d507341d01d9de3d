//! The listings of catalogs, schemas and tables, and the server's description of itself.
//! A schema is a namespace, with its levels joined by dots.

use arrow_flight::error::FlightError;
use arrow_flight::sql::metadata::SqlInfoDataBuilder;
use arrow_flight::sql::{
    Command, CommandGetSqlInfo, CommandGetTables, SqlInfo, SqlSupportedTransaction,
};
use datafusion::arrow::ARROW_VERSION;
use datafusion::arrow::array::{RecordBatch, StringArray};
use datafusion::arrow::compute::like;
use datafusion::arrow::datatypes::{Schema, SchemaRef};

use super::{messages, unsupported};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::{Access, TableName, unless_hidden};
use crate::scan;
use crate::service::Query;

const TABLE_TYPE: &str = "TABLE";
const VIEW_TYPE: &str = "VIEW";

/// The columns of a listing.
pub(crate) fn schema(command: &Command) -> Result<SchemaRef> {
    Ok(match command.clone() {
        Command::CommandGetCatalogs(command) => command.into_builder().schema(),
        Command::CommandGetDbSchemas(command) => command.into_builder().schema(),
        Command::CommandGetTables(command) => command.into_builder().schema(),
        Command::CommandGetTableTypes(command) => command.into_builder().schema(),
        Command::CommandGetSqlInfo(_) => SqlInfoDataBuilder::schema().clone().into(),
        other => return Err(unsupported_command(&other)),
    })
}

/// The rows of a listing, as far as the caller may see them.
pub(crate) async fn list(query: &Query, command: Command) -> Result<RecordBatch> {
    let built = match command {
        Command::CommandGetCatalogs(command) => {
            let mut builder = command.into_builder();
            query.service.lakehouse.catalogs().into_iter().for_each(|name| builder.append(name));
            builder.build()
        }
        Command::CommandGetDbSchemas(command) => {
            let found =
                namespaces(query, &command.catalog, &command.db_schema_filter_pattern).await?;
            let mut builder = command.into_builder();
            for (catalog, namespace) in found {
                builder.append(catalog, namespace.join("."));
            }
            builder.build()
        }
        Command::CommandGetTables(command) => return tables(query, command).await,
        Command::CommandGetTableTypes(command) => {
            let mut builder = command.into_builder();
            builder.append(TABLE_TYPE);
            builder.append(VIEW_TYPE);
            builder.build()
        }
        Command::CommandGetSqlInfo(command) => server_information(query, command),
        other => return Err(unsupported_command(&other)),
    };
    built.map_err(build_error)
}

/// The refusal of a command that Flight SQL defines but this server lacks.
pub(crate) fn unsupported_command(command: &Command) -> QueryError {
    let name = command.type_url().rsplit('.').next().unwrap_or_default();
    unsupported(&format!("the command {name:?}"))
}

async fn namespaces(
    query: &Query,
    wanted_catalog: &Option<String>,
    pattern: &Option<String>,
) -> Result<Vec<(String, Vec<String>)>> {
    let lakehouse = &query.service.lakehouse;
    let mut found = Vec::new();
    for catalog in lakehouse.catalogs() {
        if wanted_catalog.as_ref().is_some_and(|wanted| *wanted != catalog) {
            continue;
        }
        let wanted = |namespace: &[String]| matches(&namespace.join("."), pattern);
        let listed = lakehouse.namespaces_where(&query.caller, &catalog, wanted).await;
        let namespaces = unless_hidden(listed)?.unwrap_or_default();
        found.extend(namespaces.into_iter().map(|namespace| (catalog.clone(), namespace)));
    }
    Ok(found)
}

async fn tables(query: &Query, command: CommandGetTables) -> Result<RecordBatch> {
    let mut builder = command.clone().into_builder();
    let found = namespaces(query, &command.catalog, &command.db_schema_filter_pattern).await?;
    for (catalog, namespace) in found {
        let (lakehouse, mut names) = (&query.service.lakehouse, Vec::new());
        let tables = lakehouse.tables(&query.caller, &catalog, &namespace).await;
        names.extend(unless_hidden(tables)?.into_iter().flatten().map(|it| (it, TABLE_TYPE)));
        if command.table_types.is_empty() || command.table_types.iter().any(|it| it == VIEW_TYPE) {
            let views = lakehouse.views(&query.caller, &catalog, &namespace).await;
            names.extend(unless_hidden(views)?.into_iter().flatten().map(|it| (it, VIEW_TYPE)));
        }
        for (name, table_type) in names {
            if !matches(&name.table, &command.table_name_filter_pattern)? {
                continue;
            }
            let columns = if command.include_schema {
                match unless_hidden(columns(query, &name, table_type).await) {
                    Ok(Some(columns)) => columns,
                    Ok(None) => continue,
                    Err(error) => {
                        tracing::warn!("{name} is listed without its columns: {error}");
                        Schema::empty().into()
                    }
                }
            } else {
                Schema::empty().into()
            };
            builder
                .append(&catalog, namespace.join("."), &name.table, table_type, &columns)
                .map_err(build_error)?;
        }
    }
    builder.build().map_err(build_error)
}

async fn columns(query: &Query, name: &TableName, table_type: &str) -> Result<SchemaRef> {
    let columns = if table_type == VIEW_TYPE {
        let view = query.service.lakehouse.view(&query.caller, name).await?;
        scan::arrow_schema(&view.definition?.schema)?
    } else {
        scan::arrow_schema(query.load(name, Access::Read).await?.metadata.current_schema())?
    };
    let plain = messages::plain_schema(&columns);
    let fields = plain.fields().iter().zip(columns.fields());
    let fields = fields.map(|(plain, own)| plain.as_ref().clone().with_nullable(own.is_nullable()));
    Ok(Schema::new(fields.collect::<Vec<_>>()).into())
}

/// The builders apply the patterns too, but only after every table has been loaded.
fn matches(name: &str, pattern: &Option<String>) -> Result<bool> {
    let Some(pattern) = pattern else { return Ok(true) };
    Ok(like(&StringArray::from(vec![name]), &StringArray::new_scalar(pattern))?.value(0))
}

fn server_information(
    query: &Query,
    command: CommandGetSqlInfo,
) -> Result<RecordBatch, FlightError> {
    let mut all = SqlInfoDataBuilder::new();
    all.append(SqlInfo::FlightSqlServerName, "Nilas");
    all.append(SqlInfo::FlightSqlServerVersion, env!("CARGO_PKG_VERSION"));
    all.append(SqlInfo::FlightSqlServerArrowVersion, ARROW_VERSION);
    all.append(SqlInfo::FlightSqlServerReadOnly, query.permit(Access::Write).is_err());
    all.append(SqlInfo::FlightSqlServerSql, true);
    all.append(SqlInfo::FlightSqlServerSubstrait, false);
    all.append(SqlInfo::FlightSqlServerTransaction, SqlSupportedTransaction::None as i32);
    all.append(SqlInfo::FlightSqlServerCancel, false);
    all.append(SqlInfo::FlightSqlServerBulkIngestion, true);
    all.append(SqlInfo::FlightSqlServerIngestTransactionsSupported, false);
    all.append(SqlInfo::SqlDdlCatalog, false);
    all.append(SqlInfo::SqlDdlSchema, true);
    all.append(SqlInfo::SqlDdlTable, true);
    all.append(SqlInfo::SqlIdentifierQuoteChar, "\"");
    all.append(SqlInfo::SqlSearchStringEscape, "\\");
    all.append(SqlInfo::SqlCatalogTerm, "catalog");
    all.append(SqlInfo::SqlSchemaTerm, "schema");
    all.append(SqlInfo::SqlCatalogAtStart, true);
    all.append(SqlInfo::SqlTransactionsSupported, false);
    all.build()?.record_batch(command.info)
}

fn build_error(error: FlightError) -> QueryError {
    ErrorKind::Internal.error(format!("cannot build the listing: {error}"))
}
