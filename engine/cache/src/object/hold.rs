//! Holds on keys whose last write has an unknown outcome, because the origin timed out or disconnected.
//!
//! Such a write may still take effect. Until the hold expires, every read of the key sends its own origin request, even
//! if the object is immutable. Nothing ends a hold early, because the write may take effect after any later one.
//!
//! Memory is bounded: keys are stored by hash, too many keys widen to their bucket, and too many buckets to everything.
//! A key that another node is writing is held too, until that write ends; `cluster/received` bounds those.

use nilas_base::{HashMap, Monotonic};

use crate::object::identity::HomeHash;

/// Individual key holds per shard. A further key holds its whole bucket.
const KEYS_HELD_MAX: usize = 16_384;
/// Individual bucket holds per shard. A further bucket holds everything.
const BUCKETS_HELD_MAX: usize = 256;

/// The holds of one home shard.
#[derive(Debug, Default)]
pub(crate) struct WriteHolds {
    /// By hash. A collision only costs origin requests.
    keys: HashMap<u64, Monotonic>,
    buckets: HashMap<Box<str>, Monotonic>,
    all: Option<Monotonic>,
    /// How many writes of other nodes are open, by the key's hash and by bucket.
    open_keys: HashMap<u64, u32>,
    open_buckets: HashMap<Box<str>, u32>,
    has_been_used: bool,
}

/// What is held after a write of unknown outcome to one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Held {
    /// The key alone.
    Key,
    /// The whole bucket or everything, because the key limit was reached.
    Wider,
}

impl WriteHolds {
    /// Whether nothing has ever been held. This is the usual case, and lets callers avoid reading the clock.
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_been_used
    }

    pub(crate) fn is_held(&self, hash: HomeHash, bucket: &str, now: Monotonic) -> bool {
        let holds = |until: &Monotonic| now < *until;
        self.keys.get(&hash.0).is_some_and(holds)
            || self.buckets.get(bucket).is_some_and(holds)
            || self.all.as_ref().is_some_and(holds)
            || self.open_keys.contains_key(&hash.0)
            || self.open_buckets.contains_key(bucket)
    }

    /// Holds a key until [`WriteHolds::close_key`].
    pub(crate) fn open_key(&mut self, hash: HomeHash) {
        self.has_been_used = true;
        *self.open_keys.entry(hash.0).or_default() += 1;
    }

    /// Undoes one [`WriteHolds::open_key`].
    pub(crate) fn close_key(&mut self, hash: HomeHash) {
        self.open_keys.entry(hash.0).and_replace_entry_with(one_less);
    }

    /// Holds a bucket until [`WriteHolds::close_bucket`].
    pub(crate) fn open_bucket(&mut self, bucket: &str) {
        self.has_been_used = true;
        *self.open_buckets.entry_ref(bucket).or_default() += 1;
    }

    /// Undoes one [`WriteHolds::open_bucket`].
    pub(crate) fn close_bucket(&mut self, bucket: &str) {
        self.open_buckets.entry(bucket.into()).and_replace_entry_with(one_less);
    }

    /// Holds a key from `now` until `until`.
    pub(crate) fn hold_key(
        &mut self,
        hash: HomeHash,
        bucket: &str,
        now: Monotonic,
        until: Monotonic,
    ) -> Held {
        self.has_been_used = true;
        if !self.keys.contains_key(&hash.0) && self.keys.len() >= KEYS_HELD_MAX {
            self.keys.retain(|_, until| now < *until);
            if self.keys.len() >= KEYS_HELD_MAX {
                self.hold_bucket(bucket, now, until);
                return Held::Wider;
            }
        }
        extend(self.keys.entry(hash.0).or_insert(until), until);
        Held::Key
    }

    /// Holds every key of a bucket from `now` until `until`.
    pub(crate) fn hold_bucket(&mut self, bucket: &str, now: Monotonic, until: Monotonic) {
        self.has_been_used = true;
        if !self.buckets.contains_key(bucket) && self.buckets.len() >= BUCKETS_HELD_MAX {
            self.buckets.retain(|_, until| now < *until);
            if self.buckets.len() >= BUCKETS_HELD_MAX {
                extend(self.all.get_or_insert(until), until);
                return;
            }
        }
        extend(self.buckets.entry_ref(bucket).or_insert(until), until);
    }

    /// Holds a key whose bucket is unknown. Holds everything if the key limit is reached.
    pub(crate) fn hold_hash(&mut self, hash: HomeHash, until: Monotonic) {
        self.has_been_used = true;
        if !self.keys.contains_key(&hash.0) && self.keys.len() >= KEYS_HELD_MAX {
            return self.hold_all(until);
        }
        extend(self.keys.entry(hash.0).or_insert(until), until);
    }

    pub(crate) fn hold_all(&mut self, until: Monotonic) {
        self.has_been_used = true;
        extend(self.all.get_or_insert(until), until);
    }

    /// The keys that are held at `now`, by hash.
    pub(crate) fn keys_at(&self, now: Monotonic) -> Vec<HomeHash> {
        let held = self.keys.iter().filter(|(_, until)| now < **until);
        held.map(|(hash, _)| HomeHash(*hash)).collect()
    }

    /// The buckets that are held at `now`.
    pub(crate) fn buckets_at(&self, now: Monotonic) -> Vec<Box<str>> {
        let held = self.buckets.iter().filter(|(_, until)| now < **until);
        held.map(|(bucket, _)| bucket.clone()).collect()
    }

    /// Whether everything is held at `now`.
    pub(crate) fn holds_all_at(&self, now: Monotonic) -> bool {
        self.all.is_some_and(|until| now < until)
    }
}

