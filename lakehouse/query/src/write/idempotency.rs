//! Idempotency keys, which are stored in snapshot summaries, and in the `archive` if those expire early.
//! A key is looked up in the table state that the commit asserts, so two requests cannot both miss it.
//! Only the history of the write's branch counts: a rollback that undoes a commit also frees its key.

pub(super) mod archive;
mod records;

use futures::FutureExt;
use iceberg::spec::{Snapshot, SnapshotRef, TableMetadata};
use nilas_iceberg::idempotency::{KEY, predecessor_id};

use self::archive::Archived;
use self::records::Record;
use super::{Target, WriteResult};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Table;

const DIGEST: &str = "nilas.request-digest";
const ROWS: &str = "nilas.rows";

impl Target<'_> {
    /// The request's idempotency key.
    pub(super) fn key(&self) -> Option<&String> {
        self.query.options.idempotency_key.as_ref()
    }

    /// The properties that identify the request. Without a key there are none.
    pub(super) fn identity(&self) -> Vec<(String, String)> {
        let identity = |key: &String| {
            vec![(KEY.into(), key.clone()), (DIGEST.into(), hex::encode(self.digest))]
        };
        self.key().map(identity).unwrap_or_default()
    }

    /// The summary properties from which a repeat of the request gets its result.
    pub(super) fn record(&self, rows: u64) -> Vec<(String, String)> {
        self.key().map(|key| self.record_key(key, rows)).unwrap_or_default()
    }

    /// The same for a key that is not the request's own.
    pub(super) fn record_key(&self, key: &str, rows: u64) -> Vec<(String, String)> {
        vec![
            (KEY.into(), key.into()),
            (DIGEST.into(), hex::encode(self.digest)),
            (ROWS.into(), rows.to_string()),
        ]
    }

    /// The result of an earlier request with this key. It is an error if that request differed.
    pub(crate) async fn replay(&self, table: &Table) -> Result<Option<WriteResult>> {
        let Some(key) = self.key() else { return Ok(None) };
        self.replay_key(key, table).await
    }

    /// The same for a key that is not the request's own.
    pub(crate) async fn replay_key(&self, key: &str, table: &Table) -> Result<Option<WriteResult>> {
        let metadata = &table.metadata;
        let history = history_from(metadata, table.head());
        let (Some(current), Some(oldest)) = (history.first(), history.last()) else {
            return Ok(None);
        };
        let has_key =
            |it: &Snapshot| it.summary().additional_properties.get(KEY).is_some_and(|it| it == key);
        if let Some(record) = history.iter().copied().find(|it| has_key(it)).and_then(Record::of) {
            return self.result_in(record).map(Some);
        }
        let mut in_doubt = match archive::find(table, key, oldest).boxed().await? {
            Archived::Committed(record) => return self.result_in(record).map(Some),
            Archived::InDoubt(id) => Some(id),
            Archived::Absent => None,
        };
        // A tag or a branch can retain a snapshot after the ones that link it to `main` have expired.
        let unlinked = metadata.snapshots().filter(|it| has_key(it));
        let unlinked = unlinked.filter(|it| may_be_ancestor(metadata, it, oldest));
        let unlinked = unlinked.max_by_key(|it| it.timestamp_ms()).and_then(|it| Record::of(it));
        if let Some(record) = unlinked {
            let list = table.manifest_list(current).await?;
            if list.entries().iter().any(|it| it.added_snapshot_id == record.snapshot_id) {
                return self.result_in(record).map(Some);
            }
            in_doubt = Some(record.snapshot_id);
        }
        let Some(id) = in_doubt else { return Ok(None) };
        Err(ErrorKind::Conflict.error(format!(
            "the Idempotency-Key was used in snapshot {id} of {}, and the snapshots that would \
             tell whether that commit was undone have expired; check the table, and use a new \
             key if the write is missing",
            self.name
        )))
    }

    fn result_in(&self, record: Record) -> Result<WriteResult> {
        match u64::try_from(record.rows) {
            Ok(rows) if record.digest == records::shortened(&self.digest) => {
                Ok(WriteResult { rows, snapshot_id: Some(record.snapshot_id), replayed: true })
            }
            _ => {
                let id = record.snapshot_id.to_string();
                let error = ErrorKind::Conflict.error(format!(
                    "the Idempotency-Key was used for a different request, in snapshot {id} of {}; \
                     use a new key",
                    self.name
                ));
                Err(QueryError { snapshot_id: Some(id.into()), ..error })
            }
        }
    }
}

/// The ID of the snapshot's parent, or of the one that it replaced.
pub(super) fn predecessor_of(snapshot: &Snapshot) -> Option<i64> {
    let summary = &snapshot.summary().additional_properties;
    predecessor_id(snapshot.parent_snapshot_id(), |name| summary.get(name).map(String::as_str))
}

/// The current snapshot and its predecessors, newest first.
pub(super) fn history(metadata: &TableMetadata) -> Vec<&Snapshot> {
    history_from(metadata, metadata.current_snapshot())
}

fn history_from<'a>(
    metadata: &'a TableMetadata,
    head: Option<&'a SnapshotRef>,
) -> Vec<&'a Snapshot> {
    let history = std::iter::successors(head, |it| metadata.snapshot_by_id(predecessor_of(it)?));
    history.take(metadata.snapshots().len()).map(|it| &**it).collect()
}

/// Whether expired snapshots may have led from `snapshot` to `oldest`, which has no parent in the table.
fn may_be_ancestor(metadata: &TableMetadata, snapshot: &Snapshot, oldest: &Snapshot) -> bool {
    let (from, to) = (snapshot.sequence_number(), oldest.sequence_number());
    // Format version 1 has no sequence numbers.
    if from == 0 {
        return to > 0 || snapshot.timestamp_ms() <= oldest.timestamp_ms();
    }
    let between = from + 1..to;
    let retained = metadata.snapshots().filter(|it| between.contains(&it.sequence_number()));
    (retained.count() as i64) < between.end - between.start
}
