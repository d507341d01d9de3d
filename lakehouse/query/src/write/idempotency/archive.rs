//! Keeps the idempotency keys of snapshots that expire by their count, until they would have expired by age.
//!
//! The commit that removes the snapshots adds a *segment*: a table property that names a file with their keys. Segments
//! of similar size are merged, so there are few, and other commits write nothing for them. Each has a property of its
//! own, because a commit cannot assert a property: two expiries at once can then store a key twice, but lose none.
//!
//! A key counts only if its commit is in the history of `main`. Segments that continue each other share a *lineage*,
//! which belongs to `main` while its newest snapshot is the predecessor of the oldest that `main` retains. A rollback
//! to an old tag, or another engine's expiry, cuts that link. The lineage's keys are then in doubt.

use futures::future::try_join_all;
use iceberg::spec::{Operation, Snapshot, TableMetadata};
use nilas_iceberg::maintenance::EXPIRED_KEYS_PREFIX;
use serde::{Deserialize, Serialize};

use super::records::{self, Position, RECORD_BYTES, Record};
use super::{history, predecessor_of};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Table;
use crate::write::random_uuid;
use crate::write::retention::Expired;
use crate::write::vacuum::Draft;

/// A merge holds them in memory: 8 MiB, twice.
const MERGED_KEYS_MAX: usize = 1 << 17;
/// A segment goes when its newest key is old, so a merged one spans at most this part of the retention.
const SPANS_PER_RETENTION: i64 = 4;

/// The keys of consecutive snapshots.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Segment {
    #[serde(skip)]
    property: String,
    lineage: String,
    /// The newest of the snapshots.
    snapshot_id: i64,
    position: Position,
    /// This and the later segments have the keys of all commits after this time.
    since_ms: i64,
    /// No key in this or an earlier segment is newer.
    pub until_ms: i64,
    /// The last commit with a key that was no append. Retries of workers ask for it.
    removal_ms: Option<i64>,
    keys: usize,
    /// None without keys.
    pub file: Option<String>,
}

/// What the segments say about a key.
pub(crate) enum Archived {
    Absent,
    Committed(Record),
    /// A rollback may have undone the commit with this snapshot ID.
    InDoubt(i64),
}

/// Oldest first.
pub(crate) fn segments(metadata: &TableMetadata) -> Result<Vec<Segment>> {
    let mut segments = Vec::new();
    for (property, value) in metadata.properties() {
        if property.starts_with(EXPIRED_KEYS_PREFIX) {
            let segment: Segment = serde_json::from_str(value).map_err(|it| lost(property, &it))?;
            segments.push(Segment { property: property.clone(), ..segment });
        }
    }
    segments.sort_by_key(|it| it.position);
    Ok(segments)
}

fn lost(property: &str, cause: &dyn std::fmt::Display) -> QueryError {
    ErrorKind::Internal.error(format!(
        "the idempotency keys of expired snapshots cannot be read ({cause}); restore them, or forget \
         them with ALTER TABLE t UNSET TBLPROPERTIES ('{property}')"
    ))
}

/// Whether a segment is part of the history before `oldest`.
fn is_linked(segment: &Segment, all: &[Segment], oldest: &Snapshot) -> bool {
    let newest = all.iter().rfind(|it| it.lineage == segment.lineage);
    newest.is_some_and(|it| Some(it.snapshot_id) == predecessor_of(oldest))
}

/// Looks for a key in the history before `oldest`, the first snapshot that `main` retains.
pub(crate) async fn find(table: &Table, key: &str, oldest: &Snapshot) -> Result<Archived> {
    let (all, hash) = (segments(&table.metadata)?, records::hash(key));
    let searches: Vec<_> = all.iter().map(|it| it.find(table, hash)).collect();
    let records = try_join_all(searches).await?;
    let mut found = Archived::Absent;
    for (segment, record) in all.iter().zip(records).rev() {
        let Some(record) = record else { continue };
        if is_linked(segment, &all, oldest) {
            return Ok(Archived::Committed(record));
        }
        // A later commit is no ancestor, so it has been rolled back.
        if record.position <= records::position(oldest) {
            found = Archived::InDoubt(record.snapshot_id);
        }
    }
    Ok(found)
}

