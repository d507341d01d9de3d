//! The timers of one shard, in a binary heap that tracks each timer's position. Most timeouts never fire, and they are
//! removed without a tombstone or an allocation. A heap also gives the exact, deterministic deadlines that the
//! simulator needs.

use nilas_base::Monotonic;
use std::task::Waker;

/// Identifies a timer until it fires or is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimerKey {
    index: u32,
    generation: u32,
}

/// All pending timers.
#[derive(Default)]
pub(crate) struct Timers {
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// A min-heap of slot indexes, ordered by deadline and then by arrival.
    heap: Vec<u32>,
    arrivals: u64,
}

struct Slot {
    generation: u32,
    deadline: Monotonic,
    arrival: u64,
    position: usize,
    waker: Option<Waker>,
}

impl Timers {
    /// Adds a timer that wakes `waker` at `deadline`.
    pub(crate) fn insert(&mut self, deadline: Monotonic, waker: Waker) -> TimerKey {
        let position = self.heap.len();
        let arrival = self.arrivals;
        self.arrivals += 1;
        let index = self.free.pop().unwrap_or_else(|| {
            let generation = 0;
            self.slots.push(Slot { generation, deadline, arrival, position, waker: None });
            (self.slots.len() - 1) as u32
        });
        let slot = &mut self.slots[index as usize];
        *slot = Slot { deadline, arrival, position, waker: Some(waker), ..*slot };
        let generation = slot.generation;
        self.heap.push(index);
        self.sift_up(position);
        TimerKey { index, generation }
    }

    /// Replaces the waker. Returns false if the timer has fired.
    pub(crate) fn set_waker(&mut self, key: TimerKey, waker: &Waker) -> bool {
        let slot = &mut self.slots[key.index as usize];
        if slot.generation != key.generation {
            return false;
        }
        match &mut slot.waker {
            Some(known) => known.clone_from(waker),
            none => *none = Some(waker.clone()),
        }
        true
    }

    /// Removes a timer, unless it has fired.
    pub(crate) fn remove(&mut self, key: TimerKey) {
        let slot = &self.slots[key.index as usize];
        if slot.generation == key.generation {
            self.take(slot.position);
        }
    }

    /// Takes the earliest timer whose deadline is not after `now`.
    pub(crate) fn fire(&mut self, now: Monotonic) -> Option<Waker> {
        if self.next_deadline()? > now {
            return None;
        }
        self.take(0)
    }

    pub(crate) fn next_deadline(&self) -> Option<Monotonic> {
        self.heap.first().map(|&index| self.slots[index as usize].deadline)
    }

    pub(crate) fn len(&self) -> usize {
        self.heap.len()
    }

    fn take(&mut self, position: usize) -> Option<Waker> {
        let index = self.heap.swap_remove(position);
        if position < self.heap.len() {
            self.slots[self.heap[position] as usize].position = position;
            self.sift_down(position);
            self.sift_up(position);
        }
        let slot = &mut self.slots[index as usize];
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(index);
        slot.waker.take()
    }

    fn sift_up(&mut self, mut position: usize) {
        while position > 0 {
            let parent = (position - 1) / 2;
            if !self.is_before(position, parent) {
                return;
            }
            self.swap(position, parent);
            position = parent;
        }
    }

    fn sift_down(&mut self, mut position: usize) {
        loop {
            let left = 2 * position + 1;
            let right = left + 1;
            let child = if right < self.heap.len() && self.is_before(right, left) {
                right
            } else if left < self.heap.len() {
                left
            } else {
                return;
            };
            if !self.is_before(child, position) {
                return;
            }
            self.swap(position, child);
            position = child;
        }
    }

    fn is_before(&self, one: usize, other: usize) -> bool {
        let key = |position: usize| {
            let slot = &self.slots[self.heap[position] as usize];
            (slot.deadline, slot.arrival)
        };
        key(one) < key(other)
    }

    fn swap(&mut self, one: usize, other: usize) {
        self.heap.swap(one, other);
        self.slots[self.heap[one] as usize].position = one;
        self.slots[self.heap[other] as usize].position = other;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nilas_base::Rng;
    use std::collections::BTreeMap;

    #[test]
    fn timers_fire_in_the_order_of_a_sorted_map() {
        for seed in 0..50 {
            let mut rng = Rng::from_seed(seed);
            let mut timers = Timers::default();
            let mut model = BTreeMap::new();
            let mut keys = Vec::new();
            for arrival in 0..500_u64 {
                if rng.chance(1, 3) && !keys.is_empty() {
                    let position = rng.below(keys.len() as u64) as usize;
                    let (key, entry) = keys.swap_remove(position);
                    timers.remove(key);
                    model.remove(&entry);
                }
                let deadline = Monotonic(rng.below(100));
                let key = timers.insert(deadline, Waker::noop().clone());
                model.insert((deadline, arrival), key);
                keys.push((key, (deadline, arrival)));
            }
            while let Some(((deadline, _), key)) = model.pop_first() {
                assert_eq!(timers.next_deadline(), Some(deadline), "seed {seed}");
                assert!(timers.set_waker(key, Waker::noop()));
                assert!(timers.fire(deadline).is_some());
                assert!(!timers.set_waker(key, Waker::noop()), "the model's first one fired");
            }
            assert_eq!(timers.next_deadline(), None);
        }
    }

    #[test]
    fn nothing_fires_early() {
        let mut timers = Timers::default();
        timers.insert(Monotonic(10), Waker::noop().clone());
        assert!(timers.fire(Monotonic(9)).is_none());
        assert!(timers.fire(Monotonic(10)).is_some());
        assert!(timers.fire(Monotonic(u64::MAX)).is_none());
    }
}
