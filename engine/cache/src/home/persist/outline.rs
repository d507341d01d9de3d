//! Summarises a journal: which mappings are valid, which writes may still take effect, and what was purged.
//!
//! The outline sees each entry once, in order, and the last entry of a key wins. It does no I/O and stores no entries,
//! only the position of the last mapping of a bounded number of keys. Mappings of other keys are not recovered.
//!
//! A mapping is appended only while its key has no open write and no hold. So a mapping that follows the start of a
//! write proves that the write has ended, even if the end entry was lost.

use nilas_base::{HashMap, HashSet};

use super::entry::{End, Entry, Learnt, Reach};
use crate::call::WriteId;
use crate::object::identity::{Geometry, HomeHash, NameRef};
use crate::object::purge_log::{PurgeLog, Purged};

/// The position of an entry in the journal.
pub(crate) type Place = u32;

/// The peak memory per key, while a growing hash table has both its old and its new allocation.
const KEY_BYTES_MAX: u64 = 64;
/// Buckets of the histogram of positions that finds the newest mappings.
const PARTS: u64 = 256;

/// The summary of the entries so far.
#[derive(Debug)]
pub struct Outline {
    /// The last mapping of each key that has not been invalidated since.
    keys: HashMap<u64, LastMapping>,
    keys_max: usize,
    /// The place of the next entry.
    next: Place,
    /// The position of the last write to, or hold on, each whole bucket.
    buckets: HashMap<Box<str>, Place>,
    /// Writes that have a start entry and no end entry.
    writes: HashMap<WriteId, Vec<(Place, Open)>>,
    holds: Holds,
    pub purges: PurgeLog,
}

#[derive(Clone, Copy, Debug)]
struct LastMapping {
    place: Place,
    /// The length of the entry.
    bytes: u16,
}

#[derive(Debug)]
enum Open {
    Key(u64),
    Bucket(Box<str>),
    All,
}

/// The keys and buckets whose last write has an unknown outcome.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Holds {
    /// Keys, by hash.
    pub keys: HashSet<u64>,
    pub buckets: HashSet<Box<str>>,
    pub all: bool,
}

impl Outline {
    /// An empty outline that uses at most `bytes_max` for keys.
    pub fn new(bytes_max: u64) -> Outline {
        Outline {
            keys: HashMap::default(),
            keys_max: usize::try_from(bytes_max / KEY_BYTES_MAX).unwrap_or(usize::MAX),
            next: 0,
            buckets: HashMap::default(),
            writes: HashMap::default(),
            holds: Holds::default(),
            purges: PurgeLog::default(),
        }
    }

    /// Applies the next entry, whose encoded length is `bytes`.
    pub fn pass(&mut self, bytes: usize, entry: Entry<'_>, geometry: &Geometry) {
        let place = self.next;
        self.next += 1;
        match entry {
            Entry::Started => {
                self.lose_writes();
            }
            Entry::Learnt(learnt) => {
                let hash = geometry.home_hash(learnt.name());
                if !self.holds.keys.is_empty() {
                    self.holds.keys.remove(&hash.0);
                }
                self.learn(hash, LastMapping { place, bytes: bytes as u16 });
            }
            Entry::Began(write, reach) => self.begin(place, write, &reach),
            Entry::Ended(write, end) => {
                let ended = self.writes.remove(&write).unwrap_or_default();
                if end == End::Unknown {
                    ended.into_iter().for_each(|open| self.hold(open));
                }
            }
            Entry::Held(reach) => {
                self.invalidate(place, &reach);
                opens(&reach).for_each(|open| self.holds.add(open));
            }
            Entry::Gone(hash) => self.overtake(hash),
            Entry::Purged(era, purged) => {
                if let Purged::Key(hash) = purged {
                    self.overtake(hash);
                }
                self.purges.keep(era, purged);
            }
            Entry::Inherited(home, era, purged) => self.purges.inherit(home, era, purged),
            Entry::Term(_) => {}
            Entry::Reset => {
                *self = Outline { keys_max: self.keys_max, next: self.next, ..Outline::new(0) }
            }
        }
    }

    fn begin(&mut self, place: Place, write: WriteId, reach: &Reach<'_>) {
        self.invalidate(place, reach);
        self.writes.entry(write).or_default().extend(opens(reach).map(|open| (place, open)));
    }

    fn invalidate(&mut self, place: Place, reach: &Reach<'_>) {
        match reach {
            Reach::Keys(hashes) => hashes.iter().for_each(|hash| self.overtake(*hash)),
            Reach::Bucket(bucket) => {
                self.buckets.insert((&**bucket).into(), place);
            }
            // While everything is held, no mapping is served, so none is invalidated here.
            Reach::All => {}
        }
    }

