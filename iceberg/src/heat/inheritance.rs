//! Decides whose heat a new file inherits: that of its partition, or in a new partition that of the table's newest ones.
//!
//! A partition that nobody reads is cold, and stays so when it is compacted. But nobody has had the chance to read one
//! that has just appeared, so it counts as *new* until it is read, for at most a day. Its *model* is the hottest of
//! the last few partitions that share most values with it. So `day=9/region=eu` follows `day=8/region=eu`, and not
//! `day=8/region=us`.

use std::cmp::Reverse;
use std::sync::Arc;

use nilas_base::{HashMap, UnixMillis};

use super::partition::{Sizes, shared_values, value_order};
use super::transition::PAIRS_MAX;
use super::{Demand, Ledger};
use crate::change::FileRef;
use crate::metadata::TableMetadata;

/// A partition with fewer decayed requests has no heat worth reading its footers for.
const REQUESTS_MIN: f64 = 0.01;
const NEW_TIME_MAX_MS: u64 = 24 * 3600 * 1000;
/// The new partitions of one table that are remembered. Further ones are new only for their first commit.
const NEW_PARTITIONS_MAX: usize = 1024;
/// The partitions among which a model is chosen. The very last one may be unread, or hold rows with wrong dates.
const MODELS_MAX: usize = 3;

/// A new file that inherits heat.
#[derive(Clone, Debug)]
pub struct Heir {
    pub file: FileRef,
    pub demand: Arc<Demand>,
}

/// The heat of one table at one time.
pub struct TableDemand<'a> {
    ledger: &'a Ledger,
    identity: &'a str,
    columns: usize,
    now: UnixMillis,
}

impl<'a> TableDemand<'a> {
    pub fn new(ledger: &'a Ledger, table: &'a TableMetadata, now: UnixMillis) -> TableDemand<'a> {
        let columns = table.fields.iter().filter(|field| field.current).count();
        TableDemand { ledger, identity: table.identity(), columns, now }
    }

    fn of(&self, partition: &str, sizes: &Sizes<'_>) -> Option<Demand> {
        let partition_bytes = *sizes.get(partition)?;
        let heat = self.ledger.partition(self.identity, partition, self.now)?;
        let demand = Demand { heat, partition_bytes, columns: self.columns };
        (demand.heat.total.requests >= REQUESTS_MIN).then_some(demand)
    }

    /// The size of the files in hot partitions. A partition with fewer than `passes_min` queries counts in proportion.
    pub fn hot_file_bytes(&self, sizes: &Sizes<'_>, passes_min: f64) -> f64 {
        let demands = sizes.keys().filter_map(|partition| self.of(partition, sizes));
        demands.map(|it| it.partition_bytes as f64 * (it.queries() / passes_min).min(1.0)).sum()
    }

    /// `candidates` are in `sizes`, the newest first.
    fn of_model(&self, partition: &str, candidates: &[&str], sizes: &Sizes<'_>) -> Option<Demand> {
        let shared = |candidate: &str| shared_values(partition, candidate);
        let most = candidates.iter().map(|it| shared(it)).max()?;
        let models = candidates.iter().filter(|it| shared(it) == most).take(MODELS_MAX);
        let demands = models.filter_map(|model| self.of(model, sizes));
        demands.max_by(|a, b| a.passes().total_cmp(&b.passes()))
    }
}

/// A table's new partitions, each with the time at which it appeared.
#[derive(Debug, Default)]
pub struct NewPartitions(HashMap<Box<str>, UnixMillis>);

impl NewPartitions {
    /// Those of the added `files` that inherit heat, the hottest first. The sizes are the table's before and after they
    /// were added.
    pub fn heirs(
        &mut self,
        table: &TableDemand<'_>,
        (before, after): (&Sizes<'_>, &Sizes<'_>),
        files: &[&FileRef],
    ) -> Vec<Heir> {
        let partitions = files.iter().map(|it| &*it.file().partition.text);
        let demands = self.demands(table, (before, after), partitions);
        let heir = |file: &&FileRef| {
            let demand = demands.get(&*file.file().partition.text)?.clone()?;
            Some(Heir { file: (*file).clone(), demand })
        };
        let mut heirs: Vec<Heir> = files.iter().filter_map(heir).collect();
        heirs.sort_by(|a, b| b.demand.passes().total_cmp(&a.demand.passes()));
        heirs
    }

    pub(super) fn demands<'a>(
        &mut self,
        table: &TableDemand<'_>,
        (before, after): (&Sizes<'_>, &Sizes<'_>),
        partitions: impl Iterator<Item = &'a str>,
    ) -> HashMap<&'a str, Option<Arc<Demand>>> {
        self.0.retain(|partition, since| {
            table.now.0.saturating_sub(since.0) < NEW_TIME_MAX_MS
                && table.of(partition, after).is_none()
        });
        let mut demands = HashMap::default();
        for partition in partitions {
            // Its heat comes from reads of the files that it had before.
            let own = || table.of(partition, before).or_else(|| table.of(partition, after));
            demands.entry(partition).or_insert_with(|| own().map(Arc::new));
        }
        let is_new = |it: &&str| !before.contains_key(*it) || self.0.contains_key(*it);
        let cold = demands.iter().filter(|(_, demand)| demand.is_none());
        let new: Vec<&str> = cold.map(|(partition, _)| *partition).filter(is_new).collect();
        if new.is_empty() {
            return demands;
        }
        let mut candidates: Vec<&str> = before.keys().copied().filter(|it| !is_new(it)).collect();
        candidates.sort_by_cached_key(|partition| Reverse(value_order(partition)));
        candidates.truncate(PAIRS_MAX / new.len());
        for partition in new {
            demands.insert(partition, table.of_model(partition, &candidates, before).map(Arc::new));
            if self.0.len() < NEW_PARTITIONS_MAX {
                self.0.entry_ref(partition).or_insert(table.now);
            }
        }
        demands
    }
}
