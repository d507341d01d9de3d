//! Changes several tables as one unit, at most once.
//!
//! All files are written first, so a row that does not fit leaves every table as it was. A catalog with transactions
//! then gets all snapshots in one request. Otherwise the tables are committed in turn, and a fault can come between two.
//!
//! Idempotency keys tell a repeat how far an earlier request got. The last snapshot has the transaction's key, and
//! each of the others has the key of its write:
//!
//! | Found in the tables | The repeat |
//! |---|---|
//! | The transaction's key, or every key of every write | Changes nothing, whatever its own rows are |
//! | Some keys, each for the same rows as now | Commits the remaining tables |
//! | Some keys, one of them for other rows | Fails: the tables would mix the rows of two requests |

mod intervals;
mod member;
mod send;

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::execution::SendableRecordBatchStream;
use futures::FutureExt;
use futures::future::BoxFuture;
use serde::Deserialize;

pub(crate) use self::intervals::Intervals;
use self::member::Member;
use super::delivery::Delivery;
use super::retries::Retries;
use super::turns::Turn;
use super::{Target, WriteResult};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Table;
use crate::scan::Reads;
use crate::service::Query;

/// What a transaction does to one table.
pub(crate) struct TableWrite<'a> {
    pub target: Target<'a>,
    /// The first is stored, and all are looked up.
    pub keys: &'a [String],
    pub action: Action,
    pub rows: &'a dyn Rows,
    pub position: Option<&'a Position>,
    pub intervals: Option<&'a Intervals>,
}

/// How the rows are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// There are none, but an earlier request may have had some.
    Nothing,
    Append,
    /// In place of all rows.
    Replace,
    /// As by [`super::change`].
    Change,
}

/// Produces the rows of a write, and again after a conflict.
pub(crate) trait Rows: Sync {
    fn stream(
        &self,
        table: Arc<Table>,
        reads: Reads,
    ) -> BoxFuture<'_, Result<SendableRecordBatchStream>>;
}

/// A table property that says how far the writer has read its source. It is set by the commit that completes the
/// transaction, and always with a snapshot, so asserting the current snapshot also asserts the property.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Position {
    property: String,
    expected: Option<String>,
    value: String,
}

/// What became of a write.
#[derive(Clone, Copy, Default)]
pub(crate) struct Outcome {
    pub result: WriteResult,
    /// An earlier request has completed the transaction with other rows for this table.
    pub is_discarded: bool,
}

struct Transaction<'a> {
    query: &'a Arc<Query>,
    /// At least one.
    members: Vec<Member<'a>>,
    is_atomic: bool,
    retries: Retries,
}

/// Commits at least one write, and returns their outcomes in order.
pub(crate) async fn commit<'a>(
    query: &'a Arc<Query>,
    writes: &'a [TableWrite<'a>],
) -> Result<Vec<Outcome>> {
    let (mut members, mut uuids) = (Vec::new(), BTreeSet::new());
    for write in writes {
        let member = Member::load(write).await?;
        if !uuids.insert(member.table.metadata.uuid()) {
            let message =
                format!("the transaction has two writes to {}; join them", write.target.name);
            return Err(ErrorKind::InvalidInput.error(message));
        }
        members.push(member);
    }
    let catalog = &writes[0].target.name.catalog;
    let could_be_atomic =
        writes.len() > 1 && writes.iter().all(|write| write.target.name.catalog == *catalog);
    let is_atomic =
        could_be_atomic && query.service.lakehouse.has_transactions(&query.caller, catalog).await?;
    let retries = Retries::new(&members[0].table)?;
    let mut transaction = Transaction { query, members, is_atomic, retries };
    let result = transaction.run(&uuids).boxed().await;
    let mut outcomes = Vec::new();
    for member in transaction.members {
        outcomes.push(member.outcome.unwrap_or_default());
        member.statement.uncommitted.discard().await;
    }
    result.map(|()| outcomes)
}

impl Transaction<'_> {
    /// Each round commits a table or uses up a retry.
    async fn run(&mut self, uuids: &BTreeSet<uuid::Uuid>) -> Result<()> {
        self.find_earlier_commits().await?;
        while let Some(first) = self.pending().first().copied() {
            // Overlapping requests with rows for different tables would otherwise never meet.
            for member in &mut self.members {
                member.needs_key = !self.is_atomic && !member.write.keys.is_empty();
            }
            for index in self.pending() {
                self.members[index].write_files().boxed().await?;
            }
            // All transactions take their turns in the same order.
            let mut turns = Vec::new();
            for uuid in uuids {
                turns.push(Turn::take(*uuid, &self.query.service.clock).await);
            }
            let delivery = self.attempt().await?;
            drop(turns);
            let name = self.members[first].write.target.name;
            match delivery {
                Delivery::Committed => {}
                Delivery::Overtaken => self.retries.after_lost_race(name).await?,
                Delivery::Rejected => self.retries.after_conflict(name).await?,
            }
        }
        Ok(())
    }

    /// The indexes of the members that still need a commit.
    fn pending(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|index| self.members[*index].is_pending()).collect()
    }

    async fn attempt(&mut self) -> Result<Delivery> {
        // In order: whoever sees a write of an atomic commit then also sees the key of that transaction.
        for member in &mut self.members {
            member.table = super::reload(self.query, &member.table).await?;
        }
        self.find_earlier_commits().await?;
        let pending = self.pending();
        if pending.is_empty() {
            return Ok(Delivery::Committed);
        }
        for index in &pending {
            if !self.members[*index].validate().await? {
                return Ok(Delivery::Rejected);
            }
        }
        match self.send(&pending).boxed().await {
            // Some catalogs list every endpoint of the specification. A missing table fails its next load.
            Err(QueryError { kind: ErrorKind::Unsupported | ErrorKind::NotFound, .. })
                if self.is_atomic =>
            {
                self.is_atomic = false;
                Ok(Delivery::Overtaken)
            }
            sent => sent,
        }
    }

    /// Applies the table in this module's description, and checks the positions if anything is left to commit.
    async fn find_earlier_commits(&mut self) -> Result<()> {
        let (mut has_last_key, mut has_all_keys) = (false, true);
        for member in &mut self.members {
            if let Some(key) = &self.query.options.idempotency_key {
                has_last_key |= member.find(key).await?;
            }
            has_all_keys &= !member.write.keys.is_empty();
            for key in member.write.keys {
                has_all_keys &= member.find(key).await?;
            }
        }
        if has_last_key || has_all_keys {
            for index in self.pending() {
                self.members[index].outcome =
                    Some(Outcome { is_discarded: true, ..Outcome::default() });
            }
            return Ok(());
        }
        self.members.iter().try_for_each(Member::check_same_rows)?;
        if self.pending().is_empty() {
            return Ok(());
        }
        self.members.iter().try_for_each(Member::check_position)
    }
}
