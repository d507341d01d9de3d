//! Commits a statement's snapshot: rebases an append after a conflict, runs other statements again,
//! and finds out what became of a commit that got no clear response.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use futures::TryStreamExt;
use iceberg::spec::{
    MAIN_BRANCH, Operation, Snapshot, SnapshotReference, SnapshotRetention, TableMetadataRef,
};
use iceberg::util::snapshot::ancestors_of;
use iceberg::{TableRequirement, TableUpdate};
use uuid::Uuid;

use super::data::{Order, lock, write_rows};
use super::retries::Retries;
use super::snapshot::{Changes, write_snapshot};
use super::uncommitted::Uncommitted;
use super::{Plan, Target, WriteResult, deletes, load, optimize, reload, require_version_2};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::{CommitOutcome, Table};

/// The appends of this process commit to a table in turn, and so spend no retries on each other.
static TURNS: Mutex<BTreeMap<Uuid, Weak<tokio::sync::Mutex<()>>>> = Mutex::new(BTreeMap::new());

/// What a statement does again after a conflict.
#[derive(Clone, Copy)]
pub enum Work<'a> {
    /// A row-level change.
    Change(Plan<'a>),
    /// A compaction of the whole table.
    Optimize,
    /// A compaction of chosen files.
    Compact(optimize::Choose<'a>),
}

/// A statement that commits at most one snapshot.
pub struct Statement<'a> {
    /// The table and the request.
    pub target: &'a Target<'a>,
    /// What is removed unless the statement commits.
    pub uncommitted: Uncommitted,
}

impl<'a> Statement<'a> {
    /// A statement that has written nothing.
    pub fn new(target: &'a Target<'a>) -> Self {
        Self { target, uncommitted: Uncommitted::default() }
    }

    /// Removes whatever was not committed, and passes `result` on.
    pub async fn finish(self, result: Result<WriteResult>) -> Result<WriteResult> {
        self.uncommitted.discard().await;
        result
    }

    /// Writes the rows once, and commits them on top of whichever snapshot is current.
    pub async fn append(&mut self, rows: Plan<'_>) -> Result<WriteResult> {
        let table = load(self.target.query, self.target.name).await?;
        if let Some(result) = self.target.replay(&table.metadata)? {
            return Ok(result);
        }
        let changes = self.write(&table, rows).await?;
        self.commit(&table, &changes).await
    }

    /// Writes the files of an append.
    pub async fn write(&mut self, table: &Arc<Table>, rows: Plan<'_>) -> Result<Changes> {
        let rows = rows(table.clone()).await?.map_err(QueryError::from);
        let query = self.target.query;
        let files = write_rows(query, table, rows, Order::Arbitrary, &mut self.uncommitted).await?;
        let rows = files.rows();
        Ok(Changes { operation: Operation::Append, rows, added: vec![files], removed: None })
    }

    /// Commits an append that was written for `first`.
    pub async fn commit(&mut self, first: &Table, changes: &Changes) -> Result<WriteResult> {
        let Target { query, name, .. } = *self.target;
        let mut retries = Retries::new(first)?;
        loop {
            let turn = turn(first.metadata.uuid()).lock_owned().await;
            let table = reload(query, first).await?;
            if let Some(result) = self.target.replay(&table.metadata)? {
                return Ok(result);
            }
            check_required_columns(first, &table)?;
            if let Some(result) = self.attempt(&table, changes, &mut retries).await? {
                return Ok(result);
            }
            drop(turn);
            retries.after_conflict(name).await?;
        }
    }

    /// Runs `work` until its base is still current.
    pub async fn rerun(&mut self, work: Work<'_>) -> Result<WriteResult> {
        let Target { query, name, .. } = *self.target;
        let mut table = load(query, name).await?;
        let mut retries = Retries::new(&table)?;
        loop {
            if let Some(result) = self.target.replay(&table.metadata)? {
                return Ok(result);
            }
            require_version_2(&table)?;
            let files = &mut self.uncommitted;
            let changes = match work {
                Work::Change(rows) => deletes::write_changes(query, &table, rows, files).await?,
                Work::Optimize => optimize::compact(query, &table, files).await?,
                Work::Compact(choose) => {
                    optimize::compact_part(query, &table, choose, files).await?
                }
            };
            if let Some(result) = self.attempt(&table, &changes, &mut retries).await? {
                return Ok(result);
            }
            self.uncommitted.discard_after(0);
            retries.after_conflict(name).await?;
            table = reload(query, &table).await?;
        }
    }

