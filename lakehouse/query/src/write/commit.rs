//! Runs a statement and commits its snapshot on top of whichever one is current by then.
//! The statement runs again only if a commit in between has changed what it read.

use std::sync::Arc;

use futures::TryStreamExt;
use iceberg::TableRequirement;
use iceberg::spec::Operation;

use super::alter::guards::check_append;
use super::compaction::{self, Pass};
use super::conflicts::is_still_valid;
use super::data::{Order, write_rows};
use super::delivery::{Delivery, Request};
use super::overwrite::{self, ScopeIn};
use super::removal::{Extent, Removal};
use super::retries::Retries;
use super::snapshot::{Changes, write_snapshot};
use super::turns::Turn;
use super::uncommitted::Uncommitted;
use super::{Plan, Target, WriteResult, branches, deletes, optimize, reload, require_delete_files};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Table;
use crate::scan::Reads;

/// What a statement does again after a conflict.
#[derive(Clone, Copy)]
pub(crate) enum Work<'a> {
    /// A row-level change.
    Change(Plan<'a>),
    /// New rows in place of the table's, or of some partitions'.
    Overwrite(Plan<'a>, ScopeIn<'a>),
    /// The removal of all rows.
    Truncate,
    /// The next piece of a compaction of the whole table.
    Piece(&'a Pass),
    /// A compaction of chosen files.
    Compact(optimize::Choose<'a>),
}

/// A statement that commits at most one snapshot.
pub(crate) struct Statement<'a> {
    /// The table and the request.
    pub target: &'a Target<'a>,
    /// What is removed unless the statement commits.
    pub uncommitted: Uncommitted,
}

impl<'a> Statement<'a> {
    /// A statement that has written nothing.
    pub(crate) fn new(target: &'a Target<'a>) -> Self {
        Self { target, uncommitted: Uncommitted::default() }
    }

    /// Removes whatever was not committed, and passes `result` on.
    pub(crate) async fn finish(self, result: Result<WriteResult>) -> Result<WriteResult> {
        self.uncommitted.discard().await;
        result
    }

    /// Writes the rows once, and commits them on top of whichever snapshot is current.
    pub(crate) async fn append(&mut self, rows: Plan<'_>) -> Result<WriteResult> {
        let table = self.target.load().await?;
        if let Some(result) = self.target.replay(&table).await? {
            return Ok(result);
        }
        let changes = self.write(&table, rows).await?;
        self.commit(&table, &changes).await
    }

    /// Writes the files of an append.
    pub(crate) async fn write(&mut self, table: &Arc<Table>, rows: Plan<'_>) -> Result<Changes> {
        let rows = rows(table.clone()).await?.map_err(QueryError::from);
        let query = self.target.query;
        let files = write_rows(query, table, rows, Order::Arbitrary, &mut self.uncommitted).await?;
        let (rows, removed) = (files.rows(), Removal::default());
        Ok(Changes { operation: Operation::Append, rows, added: vec![files], removed })
    }

    /// Commits an append that was written for `base`.
    pub(crate) async fn commit(&mut self, base: &Table, changes: &Changes) -> Result<WriteResult> {
        let result = self.rebase(base, changes, None, &mut Retries::new(base)?).await?;
        Ok(result.expect("no commit invalidates an append"))
    }

    /// Runs `work` until its result is still valid at its commit. `reads` are those of its last run.
    pub(crate) async fn rerun(&mut self, work: Work<'_>, reads: &Reads) -> Result<WriteResult> {
        let query = self.target.query;
        let mut table = self.target.load().await?;
        let mut retries = Retries::new(&table)?;
        loop {
            if let Some(result) = self.target.replay(&table).await? {
                return Ok(result);
            }
            if !matches!(work, Work::Overwrite(..) | Work::Truncate | Work::Piece(_)) {
                require_delete_files(&table, "DELETE, UPDATE, MERGE and OPTIMIZE need")?;
            }
            let files = &mut self.uncommitted;
            let changes = match work {
                Work::Change(rows) => {
                    deletes::write_changes(query, &table, rows, reads, files).await?
                }
                Work::Overwrite(rows, scope) => {
                    overwrite::replace(query, &table, rows, scope(&table)?, files).await?
                }
                Work::Truncate => overwrite::truncate(),
                Work::Piece(pass) => pass.write_piece(query, &table, files).await?,
                Work::Compact(choose) => {
                    optimize::compact_part(query, &table, choose, files).await?
                }
            };
            if let Some(result) = self.rebase(&table, &changes, Some(reads), &mut retries).await? {
                return Ok(result);
            }
            self.uncommitted.discard_after(0);
            table = reload(query, &table).await?;
        }
    }

    /// Commits `changes`, which were made for `base`, on top of the current snapshot. An append has no `reads`.
    /// Returns none, after the wait for a retry, if the statement has to run again.
    async fn rebase(
        &mut self,
        base: &Table,
        changes: &Changes,
        reads: Option<&Reads>,
        retries: &mut Retries,
    ) -> Result<Option<WriteResult>> {
        let Target { query, name, .. } = *self.target;
        if changes.adds_nothing() && changes.removed.is_empty() && self.target.key().is_none() {
            return Ok(Some(WriteResult::default()));
        }
        let mut has_waited = false;
        loop {
            let turn = Turn::take(base.metadata.uuid(), &query.service.clock).await;
            let table = reload(query, base).await?;
            if let Some(result) = self.target.replay(&table).await? {
                return Ok(Some(result));
            }
            match reads {
                None => check_required_columns(base, &table).and(check_append(base, &table))?,
                Some(reads) if is_still_valid(base, &table, reads, &changes.removed).await? => {}
                Some(_) => break,
            }
            let (delivery, result) = self.attempt(&table, changes, retries).await?;
            drop(turn);
            match delivery {
                Delivery::Committed => return Ok(Some(result)),
                Delivery::Overtaken => retries.after_lost_race(name).await?,
                Delivery::Rejected => retries.after_conflict(name).await?,
            }
            has_waited = true;
        }
        if !has_waited {
            retries.after_conflict(name).await?;
        }
        Ok(None)
    }

    /// Commits `changes` on top of `table`. The result applies only if they were committed.
    async fn attempt(
        &mut self,
        table: &Arc<Table>,
        changes: &Changes,
        retries: &mut Retries,
    ) -> Result<(Delivery, WriteResult)> {
        let (query, data_files) = (self.target.query, self.uncommitted.count());
        let old = changes.removed.apply(table).await?;
        if changes.adds_nothing() && old.rewritten.is_empty() && self.target.key().is_none() {
            return Ok((Delivery::Committed, WriteResult::default()));
        }
        let rows = match (&changes.operation, &changes.removed.extent) {
            // `TRUNCATE` removes whatever the table has by now.
            (Operation::Delete, Extent::Everything) => overwrite::count_rows(query, table).await?,
            _ => changes.rows,
        };
        let record = match changes.removed.extent {
            Extent::Piece { is_automatic: true } => compaction::mark(),
            // Only the last commit of `OPTIMIZE` uses up its idempotency key.
            Extent::Piece { is_automatic: false } => Vec::new(),
            _ => self.target.record(rows),
        };
        let snapshot = write_snapshot(table, changes, old, record, &mut self.uncommitted).await?;
        let mut request = Request::new(table, &snapshot);
        if compaction::is_automatic(&snapshot) {
            for branch in branches::level_with_main(table) {
                request.advance(branch);
            }
        }
        // Engines cannot read files that are partitioned by a column which was dropped just before their commit.
        if table.metadata.partition_specs_iter().any(|spec| !spec.fields().is_empty()) {
            let current_schema_id = table.metadata.current_schema_id();
            request.requirements.push(TableRequirement::CurrentSchemaIdMatch { current_schema_id });
        }
        let delivery = request.send(query, &mut self.uncommitted, retries).await?;
        if delivery == Delivery::Committed {
            query.service.searches.committed(&query.caller, table);
        } else {
            self.uncommitted.discard_after(data_files);
        }
        let snapshot_id = Some(snapshot.snapshot_id());
        Ok((delivery, WriteResult { rows, snapshot_id, replayed: false }))
    }
}

/// Files that were written under an earlier schema may have nulls that the current one forbids.
pub(super) fn check_required_columns(written: &Table, current: &Table) -> Result<()> {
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
