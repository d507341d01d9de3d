//! Detects hot requests on one shard, and stores their replicas in a bounded table. Both structures count reads per
//! interval; their owner ends an interval about once a second.

use std::hash::Hash;

use nilas_base::{HashMap, Rng};

/// Requests that are counted at a time.
const COUNTERS: usize = 512;

/// Entries of one [`HotTable`].
const ENTRIES_MAX: usize = 1024;

/// Counts one request per slot, so a cold request costs one array access. A rival decrements a count of `n` with
/// probability `2^-n`. If it always did, equally hot requests that share a slot would keep each other out for ever.
#[derive(Debug)]
pub(crate) struct RequestCounts {
    counters: Box<[Counter; COUNTERS]>,
    rng: Rng,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counter {
    tag: u32,
    reads: u32,
}

impl Default for RequestCounts {
    fn default() -> RequestCounts {
        RequestCounts { counters: Box::new([Counter::default(); COUNTERS]), rng: Rng::from_seed(0) }
    }
}

impl RequestCounts {
    /// Counts a request by its hash. Returns its count, which the caller may reset, unless another one has the slot.
    pub(crate) fn add(&mut self, hash: u64) -> Option<&mut u32> {
        // The low bits of a name's hash choose its home.
        let (counter, tag) = (&mut self.counters[(hash >> 32) as usize % COUNTERS], hash as u32);
        if counter.tag != tag && counter.reads > 0 {
            counter.reads -= u32::from(self.rng.next_u64().trailing_zeros() >= counter.reads);
            return None;
        }
        *counter = Counter { tag, reads: counter.reads.saturating_add(1) };
        Some(&mut counter.reads)
    }

    pub(crate) fn clear(&mut self) {
        self.counters.fill(Counter::default());
    }
}

/// Entries that stay for as long as they are read often.
#[derive(Debug)]
pub(crate) struct HotTable<K, V> {
    slots: HashMap<K, Slot<V>>,
    /// Whether something hot was refused in this interval.
    is_crowded: bool,
}

/// An entry of a [`HotTable`].
#[derive(Debug)]
pub(crate) struct Slot<V> {
    pub(crate) value: V,
    reads: u32,
}

impl<V> Slot<V> {
    pub(crate) fn note_read(&mut self) {
        self.reads = self.reads.saturating_add(1);
    }
}

impl<K, V> Default for HotTable<K, V> {
    fn default() -> HotTable<K, V> {
        HotTable { slots: HashMap::default(), is_crowded: false }
    }
}

impl<K: Copy + Eq + Hash, V> HotTable<K, V> {
    pub(crate) fn get(&mut self, key: &K) -> Option<&mut Slot<V>> {
        self.slots.get_mut(key)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.slots.len() >= ENTRIES_MAX
    }

    /// Adds an entry, which outlasts the current interval however little of that is left.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        assert!(!self.is_full(), "the caller has checked for room");
        self.slots.insert(key, Slot { value, reads: u32::MAX });
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        self.slots.remove(key).map(|slot| slot.value)
    }

    /// Evicts the coldest entry at the end of the interval. The hottest refused request will be first to claim its
    /// slot.
    pub(crate) fn note_refusal(&mut self) {
        self.is_crowded = true;
    }

    /// Ends an interval, and hands the entries with fewer than `reads_min` reads in it to `leave`.
    pub(crate) fn sweep(&mut self, reads_min: u32, mut leave: impl FnMut(K, V)) {
        let is_crowded = std::mem::take(&mut self.is_crowded);
        let coldest = self.slots.iter().min_by_key(|(_, slot)| slot.reads);
        let displaced = coldest.filter(|_| is_crowded).map(|(key, _)| *key);
        let leaves = |key: &K, slot: &mut Slot<V>| {
            std::mem::take(&mut slot.reads) < reads_min || displaced == Some(*key)
        };
        self.slots.extract_if(leaves).for_each(|(key, slot)| leave(key, slot.value));
        self.slots.shrink_to(2 * self.slots.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frequent_request_stands_out_among_rare_ones() {
        let (mut counts, mut rng) = (RequestCounts::default(), Rng::from_seed(1));
        let mut hot_reads = 0;
        for _ in 0..100 {
            for _ in 0..100 {
                assert!(counts.add(rng.next_u64()).is_none_or(|reads| *reads == 1));
            }
            hot_reads = counts.add(7).map_or(0, |reads| *reads);
        }
        assert!(hot_reads > 50, "{hot_reads}");
    }

    #[test]
    fn equally_hot_requests_that_share_a_slot_are_all_admitted_in_turn() {
        let (mut counts, mut waiting) = (RequestCounts::default(), vec![1, 2, 3, 4, 5]);
        for _ in 0..300 {
            waiting.retain(|hash| {
                let admitted = counts.add(*hash).filter(|reads| **reads >= 8);
                admitted.map(std::mem::take).is_none()
            });
        }
        assert_eq!(waiting, Vec::<u64>::new());
    }

    #[test]
    fn cold_entries_leave_and_a_refusal_displaces_the_coldest() {
        let mut table = HotTable::default();
        (0..4_u32).for_each(|key| table.insert(key, ()));
        let mut interval = |is_crowded| {
            for key in (0..4).flat_map(|key| std::iter::repeat_n(key, key as usize)) {
                table.get(&key).into_iter().for_each(Slot::note_read);
            }
            if is_crowded {
                table.note_refusal();
            }
            let mut left = Vec::new();
            table.sweep(1, |key, ()| left.push(key));
            left
        };
        assert_eq!(
            [false, false, true, false].map(&mut interval),
            [vec![], vec![0], vec![1], vec![]]
        );
    }
}
