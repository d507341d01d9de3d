//! The position of a schedule: which times have rows in the worker's tables, and which should have.
//! It holds times and not ticks, so it stays valid when the cron expression changes.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::changes::Seen;
use super::merges::Merges;
use super::ranges::Ranges;
use crate::shared::schedule::{Catchup, Schedule};
use crate::shared::tables::TableName;

/// More stale ranges than this are joined, so that a worker which nobody attends to stays cheap.
const STALE_RANGES_MAX: usize = 1000;

/// The column `position` of the table `schedules`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Position {
    /// The schedule has passed these times, or a backfill has asked for them. It includes `covered`.
    pub wanted: Ranges,
    /// Their runs have succeeded, with the tables that the worker has now.
    pub covered: Ranges,
    /// They may have run before positions existed, and their jobs had been deleted by then.
    pub presumed: Ranges,
    /// They had run before the worker's tables were created again.
    pub lost: Ranges,
    /// A commit has touched them since their last run began.
    pub stale: Ranges,
    /// They became stale because snapshots of an output had expired unseen. A short retention could make that
    /// happen after every run, so they never run by themselves.
    pub doubtful: Ranges,
    /// The upgrade that introduced positions found these times changed. Loading makes their intervals stale.
    pub touched: Ranges,
    /// A run has been ordered for them, and has not succeeded yet.
    pub owed: Ranges,
    /// An attempt has begun for them, and its commit may still arrive.
    pub pending: Ranges,
    /// The worker's name when the position was last compared with its tables.
    pub worker: Option<String>,
    /// They were covered by `predecessor`, whose program may have loaded other rows than this worker's.
    pub inherited: Ranges,
    pub predecessor: String,
    /// The tables that the worker writes, unless they have never been loaded.
    pub outputs: Option<BTreeMap<TableName, Seen>>,
    /// The commits up to these are reflected in `stale`.
    pub sources: BTreeMap<TableName, Seen>,
    /// Why the later commits of a source could not be read.
    pub trouble: Option<String>,
    /// Earlier cron expressions, each with its time zone and the first tick after its change.
    pub earlier: Vec<(String, String, Timestamp)>,
    pub merges: Merges,
}

impl Position {
    /// The times whose rows the tables may have.
    pub(crate) fn past(&self) -> Ranges {
        self.covered.union(&self.presumed)
    }

    pub(crate) fn known(&self) -> Ranges {
        self.wanted.union(&self.presumed)
    }

    pub(crate) fn missing(&self) -> Ranges {
        self.wanted.minus(&self.past())
    }

    /// The times that have run, and have to run again.
    pub(crate) fn outdated(&self) -> Ranges {
        self.stale.union(&self.owed).intersection(&self.past())
    }

    /// The UUID of each table that the position describes.
    pub(crate) fn table_uuids(&self) -> BTreeMap<TableName, String> {
        self.outputs.iter().flatten().map(|(name, it)| (name.clone(), it.uuid.clone())).collect()
    }

    pub(crate) fn order(&mut self, times: &Ranges) {
        self.wanted.add(times);
        self.owed.add(times);
    }

    pub(crate) fn cover(&mut self, times: &Ranges) {
        self.wanted.add(times);
        self.covered.add(times);
        let Position { owed, presumed, lost, inherited, pending, doubtful, .. } = self;
        for other in [owed, presumed, lost, inherited, pending, doubtful] {
            other.remove(times);
        }
    }

    /// Accepts the rows of these times as they are.
    pub(crate) fn give_up(&mut self, times: &Ranges) {
        self.wanted.remove(&times.minus(&self.covered));
        for other in [&mut self.stale, &mut self.owed, &mut self.inherited, &mut self.doubtful] {
            other.remove(times);
        }
    }

    /// Notes that the tables have none of their earlier rows.
    pub(crate) fn lose_all(&mut self) {
        let past = self.past();
        self.wanted.add(&past);
        self.lost.add(&past);
        for other in [&mut self.covered, &mut self.presumed, &mut self.stale, &mut self.inherited] {
            *other = Ranges::default();
        }
    }

    /// Makes each interval stale that has any of the changed times.
    pub(crate) fn touch(&mut self, changed: &Ranges, schedule: &Schedule) {
        let known = self.known();
        let mut touched = changed.intersection(&known);
        // A row can stand for a whole interval of the expression under which it was written.
        for (cron, zone, until) in &self.earlier {
            if let Ok(earlier) = Schedule::new(cron, Some(zone), None, Catchup::None) {
                let then = Ranges::before(*until);
                touched.add(&earlier.widen(&touched.intersection(&then)).intersection(&then));
            }
        }
        self.stale.add(&schedule.widen(&touched).intersection(&known));
        if self.stale.iter().len() > STALE_RANGES_MAX {
            self.stale = Ranges::from_iter(self.stale.span()).intersection(&known);
        }
    }
}
