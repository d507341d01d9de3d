//! What a commit assumes of its table.

use std::fmt::Display;

use serde::Deserialize;
use uuid::Uuid;

use super::Metadata;
use crate::error::{Kind, Result};

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(tag = "type", rename_all_fields = "kebab-case")]
pub(super) enum Requirement {
    #[serde(rename = "assert-create")]
    Create,
    #[serde(rename = "assert-table-uuid")]
    Uuid { uuid: Uuid },
    #[serde(rename = "assert-ref-snapshot-id")]
    Reference { r#ref: String, snapshot_id: Option<i64> },
    #[serde(rename = "assert-last-assigned-field-id")]
    LastField { last_assigned_field_id: i32 },
    #[serde(rename = "assert-current-schema-id")]
    Schema { current_schema_id: i32 },
    #[serde(rename = "assert-last-assigned-partition-id")]
    LastPartitionField { last_assigned_partition_id: i32 },
    #[serde(rename = "assert-default-spec-id")]
    Spec { default_spec_id: i32 },
    #[serde(rename = "assert-default-sort-order-id")]
    SortOrder { default_sort_order_id: i32 },
}

impl Requirement {
    pub(super) fn check(&self, table: &Metadata) -> Result<()> {
        let text = |id: Option<i64>| id.map_or("none".to_owned(), |id| id.to_string());
        match self {
            Self::Create => {
                Err(Kind::CommitFailed.error("Requirement failed: table already exists"))
            }
            // Clients make up a UUID for an old table without one.
            Self::Uuid { uuid } => same("the UUID", *uuid, table.table_uuid.unwrap_or(*uuid)),
            Self::Reference { r#ref, snapshot_id } => {
                let found = table.refs.get(r#ref).map(|it| it.snapshot_id);
                same(&format!("the snapshot of {}", r#ref), text(*snapshot_id), text(found))
            }
            Self::LastField { last_assigned_field_id: id } => {
                same("the last field ID", *id, table.last_column_id)
            }
            Self::Schema { current_schema_id: id } => {
                same("the current schema", *id, table.current_schema_id)
            }
            Self::LastPartitionField { last_assigned_partition_id: id } => {
                same("the last partition field ID", *id, table.last_partition_id)
            }
            Self::Spec { default_spec_id: id } => {
                same("the partition spec", *id, table.default_spec_id)
            }
            Self::SortOrder { default_sort_order_id: id } => {
                same("the sort order", *id, table.default_sort_order_id)
            }
        }
    }
}

fn same<T: PartialEq + Display>(what: &str, expected: T, found: T) -> Result<()> {
    if expected == found {
        return Ok(());
    }
    Err(Kind::CommitFailed.error(format!(
        "Requirement failed: {what} has changed from {expected} to {found}; load the table and try again"
    )))
}
