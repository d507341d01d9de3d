//! An ordered hash table with linear probing. Entries are sorted by hash, and each is at or shortly
//! after its home slot. A lookup touches one region of memory, and a new table is built by merging
//! with an in-order scan of the old one.

use super::path_hash::FileId;

/// The load factor is `OCCUPIED / SLOTS`. At 3/4, an entry is on average one or two slots after its
/// home slot. At 17/20 it is three, which is another cache line, and lookups took a tenth longer.
const SLOTS: usize = 4;
const OCCUPIED: usize = 3;

pub(super) trait Keyed {
    fn id(&self) -> FileId;
}

pub(super) struct Slots<T> {
    /// Extends past the last home slot if the last entries overflow.
    slots: Box<[Option<T>]>,
    places: u64,
    count: usize,
}

impl<T: Keyed> Slots<T> {
    /// `entries` must be sorted by hash. Duplicate hashes are allowed.
    pub(super) fn new(entries: impl ExactSizeIterator<Item = T>) -> Slots<T> {
        let count = entries.len();
        let places = count * SLOTS / OCCUPIED + 1;
        let mut slots = Vec::with_capacity(places);
        for entry in entries {
            let place = place(entry.id(), places as u64);
            if slots.len() < place {
                slots.resize_with(place, || None);
            }
            slots.push(Some(entry));
        }
        slots.resize_with(slots.len().max(places), || None);
        Slots { slots: slots.into_boxed_slice(), places: places as u64, count }
    }

    /// The first entry with this hash. An entry is never before its home slot, and no slot between
    /// the two is empty.
    pub(super) fn find(&self, id: FileId) -> Option<&T> {
        let from = &self.slots[place(id, self.places)..];
        let mut until = from.iter().map_while(Option::as_ref).take_while(|entry| entry.id() <= id);
        until.find(|entry| entry.id() == id)
    }

    /// All entries, in hash order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().flatten()
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val::<[Option<T>]>(&self.slots)
    }
}

/// The home slot of `id`. Scaling the hash, rather than taking a remainder, preserves the order.
fn place(id: FileId, places: u64) -> usize {
    let high = id.0 >> 64;
    ((high * u128::from(places)) >> 64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Keyed for u128 {
        fn id(&self) -> FileId {
            FileId(*self)
        }
    }

    /// Covers hashes that cluster at either end or at one slot, and equal hashes.
    #[test]
    fn exactly_the_inserted_hashes_are_found() {
        let crowds = [
            vec![],
            vec![0],
            vec![u128::MAX; 3],
            (0..100).collect(),
            (0..100).map(|at| u128::MAX - 2 * (99 - at)).collect(),
            (0..1000).map(|at| (at / 2) << 117).collect(),
            [vec![5 << 100; 50], (6..60).map(|at| at << 100).collect()].concat(),
        ];
        for crowd in crowds {
            let slots = Slots::new(crowd.iter().copied());
            assert_eq!(slots.iter().copied().collect::<Vec<_>>(), crowd);
            assert_eq!(slots.len(), crowd.len());
            for id in &crowd {
                assert_eq!(slots.find(FileId(*id)), Some(id));
                let beside = [id.wrapping_add(1), id.wrapping_sub(1), id ^ (1 << 127)];
                for other in beside.into_iter().filter(|other| !crowd.contains(other)) {
                    assert_eq!(slots.find(FileId(other)), None);
                }
            }
        }
    }
}
