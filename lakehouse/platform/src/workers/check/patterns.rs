//! Patterns that are unsafe although repeating one event shows no difference: they go wrong when a
//! run fails for good between two commits, or when a source deletes rows.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use crate::shared::error::Result;
use crate::shared::request;
use crate::shared::tables::{TableName, Tables};

/// What the requests of one step have shown. The names are those of the real tables.
#[derive(Clone, Default)]
pub(super) struct Patterns {
    /// The tables whose changes the worker has read.
    pub(super) followed: BTreeSet<TableName>,
    /// The tables to which outputs were only appended.
    pub(super) appended: BTreeSet<TableName>,
    emptied: BTreeSet<TableName>,
    refilled: BTreeSet<TableName>,
}

impl Patterns {
    pub(super) fn note_delete(&mut self, table: &TableName) {
        self.emptied.insert(table.clone());
    }

    pub(super) fn note_insert(&mut self, table: &TableName) {
        self.refilled.extend(self.emptied.get(table).cloned());
    }

    /// The problems of a worker whose undisturbed run has made these requests.
    pub(super) fn problems(&self) -> Vec<String> {
        let refills = self.refilled.iter().map(|table| {
            format!(
                "the run deletes rows of {table} and then adds rows in another commit, so readers \
                 see the gap, and a failed run leaves it; use an output with the mode replace, \
                 replace_interval or merge"
            )
        });
        refills.collect()
    }

    /// Whether the worker appends, and follows a table that has had rows deleted or updated.
    pub(super) async fn may_append_deletes(&self, tables: &Tables) -> Result<bool> {
        if self.appended.is_empty() {
            return Ok(false);
        }
        for name in &self.followed {
            let Some(table) = tables.load(name).await? else { continue };
            let metadata: Value = request::parse(&table.metadata)?;
            let mut snapshots = metadata["snapshots"].as_array().into_iter().flatten();
            if snapshots.any(|it| {
                matches!(it["summary"]["operation"].as_str(), Some("delete" | "overwrite"))
            }) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// A JSON page of `/delta` in which all rows are deletes, or inserts if all were deletes.
/// `None` if it is no such page, or has no rows.
pub(super) fn inverted(page: &[u8]) -> Option<Bytes> {
    let mut fields: BTreeMap<String, Box<RawValue>> = serde_json::from_slice(page).ok()?;
    let mut rows: Vec<Vec<Box<RawValue>>> = serde_json::from_str(fields.get("rows")?.get()).ok()?;
    if rows.is_empty() {
        return None;
    }
    let has_insert =
        rows.iter().any(|row| row.iter().nth_back(1).is_some_and(|it| it.get() == "\"insert\""));
    for row in &mut rows {
        let change = row.iter_mut().nth_back(1)?;
        *change = to_raw_value(if has_insert { "delete" } else { "insert" }).ok()?;
    }
    fields.insert("rows".to_owned(), to_raw_value(&rows).ok()?);
    serde_json::to_vec(&fields).ok().map(Bytes::from)
}
