//! Time travel: which snapshot a statement reads, and in which schema.
//! The table and its branches are read in the current schema; a snapshot, time or tag in its own.

use iceberg::spec::{SchemaRef, SnapshotRef};

use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;

/// Selects a snapshot of a table.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Version {
    /// The latest snapshot of the table's branch, which is usually `main`.
    Current,
    /// The snapshot with this ID.
    Snapshot(i64),
    /// The snapshot that was current at this time since the Unix epoch.
    Time { milliseconds: i64 },
    /// A branch or tag, or else the ID of a snapshot.
    Reference(String),
}

impl Version {
    /// The snapshot, unless the table has none, and the schema in which it is read.
    pub(crate) fn resolve(&self, table: &Table) -> Result<(Option<SnapshotRef>, SchemaRef)> {
        let metadata = &table.metadata;
        let missing = |what: String| {
            ErrorKind::NotFound.error(format!(
                "table {} has no {what}; \"{}$snapshots\" lists its snapshots",
                table.name, table.name.table
            ))
        };
        let (id, is_branch) = match self {
            Self::Current => (table.head_id(), true),
            Self::Snapshot(id) => (Some(*id), false),
            Self::Time { milliseconds } => {
                let log = metadata.history();
                let entry = log.iter().rfind(|entry| entry.timestamp_ms <= *milliseconds);
                let entry = entry.ok_or_else(|| missing("snapshot as old as that time".into()))?;
                (Some(entry.snapshot_id), false)
            }
            Self::Reference(name) => match table.refs.get(name) {
                Some(reference) => (Some(reference.snapshot_id), reference.is_branch()),
                None if name == iceberg::spec::MAIN_BRANCH => {
                    (metadata.current_snapshot_id(), true)
                }
                None => match name.parse() {
                    Ok(id) => (Some(id), false),
                    Err(_) => return Err(missing(format!("branch or tag {name:?}"))),
                },
            },
        };
        let Some(id) = id else { return Ok((None, metadata.current_schema().clone())) };
        let snapshot =
            metadata.snapshot_by_id(id).ok_or_else(|| missing(format!("snapshot {id}")))?;
        let schema = if is_branch {
            metadata.current_schema().clone()
        } else {
            snapshot.schema(metadata)?
        };
        Ok((Some(snapshot.clone()), schema))
    }
}
