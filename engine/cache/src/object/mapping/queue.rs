//! A FIFO queue whose items can also be found by a 64-bit hash. The items lie in one ring buffer that grows in small
//! steps, and the hash table holds only their sequence numbers, so its spare capacity costs little.

use std::collections::VecDeque;

use hashbrown::HashTable;

/// The buffer grows by this fraction of the item count, and is compacted when three such steps are unused.
const SLACK_DIVISOR: usize = 8;
/// The smallest growth step, for a short queue.
const SLACK_SLOTS_MIN: usize = 16;

/// A removed item leaves its slot vacant.
type Slot<V> = Option<(u64, V)>;

/// Items with unique hashes, the oldest first. A *position* counts slots from the front, and is valid until an item is
/// removed.
#[derive(Debug)]
pub(super) struct Queue<V, const CURSORS: usize = 0> {
    slots: VecDeque<Slot<V>>,
    /// The sequence number of the first slot. It wraps around.
    front: u32,
    index: HashTable<u32>,
    /// Positions that are adjusted when the slots before them go away.
    pub(super) cursors: [Option<usize>; CURSORS],
}

impl<V, const CURSORS: usize> Queue<V, CURSORS> {
    /// The most memory per item in a long queue. A hash table with many removals doubles at 7/16 of its buckets.
    pub(super) const ITEM_BYTES: usize =
        size_of::<Slot<V>>() * 3 / 2 + (size_of::<u32>() + 1) * 32 / 7;

    pub(super) fn new() -> Self {
        Queue {
            slots: VecDeque::new(),
            front: 0,
            index: HashTable::new(),
            cursors: [None; CURSORS],
        }
    }

    pub(super) fn len(&self) -> usize {
        self.index.len()
    }

    /// The position after the last slot.
    pub(super) fn end(&self) -> usize {
        self.slots.len()
    }

    #[inline]
    pub(super) fn position(&self, hash: u64) -> Option<usize> {
        let number = self.index.find(hash, |it| hash_of(&self.slots, self.front, *it) == hash)?;
        Some(number.wrapping_sub(self.front) as usize)
    }

    /// The hash and the item at a position, unless its slot is vacant.
    #[inline]
    pub(super) fn at(&mut self, position: usize) -> Option<(u64, &mut V)> {
        self.slots[position].as_mut().map(|(hash, item)| (*hash, item))
    }

    pub(super) fn get(&self, hash: u64) -> Option<&V> {
        self.slots[self.position(hash)?].as_ref().map(|(_, item)| item)
    }

    pub(super) fn get_mut(&mut self, hash: u64) -> Option<&mut V> {
        self.at(self.position(hash)?).map(|(_, item)| item)
    }

    pub(super) fn push_back(&mut self, hash: u64, item: V) {
        debug_assert!(self.position(hash).is_none(), "hashes are unique");
        if self.slots.len() == self.slots.capacity() {
            self.slots.reserve_exact(self.slack());
        }
        self.slots.push_back(Some((hash, item)));
        self.add_to_index(self.slots.len() - 1);
    }

    pub(super) fn pop_front(&mut self) -> Option<(u64, V)> {
        loop {
            let slot = self.slots.pop_front()?;
            let number = self.front;
            self.front = number.wrapping_add(1);
            self.cursors = self.cursors.map(|it| it.map(|position| position.saturating_sub(1)));
            if let Some((hash, _)) = slot {
                self.remove_from_index(hash, number);
                return slot;
            }
        }
    }

    pub(super) fn remove(&mut self, hash: u64) -> Option<V> {
        let position = self.position(hash)?;
        let (_, item) = self.slots[position].take()?;
        self.remove_from_index(hash, self.front.wrapping_add(position as u32));
        Some(item)
    }

    fn slack(&self) -> usize {
        (self.len() / SLACK_DIVISOR).max(SLACK_SLOTS_MIN)
    }

    fn add_to_index(&mut self, position: usize) {
        let offset = u32::try_from(position).expect("a queue has fewer than 2^32 slots");
        let number = self.front.wrapping_add(offset);
        let hash = |number: &u32| hash_of(&self.slots, self.front, *number);
        self.index.insert_unique(hash(&number), number, hash);
    }

    fn remove_from_index(&mut self, hash: u64, number: u32) {
        self.index.find_entry(hash, |it| *it == number).expect("every item is indexed").remove();
        if self.slots.capacity() > self.len() + 3 * self.slack() {
            self.compact();
        }
    }

    /// Drops the vacant slots, and frees spare capacity.
    fn compact(&mut self) {
        for cursor in self.cursors.iter_mut().flatten() {
            *cursor = self.slots.iter().take(*cursor).flatten().count();
        }
        self.slots.retain(Option::is_some);
        self.slots.shrink_to(self.len() + self.slack());
        self.index = HashTable::with_capacity(self.slots.len());
        (0..self.slots.len()).for_each(|position| self.add_to_index(position));
    }
}

#[inline]
fn hash_of<V>(slots: &VecDeque<Slot<V>>, front: u32, number: u32) -> u64 {
    let slot = slots[number.wrapping_sub(front) as usize].as_ref();
    slot.expect("a vacant slot is not indexed").0
}

#[cfg(test)]
mod tests {
    use nilas_base::Rng;

    use super::*;

    #[test]
    fn it_agrees_with_a_list_and_stays_within_its_memory_as_it_grows_and_shrinks() {
        type Tested = Queue<u64, 1>;
        let mut queue = Tested { front: u32::MAX - 100, ..Tested::new() };
        let (mut model, mut rng) = (VecDeque::new(), Rng::from_seed(1));
        for step in 0..30_000 {
            let pushes_in_ten = [7, 5, 2][step / 10_000];
            if rng.chance(pushes_in_ten, 10) {
                let hash = rng.next_u64();
                queue.push_back(hash, !hash);
                model.push_back(hash);
            } else if model.len() < 2 || rng.chance(1, 4) {
                assert_eq!(queue.pop_front(), model.pop_front().map(|hash| (hash, !hash)));
            } else {
                let hash = model.remove(rng.below(model.len() as u64) as usize).unwrap();
                let marked = model[model.len() / 2];
                queue.cursors = [queue.position(marked)];
                assert_eq!(queue.remove(hash), Some(!hash));
                assert_eq!((queue.get(hash), queue.get(marked)), (None, Some(&!marked)));
                assert_eq!(queue.cursors, [queue.position(marked)]);
            }
            assert_eq!(queue.len(), model.len());
            let bytes =
                queue.slots.capacity() * size_of::<Slot<u64>>() + queue.index.allocation_size();
            assert!(bytes <= queue.len() * Tested::ITEM_BYTES + 2048, "{bytes} at step {step}");
        }
    }
}
