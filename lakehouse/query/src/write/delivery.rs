//! Sends the commit of one snapshot, and finds out what became of it.
//! A gateway can lose the catalog's response, repeat the request and pass on the repeat's error. So no error
//! proves that the commit failed, and its files may be deleted only after the table's history has shown it.

use iceberg::spec::{Operation, Snapshot};
use iceberg::util::snapshot::ancestors_of;
use iceberg::{TableRequirement, TableUpdate};

use super::reload;
use super::retries::Retries;
use super::uncommitted::Uncommitted;
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::{CommitOutcome, Table, TableChange};
use crate::service::Query;

/// The commit of one snapshot.
pub(crate) struct Request<'a> {
    /// The table that the snapshot is based on.
    pub table: &'a Table,
    /// The new head of the table's branch.
    pub snapshot: &'a Snapshot,
    /// What the commit asserts.
    pub requirements: Vec<TableRequirement>,
    /// What it changes.
    pub updates: Vec<TableUpdate>,
}

/// What became of a commit. Unless it was committed, the statement may make another.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// The table has the snapshot.
    Committed,
    /// Another commit came first.
    Overtaken,
    /// The catalog reported a conflict, although the branch has not moved.
    Rejected,
}

/// What a table's history says about a commit that was sent.
enum Fate {
    Committed,
    /// It has not happened, but still can.
    Open,
    /// Another commit followed its base, so it has not happened and cannot.
    Superseded,
    /// The snapshots that would tell have expired.
    Untraceable,
}

impl<'a> Request<'a> {
    /// Adds `snapshot` to the table's branch, provided that the branch is still as in `table`.
    pub(crate) fn new(table: &'a Table, snapshot: &'a Snapshot) -> Self {
        let updates = vec![TableUpdate::AddSnapshot { snapshot: snapshot.clone() }];
        let mut request = Self { table, snapshot, requirements: Vec::new(), updates };
        request.advance(table.branch());
        request
    }

