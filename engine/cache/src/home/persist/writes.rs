//! The open writes to the keys of one home shard, from before they are relayed until they end. No mapping of their keys
//! is journaled meanwhile. The number of requests in flight bounds their number.

use nilas_base::HashMap;

use super::entry::{KEYS_MAX, Reach};
use super::outline::Outline;
use crate::call::WriteId;
use crate::object::identity::HomeHash;

/// The keys that one write affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Written {
    Keys(Box<[HomeHash]>),
    Bucket(Box<str>),
}

#[derive(Debug, Default)]
pub struct OpenWrites {
    writes: HashMap<WriteId, Written>,
    /// The number of open writes per key hash and per bucket.
    keys: HashMap<u64, u32>,
    buckets: HashMap<Box<str>, u32>,
}

impl OpenWrites {
    pub fn begin(&mut self, write: WriteId, written: Written) {
        self.end(write);
        match &written {
            Written::Keys(hashes) => {
                hashes.iter().for_each(|hash| *self.keys.entry(hash.0).or_default() += 1);
            }
            Written::Bucket(bucket) => *self.buckets.entry_ref(&**bucket).or_default() += 1,
        }
        self.writes.insert(write, written);
    }

    /// Removes a write. Returns its keys if it was open.
    pub fn end(&mut self, write: WriteId) -> Option<Written> {
        let written = self.writes.remove(&write)?;
        match &written {
            Written::Keys(hashes) => hashes.iter().for_each(|hash| self.leave_key(hash.0)),
            Written::Bucket(bucket) => self.leave_bucket(bucket),
        }
        Some(written)
    }

    fn leave_key(&mut self, hash: u64) {
        if let Some(count) = self.keys.get_mut(&hash) {
            *count -= 1;
            if *count == 0 {
                self.keys.remove(&hash);
            }
        }
    }

    fn leave_bucket(&mut self, bucket: &str) {
        if let Some(count) = self.buckets.get_mut(bucket) {
            *count -= 1;
            if *count == 0 {
                self.buckets.remove(bucket);
            }
        }
    }

    /// Whether a key has an open write.
    pub fn concern(&self, hash: HomeHash, bucket: &str) -> bool {
        self.keys.contains_key(&hash.0) || self.buckets.contains_key(bucket)
    }

    /// The keys of an open write.
    pub fn get(&self, write: WriteId) -> Option<&Written> {
        self.writes.get(&write)
    }

    pub fn iter(&self) -> impl Iterator<Item = (WriteId, &Written)> {
        self.writes.iter().map(|(write, written)| (*write, written))
    }
}

impl Written {
    /// Invalidates the outline's mappings of these keys, because the write is newer than all of its entries.
    pub(crate) fn overtake(&self, outline: &mut Outline) {
        match self {
            Written::Keys(hashes) => hashes.iter().for_each(|hash| outline.overtake(*hash)),
            Written::Bucket(bucket) => outline.overtake_bucket(bucket),
        }
    }

    /// The affected keys, split to fit into journal entries.
    pub fn reaches(&self) -> Vec<Reach<'_>> {
        match self {
            Written::Keys(hashes) => reaches(hashes),
            Written::Bucket(bucket) => vec![Reach::Bucket((&**bucket).into())],
        }
    }
}

/// Splits keys to fit into journal entries.
pub(crate) fn reaches(hashes: &[HomeHash]) -> Vec<Reach<'_>> {
    hashes.chunks(KEYS_MAX).map(|some| Reach::Keys(some.into())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: WriteId = WriteId(1);
    const TWO: WriteId = WriteId(2);

    fn keys(hashes: &[u64]) -> Written {
        Written::Keys(hashes.iter().map(|hash| HomeHash(*hash)).collect())
    }

    #[test]
    fn a_key_is_written_until_the_last_write_to_it_has_ended() {
        let mut writes = OpenWrites::default();
        writes.begin(ONE, keys(&[7, 8]));
        writes.begin(TWO, keys(&[7, 7]));
        assert_eq!(writes.end(ONE), Some(keys(&[7, 8])));
        assert!(writes.concern(HomeHash(7), "lake") && !writes.concern(HomeHash(8), "lake"));
        assert_eq!(writes.end(ONE), None, "it has ended already");
        writes.end(TWO);
        assert!(!writes.concern(HomeHash(7), "lake"));
        assert!(writes.keys.is_empty() && writes.writes.is_empty());
    }

    #[test]
    fn a_write_to_a_bucket_concerns_its_keys() {
        let mut writes = OpenWrites::default();
        writes.begin(ONE, Written::Bucket("lake".into()));
        assert!(writes.concern(HomeHash(7), "lake") && !writes.concern(HomeHash(7), "pond"));
        writes.end(ONE);
        assert!(!writes.concern(HomeHash(7), "lake") && writes.buckets.is_empty());
    }

    #[test]
    fn many_keys_are_split_into_several_entries() {
        let many = keys(&(0..2 * KEYS_MAX as u64 + 1).collect::<Vec<_>>());
        let lengths: Vec<usize> = many
            .reaches()
            .iter()
            .map(|reach| match reach {
                Reach::Keys(hashes) => hashes.len(),
                _ => 0,
            })
            .collect();
        assert_eq!(lengths, [KEYS_MAX, KEYS_MAX, 1]);
    }
}
