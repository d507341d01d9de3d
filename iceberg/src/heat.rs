//! The heat ledger: exponentially decaying counts of bytes and requests, keyed by table, partition
//! and field ID.
//!
//! Keys contain no file or column names, so heat survives rewrites and renames. At the memory
//! limit, the coldest partitions are evicted first. The caller passes in the time.
//!
//! - `tally` converts reads to heat.
//! - `inheritance` gives new files their heat, and `demand` finds their hot bytes.
//! - `transition` moves heat to new partitions and tables.
//! - `checkpoint` saves and restores the ledger.

pub mod checkpoint;
mod demand;
mod inheritance;
mod partition;
mod tally;
#[cfg(test)]
mod tests;
pub mod transition;

use std::collections::BTreeMap;
use std::ops::{AddAssign, Mul};
use std::time::Duration;

use nilas_base::UnixMillis;

pub use demand::Demand;
pub use inheritance::{Heir, NewPartitions, TableDemand};
pub use partition::{SizeChange, Sizes};
pub use tally::{Counted, Tally};

/// The field id of bytes whose column is not known: ORC, Avro, Parquet without a readable footer or without ids.
pub const WHOLE_FILE: i32 = -1;
/// The field id of delete files.
pub const DELETES: i32 = -2;

/// Limit on the distinct fields of a partition. Further fields count as [`WHOLE_FILE`].
const FIELDS_MAX: usize = 16 << 10;
/// Memory charged per partition in addition to its name and fields: a slot in a B-tree node that
/// may be less than half full, two allocator headers, and a slot in the list that eviction sorts.
const PARTITION_BYTES: usize = 208;
/// Memory charged per table, whose first B-tree node is nearly empty.
const TABLE_BYTES: usize = 1024;
/// Eviction frees the memory limit divided by this, so that its scan of all partitions is rare.
const EVICTED_DIVISOR: usize = 8;

/// Decayed counts: each read weighs 2^(−age ÷ half-life).
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Heat {
    pub bytes: f64,
    pub requests: f64,
}

impl AddAssign for Heat {
    fn add_assign(&mut self, other: Heat) {
        self.bytes += other.bytes;
        self.requests += other.requests;
    }
}

impl Mul<f64> for Heat {
    type Output = Heat;

    fn mul(self, factor: f64) -> Heat {
        Heat { bytes: self.bytes * factor, requests: self.requests * factor }
    }
}

/// The heat of a partition, or of several together.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FieldHeat {
    /// Over all fields. A request that spans several fields counts once.
    pub total: Heat,
    /// By ascending field id.
    fields: Vec<(i32, Heat)>,
}

impl FieldHeat {
    /// Each field that has heat, by ascending id.
    pub fn fields(&self) -> &[(i32, Heat)] {
        &self.fields
    }

    /// The heat of a field; zero if it has none.
    pub fn field(&self, id: i32) -> Heat {
        self.position(id).map_or(Heat::default(), |at| self.fields[at].1)
    }

    /// Counts one request, given as (field id, bytes) for each column chunk that it overlaps.
    pub fn count(&mut self, chunks: impl IntoIterator<Item = (i32, u64)>) {
        let mut bytes = 0.0;
        for (id, chunk_bytes) in chunks {
            *self.field_mut(id) += Heat { bytes: chunk_bytes as f64, requests: 1.0 };
            bytes += chunk_bytes as f64;
        }
        if bytes > 0.0 {
            self.total += Heat { bytes, requests: 1.0 };
        }
    }

    /// Adds `factor` times another's heat.
    pub fn add(&mut self, other: &FieldHeat, factor: f64) {
        self.total += other.total * factor;
        for (id, heat) in &other.fields {
            *self.field_mut(*id) += *heat * factor;
        }
    }

    fn scale(&mut self, factor: f64) {
        self.total = self.total * factor;
        self.fields.iter_mut().for_each(|(_, heat)| *heat = *heat * factor);
    }

    fn position(&self, id: i32) -> Result<usize, usize> {
        self.fields.binary_search_by_key(&id, |(id, _)| *id)
    }

    fn field_mut(&mut self, id: i32) -> &mut Heat {
        let has_room = self.fields.len() < FIELDS_MAX || self.position(id).is_ok();
        let id = if has_room { id } else { WHOLE_FILE };
        let at = self.position(id).unwrap_or_else(|at| {
            self.fields.insert(at, (id, Heat::default()));
            at
        });
        &mut self.fields[at].1
    }
}

/// A partition's heat at time `at`. Decay is applied lazily, on the next access.
struct Entry {
    at: UnixMillis,
    heat: FieldHeat,
}