/// Adds the keys that `expired` takes from `main` to a commit, and removes the segments from before `cutoff_ms`.
/// Returns the files that the table no longer needs afterwards, with their sizes.
pub(crate) async fn update(
    table: &Table,
    expired: &Expired,
    cutoff_ms: i64,
    draft: &mut Draft,
) -> Result<Vec<(String, u64)>> {
    let all = segments(&table.metadata)?;
    let (mut removed, mut lineage): (Vec<Segment>, Vec<Segment>) =
        all.iter().cloned().partition(|it| it.until_ms < cutoff_ms);
    let mut cut = history(&table.metadata);
    cut.drain(..cut.iter().take_while(|it| !expired.contains(it.snapshot_id())).count());
    let linked = cut.last().and_then(|oldest| all.iter().find(|it| is_linked(it, &all, oldest)));
    lineage.retain(|it| linked.is_some_and(|linked| linked.lineage == it.lineage));
    if let Some((mut segment, mut keys)) = next_segment(&cut, lineage.last(), cutoff_ms)? {
        while let Some(older) = lineage.pop() {
            let span_ms = segment.until_ms.saturating_sub(older.since_ms);
            if let Some(file) = &older.file {
                if older.keys > 2 * keys.len()
                    || older.keys + keys.len() > MERGED_KEYS_MAX
                    || span_ms > expired.key_age_ms / SPANS_PER_RETENTION
                {
                    break;
                }
                match records::read(table, file, 0, older.keys).await {
                    // Lookups report the damage, which need not stop expiry too.
                    Err(error) if error.kind == ErrorKind::Internal => break,
                    earlier => keys.extend(earlier?),
                }
            }
            segment.since_ms = segment.since_ms.min(older.since_ms);
            segment.removal_ms = segment.removal_ms.max(older.removal_ms);
            removed.push(older);
        }
        if !keys.is_empty() {
            let content = records::encode(keys);
            segment.keys = content.len() / RECORD_BYTES;
            segment.file = Some(draft.add_file(table, "keys", content)?);
        }
        let value = serde_json::to_string(&segment).expect("a segment has only texts and numbers");
        draft.set_property(segment.property, value);
    }
    let mut unused = Vec::new();
    for Segment { property, file, keys, .. } in removed {
        draft.remove_property(property);
        unused.extend(file.map(|file| (file, keys.saturating_mul(RECORD_BYTES) as u64)));
    }
    Ok(unused)
}

/// The segment for the snapshots `cut`, which are newest first. None if they are all old and continue nothing.
fn next_segment(
    cut: &[&Snapshot],
    previous: Option<&Segment>,
    cutoff_ms: i64,
) -> Result<Option<(Segment, Vec<Record>)>> {
    let is_needed = |it: &&Snapshot| previous.is_some() || it.timestamp_ms() >= cutoff_ms;
    let Some(last) = cut.iter().rposition(is_needed) else { return Ok(None) };
    let (needed, oldest) = (&cut[..=last], cut[last]);
    let since_ms = match cut.get(last + 1) {
        Some(before) => before.timestamp_ms(),
        None if predecessor_of(oldest).is_none() && oldest.sequence_number() <= 1 => 0,
        None => previous.map_or(oldest.timestamp_ms(), |it| it.until_ms),
    };
    let times_ms = needed.iter().map(|it| it.timestamp_ms());
    let removals = needed.iter().filter(|it| it.summary().operation != Operation::Append);
    let id = random_uuid()?.simple().to_string();
    let segment = Segment {
        property: format!("{EXPIRED_KEYS_PREFIX}{id}"),
        lineage: previous.map_or(id, |it| it.lineage.clone()),
        snapshot_id: cut[0].snapshot_id(),
        position: records::position(cut[0]),
        since_ms,
        until_ms: times_ms.fold(previous.map_or(0, |it| it.until_ms), i64::max),
        removal_ms: removals.copied().filter_map(Record::of).map(|it| it.position.1).max(),
        keys: 0,
        file: None,
    };
    Ok(Some((segment, needed.iter().copied().filter_map(Record::of).collect())))
}

impl Segment {
    async fn find(&self, table: &Table, hash: u128) -> Result<Option<Record>> {
        let Some(file) = &self.file else { return Ok(None) };
        records::find(table, file, self.keys, hash).await.map_err(|error| match error.kind {
            ErrorKind::Internal => lost(&self.property, &error),
            _ => error,
        })
    }
}
