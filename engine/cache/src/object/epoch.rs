//! Write epochs and bucket generations, which detect origin responses that a write has made stale.
//!
//! The home shard increments a key's epoch before a write is relayed, and again before the client gets the response. A
//! mapping is installed only if the epoch has not changed since its request was sent. A response is also stale if the
//! key was purged meanwhile, or if a hold has ended since the request: the write with an unknown outcome may have taken
//! effect after the origin served it.

use nilas_base::HashMap;

use crate::object::identity::HomeHash;
use crate::object::purge_log::Era;

/// Epochs per shard. Keys share them by hash; a collision costs an origin request, but never a wrong result.
const EPOCHS: usize = 4096;

/// Buckets that have their own generation. A change to any further bucket advances the generations of all.
const BUCKETS_MAX: usize = 4096;

/// The epochs of one home shard.
#[derive(Debug)]
pub(crate) struct WriteEpochs {
    keys: Box<[u64]>,
    buckets: HashMap<Box<str>, u64>,
    other_buckets: u64,
    confirmation: u32,
}

impl Default for WriteEpochs {
    fn default() -> WriteEpochs {
        WriteEpochs {
            keys: vec![0; EPOCHS].into_boxed_slice(),
            buckets: HashMap::default(),
            other_buckets: 0,
            confirmation: 0,
        }
    }
}

/// A snapshot of a key's epoch, bucket generation, purge era, hold state and confirmation number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    key: u64,
    bucket: u64,
    era: Era,
    is_held: bool,
    confirmation: u32,
}

impl Moment {
    /// The era of a mapping that is requested at this moment.
    pub fn era(self) -> Era {
        self.era
    }
}

impl WriteEpochs {
    pub(crate) fn moment(&self, hash: HomeHash, bucket: &str, era: Era, is_held: bool) -> Moment {
        let (key, bucket) = (self.keys[slot(hash)], self.bucket_generation(bucket));
        Moment { key, bucket, era, is_held, confirmation: self.confirmation }
    }

    /// A mapping is confirmed only if it was learnt since this number last changed.
    pub(crate) fn confirmation(&self) -> u32 {
        self.confirmation
    }

    /// Marks all mappings as unconfirmed, because this node may have missed writes through other nodes.
    pub(crate) fn unconfirm_all(&mut self) {
        self.confirmation += 1;
    }

    pub(crate) fn bucket_generation(&self, bucket: &str) -> u64 {
        self.buckets.get(bucket).copied().unwrap_or(0) + self.other_buckets
    }

    /// Called when a write to a key begins or ends.
    pub(crate) fn bump_key(&mut self, hash: HomeHash) {
        self.keys[slot(hash)] += 1;
    }

    /// Called when a request that may affect every key of a bucket begins or ends.
    pub(crate) fn bump_bucket(&mut self, bucket: &str) {
        if self.buckets.len() >= BUCKETS_MAX && !self.buckets.contains_key(bucket) {
            self.other_buckets += 1;
        } else {
            *self.buckets.entry_ref(bucket).or_insert(0) += 1;
        }
    }
}

fn slot(hash: HomeHash) -> usize {
    // The low bits chose the shard; the high ones choose the epoch.
    (hash.0 >> 52) as usize % EPOCHS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_changes_the_moment_of_its_key() {
        let mut epochs = WriteEpochs::default();
        let before = epochs.moment(HomeHash(7), "lake", Era(0), false);
        epochs.bump_key(HomeHash(7));
        assert_ne!(epochs.moment(HomeHash(7), "lake", Era(0), false), before);
    }

    #[test]
    fn a_purge_changes_the_moment_of_what_it_concerns() {
        let epochs = WriteEpochs::default();
        let before = epochs.moment(HomeHash(7), "lake", Era(0), false);
        assert_ne!(epochs.moment(HomeHash(7), "lake", Era(1), false), before);
    }

    #[test]
    fn the_end_of_a_hold_changes_the_moment_of_its_key() {
        let epochs = WriteEpochs::default();
        let held = epochs.moment(HomeHash(7), "lake", Era(0), true);
        assert_ne!(epochs.moment(HomeHash(7), "lake", Era(0), false), held);
    }

    #[test]
    fn a_bucket_request_changes_the_moment_of_its_keys_only() {
        let mut epochs = WriteEpochs::default();
        let (lake, pond) = (
            epochs.moment(HomeHash(7), "lake", Era(0), false),
            epochs.moment(HomeHash(7), "pond", Era(0), false),
        );
        epochs.bump_bucket("lake");
        assert_ne!(epochs.moment(HomeHash(7), "lake", Era(0), false), lake);
        assert_eq!(epochs.moment(HomeHash(7), "pond", Era(0), false), pond);
    }
}
