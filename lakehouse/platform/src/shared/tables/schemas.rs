//! The columns in a table's metadata, now and earlier.

use serde::Deserialize;
use serde_json::Value;

use super::Table;
use crate::shared::error::{ErrorKind, Result};

/// Format version 1 can lack any of these.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct Schemas {
    pub current_schema_id: Option<i64>,
    schemas: Vec<Schema>,
    schema: Option<Schema>,
    default_spec_id: Option<i64>,
    partition_specs: Vec<Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Schema {
    schema_id: Option<i64>,
    fields: Vec<Column>,
}

#[derive(Clone, Deserialize)]
pub(crate) struct Column {
    id: i64,
    pub name: String,
    #[serde(rename = "type")]
    kind: Value,
}

impl Column {
    pub(crate) fn is_date(&self) -> bool {
        self.kind == "date"
    }

    fn is_time(&self) -> bool {
        self.is_date() || self.kind.as_str().is_some_and(|it| it.starts_with("timestamp"))
    }
}

impl Schemas {
    pub(crate) fn of(table: &Table) -> Result<Schemas> {
        serde_json::from_slice(&table.metadata).map_err(|error| {
            ErrorKind::Unavailable.error(format!("the catalog sent invalid schemas: {error}"))
        })
    }

    fn columns_of(&self, schema_id: Option<i64>) -> &[Column] {
        let schema = self.schemas.iter().find(|it| it.schema_id == schema_id);
        schema.or(self.schema.as_ref()).map_or(&[], |it| &it.fields)
    }

    pub(crate) fn first_column(&self) -> Option<&Column> {
        self.columns_of(self.current_schema_id).first()
    }

    /// The date or timestamp column of this name, in any letter case.
    pub(crate) fn time_column(&self, name: &str) -> Option<&Column> {
        let all = || self.columns_of(self.current_schema_id).iter().filter(|it| it.is_time());
        let similar = || all().find(|it| it.name.to_lowercase() == name.to_lowercase());
        all().find(|it| it.name == name).or_else(similar)
    }

    /// The only date or timestamp column by which the table is partitioned, or else the only one that it has.
    pub(crate) fn evident_time_column(&self) -> Option<&Column> {
        let spec =
            self.partition_specs.iter().find(|it| it["spec-id"].as_i64() == self.default_spec_id);
        let fields = || spec.and_then(|it| it["fields"].as_array()).into_iter().flatten();
        let is_partition = |column: &&Column| {
            fields().any(|it| it["source-id"] == column.id && it["transform"] != "void")
        };
        let all = || self.columns_of(self.current_schema_id).iter().filter(|it| it.is_time());
        let choices = [Vec::from_iter(all().filter(is_partition)), Vec::from_iter(all())];
        choices.iter().find(|it| it.len() == 1).map(|it| it[0])
    }

    pub(crate) fn has_replaced_column(&self, schema_id: Option<i64>) -> bool {
        self.replaced_column(schema_id).is_some()
    }

    /// A column that has taken another's name since that schema, which changes every row without a commit.
    pub(crate) fn replaced_column(&self, schema_id: Option<i64>) -> Option<&Column> {
        if schema_id.is_none() || schema_id == self.current_schema_id {
            return None;
        }
        let then = self.columns_of(schema_id);
        self.columns_of(self.current_schema_id).iter().find(|column| {
            let mut ever = self.schemas.iter().flat_map(|it| &it.fields);
            !then.iter().any(|it| it.name == column.name && it.id == column.id)
                && ever.any(|it| it.name == column.name && it.id != column.id)
        })
    }
}
