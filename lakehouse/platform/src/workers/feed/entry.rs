//! An entry of the feed, which is also the data of a commit's event.

use jiff::Timestamp;
use nilas_iceberg::metadata::{Operation, Snapshot};
use serde::Serialize;

use crate::shared::cloud_event::{CATALOG_SOURCE, COMMIT_TYPE, CloudEvent};
use crate::shared::tables::TableName;

/// Snapshot IDs are strings, because JavaScript would round them.
#[derive(Serialize)]
pub(crate) struct Entry<'a> {
    pub seq: i64,
    pub table: &'a TableName,
    pub table_uuid: &'a str,
    pub snapshot_id: Option<String>,
    pub parent_snapshot_id: Option<String>,
    pub operation: Option<&'a str>,
    pub committed_at: Timestamp,
    pub reset: bool,
}

impl<'a> Entry<'a> {
    pub(crate) fn of(
        seq: i64,
        table: &'a TableName,
        uuid: &'a str,
        snapshot: &'a Snapshot,
    ) -> Self {
        Entry {
            seq,
            table,
            table_uuid: uuid,
            snapshot_id: Some(snapshot.id.to_string()),
            parent_snapshot_id: snapshot.parent_id.map(|id| id.to_string()),
            operation: snapshot.summary.operation.as_ref().map(Operation::text),
            committed_at: Timestamp::from_millisecond(snapshot.timestamp_ms).unwrap_or_default(),
            reset: false,
        }
    }

    /// A commit has the same ID within an epoch, and so the same idempotency keys, whoever makes its event.
    pub(crate) fn event(&self, epoch: i64) -> CloudEvent {
        let snapshot = self.snapshot_id.as_deref().unwrap_or_default();
        let id = format!("{}/{snapshot}/{epoch}", self.table_uuid);
        let (source, subject) = source_and_subject(self.table);
        let event = CloudEvent::new(COMMIT_TYPE, &source, &id).with_subject(&subject);
        CloudEvent { time: Some(self.committed_at), ..event.with_data(self) }
    }
}

pub(crate) fn source_and_subject(table: &TableName) -> (String, String) {
    let mut subject = table.clone();
    let catalog = subject.catalog.take().unwrap_or_default();
    (format!("{CATALOG_SOURCE}{catalog}"), subject.to_string())
}
