//! The records of dropped tables whose files still exist.
//! No record shares a folder with a table: one that takes the folder ends the record, so a purge never meets its files.

use std::sync::Arc;

use nilas_iceberg::catalog::{Namespace, Properties, TableName};
use serde::{Deserialize, Serialize};

use super::{Entry, State, Swap, TABLES_MAX};
use crate::error::{Error, Kind, Result, bad_request};
use crate::journal::Actor;
use crate::location::Location;

/// Every commit writes the records too, so older ones are archived beyond this number.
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
    /// Earlier releases did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) dropped_by: Option<Actor>,
    /// The state has the record of a view only during its purge.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_view: bool,
    /// Those of each level of `namespace` that was dropped later. Only the last record in a namespace has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) namespace_properties: Vec<Properties>,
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
        self.dropped.push(Arc::new(record));
    }

    /// The records of the lake at `root` that should move to the archive, oldest first.
    pub(crate) fn excess_dropped(&self, root: &Location, now_ms: u64) -> Vec<Arc<Dropped>> {
        let mut records = self.dropped(root);
        records.retain(|it| it.status != DropStatus::Purging);
        let is_old = |it: &&Arc<Dropped>| now_ms.saturating_sub(it.dropped_at_ms) > OLD_AFTER_MS;
        let old = records.iter().take_while(is_old).count();
        records.truncate(
            old.saturating_sub(OLD_RECORDS_MAX).max(records.len().saturating_sub(TABLES_MAX)),
        );
        records
    }

    /// A purge that has begun meanwhile keeps its record.
    pub(crate) fn forget_archived(&mut self, id: &str) {
        self.dropped.retain(|it| it.id != id || it.status == DropStatus::Purging);
    }

    /// Whether a table, a view or another record has one of the folders of this archived record.
    pub(crate) fn has_taken_folder(&self, record: &Dropped) -> bool {
        let others = self.dropped.iter().filter(|it| it.id != record.id).map(|it| &it.entry);
        let mut entries = self.tables().chain(self.views()).map(|it| it.1).chain(others);
        entries.any(|entry| record.overlaps(entry))
    }

    /// Takes a record back from the archive, so that nothing can take its files while they are deleted.
    pub(crate) fn begin_archived_purge(&mut self, record: &Dropped) -> Result<()> {
        if self.has_taken_folder(record) {
            return Err(no_dropped_table(&record.id));
        }
        self.forget_dropped(&record.id);
        self.record_drop(Dropped { status: DropStatus::Purging, ..record.clone() });
        Ok(())
    }

    pub(crate) fn move_drops_back(&mut self, now_ms: u64) {
        for record in self.dropped.iter_mut().filter(|it| it.dropped_at_ms > now_ms) {
            Arc::make_mut(record).dropped_at_ms = now_ms;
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

    /// Brings a table back as it was, or as a registered one if another catalog has committed to it.
    pub(crate) fn undrop(&mut self, id: &str, is_forked: bool) -> Result<()> {
        let record =
            self.dropped.iter().find(|it| it.id == id).ok_or_else(|| no_dropped_table(id))?;
        if record.status == DropStatus::Purging {
            return Err(record.being_purged());
        }
        let (name, mut entry) = (record.table_name(), record.entry.clone());
        if is_forked {
            entry.registered = Some(true);
        }
        let mut next = self.with_room_for(&name)?;
        next.swap(&[Swap { name, expected: None, next: Arc::new(entry) }])?;
        *self = next;
        Ok(())
    }

    pub(crate) fn undrop_view(&mut self, record: &Dropped) -> Result<()> {
        let name = record.table_name();
        let mut next = self.with_room_for(&name)?;
        next.swap_view(&Swap { name, expected: None, next: Arc::new(record.entry.clone()) })?;
        *self = next;
        Ok(())
    }

    /// A copy in which the namespaces of a dropped table or view exist again.
    fn with_room_for(&self, name: &TableName) -> Result<State> {
        let mut next = self.clone();
        for level in 0..name.namespace.0.len() {
            let namespace = Namespace(name.namespace.0[..=level].to_vec());
            if next.namespace(&namespace).is_err() {
                let last = self.dropped.iter().rfind(|it| it.namespace.starts_with(&namespace.0));
                let properties = last.and_then(|it| it.namespace_properties.get(level));
                next.create_namespace(&namespace, properties.unwrap_or(&Properties::new()))?;
            }
        }
        next.check_vacant(name)
            .map_err(|error| error.kind.error(format!("{}; rename it first", error.message)))?;
        Ok(next)
    }

    /// Keeps the properties of a namespace that has been dropped, for the tables that can come back into it.
    pub(super) fn remember_namespace(&mut self, name: &Namespace, properties: Properties) {
        let last = self.dropped.iter_mut().rfind(|it| it.namespace.starts_with(&name.0));
        if let Some(record) = last
            && !(properties.is_empty() && record.namespace_properties.is_empty())
        {
            let record = Arc::make_mut(record);
            record.namespace_properties.resize(record.namespace.len(), Properties::new());
            record.namespace_properties[name.0.len() - 1] = properties;
        }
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
        restored.undrop("1", false).unwrap();
        assert!(restored.set_drop_status("1", DropStatus::Purging).is_err());

        purged.set_drop_status("1", DropStatus::Purging).unwrap();
        purged.set_drop_status("1", DropStatus::Kept).unwrap();
        assert!(purged.undrop("1", false).is_err());
        let registration =
            Swap { name: record.table_name(), expected: None, next: record.entry.into() };
        assert!(purged.swap(&[registration]).is_err());
    }

    #[test]
    fn old_records_move_to_the_archive_and_mean_nothing_to_a_copy() {
        let mut state = State::default();
        let [lake, copy] = ["s3://lake/a", "s3://lake/b"].map(|it| Location::parse(it).unwrap());
        (0..300).for_each(|number| state.record_drop(record(number, 0)));
        assert_eq!((state.dropped(&lake).len(), state.dropped(&copy).len()), (300, 0));
        let excess = |lake, now_ms| state.excess_dropped(lake, now_ms).len();
        assert_eq!((excess(&lake, OLD_AFTER_MS), excess(&copy, OLD_AFTER_MS + 1)), (0, 0));
        assert_eq!(excess(&lake, OLD_AFTER_MS + 1), 300 - OLD_RECORDS_MAX);
    }
}