impl Entry {
    fn charge(&self, name: &str) -> usize {
        PARTITION_BYTES + name.len() + size_of_val(self.heat.fields())
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LedgerUsage {
    /// (table, partition, field id) keys.
    pub keys: usize,
    /// An upper bound on the memory in use. Never above the limit.
    pub memory_bytes: usize,
    /// Keys that were evicted to stay within the limit.
    pub evicted_keys: u64,
}

/// The heat of all tables. Tables are keyed by [`crate::metadata::TableMetadata::identity`], and
/// partitions by their text.
pub struct Ledger {
    half_life: Duration,
    memory_bytes_max: usize,
    tables: BTreeMap<Box<str>, BTreeMap<Box<str>, Entry>>,
    usage: LedgerUsage,
}

impl Ledger {
    pub fn new(half_life: Duration, memory_bytes_max: usize) -> Ledger {
        assert!(!half_life.is_zero(), "heat takes time to decay");
        let (tables, usage) = Default::default();
        Ledger { half_life, memory_bytes_max, tables, usage }
    }

    pub fn usage(&self) -> LedgerUsage {
        self.usage
    }

    /// Adds heat that was measured at `at`, which may be earlier than the last update.
    pub fn add(&mut self, table: &str, partition: &str, heat: &FieldHeat, at: UnixMillis) {
        if heat.fields.is_empty() {
            return;
        }
        let Ledger { tables, usage, half_life, .. } = self;
        let partitions = tables.entry(table.into()).or_insert_with(|| {
            usage.memory_bytes += TABLE_BYTES + table.len();
            BTreeMap::new()
        });
        let entry = partitions.entry(partition.into()).or_insert_with(|| {
            let entry = Entry { at, heat: FieldHeat::default() };
            usage.memory_bytes += entry.charge(partition);
            entry
        });
        let (keys, charge) = (entry.heat.fields.len(), entry.charge(partition));
        entry.heat.scale(decay(*half_life, entry.at, at));
        entry.heat.add(heat, decay(*half_life, at, entry.at));
        entry.heat.fields.shrink_to_fit();
        entry.at = entry.at.max(at);
        usage.keys += entry.heat.fields.len() - keys;
        usage.memory_bytes += entry.charge(partition) - charge;
        if usage.memory_bytes > self.memory_bytes_max {
            self.evict();
        }
    }

    /// The heat of a partition at `now`.
    pub fn partition(&self, table: &str, partition: &str, now: UnixMillis) -> Option<FieldHeat> {
        let entry = self.tables.get(table)?.get(partition)?;
        let mut heat = entry.heat.clone();
        heat.scale(decay(self.half_life, entry.at, now));
        Some(heat)
    }

    /// The heat of all partitions of a table together at `now`.
    pub fn table(&self, table: &str, now: UnixMillis) -> Option<FieldHeat> {
        let mut sum = FieldHeat::default();
        for entry in self.tables.get(table)?.values() {
            sum.add(&entry.heat, decay(self.half_life, entry.at, now));
        }
        Some(sum)
    }

    /// A table's partitions with the most bytes at `now`, the hottest first.
    pub fn hottest(&self, table: &str, count_max: usize, now: UnixMillis) -> Vec<(Box<str>, Heat)> {
        let entries = self.tables.get(table).into_iter().flatten();
        let mut all: Vec<_> = entries
            .map(|(name, it)| (name, it.heat.total * decay(self.half_life, it.at, now)))
            .collect();
        all.sort_unstable_by(|a, b| b.1.bytes.total_cmp(&a.1.bytes).then(a.0.cmp(b.0)));
        all.into_iter().take(count_max).map(|(name, heat)| (name.clone(), heat)).collect()
    }

    pub fn has_table(&self, table: &str) -> bool {
        self.tables.contains_key(table)
    }

    /// The time of the latest read of any table.
    pub fn last_read(&self) -> Option<UnixMillis> {
        self.tables.values().flat_map(BTreeMap::values).map(|entry| entry.at).max()
    }

    pub fn remove_table(&mut self, table: &str) {
        let Some(partitions) = self.tables.remove(table) else { return };
        self.usage.memory_bytes -= TABLE_BYTES + table.len();
        for (name, entry) in partitions {
            self.usage.memory_bytes -= entry.charge(&name);
            self.usage.keys -= entry.heat.fields.len();
        }
    }

    /// Removes and returns a share (0 to 1) of a partition's heat.
    fn take(&mut self, table: &str, name: &str, share: f64, now: UnixMillis) -> Option<FieldHeat> {
        let mut taken = self.partition(table, name, now)?;
        taken.scale(share);
        self.tables.get_mut(table)?.get_mut(name)?.heat.scale(1.0 - share);
        Some(taken)
    }

    /// Drops the coldest partitions.
    fn evict(&mut self) {
        let Ledger { tables, usage, half_life, memory_bytes_max } = self;
        let goal = *memory_bytes_max - *memory_bytes_max / EVICTED_DIVISOR;
        // The rank is the logarithm of the heat at any common time, plus a constant.
        let half_life_ms = half_life.as_secs_f64() * 1e3;
        let rank = |it: &Entry| it.heat.total.bytes.log2() + it.at.0 as f64 / half_life_ms;
        let mut ranks = Vec::with_capacity(tables.values().map(BTreeMap::len).sum());
        ranks.extend(tables.values().flatten().map(|(name, it)| (rank(it), it.charge(name))));
        ranks.sort_unstable_by(|a, b| a.0.total_cmp(&b.0));
        let mut left = usage.memory_bytes;
        let last = ranks.iter().find(|(_, charge)| {
            left -= charge;
            left <= goal
        });
        let threshold = last.map_or(f64::INFINITY, |(rank, _)| *rank);
        // Evict everything below the threshold, then as many ties as necessary.
        for evicts_ties in [false, true] {
            tables.retain(|table, partitions| {
                partitions.retain(|name, entry| {
                    let is_cold =
                        rank(entry) < threshold || (evicts_ties && rank(entry) == threshold);
                    let leaves = is_cold && usage.memory_bytes > goal;
                    if leaves {
                        usage.memory_bytes -= entry.charge(name);
                        usage.keys -= entry.heat.fields.len();
                        usage.evicted_keys += entry.heat.fields.len() as u64;
                    }
                    !leaves
                });
                if partitions.is_empty() {
                    usage.memory_bytes -= TABLE_BYTES + table.len();
                }
                !partitions.is_empty()
            });
        }
    }
}

/// The weight at `to` of a read at `from`. It is 1 if the clock went backwards.
fn decay(half_life: Duration, from: UnixMillis, to: UnixMillis) -> f64 {
    let age = Duration::from_millis(to.0.saturating_sub(from.0));
    (-age.div_duration_f64(half_life)).exp2()
}