    /// Records a mapping. At the key limit, first drops the older half of the keys.
    fn learn(&mut self, hash: HomeHash, mapping: LastMapping) {
        if self.keys.len() >= self.keys_max {
            let first = self.first_of_newest(self.keys_max as u64 / 2, |_| 1);
            self.keys.retain(|_, last| last.place >= first);
        }
        self.keys.insert(hash.0, mapping);
    }

    /// The first position from which the sizes of all mappings add up to at most `most`.
    fn first_of_newest(&self, most: u64, size: impl Fn(&LastMapping) -> u64) -> Place {
        let part = u64::from(self.next).div_ceil(PARTS).max(1);
        let mut sizes = [0_u64; PARTS as usize];
        for last in self.keys.values() {
            sizes[(u64::from(last.place) / part) as usize] += size(last);
        }
        let mut left = most;
        let is_too_much = |size: &u64| match left.checked_sub(*size) {
            Some(rest) => {
                left = rest;
                false
            }
            None => true,
        };
        let too_much = sizes.iter().rposition(is_too_much);
        too_much.map_or(0, |too_much| ((too_much as u64 + 1) * part) as Place)
    }

    /// The first position from which all mappings fit into `bytes`, if each takes `beside` bytes more than its entry.
    pub(crate) fn first_with_room(&self, bytes: u64, beside: u64) -> Place {
        self.first_of_newest(bytes, |last| u64::from(last.bytes) + beside)
    }

    /// Turns the open writes into holds, because their end entries will never come.
    fn lose_writes(&mut self) {
        let lost = std::mem::take(&mut self.writes);
        lost.into_values().flatten().for_each(|open| self.hold(open));
    }

    fn hold(&mut self, (began, open): (Place, Open)) {
        let has_ended = match &open {
            Open::Key(hash) => self.keys.get(hash).is_some_and(|last| last.place > began),
            Open::Bucket(_) | Open::All => false,
        };
        if !has_ended {
            self.holds.add(open);
        }
    }

    /// Called after the last entry. Returns the holds, including those for writes that never ended.
    pub fn end(&mut self) -> Holds {
        self.lose_writes();
        std::mem::take(&mut self.holds)
    }

    /// Frees spare capacity after the last entry. Returns the keys' memory in bytes.
    pub fn shrink(&mut self) -> u64 {
        self.keys.shrink_to_fit();
        self.keys.allocation_size() as u64
    }

    /// Whether the mapping at `place` is the key's last entry and still valid.
    pub(crate) fn believes(&self, place: Place, name: NameRef<'_>, hash: HomeHash) -> bool {
        self.keys.get(&hash.0).is_some_and(|last| last.place == place)
            && self.buckets.get(name.bucket).is_none_or(|taken_back| *taken_back < place)
    }

    /// Whether the outline has a mapping for the key.
    pub(crate) fn believes_any(&self, hash: HomeHash) -> bool {
        self.keys.contains_key(&hash.0)
    }

    /// Invalidates the key's mapping.
    pub(crate) fn overtake(&mut self, hash: HomeHash) {
        self.keys.remove(&hash.0);
    }

    /// Invalidates all mappings.
    pub(crate) fn overtake_everything(&mut self) {
        self.keys.clear();
    }

    /// Invalidates all mappings of a bucket.
    pub(crate) fn overtake_bucket(&mut self, bucket: &str) {
        *self.buckets.entry_ref(bucket).or_default() = Place::MAX;
    }
}

impl Learnt<'_> {
    pub fn name(&self) -> NameRef<'_> {
        NameRef { bucket: self.bucket, key: self.key }
    }
}

impl Holds {
    fn add(&mut self, open: Open) {
        match open {
            Open::Key(hash) => {
                self.keys.insert(hash);
            }
            Open::Bucket(bucket) => {
                self.buckets.insert(bucket);
            }
            Open::All => self.all = true,
        }
    }
}

fn opens<'a>(reach: &'a Reach<'_>) -> Box<dyn Iterator<Item = Open> + 'a> {
    match reach {
        Reach::Keys(hashes) => Box::new(hashes.iter().map(|hash| Open::Key(hash.0))),
        Reach::Bucket(bucket) => Box::new(std::iter::once(Open::Bucket((&**bucket).into()))),
        Reach::All => Box::new(std::iter::once(Open::All)),
    }
}

#[cfg(test)]
mod tests;
