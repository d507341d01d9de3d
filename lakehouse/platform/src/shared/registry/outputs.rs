//! Checks a record's outputs against their tables, and creates or extends those tables.
//! A deploy changes an existing table only as the output asks, by `partition_by` and `new_columns`.

use std::collections::BTreeMap;

use super::prepare::{Prepared, exists, located};
use crate::shared::cloud_event::COMMIT_TYPE;
use crate::shared::error::Result;
use crate::shared::record::{Lines, Output, OutputMode, Record, Trigger};
use crate::shared::tables::{CREATED_BY, History, TableName, Tables, fits_type, split_column};

/// The type of each column, by its name in lower case.
type Columns = BTreeMap<String, String>;

/// Also normalises the tables' names.
pub(super) async fn check(tables: &Tables, record: &mut Record, lines: &Lines) -> Result<()> {
    let mut earlier: BTreeMap<TableName, Output> = BTreeMap::new();
    let lacks_interval = record.triggers.iter().any(has_no_interval);
    for (name, output) in &mut record.outputs {
        let path = format!("output.{name}");
        if lacks_interval && output.mode == OutputMode::ReplaceInterval {
            let message = "runs for a queue, a webhook or a commit have no interval to replace; \
                           use a cron trigger, or the mode merge";
            return Err(lines.error(&format!("{path}.mode"), message).into());
        }
        output.table = tables.normalise(output.table.clone());
        if let Some(other) = earlier.insert(output.table.clone(), output.clone())
            && ([other.mode, output.mode] != [OutputMode::Append; 2]
                || other.new_columns != output.new_columns)
        {
            let message = "outputs that share a table must all append, and agree on new_columns";
            return Err(lines.error(&format!("{path}.table"), message).into());
        }
        let columns = check_columns(tables, output, lines, &path).await?;
        check_mode(output, &columns)
            .map_err(|(key, cause)| lines.error(&format!("{path}.{key}"), cause))?;
    }
    Ok(())
}

/// Any other event may have an interval in its data.
fn has_no_interval(trigger: &Trigger) -> bool {
    match trigger {
        Trigger::Queue { .. } | Trigger::Webhook { .. } => true,
        Trigger::Event { event_type, .. } => event_type == COMMIT_TYPE,
        Trigger::Cron(_) => false,
    }
}

async fn describe(tables: &Tables, table: &TableName) -> Result<Columns> {
    let rows = tables.sql(&format!("DESCRIBE {}", table.sql()), &[]).await?;
    let columns = rows.iter().filter_map(|row| {
        Some((row.first()?.as_str()?.to_lowercase(), row.get(1)?.as_str()?.to_owned()))
    });
    Ok(columns.collect())
}

/// Returns the columns that the table has after the deploy.
async fn check_columns(
    tables: &Tables,
    output: &Output,
    lines: &Lines,
    path: &str,
) -> Result<Columns> {
    let (table, table_path) = (&output.table, format!("{path}.table"));
    let mut present = Columns::new();
    if exists(tables, table).await.map_err(located(lines, &table_path))? {
        present = describe(tables, table).await.map_err(located(lines, &table_path))?;
    } else if output.columns.is_empty() {
        let message = format!(
            "the table {table} does not exist; to have it created, add columns = [\"id bigint\", ...]"
        );
        return Err(lines.error(&table_path, message).into());
    }
    let mut all = present.clone();
    for (index, definition) in output.columns.iter().enumerate() {
        let Ok((column, declared)) = split_column(definition) else { continue };
        all.entry(column.to_lowercase()).or_insert_with(|| declared.trim().to_lowercase());
        let message = match present.get(&column.to_lowercase()) {
            Some(actual) if fits_type(declared, actual) => continue,
            Some(actual) => format!(
                "the column {column} of {table} has the type {actual}; declare that, or change the \
                 table with ALTER TABLE"
            ),
            None if present.is_empty() || output.new_columns => continue,
            None => format!(
                "the table {table} exists without the column {column}; set new_columns = true, or \
                 add it with ALTER TABLE {} ADD COLUMN {definition}",
                table.sql()
            ),
        };
        return Err(lines.error(&format!("{path}.columns.{index}"), message).into());
    }
    Ok(all)
}

/// The error has the key at fault. `nilas-query` checks the same in each run, since the table can change.
fn check_mode(output: &Output, columns: &Columns) -> Result<(), (&'static str, String)> {
    let has_type = |key, name: &String, types: &[&str]| match columns.get(&name.to_lowercase()) {
        Some(actual) => Ok(types.iter().any(|start| actual.starts_with(start))),
        None => Err((key, format!("{} has no column {name}", output.table))),
    };
    for name in &output.key {
        if has_type("key", name, &["real", "float", "double", "array", "map", "struct"])? {
            return Err((
                "key",
                format!("{name} is nested or floating-point, and cannot be in a key"),
            ));
        }
    }
    if let Some(name) = &output.interval_column
        && !has_type("interval_column", name, &["date", "timestamp"])?
    {
        return Err(("interval_column", format!("{name} must be a date or a timestamp")));
    }
    Ok(())
}

/// Gives an existing table the declared columns, if the output allows that, and the declared partitioning.
pub(crate) async fn extend_table(
    tables: &Tables,
    table: &TableName,
    output: &Output,
) -> Result<()> {
    let alter = format!("ALTER TABLE {}", table.sql());
    if output.new_columns {
        let present = describe(tables, table).await?;
        for definition in &output.columns {
            if split_column(definition).is_ok_and(|it| !present.contains_key(&it.0.to_lowercase()))
            {
                tables.sql(&format!("{alter} ADD COLUMN IF NOT EXISTS {definition}"), &[]).await?;
            }
        }
    }
    if !output.partition_by.is_empty() {
        let fields = output.partition_by.join(", ");
        tables.sql(&format!("{alter} SET PARTITIONED BY ({fields})"), &[]).await?;
    }
    Ok(())
}

impl Prepared {
    /// If one table is refused, the new ones are dropped, so that the corrected record can declare other columns.
    pub(super) async fn create_outputs(&self, tables: &Tables) -> Result<()> {
        let mut created = Vec::new();
        let result = self.create_and_extend(tables, &mut created).await;
        if result.is_err() {
            for table in &created {
                if let Err(error) = drop_if_unused(tables, table).await {
                    tracing::warn!("a refused deploy has left the table {table}: {error}");
                }
            }
        }
        result
    }

    async fn create_and_extend(&self, tables: &Tables, created: &mut Vec<TableName>) -> Result<()> {
        let properties = [(CREATED_BY, self.record.name.as_str())];
        for (name, Output { table, columns, .. }) in &self.record.outputs {
            if tables.load(table).await?.is_none() {
                let result = tables.create(table, columns, &properties).await;
                result.map_err(located(&self.lines, &format!("output.{name}.columns")))?;
                created.push(table.clone());
            }
        }
        for (name, output) in &self.record.outputs {
            let result = extend_table(tables, &output.table, output).await;
            result.map_err(located(&self.lines, &format!("output.{name}")))?;
        }
        Ok(())
    }
}

/// Another client may have created the table first, or written to it since.
async fn drop_if_unused(tables: &Tables, name: &TableName) -> Result<()> {
    if let Some(table) = tables.load(name).await?
        && table.properties.contains_key(CREATED_BY)
        && History::of(&table)?.is_empty()
    {
        tables.sql(&format!("DROP TABLE {}", name.sql()), &[]).await?;
    }
    Ok(())
}
