//! The bytes that were served, missed and fetched for each partition and column since the node started. Hit ratios and
//! balances follow from them. Unlike heat they neither decay nor outlive the node.

use nilas_base::HashMap;
use nilas_iceberg::heat::FieldHeat;

/// Enough for about 3,000 partitions with ten columns in use. Beyond that, the longest unused ones are forgotten.
const MEMORY_BYTES_MAX: usize = 2 << 20;

/// A category of traffic.
#[derive(Clone, Copy)]
pub(super) enum Flow {
    /// Bytes sent to clients.
    Served,
    /// Bytes sent to clients that had to wait for the origin.
    Missed,
    /// Bytes received from the origin, for any reason.
    Fetched,
}

/// The bytes of each [`Flow`], by column.
#[derive(Clone, Default)]
pub(super) struct Flows([FieldHeat; 3]);

impl Flows {
    pub(super) fn of(&self, flow: Flow) -> &FieldHeat {
        &self.0[flow as usize]
    }
}

/// A table's identity, and a partition or `None` for all of them.
type Key = (Box<str>, Option<Box<str>>);

#[derive(Default)]
struct Entry {
    flows: Flows,
    /// The number of its last update.
    updated: u64,
    memory_bytes: usize,
}

#[derive(Default)]
pub(super) struct Traffic {
    entries: HashMap<Key, Entry>,
    updates: u64,
    memory_bytes: usize,
}

impl Traffic {
    pub(super) fn add(&mut self, table: &str, partition: &str, flow: Flow, bytes: &FieldHeat) {
        for partition in [Some(partition), None] {
            let key_bytes = size_of::<Key>() + table.len() + partition.map_or(0, str::len);
            let entry = self.entries.entry((table.into(), partition.map(Box::from))).or_default();
            entry.flows.0[flow as usize].add(bytes, 1.0);
            self.updates += 1;
            entry.updated = self.updates;
            let fields = entry.flows.0.iter().map(|it| size_of_val(it.fields()));
            self.memory_bytes -= entry.memory_bytes;
            entry.memory_bytes = key_bytes + size_of::<Entry>() + fields.sum::<usize>();
            self.memory_bytes += entry.memory_bytes;
        }
        while self.memory_bytes > MEMORY_BYTES_MAX {
            self.forget_oldest_quarter();
        }
    }

    /// Returns the traffic of one partition, or of the whole table if `partition` is `None`.
    pub(super) fn get(&self, table: &str, partition: Option<&str>) -> Flows {
        let entry = self.entries.get(&(table.into(), partition.map(Box::from)));
        entry.map(|entry| entry.flows.clone()).unwrap_or_default()
    }

    /// The partitions of a table, those for which most was fetched first.
    pub(super) fn most_fetched(&self, table: &str) -> impl Iterator<Item = &str> {
        let entries = self.entries.iter().filter(|(key, _)| *key.0 == *table);
        let mut partitions: Vec<(&str, f64)> = entries
            .filter_map(|(key, it)| {
                Some((key.1.as_deref()?, it.flows.of(Flow::Fetched).total.bytes))
            })
            .collect();
        partitions.sort_by(|a, b| b.1.total_cmp(&a.1).then(a.0.cmp(b.0)));
        partitions.into_iter().map(|(name, _)| name)
    }

    fn forget_oldest_quarter(&mut self) {
        let mut ages: Vec<u64> = self.entries.values().map(|entry| entry.updated).collect();
        let (_, &mut last_forgotten, _) = ages.select_nth_unstable(self.entries.len() / 4);
        self.entries.retain(|_, entry| entry.updated > last_forgotten);
        self.memory_bytes = self.entries.values().map(|entry| entry.memory_bytes).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_partitions_are_forgotten_but_stay_in_the_total_of_their_table() {
        let (mut traffic, mut read) = (Traffic::default(), FieldHeat::default());
        read.count((0..10).map(|field| (field, 1)));
        for day in 0..20_000 {
            traffic.add("orders", &format!("day={day}"), Flow::Served, &read);
            assert!(traffic.memory_bytes <= MEMORY_BYTES_MAX);
        }
        let served = |partition| traffic.get("orders", partition).of(Flow::Served).total.bytes;
        assert_eq!([Some("day=0"), Some("day=19999"), None].map(served), [0.0, 10.0, 200_000.0]);
    }
}
