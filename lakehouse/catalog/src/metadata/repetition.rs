//! Recognises a commit that arrives again, because a client or a proxy has lost the first response.
//! Its requirements fail, and after a 409 the client would delete files that the table uses. Some do after any error.

use std::collections::BTreeMap;

use super::Metadata;
use super::changes::{Changes, Update};
use super::history::Snapshot;
use crate::error::{Kind, Result};

impl Changes {
    pub(crate) fn adds_snapshots(&self) -> bool {
        self.snapshots().next().is_some()
    }

    /// Whether the table has each of these snapshots, in the history of the branch that it was added to.
    pub(crate) fn has_snapshots_in(&self, table: &Metadata) -> bool {
        let by_id: BTreeMap<_, _> = table.snapshots.iter().map(|it| (it.id(), it)).collect();
        self.updates.iter().all(|update| match update {
            Update::AddSnapshot { snapshot } => by_id
                .get(&snapshot.id())
                .is_some_and(|it| *it == snapshot || it.is_rebased_from(snapshot)),
            Update::SetSnapshotRef(named) => {
                let head = table.refs.get(&named.ref_name).map(|it| it.snapshot_id);
                let history = std::iter::successors(head, |id| by_id.get(id)?.parent_id());
                history.take(by_id.len()).any(|id| id == named.reference.snapshot_id)
            }
            _ => true,
        })
    }

    pub(super) fn check_not_repeated(&self, base: &Metadata) -> Result<()> {
        let Some(id) = self.snapshots().map(Snapshot::id).find(|id| base.snapshot(*id).is_some())
        else {
            return Ok(());
        };
        Err(Kind::CommitStateUnknown.error(format!(
            "the table already has the snapshot {id}, so an earlier copy of this commit may have \
             been applied; keep its files"
        )))
    }

    pub(super) fn snapshots(&self) -> impl Iterator<Item = &Snapshot> {
        self.updates.iter().filter_map(|update| match update {
            Update::AddSnapshot { snapshot } => Some(snapshot),
            _ => None,
        })
    }
}
