//! The `[output.NAME]` sections of a record: a table, and what a run's rows do to it.
//! An output with only defaults has the same JSON form as in records from before there were modes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::check_name;
use super::document::{Entry, Result};
use super::parse::{check_keys, writable_table};
use crate::shared::tables::{TableName, is_self_contained, split_column};

const KEYS: [&str; 7] =
    ["table", "columns", "mode", "key", "interval_column", "partition_by", "new_columns"];
const MODES: [(&str, OutputMode); 4] = [
    ("append", OutputMode::Append),
    ("replace", OutputMode::Replace),
    ("replace_interval", OutputMode::ReplaceInterval),
    ("merge", OutputMode::Merge),
];

/// A table to which the platform commits a run's rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Output {
    pub table: TableName,
    /// SQL column definitions. Without any, the table has to exist.
    pub columns: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub mode: OutputMode,
    /// The columns that identify a row. Only a merge has any.
    #[serde(default, skip_serializing_if = "is_default")]
    pub key: Vec<String>,
    /// Present if the mode is `ReplaceInterval`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub interval_column: Option<String>,
    /// The fields of SQL's `PARTITIONED BY`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub partition_by: Vec<String>,
    /// Whether the table gets the columns that it lacks.
    #[serde(default, skip_serializing_if = "is_default")]
    pub new_columns: bool,
}

/// Which rows of the table a run's rows replace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OutputMode {
    /// None.
    #[default]
    Append,
    /// All.
    Replace,
    /// Those of the run's interval.
    ReplaceInterval,
    /// Those with the same keys.
    Merge,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

pub(super) fn outputs(section: Entry<'_>) -> Result<BTreeMap<String, Output>> {
    let unnamed = || section.error("each output needs a name in its heading: [output.NAME]");
    let mut outputs = BTreeMap::new();
    for entry in section.members().map_err(|_| unnamed())? {
        if !entry.value.is_table() {
            return Err(unnamed());
        }
        check_name(entry.key).map_err(|cause| entry.error(cause))?;
        outputs.insert(entry.key.to_owned(), output(entry)?);
    }
    Ok(outputs)
}

fn output(entry: Entry<'_>) -> Result<Output> {
    check_keys(entry, &KEYS)?;
    let output = Output {
        table: writable_table(entry.require("table", "shop.totals")?)?,
        columns: entry.list("columns", column)?,
        mode: entry.optional("mode", |it| it.choice(&MODES))?.unwrap_or_default(),
        key: entry.list("key", Entry::text)?,
        interval_column: entry.optional("interval_column", Entry::text)?,
        partition_by: entry.list("partition_by", partition_field)?,
        new_columns: entry.optional("new_columns", Entry::boolean)?.unwrap_or_default(),
    };
    if (output.mode == OutputMode::Merge) == output.key.is_empty() {
        let message = "mode = \"merge\" and a key, as in key = [\"id\"], need each other";
        return Err(entry.get("key").unwrap_or(entry).error(message));
    }
    if (output.mode == OutputMode::ReplaceInterval) != output.interval_column.is_some() {
        let message = "mode = \"replace_interval\" and a column with each row's time, as in \
                       interval_column = \"day\", need each other";
        return Err(entry.get("interval_column").unwrap_or(entry).error(message));
    }
    Ok(output)
}

fn column(entry: Entry<'_>) -> Result<String> {
    let definition = entry.text()?;
    split_column(&definition).map_err(|cause| entry.error(cause))?;
    Ok(definition)
}

fn partition_field(entry: Entry<'_>) -> Result<String> {
    let field = entry.text()?;
    if field.trim().is_empty() || !is_self_contained(&field) {
        return Err(entry.expected("a list of fields such as \"region\" or \"day(placed)\""));
    }
    Ok(field)
}
