//! Decides how the commits of a table map to the intervals of a scheduled worker that reads it.
//! A deploy checks the choice and reports it, and the worker's schedule then follows the commits.

use tokio_postgres::types::Json;

use super::revision::Deployed;
use crate::shared::Context;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::{Lines, Record};
use crate::shared::tables::{Column, Schemas, TableName};

const WRITERS: &str = "SELECT record FROM deployments WHERE outputs_of(record) @> ARRAY[$1::text]
    ORDER BY name";

/// What says to which time a changed row belongs.
pub(crate) enum RowTime {
    Column(Column),
    /// The interval of the run that has committed it.
    Run,
    /// Nothing, since the table has neither a time column nor a scheduled writer.
    Unknown,
}

pub(crate) async fn row_time(
    context: &Context,
    reader: &Record,
    name: &TableName,
    table: &Schemas,
) -> Result<RowTime> {
    if let Some(Some(chosen)) = reader.time_columns.get(name) {
        let column = table.time_column(chosen).ok_or_else(|| {
            ErrorKind::InvalidInput.error(format!(
                "{name} has no date or timestamp column {chosen}; correct time_columns"
            ))
        })?;
        return Ok(RowTime::Column(column.clone()));
    }
    let mut writers = Vec::new();
    for row in context.database.client().await?.query(WRITERS, &[&name.to_string()]).await? {
        writers.push(row.try_get::<_, Json<Deployed>>(0)?.0.record);
    }
    let outputs = writers.iter().flat_map(|it| it.outputs.values()).filter(|it| it.table == *name);
    let mut declared = outputs.filter_map(|it| table.time_column(it.interval_column.as_ref()?));
    Ok(match declared.next().or_else(|| table.evident_time_column()) {
        Some(column) => RowTime::Column(column.clone()),
        None if writers.iter().any(Record::is_scheduled) => RowTime::Run,
        None => RowTime::Unknown,
    })
}

/// Checks `time_columns`, and normalises its names. Those of the grants must be normalised already.
pub(super) async fn check(context: &Context, record: &mut Record, lines: &Lines) -> Result<()> {
    for (name, column) in std::mem::take(&mut record.time_columns) {
        let name = context.tables.normalise(name);
        let is_ignored_output =
            column.is_none() && record.outputs.values().any(|it| it.table == name);
        if !record.grants.read.contains(&name) && !is_ignored_output {
            let message = format!("{name} is not in grants.read; add it there, or remove it here");
            return Err(lines.error("time_columns", message).into());
        }
        if let Some(column) = &column
            && let Some(table) = context.tables.load(&name).await?
            && Schemas::of(&table)?.time_column(column).is_none()
        {
            let message = format!("{name} has no date or timestamp column {column}");
            return Err(lines.error("time_columns", message).into());
        }
        record.time_columns.insert(name, column);
    }
    Ok(())
}

/// Names the tables of which some commits go unnoticed.
pub(super) async fn warnings(context: &Context, record: &Record) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    for name in record.followed_tables() {
        let Some(table) = context.tables.load(name).await? else { continue };
        if !matches!(
            row_time(context, record, name, &Schemas::of(&table)?).await?,
            RowTime::Column(_)
        ) {
            warnings.push(format!(
                "{name} has no single time column, so only the commits of scheduled workers make \
                 intervals stale; name a column in time_columns, or give false there to ignore the table"
            ));
        }
    }
    Ok(warnings)
}
