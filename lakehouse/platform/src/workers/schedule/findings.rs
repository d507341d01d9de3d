//! Brings a position up to date with what was found in the tables that the worker writes and reads.
//!
//! The tables are read first, and the findings are applied later under the position's lock. A finding is dropped if
//! another process has moved that table's state in the position meanwhile.

use std::collections::BTreeMap;

use super::changes::Seen;
use super::ranges::Ranges;
use super::scheduled::Scheduled;
use crate::shared::tables::TableName;

/// What has happened to the tables since `base` was loaded.
pub(crate) struct Findings {
    pub base: Scheduled,
    /// `None` while one of the tables does not exist.
    pub outputs: Option<BTreeMap<TableName, FoundOutput>>,
    /// Each table's state, and the times of the rows that have changed.
    pub sources: BTreeMap<TableName, (Seen, Ranges)>,
    /// Why a source is not among those.
    pub trouble: Option<String>,
    /// A worker with another program whose position this one takes over, and the times in that position.
    pub inherited: Option<(String, Ranges)>,
}

pub(crate) struct FoundOutput {
    pub seen: Seen,
    /// From the table's property.
    pub covered: Ranges,
    /// The intervals whose rows have been rolled back or changed, or have lost a column.
    pub undone: Ranges,
    /// Snapshots have expired unseen, so any row may have been edited.
    pub has_gap: bool,
}

impl Findings {
    /// Returns whether the position now reflects all tables as they were found.
    pub(crate) fn apply(&self, worker: &mut Scheduled) -> bool {
        if worker.record != self.base.record {
            return false;
        }
        let mut is_complete = self.trouble.is_none();
        if let Some(outputs) = &self.outputs {
            let (position, base) = (&worker.position, &self.base.position);
            let is_current = position.outputs == base.outputs && position.worker == base.worker;
            if is_current {
                apply_outputs(worker, outputs);
            }
            is_complete &= is_current;
            let (known, position) = (worker.position.table_uuids(), &mut worker.position);
            for (name, output) in outputs {
                if known.get(name) == Some(&output.seen.uuid) {
                    let added = output.covered.minus(&position.covered);
                    position.merges.add_unreported(&added);
                    position.cover(&added);
                }
            }
            if is_current {
                position.worker = Some(worker.record.name.clone());
            }
            if let Some((name, times)) = &self.inherited {
                position.inherited.add(&times.intersection(&position.past()));
                position.predecessor.clone_from(name);
            }
        }
        let Scheduled { record, position, .. } = worker;
        position.sources.retain(|name, _| record.followed_tables().any(|it| it == name));
        for (name, (seen, changed)) in &self.sources {
            if worker.position.sources.get(name) == self.base.position.sources.get(name) {
                worker.position.sources.insert(name.clone(), seen.clone());
                worker.make_stale(changed);
            } else {
                is_complete = false;
            }
        }
        is_complete
    }
}

fn apply_outputs(worker: &mut Scheduled, outputs: &BTreeMap<TableName, FoundOutput>) {
    let seen = outputs.iter().map(|(name, it)| (name.clone(), it.seen.clone())).collect();
    let Some(earlier) = worker.position.outputs.replace(seen) else {
        // After a loss of Postgres, the schedule has continued at the present time.
        let last = outputs.values().filter_map(|it| it.covered.span()).map(|it| it.end).max();
        if let Some(last) = last.filter(|_| worker.forgotten_until.is_some()) {
            let since = worker.schedule.start.map_or(last, |start| start.max(last));
            worker.position.wanted.add(&Ranges::between(since, worker.next.start.min(worker.now)));
        }
        return;
    };
    let is_new = |output: &FoundOutput| earlier.values().all(|it| it.uuid != output.seen.uuid);
    let are_all_new = !outputs.is_empty() && outputs.values().all(is_new);
    // The receivers of messages keep what they have got, so that case needs the care of a redo.
    if are_all_new && worker.record.grants.queues.is_empty() {
        return worker.position.lose_all();
    }
    for (name, output) in outputs {
        let is_output = worker.record.outputs.values().any(|it| it.table == *name);
        if is_new(output) && (is_output || earlier.contains_key(name)) {
            worker.make_stale(&worker.position.past().minus(&output.covered));
        }
        worker.make_stale(&output.undone);
    }
    if outputs.values().any(|it| it.has_gap) {
        let stale = worker.position.stale.clone();
        worker.make_stale(&worker.position.past());
        worker.position.doubtful.add(&worker.position.stale.minus(&stale));
    }
}