    /// Commits `changes` on top of `table`. Returns none if another commit came first.
    async fn attempt(
        &mut self,
        table: &Table,
        changes: &Changes,
        retries: &mut Retries,
    ) -> Result<Option<WriteResult>> {
        if changes.is_empty() && self.target.key().is_none() {
            return Ok(Some(WriteResult::default()));
        }
        let (query, data_files) = (self.target.query, self.uncommitted.count());
        let record = self.target.record(changes.rows);
        let snapshot = write_snapshot(table, changes, record, &mut self.uncommitted).await?;
        let committed = || {
            query.service.searches.committed(&query.caller, table);
            let snapshot_id = Some(snapshot.snapshot_id());
            WriteResult { rows: changes.rows, snapshot_id, replayed: false }
        };
        let created = self.uncommitted.protect();
        // Once a request is lost, it may arrive at any time, whatever later requests are told.
        let mut doubt = None;
        loop {
            let (requirements, updates) = request(table, &snapshot);
            match query.service.lakehouse.commit(&query.caller, table, requirements, updates).await
            {
                Ok(CommitOutcome::Committed) => return Ok(Some(committed())),
                Ok(CommitOutcome::Unknown(error)) => doubt = Some(error),
                Err(error) if doubt.is_none() => {
                    self.uncommitted.restore(created);
                    return Err(error);
                }
                Ok(CommitOutcome::Conflict) | Err(_) => {}
            }
            let current = reload(query, table).await;
            let cause = match (current.map(|current| fate(&current.metadata, &snapshot)), &doubt) {
                (Ok(Fate::Committed), _) => return Ok(Some(committed())),
                (Ok(_), None) => {
                    self.uncommitted.restore(created);
                    self.uncommitted.discard_after(data_files);
                    return Ok(None);
                }
                (Ok(Fate::Superseded), Some(_)) => return Ok(None),
                (Ok(Fate::Open), Some(cause)) => cause.clone(),
                (Err(error), _) if error.kind == ErrorKind::Unavailable => error,
                (Err(error), None) => return Err(error),
                (Ok(Fate::Untraceable) | Err(_), Some(cause)) => {
                    return Err(unknown(table, &snapshot, cause));
                }
            };
            // Sending the same commit again is safe: both copies assert the same base.
            if !retries.wait().await {
                return Err(unknown(table, &snapshot, &cause));
            }
        }
    }
}

fn turn(table: Uuid) -> Arc<tokio::sync::Mutex<()>> {
    let mut turns = lock(&TURNS);
    turns.retain(|_, turn| turn.strong_count() > 0);
    let turn = turns.get(&table).and_then(Weak::upgrade).unwrap_or_default();
    turns.insert(table, Arc::downgrade(&turn));
    turn
}

/// Files that were written under an earlier schema may have nulls that the current one forbids.
fn check_required_columns(written: &Table, current: &Table) -> Result<()> {
    let (old, new) = (written.metadata.current_schema(), current.metadata.current_schema());
    let mut required = new.field_id_to_fields().values().filter(|field| field.required);
    let stricter = required.find(|field| match old.field_by_id(field.id) {
        Some(earlier) => !earlier.required,
        None => field.initial_default.is_none() && new.as_struct().field_by_id(field.id).is_some(),
    });
    stricter.map_or(Ok(()), |field| {
        Err(ErrorKind::Conflict.error(format!(
            "the column \"{}\" of {} became NOT NULL during the statement; run it again",
            field.name, current.name
        )))
    })
}

fn request(table: &Table, snapshot: &Snapshot) -> (Vec<TableRequirement>, Vec<TableUpdate>) {
    let requirements = vec![TableRequirement::RefSnapshotIdMatch {
        r#ref: MAIN_BRANCH.into(),
        snapshot_id: snapshot.parent_snapshot_id(),
    }];
    // Setting a branch also sets its retention.
    let retention = table.refs.get(MAIN_BRANCH).map(|main| main.retention.clone());
    let retention = retention.unwrap_or(SnapshotRetention::branch(None, None, None));
    let reference = SnapshotReference::new(snapshot.snapshot_id(), retention);
    let updates = vec![
        TableUpdate::AddSnapshot { snapshot: snapshot.clone() },
        TableUpdate::SetSnapshotRef { ref_name: MAIN_BRANCH.into(), reference },
    ];
    (requirements, updates)
}

/// What a table's history says about a commit that was sent.
enum Fate {
    Committed,
    /// Its base is still current, so it may yet arrive.
    Open,
    /// Another commit followed its base, so it has not happened and cannot.
    Superseded,
    /// The snapshots that would tell have expired, or the table was rolled back.
    Untraceable,
}

fn fate(metadata: &TableMetadataRef, sent: &Snapshot) -> Fate {
    let (id, base) = (sent.snapshot_id(), sent.parent_snapshot_id());
    if metadata
        .snapshots()
        .any(|other| other.snapshot_id() == id || other.parent_snapshot_id() == Some(id))
    {
        return Fate::Committed;
    }
    let Some(current) = metadata.current_snapshot_id().filter(|&current| Some(current) != base)
    else {
        return Fate::Open;
    };
    // Some catalogs clear the parent ID when the parent expires, so having none proves little.
    let superseded =
        ancestors_of(metadata, current).take(metadata.snapshots().len()).any(|other| {
            other.parent_snapshot_id() == base
                && (base.is_some() || other.sequence_number() <= sent.sequence_number())
        });
    if superseded { Fate::Superseded } else { Fate::Untraceable }
}

fn unknown(table: &Table, snapshot: &Snapshot, cause: &QueryError) -> QueryError {
    ErrorKind::Unavailable.error(format!(
        "it is unknown whether snapshot {} was committed to {} ({cause}); look for it in the \
         table's snapshots, or repeat the request if it had an Idempotency-Key",
        snapshot.snapshot_id(),
        table.name
    ))
}
