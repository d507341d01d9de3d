//! Sends one request of a transaction to the catalog: with all remaining tables if it is atomic, or else with the next.
//! The request's last table leads: its history tells what became of a request whose response is lost.

use std::sync::Arc;

use iceberg::spec::Snapshot;
use iceberg::{TableRequirement, TableUpdate};

use super::{Intervals, Position, Transaction};
use crate::error::Result;
use crate::lakehouse::{Table, TableChange};
use crate::write::delivery::{Delivery, Request};
use crate::write::reload;

/// A member's snapshot, ready to be committed.
struct Staged<'a> {
    index: usize,
    table: Arc<Table>,
    snapshot: Snapshot,
    position: Option<&'a Position>,
    intervals: Option<&'a Intervals>,
}

impl Staged<'_> {
    fn request(&self) -> Request<'_> {
        let (mut request, metadata) =
            (Request::new(&self.table, &self.snapshot), &self.table.metadata);
        // Engines cannot read files that are partitioned by a column which was dropped just before their commit.
        if metadata.partition_specs_iter().any(|spec| !spec.fields().is_empty()) {
            let current_schema_id = metadata.current_schema_id();
            request.requirements.push(TableRequirement::CurrentSchemaIdMatch { current_schema_id });
        }
        if let Some(Position { property, value, .. }) = self.position {
            let updates = std::iter::once((property.clone(), value.clone())).collect();
            request.updates.push(TableUpdate::SetProperties { updates });
        }
        if let Some(intervals) = self.intervals {
            let update = (intervals.property.clone(), intervals.added_to(&self.table));
            let updates = std::iter::once(update).collect();
            request.updates.push(TableUpdate::SetProperties { updates });
        }
        request
    }
}

impl<'a> Transaction<'a> {
    /// `pending` has the indexes of the members that need a commit, and is not empty.
    pub(super) async fn send(&mut self, pending: &[usize]) -> Result<Delivery> {
        let staged = self.stage(pending).await?;
        let (leader, followers) = staged.split_last().expect("a member is pending");
        let (mut others, mut protected) = (self.assertions(), Vec::new());
        for follower in followers {
            let Request { requirements, updates, .. } = follower.request();
            others.push(TableChange { table: follower.table.clone(), requirements, updates });
            protected.push(self.members[follower.index].statement.uncommitted.protect());
        }
        let (request, files) =
            (leader.request(), &mut self.members[leader.index].statement.uncommitted);
        let sent = request.send_with(&others, self.query, files, &mut self.retries).await;
        // The leader has its files back only if the request has certainly failed.
        if files.count() > 0 {
            for (follower, created) in followers.iter().zip(protected) {
                // A catalog that applies a transaction table by table must not cost us committed files.
                let now = reload(self.query, &follower.table).await;
                if now.is_ok_and(|now| follower.request().is_absent_from(&now)) {
                    self.members[follower.index].statement.uncommitted.restore(created);
                }
            }
        }
        let delivery = sent?;
        if delivery == Delivery::Committed {
            for Staged { index, snapshot, .. } in &staged {
                self.members[*index].committed(snapshot);
            }
        }
        // The leader's history does not show a race that was lost at another table.
        let is_lost_race = delivery == Delivery::Rejected && !others.is_empty();
        Ok(if is_lost_race { Delivery::Overtaken } else { delivery })
    }

    async fn stage(&mut self, pending: &[usize]) -> Result<Vec<Staged<'a>>> {
        let chosen = if self.is_atomic { pending } else { &pending[..1] };
        // The only key of the only write also says that the transaction is complete.
        let has_one_key = matches!(&self.members[..], [only] if only.write.keys.len() == 1);
        let mut staged = Vec::new();
        for &index in chosen {
            let (member, is_last) = (&mut self.members[index], pending.last() == Some(&index));
            let last_key =
                self.query.options.idempotency_key.as_ref().filter(|_| is_last && !has_one_key);
            let key = last_key.or(member.write.keys.first());
            let snapshot = member.snapshot(key).await?;
            let position = member.write.position.filter(|_| self.is_atomic || is_last);
            let intervals = member.write.intervals.filter(|_| self.is_atomic || is_last);
            let table = member.table.clone();
            staged.push(Staged { index, table, snapshot, position, intervals });
        }
        Ok(staged)
    }

    /// Asserts that the other tables are unchanged. An overlapping request could complete the transaction there.
    fn assertions(&self) -> Vec<TableChange> {
        let unchanged = self.members.iter().filter(|member| self.is_atomic && !member.is_pending());
        let assertions = unchanged.map(|member| {
            let snapshot_id = member.table.head_id();
            let head = TableRequirement::RefSnapshotIdMatch {
                r#ref: member.table.branch().into(),
                snapshot_id,
            };
            TableChange {
                table: member.table.clone(),
                requirements: vec![head],
                updates: Vec::new(),
            }
        });
        assertions.collect()
    }
}
