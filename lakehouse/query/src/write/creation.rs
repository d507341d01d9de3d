//! Creates tables, with or without rows. The rows are written before the table appears, so a statement
//! that fails leaves no table, and none is ever dropped again.

use std::sync::Arc;

use iceberg::TableCreation;

use super::commit::Statement;
use super::definition::{Layout, creation};
use super::memory::check_width;
use super::{Plan, TableDefinition, Target, WriteResult, append, load};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::{Access, Table, TableName};
use crate::service::Query;

/// Creates an empty table. An existing one is a [`ErrorKind::Conflict`].
pub(crate) async fn create_table(
    query: &Arc<Query>,
    name: &TableName,
    definition: TableDefinition,
) -> Result<()> {
    create_empty(query, name, definition.try_into()?).await
}

/// [`create_table`] from Iceberg's types.
pub(crate) async fn create_empty(
    query: &Arc<Query>,
    name: &TableName,
    layout: Layout,
) -> Result<()> {
    query.permit(Access::Admin)?;
    query.service.lakehouse.create_table(&query.caller, name, &creation(query, name, layout)?).await
}

/// Creates a table with rows. `rows` is called again only if another request creates the table too.
pub(crate) async fn create_with_rows(
    target: &Target<'_>,
    definition: TableDefinition,
    rows: Plan<'_>,
) -> Result<WriteResult> {
    let fields = definition.schema.flattened_fields();
    check_width(target.query, fields.iter().filter(|it| !it.data_type().is_nested()).count())?;
    create_filled(target, definition.try_into()?, rows).await
}

/// [`create_with_rows`] from Iceberg's types.
pub(crate) async fn create_filled(
    target: &Target<'_>,
    mut layout: Layout,
    rows: Plan<'_>,
) -> Result<WriteResult> {
    target.query.permit(Access::Admin)?;
    // A repeat recognises the table by these if the process died before the rows were committed.
    layout.properties.extend(target.identity());
    let creation = creation(target.query, target.name, layout)?;
    let mut statement = Statement::new(target);
    let result = Box::pin(create_and_fill(&mut statement, &creation, rows)).await;
    match statement.finish(result).await {
        Err(exists) if exists.kind == ErrorKind::Conflict && target.key().is_some() => {
            Box::pin(resume(target, rows, exists)).await
        }
        result => result,
    }
}

async fn create_and_fill(
    statement: &mut Statement<'_>,
    creation: &TableCreation,
    rows: Plan<'_>,
) -> Result<WriteResult> {
    let Target { query, name, .. } = *statement.target;
    let (lakehouse, caller) = (&query.service.lakehouse, &query.caller);
    if let Some(staged) = lakehouse.stage_table(caller, name, creation).await? {
        let changes = statement.write(&staged, rows).await?;
        let table = lakehouse.publish_table(caller, &staged).await?;
        if is_laid_out_alike(&staged, &table) {
            return statement.commit(&table, &changes).await.map_err(|error| unfilled(name, error));
        }
        statement.uncommitted.discard_after(0);
    } else {
        lakehouse.create_table(caller, name, creation).await?;
    }
    Box::pin(statement.append(rows)).await.map_err(|error| unfilled(name, error))
}

/// Finishes the work of an earlier request with the same key, if that request created the table.
async fn resume(target: &Target<'_>, rows: Plan<'_>, exists: QueryError) -> Result<WriteResult> {
    let table = load(target.query, target.name).await?;
    if let Some(result) = target.replay(&table).await? {
        return Ok(result);
    }
    let metadata = &table.metadata;
    let is_set = |(key, value): &(String, String)| metadata.properties().get(key) == Some(value);
    // With a snapshot, the rows may have been committed in one that has expired.
    if !target.identity().iter().all(is_set) || metadata.snapshots().len() > 0 {
        return Err(exists);
    }
    append(target, rows).await
}

/// Whether files that were written for one table have the field IDs and partitions of the other.
fn is_laid_out_alike(staged: &Table, table: &Table) -> bool {
    let (staged, table) = (&staged.metadata, &table.metadata);
    staged.current_schema().as_struct() == table.current_schema().as_struct()
        && staged.default_partition_spec() == table.default_partition_spec()
}

/// `IF NOT EXISTS` takes a conflict for an existing table, and would report success.
fn unfilled(name: &TableName, error: QueryError) -> QueryError {
    let kind = if error.kind == ErrorKind::Conflict { ErrorKind::Unavailable } else { error.kind };
    let message = format!("the table {name} was created, but adding its rows failed: {error}");
    QueryError { kind, message, ..error }
}
