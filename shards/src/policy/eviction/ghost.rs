//! The ghost queue remembers recently evicted blocks, without their data. It holds 32-bit fingerprints instead of IDs,
//! so that it can be several times as long as the cache. A collision only misjudges one block.

use std::collections::VecDeque;

use nilas_base::HashMap;

use crate::policy::sketch::Key;
use crate::store::BlockId;

/// What is remembered of an evicted block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ghost {
    pub(super) used_at: u32,
    /// It had been evicted before, and had returned.
    pub(super) has_returned: bool,
}

/// Ghosts in eviction order, bounded by count.
pub(super) struct Ghosts {
    /// The front entry has position `first`, counting all entries ever pushed. An entry that was taken stays here until
    /// it reaches the front, so the limit bounds the real memory use.
    queue: VecDeque<Entry>,
    first: u32,
    /// The position of each fingerprint. One that was pushed twice has its later position.
    positions: HashMap<u32, u32>,
}

struct Entry {
    /// The fingerprint, with `has_returned` in its lowest bit.
    tag: u32,
    used_at: u32,
}

fn fingerprint(id: BlockId) -> u32 {
    Key::of(id, 0).fingerprint() & !1
}

impl Ghosts {
    pub(super) fn new() -> Ghosts {
        Ghosts { queue: VecDeque::new(), first: 0, positions: HashMap::default() }
    }

    /// Adds a block, and drops all but the latest `entries_max` entries.
    pub(super) fn push(&mut self, id: BlockId, ghost: Ghost, entries_max: usize) {
        while self.queue.len() >= entries_max.max(1) {
            self.forget_oldest();
        }
        let fingerprint = fingerprint(id);
        self.positions.insert(fingerprint, self.first.wrapping_add(self.queue.len() as u32));
        let tag = fingerprint | u32::from(ghost.has_returned);
        self.queue.push_back(Entry { tag, used_at: ghost.used_at });
    }

    /// Removes and returns the block's ghost.
    pub(super) fn take(&mut self, id: BlockId) -> Option<Ghost> {
        let position = self.positions.remove(&fingerprint(id))?;
        let entry = &self.queue[position.wrapping_sub(self.first) as usize];
        Some(Ghost { used_at: entry.used_at, has_returned: entry.tag & 1 == 1 })
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        let queue = self.queue.capacity() * size_of::<Entry>();
        let positions = self.positions.capacity() * (size_of::<(u32, u32)>() + 1);
        (queue + positions) as u64
    }

    fn forget_oldest(&mut self) {
        let Some(entry) = self.queue.pop_front() else { return };
        let fingerprint = entry.tag & !1;
        if self.positions.get(&fingerprint) == Some(&self.first) {
            self.positions.remove(&fingerprint);
        }
        self.first = self.first.wrapping_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(index: u32) -> BlockId {
        BlockId { version: [0; 16], index }
    }

    fn ghost(used_at: u32) -> Ghost {
        Ghost { used_at, has_returned: used_at % 2 == 1 }
    }

    #[test]
    fn an_id_that_left_twice_is_remembered_from_the_second_time() {
        let mut ghosts = Ghosts { first: u32::MAX - 1, ..Ghosts::new() };
        ghosts.push(id(1), ghost(10), 3);
        assert_eq!(ghosts.take(id(1)), Some(ghost(10)));
        ghosts.push(id(2), ghost(11), 3);
        ghosts.push(id(1), ghost(13), 3);
        ghosts.push(id(3), ghost(14), 3);
        assert_eq!(ghosts.take(id(1)), Some(ghost(13)), "the stale entry's turn changes nothing");
        assert_eq!(ghosts.take(id(1)), None);
    }

    #[test]
    fn the_ghost_queue_stays_bounded_with_stale_entries() {
        let mut ghosts = Ghosts::new();
        for index in 0..1000 {
            ghosts.push(id(index), ghost(index), 10);
            if index % 3 == 0 {
                ghosts.take(id(index));
            }
            assert!(ghosts.queue.len() <= 10 && ghosts.positions.len() <= 10);
        }
        assert!(ghosts.take(id(980)).is_none() && ghosts.take(id(998)).is_some());
    }
}