fn one_less<K>(_: &K, count: u32) -> Option<u32> {
    (count > 1).then(|| count - 1)
}

fn extend(hold: &mut Monotonic, until: Monotonic) {
    *hold = (*hold).max(until);
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Monotonic = Monotonic(100);
    const END: Monotonic = Monotonic(200);

    #[test]
    fn a_hold_covers_only_its_key_and_expires() {
        let mut holds = WriteHolds::default();
        assert_eq!(holds.hold_key(HomeHash(7), "lake", NOW, END), Held::Key);
        assert!(holds.is_held(HomeHash(7), "lake", NOW));
        assert!(holds.is_held(HomeHash(7), "lake", Monotonic(199)));
        assert!(!holds.is_held(HomeHash(7), "lake", END));
        assert!(!holds.is_held(HomeHash(8), "lake", NOW));
    }

    #[test]
    fn a_second_write_of_unknown_outcome_lengthens_the_hold_and_never_shortens_it() {
        let mut holds = WriteHolds::default();
        holds.hold_key(HomeHash(7), "lake", NOW, END);
        holds.hold_key(HomeHash(7), "lake", NOW, Monotonic(150));
        assert!(holds.is_held(HomeHash(7), "lake", Monotonic(199)));
        holds.hold_key(HomeHash(7), "lake", NOW, Monotonic(300));
        assert!(holds.is_held(HomeHash(7), "lake", Monotonic(299)));
    }

    #[test]
    fn more_keys_than_there_is_room_for_hold_their_bucket() {
        let mut holds = WriteHolds::default();
        for key in 0..KEYS_HELD_MAX as u64 {
            assert_eq!(holds.hold_key(HomeHash(key), "lake", NOW, END), Held::Key);
        }
        assert!(!holds.is_held(HomeHash(u64::MAX), "lake", NOW));
        assert_eq!(holds.hold_key(HomeHash(u64::MAX), "lake", NOW, END), Held::Wider);
        assert!(holds.is_held(HomeHash(u64::MAX - 1), "lake", NOW));
        assert!(!holds.is_held(HomeHash(u64::MAX), "pond", NOW));
        let later = Monotonic(201);
        assert_eq!(holds.hold_key(HomeHash(u64::MAX), "pond", later, Monotonic(300)), Held::Key);
        assert_eq!(holds.keys.len(), 1, "what has ended makes room");
    }

    #[test]
    fn more_buckets_than_there_is_room_for_hold_everything() {
        let mut holds = WriteHolds::default();
        for number in 0..=BUCKETS_HELD_MAX {
            assert!(!holds.is_held(HomeHash(1), "other", NOW));
            holds.hold_bucket(&format!("bucket-{number}"), NOW, END);
        }
        assert!(holds.is_held(HomeHash(1), "other", NOW));
        assert!(!holds.is_held(HomeHash(1), "other", END));
        assert_eq!(holds.buckets.len(), BUCKETS_HELD_MAX);
    }
}
