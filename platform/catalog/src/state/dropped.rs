//! The records of dropped tables whose files still exist.
//! No record shares a folder with a table: one that takes the folder ends the record, so a purge never meets its files.

use std::sync::Arc;

use nilas_iceberg::catalog::{Namespace, TableName};
use serde::{Deserialize, Serialize};

use super::{Entry, State, Swap, TABLES_MAX};
use crate::error::{Error, Kind, Result, bad_request};
use crate::location::Location;

/// Every commit writes the records too, so older ones are forgotten beyond this number.
const OLD_RECORDS_MAX: usize = 100;
const OLD_AFTER_MS: u64 = 30 * 24 * 3_600_000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Dropped {
    pub(crate) id: String,
    pub(crate) namespace: Vec<String>,
    pub(crate) name: String,
    pub(crate) dropped_at_ms: u64,
    pub(crate) status: DropStatus,
    /// `platform.location` at that time. A copy of the state at another location must leave the files alone.
    pub(crate) lake: Location,
    #[serde(flatten)]
    pub(crate) entry: Entry,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DropStatus {
    /// Maintenance deletes its files when they are due.
    Recoverable,
    /// Another catalog may use its files, so only the owner deletes them.
    Kept,
    /// Some files may be gone.
    Purging,
}

impl Dropped {
    pub(crate) fn table_name(&self) -> TableName {
        TableName { namespace: Namespace(self.namespace.clone()), name: self.name.clone() }
    }

    fn overlaps(&self, table: &Entry) -> bool {
        self.entry.folders().any(|own| table.folders().any(|other| own.overlaps(other)))
    }

    fn being_purged(&self) -> Error {
        bad_request(format!(
            "the files of {} are being deleted; if that was interrupted, run `nilas catalog purge {}`",
            self.table_name(),
            self.id
        ))
    }
}

impl State {
    /// Those of the lake at `root`, oldest first.
    pub(crate) fn dropped(&self, root: &Location) -> Vec<Arc<Dropped>> {
        self.dropped.iter().filter(|it| it.lake == *root).cloned().collect()
    }

    pub(crate) fn record_drop(&mut self, record: Dropped) {
        let now_ms = record.dropped_at_ms;
        self.dropped.push(Arc::new(record));
        let is_old = |it: &&Arc<Dropped>| now_ms.saturating_sub(it.dropped_at_ms) > OLD_AFTER_MS;
        let old = self.dropped.iter().take_while(is_old).count();
        let excess =
            old.saturating_sub(OLD_RECORDS_MAX).max(self.dropped.len().saturating_sub(TABLES_MAX));
        for forgotten in self.dropped.drain(..excess) {
            tracing::warn!(
                "the catalog has too many dropped tables, and forgets {}; its files stay in {}",
                forgotten.table_name(),
                forgotten.entry.location
            );
        }
    }

    /// A purge that has begun cannot be taken back.
    pub(crate) fn set_drop_status(&mut self, id: &str, status: DropStatus) -> Result<()> {
        let record =
            self.dropped.iter_mut().find(|it| it.id == id).ok_or_else(|| no_dropped_table(id))?;
        if record.status != DropStatus::Purging {
            Arc::make_mut(record).status = status;
        }
        Ok(())
    }

    pub(crate) fn forget_dropped(&mut self, id: &str) {
        self.dropped.retain(|it| it.id != id);
    }

    pub(crate) fn undrop(&mut self, id: &str) -> Result<()> {
        let record =
            self.dropped.iter().find(|it| it.id == id).ok_or_else(|| no_dropped_table(id))?;
        let (name, mut entry) = (record.table_name(), record.entry.clone());
        match record.status {
            DropStatus::Recoverable => {}
            DropStatus::Kept => entry.registered = Some(true),
            DropStatus::Purging => return Err(record.being_purged()),
        }
        self.check_vacant(&name).map_err(|error| {
            let verb = if error.kind == Kind::AlreadyExists { "rename" } else { "create" };
            error.kind.error(format!("{}; {verb} it first", error.message))
        })?;
        self.swap(&[Swap { name, expected: None, next: Arc::new(entry) }])
    }

    /// Ends the records whose folders these tables take.
    pub(super) fn take_dropped_folders(&mut self, swaps: &[Swap]) -> Result<()> {
        let takers =
            Vec::from_iter(swaps.iter().filter(|it| it.gains_folders()).map(|it| &it.next));
        // A new table has new files, but a registered one has those that are being deleted.
        for table in takers.iter().filter(|it| it.registered == Some(true)) {
            let mut purged = self.dropped.iter().filter(|it| it.status == DropStatus::Purging);
            if let Some(record) = purged.find(|it| it.overlaps(table)) {
                return Err(record.being_purged());
            }
        }
        self.dropped.retain(|record| !takers.iter().any(|table| record.overlaps(table)));
        Ok(())
    }
}

pub(crate) fn no_dropped_table(id: &str) -> Error {
    Kind::NoSuchTable
        .error(format!("no dropped table has the ID {id}; `nilas catalog dropped` lists them"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::format;
    use super::*;

    fn record(number: u64, dropped_at_ms: u64) -> Dropped {
        let record = json!({
            "id": number.to_string(), "namespace": ["n"], "name": "t", "dropped_at_ms": dropped_at_ms,
            "status": "recoverable", "lake": "s3://lake/a", "location": format!("s3://lake/t{number}"),
            "metadata": format!("s3://lake/t{number}/m"), "digest": "00", "registered": true,
        });
        serde_json::from_value(record).unwrap()
    }

    #[test]
    fn a_table_is_either_brought_back_or_purged() {
        let (mut purged, record) = (State::default(), record(1, 0));
        purged.create_namespace(&record.table_name().namespace, &Default::default()).unwrap();
        purged.record_drop(record.clone());
        let mut restored = format::decode(&format::encode(&purged)).unwrap();
        restored.undrop("1").unwrap();
        assert!(restored.set_drop_status("1", DropStatus::Purging).is_err());

        purged.set_drop_status("1", DropStatus::Purging).unwrap();
        purged.set_drop_status("1", DropStatus::Kept).unwrap();
        assert!(purged.undrop("1").is_err());
        let registration =
            Swap { name: record.table_name(), expected: None, next: record.entry.into() };
        assert!(purged.swap(&[registration]).is_err());
    }

    #[test]
    fn records_are_bounded_and_mean_nothing_to_a_copy() {
        let mut state = State::default();
        let count =
            |state: &State, lake: &str| state.dropped(&Location::parse(lake).unwrap()).len();
        (0..300).for_each(|number| state.record_drop(record(number, 0)));
        assert_eq!((count(&state, "s3://lake/a"), count(&state, "s3://lake/b")), (300, 0));
        state.record_drop(record(300, OLD_AFTER_MS + 1));
        assert_eq!(count(&state, "s3://lake/a"), OLD_RECORDS_MAX + 1);
    }
}
