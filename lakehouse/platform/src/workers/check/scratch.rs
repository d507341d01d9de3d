//! The scratch tables of a check: an empty one for each table that the worker writes. Each has a namespace of its own
//! and keeps the table's name, so that SQL can still qualify columns with it.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::Record;
use crate::shared::registry::extend_table;
use crate::shared::tables::{SCRATCH_NAMESPACE_PREFIX, TableName, Tables};
use crate::workers::Workers;

/// Rows of one table that are compared.
const ROWS_MAX: usize = 100_000;

/// The sorted rows of each scratch table as JSON, by the real table's name.
pub(super) type Contents = BTreeMap<TableName, Vec<String>>;

pub(super) struct Scratch {
    tables: Tables,
    /// The scratch table for each real one.
    names: BTreeMap<TableName, TableName>,
}

impl Scratch {
    pub(super) fn new(tables: &Tables, record: &Record) -> Self {
        let names = record.written_tables().map(|real| {
            let namespace = format!("{SCRATCH_NAMESPACE_PREFIX}{}", uuid::Uuid::new_v4().simple());
            (real.clone(), TableName { namespace: vec![namespace], ..real.clone() })
        });
        Self { tables: tables.clone(), names: names.collect() }
    }

    /// The record with outputs and write grants for the scratch tables only.
    pub(super) fn redirected(&self, record: &Record) -> Record {
        let mut record = record.clone();
        let outputs = record.outputs.values_mut().map(|output| &mut output.table);
        for name in outputs.chain(&mut record.grants.write) {
            *name = self.names[name].clone();
        }
        record.grants.read.retain(|name| !self.names.contains_key(name));
        record
    }

    /// The real and the scratch name of a written table, given either.
    pub(super) fn find(&self, name: TableName) -> Option<(&TableName, &TableName)> {
        let name = self.tables.normalise(name);
        self.names.iter().find(|(real, scratch)| **real == name || **scratch == name)
    }

    pub(super) fn with_real_names(&self, message: &str) -> String {
        self.names.iter().fold(message.to_owned(), |message, (real, scratch)| {
            message.replace(&scratch.namespace[0], &real.namespace.join("."))
        })
    }

    /// Each table gets the columns and partitioning of the real one, or else the declared columns.
    pub(super) async fn create(&self, workers: &Workers, record: &Record) -> Result<()> {
        for (real, scratch) in &self.names {
            let note = "INSERT INTO scratch_tables (name) VALUES ($1)";
            workers.database.client().await?.execute(note, &[&scratch.to_string()]).await?;
            if self.tables.load(real).await?.is_some() {
                let definition = self.definition_of(real).await?;
                self.tables.sql(&format!("CREATE SCHEMA {}", scratch.namespace_sql()), &[]).await?;
                self.tables
                    .sql(&format!("CREATE TABLE {} {definition}", scratch.sql()), &[])
                    .await?;
            } else if let Some(output) = record.outputs.values().find(|it| it.table == *real) {
                let created = self.tables.create(scratch, &output.columns, &[]).await;
                created.map_err(|it| {
                    it.kind.error(format!("cannot create {real} with its columns: {it}"))
                })?;
            }
        }
        for output in record.outputs.values() {
            extend_table(&self.tables, &self.names[&output.table], output).await?;
        }
        Ok(())
    }

    /// The statement of `SHOW CREATE TABLE` after the name. Of the properties, which can name the real table's
    /// folders, it keeps only the format version.
    async fn definition_of(&self, name: &TableName) -> Result<String> {
        let rows = self.tables.sql(&format!("SHOW CREATE TABLE {}", name.sql()), &[]).await?;
        let statement = rows.first().and_then(|row| row.last()?.as_str());
        let parts = statement.and_then(|text| text.split_once(" (\n")?.1.split_once("\nWITH (\n"));
        let (columns, properties) = parts.ok_or_else(|| {
            ErrorKind::Internal.error(format!("cannot read the definition of {name}"))
        })?;
        let version = if properties.contains("'format-version' = '3'") { 3 } else { 2 };
        Ok(format!("({columns} WITH ('format-version' = '{version}')"))
    }

    pub(super) async fn empty(&self) -> Result<()> {
        for scratch in self.names.values() {
            self.tables.sql(&format!("TRUNCATE TABLE {}", scratch.sql()), &[]).await?;
        }
        Ok(())
    }

    pub(super) async fn contents(&self) -> Result<Contents> {
        let mut contents = Contents::new();
        for (real, scratch) in &self.names {
            let select = format!("SELECT * FROM {} LIMIT {}", scratch.sql(), ROWS_MAX + 1);
            let rows = self.tables.sql(&select, &[]).await?;
            if rows.len() > ROWS_MAX {
                return Err(ErrorKind::InvalidInput.error(format!(
                    "the run wrote more than {ROWS_MAX} rows to {real}; check it with a smaller event"
                )));
            }
            let mut rows: Vec<_> =
                rows.into_iter().map(|row| Value::Array(row).to_string()).collect();
            rows.sort_unstable();
            contents.insert(real.clone(), rows);
        }
        Ok(contents)
    }

    pub(super) async fn drop_tables(&self, workers: &Workers) {
        for name in self.names.values() {
            if let Err(error) = drop_table(workers, name).await {
                tracing::warn!(
                    "cannot drop the scratch table {name}; daily maintenance will: {error}"
                );
            }
        }
    }
}

async fn drop_table(workers: &Workers, name: &TableName) -> Result<()> {
    workers.tables.purge(name).await?;
    workers.tables.sql(&format!("DROP SCHEMA IF EXISTS {}", name.namespace_sql()), &[]).await?;
    let forget = "DELETE FROM scratch_tables WHERE name = $1";
    workers.database.client().await?.execute(forget, &[&name.to_string()]).await?;
    Ok(())
}

/// Drops the tables of checks whose process did not finish them.
pub(crate) async fn drop_abandoned(workers: &Workers) -> Result<()> {
    let select = "SELECT name FROM scratch_tables WHERE created_at < now() - interval '1 day'";
    let rows = workers.database.client().await?.query(select, &[]).await?;
    for row in rows {
        let name = row.get::<_, &str>(0).parse();
        drop_table(workers, &name.map_err(|it: String| ErrorKind::Internal.error(it))?).await?;
    }
    Ok(())
}
