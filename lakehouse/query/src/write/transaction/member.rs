//! One table of a transaction: its latest state, the files that were written for it, and what became of them.
//! The files are written again only if another commit has changed the rows that they replace.

use std::sync::Arc;

use iceberg::spec::Snapshot;

use super::{Action, Outcome, TableWrite};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Table;
use crate::scan::Reads;
use crate::write::alter::guards::check_append;
use crate::write::commit::{Statement, check_required_columns};
use crate::write::conflicts::is_still_valid;
use crate::write::overwrite::{self, Scope};
use crate::write::snapshot::{Changes, write_snapshot};
use crate::write::{WriteResult, deletes, require_delete_files};

/// Other properties are set by `ALTER TABLE`, which checks their values.
const POSITION_PREFIX: &str = "nilas.position.";

pub(super) struct Member<'a> {
    pub(super) write: &'a TableWrite<'a>,
    pub(super) statement: Statement<'a>,
    /// As it was last loaded.
    pub(super) table: Arc<Table>,
    /// Present once this request or an earlier one has decided the write.
    pub(super) outcome: Option<Outcome>,
    /// Whether the table gets a snapshot with its key even without rows.
    pub(super) needs_key: bool,
    written: Option<Written>,
}

struct Written {
    base: Arc<Table>,
    changes: Changes,
    reads: Reads,
    /// Any further uncommitted files are the metadata of a snapshot.
    files: usize,
}

impl<'a> Member<'a> {
    pub(super) async fn load(write: &'a TableWrite<'a>) -> Result<Self> {
        let table = write.target.load().await?;
        let statement = Statement::new(&write.target);
        Ok(Self { write, statement, table, outcome: None, needs_key: false, written: None })
    }

    pub(super) fn is_pending(&self) -> bool {
        self.outcome.is_none() && (self.needs_key || self.write.action != Action::Nothing)
    }

    /// Whether the table has a commit with this key, which then is the write's outcome.
    pub(super) async fn find(&mut self, key: &str) -> Result<bool> {
        let outcome = match self.write.target.replay_key(key, &self.table).await {
            Ok(None) => return Ok(false),
            Ok(Some(result)) => Outcome { result, is_discarded: false },
            Err(QueryError { snapshot_id: Some(id), .. }) => {
                let result = WriteResult { snapshot_id: id.parse().ok(), ..WriteResult::default() };
                Outcome { result, is_discarded: true }
            }
            Err(error) => return Err(error),
        };
        if outcome.is_discarded || self.outcome.is_none() {
            self.outcome = Some(outcome);
        }
        Ok(true)
    }

    /// For a transaction that is incomplete.
    pub(super) fn check_same_rows(&self) -> Result<()> {
        let Some(Outcome { result, is_discarded: true }) = self.outcome else { return Ok(()) };
        let id = result.snapshot_id.unwrap_or_default().to_string();
        let error = ErrorKind::Conflict.error(format!(
            "an earlier attempt committed other rows to {}, in snapshot {id}, but not all of its \
             writes; retry with the same rows for that table, or first roll it back to before \
             that snapshot",
            self.table.name
        ));
        Err(QueryError { snapshot_id: Some(id.into()), ..error })
    }

    pub(super) fn check_position(&self) -> Result<()> {
        if let Some(intervals) = self.write.intervals {
            intervals.check(&self.table, self.write.target.branch)?;
        }
        let Some(position) = self.write.position else { return Ok(()) };
        if self.write.target.branch.is_some() {
            let message =
                "a position belongs to the whole table, so a write to a branch cannot move it";
            return Err(ErrorKind::InvalidInput.error(message));
        }
        if !position.property.starts_with(POSITION_PREFIX) {
            let message = format!("the property of a position must start with {POSITION_PREFIX}");
            return Err(ErrorKind::InvalidInput.error(message));
        }
        if self.table.metadata.properties().get(&position.property) == position.expected.as_ref() {
            return Ok(());
        }
        Err(ErrorKind::Conflict.error(format!(
            "another writer has moved the position {} of {}; continue from its new value",
            position.property, self.table.name
        )))
    }

    /// Writes the data files and delete files, unless they exist. An error names the table.
    pub(super) async fn write_files(&mut self) -> Result<()> {
        if self.written.is_some() {
            return Ok(());
        }
        let (base, reads) = (self.table.clone(), Reads::default());
        let changes = self.changes(&reads).await;
        let changes = changes
            .map_err(|error| QueryError { message: format!("{}: {error}", base.name), ..error })?;
        let files = self.statement.uncommitted.count();
        self.written = Some(Written { base, changes, reads, files });
        Ok(())
    }

    async fn changes(&mut self, reads: &Reads) -> Result<Changes> {
        let (query, table, source) = (self.write.target.query, &self.table, self.write.rows);
        let rows = move |table: Arc<Table>| source.stream(table, reads.clone());
        let files = &mut self.statement.uncommitted;
        match self.write.action {
            Action::Nothing | Action::Append => self.statement.write(table, &rows).await,
            Action::Replace => overwrite::replace(query, table, &rows, Scope::Table, files).await,
            Action::Change => {
                require_delete_files(table, "merging, and replacing an interval, need")?;
                let changes = deletes::write_changes(query, table, &rows, reads, files).await?;
                // The data files come first. As in the other modes, only their rows count.
                Ok(Changes { rows: changes.added[0].rows(), ..changes })
            }
        }
    }

    /// Whether the files can be committed to the table as it is now. If not, they are removed.
    pub(super) async fn validate(&mut self) -> Result<bool> {
        let Written { base, changes, reads, .. } = self.written.as_ref().expect("it has files");
        if matches!(self.write.action, Action::Nothing | Action::Append) {
            check_required_columns(base, &self.table)?;
            check_append(base, &self.table)?;
        } else if !is_still_valid(base, &self.table, reads, &changes.removed).await? {
            self.written = None;
            self.statement.uncommitted.discard_after(0);
        }
        Ok(self.written.is_some())
    }

    /// Writes a snapshot on top of the table's current one.
    pub(super) async fn snapshot(&mut self, key: Option<&String>) -> Result<Snapshot> {
        let Written { changes, files, .. } = self.written.as_ref().expect("it has files");
        let uncommitted = &mut self.statement.uncommitted;
        uncommitted.discard_after(*files);
        let old = changes.removed.apply(&self.table).await?;
        let record = key.map(|key| self.write.target.record_key(key, changes.rows));
        write_snapshot(&self.table, changes, old, record.unwrap_or_default(), uncommitted).await
    }

    pub(super) fn committed(&mut self, snapshot: &Snapshot) {
        let rows = self.written.take().expect("it has files").changes.rows;
        let result =
            WriteResult { rows, snapshot_id: Some(snapshot.snapshot_id()), replayed: false };
        self.outcome = Some(Outcome { result, is_discarded: false });
        let query = self.write.target.query;
        query.service.searches.committed(&query.caller, &self.table);
    }
}