    /// Moves a branch from the snapshot's base to the snapshot.
    pub(crate) fn advance(&mut self, branch: &str) {
        let snapshot_id = self.table.head_id();
        self.requirements
            .push(TableRequirement::RefSnapshotIdMatch { r#ref: branch.into(), snapshot_id });
        let reference = self.table.moved_branch(branch, self.snapshot.snapshot_id());
        self.updates.push(TableUpdate::SetSnapshotRef { ref_name: branch.into(), reference });
    }

    /// Empties `uncommitted`, and lists its files again only if the commit has certainly not happened.
    pub(crate) async fn send(
        &self,
        query: &Query,
        uncommitted: &mut Uncommitted,
        retries: &mut Retries,
    ) -> Result<Delivery> {
        self.send_with(&[], query, uncommitted, retries).await
    }

    /// [`Self::send`], in one transaction with changes to other tables.
    pub(super) async fn send_with(
        &self,
        others: &[TableChange],
        query: &Query,
        uncommitted: &mut Uncommitted,
        retries: &mut Retries,
    ) -> Result<Delivery> {
        let created = uncommitted.protect();
        // Once a request is lost, it may arrive at any time, whatever later requests are told.
        let mut doubt = None;
        // The last response, unless it was a conflict.
        let mut error = None;
        let mut may_repeat = true;
        let verdict = loop {
            if may_repeat {
                error = match self.send_once(query, others).await {
                    CommitOutcome::Committed => return Ok(Delivery::Committed),
                    CommitOutcome::Conflict => None,
                    CommitOutcome::Failed(failure) => {
                        if failure.may_arrive_later {
                            doubt = Some(failure.error.clone());
                        }
                        may_repeat = failure.may_repeat;
                        Some(failure.error)
                    }
                };
            }
            let current = match reload(query, self.table).await {
                Ok(current) => current,
                Err(cause) if cause.kind == ErrorKind::Unavailable && retries.wait().await => {
                    continue;
                }
                Err(cause) => return Err(self.unverified(doubt, error, cause)),
            };
            let fate = match self.fate(&current) {
                // Another snapshot with the same files could end up on top of the lost one.
                Fate::Superseded if doubt.is_some() && self.may_be_rebased(&current) => Fate::Open,
                fate => fate,
            };
            // All branches share the sequence numbers. Some catalogs refuse one that is taken with 400, and not 409.
            let is_number_taken = current.next_sequence_number() > self.snapshot.sequence_number();
            let is_refused = doubt.is_none()
                && error.as_ref().is_none_or(|it| it.kind == ErrorKind::InvalidInput);
            match (fate, doubt.as_ref().or(error.as_ref())) {
                (Fate::Committed, _) => return Ok(Delivery::Committed),
                (Fate::Untraceable, _) => {
                    return Err(self.unknown("the snapshots that would tell have expired"));
                }
                (Fate::Superseded, Some(cause)) if !may_repeat => break Err(cause.clone()),
                (Fate::Superseded, _) => break Ok(Delivery::Overtaken),
                (Fate::Open, _) if is_number_taken && is_refused => break Ok(Delivery::Overtaken),
                (Fate::Open, None) => break Ok(Delivery::Rejected),
                // Sending the same commit again is safe: both copies assert the same base.
                (Fate::Open, Some(_)) if may_repeat && retries.wait().await => {}
                (Fate::Open, Some(cause)) if doubt.is_some() => {
                    return Err(self.unknown(&cause.message));
                }
                (Fate::Open, Some(cause)) => break Err(cause.clone()),
            }
        };
        if doubt.is_none() {
            uncommitted.restore(created);
        }
        verdict
    }

    /// Whether a later state of the table shows that the commit has not happened.
    pub(super) fn is_absent_from(&self, later: &Table) -> bool {
        matches!(self.fate(later), Fate::Open | Fate::Superseded)
    }

    async fn send_once(&self, query: &Query, others: &[TableChange]) -> CommitOutcome {
        let change = (self.requirements.clone(), self.updates.clone());
        let sent = query.service.lakehouse.commit_with(&query.caller, self.table, change, others);
        sent.await.unwrap_or_else(CommitOutcome::unsent)
    }

    fn fate(&self, later: &Table) -> Fate {
        let current = &later.metadata;
        let (id, sequence) = (self.snapshot.snapshot_id(), self.snapshot.sequence_number());
        let base = self.table.head_id();
        if current
            .snapshots()
            .any(|other| other.snapshot_id() == id || other.parent_snapshot_id() == Some(id))
        {
            return Fate::Committed;
        }
        if later.head_id() == base {
            return Fate::Open;
        }
        // Each sequence number is used once. Format version 1 has none.
        let is_number_lost = sequence > 0
            && (current.last_sequence_number() < sequence
                || current.snapshots().any(|other| other.sequence_number() == sequence));
        let head = later.head_id();
        let mut ancestors = head.into_iter().flat_map(|head| ancestors_of(current, head));
        // Some catalogs clear the parent ID when the parent expires, so having none proves little.
        let is_bypassed = ancestors.any(|other| {
            let is_sibling = other.parent_snapshot_id() == base
                && (base.is_some() || other.sequence_number() <= sequence);
            is_sibling || self.table.metadata.snapshot_by_id(other.snapshot_id()).is_some()
        });
        if is_number_lost || is_bypassed { Fate::Superseded } else { Fate::Untraceable }
    }

    /// The built-in catalog still accepts an append that only compactions have overtaken.
    fn may_be_rebased(&self, current: &Table) -> bool {
        let (base, metadata) = (self.snapshot.parent_snapshot_id(), &current.metadata);
        let Some(head) = current.head_id() else { return false };
        current.is_in_built_in_catalog()
            && self.snapshot.summary().operation == Operation::Append
            && base.is_some()
            && ancestors_of(metadata, head)
                .take(metadata.snapshots().len())
                .take_while(|it| it.summary().operation == Operation::Replace)
                .any(|it| it.parent_snapshot_id() == base)
    }

    /// The error for a commit whose table cannot be loaded afterwards, because of `cause`.
    fn unverified(
        &self,
        doubt: Option<QueryError>,
        refusal: Option<QueryError>,
        cause: QueryError,
    ) -> QueryError {
        match (doubt, refusal) {
            (Some(doubt), _) => self.unknown(&doubt.message),
            _ if cause.kind == ErrorKind::Unavailable => self.unknown(&cause.message),
            // The caller has lost its access, or the table its name, so a repeat would not help.
            (None, Some(refusal)) => {
                QueryError { kind: refusal.kind, ..self.unknown(&refusal.message) }
            }
            (None, None) => cause,
        }
    }

    fn unknown(&self, cause: &str) -> QueryError {
        ErrorKind::Unavailable.error(format!(
            "it is unknown whether snapshot {} was committed to {} ({cause}); look for it in the \
             table's snapshots, or repeat the request if it had an Idempotency-Key",
            self.snapshot.snapshot_id(),
            self.table.name
        ))
    }
}
