//! Weighted rendezvous hashing: a key belongs to the member with the highest score. A member's score does not depend
//! on the others, so a change of one member moves only keys that it gains or loses.
//! Nodes of all releases and platforms must agree on these numbers.

use std::cmp::Ordering;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::object::identity::NameRef;

/// The hash of bucket and key from which all scores of an object are derived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyHash(u64);

/// A member's claim to a key. The greater one wins; of equal scores, that of the smaller name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim<'a> {
    /// `-weight / ln(u)`, where `u` is uniform in (0, 1).
    pub score: f64,
    /// The member.
    pub name: &'a str,
}

impl KeyHash {
    /// XXH3 of the key, seeded with XXH3 of the bucket.
    pub(crate) fn of(name: NameRef<'_>) -> KeyHash {
        KeyHash(xxh3_64_with_seed(name.key.as_bytes(), xxh3_64(name.bucket.as_bytes())))
    }

    /// The claim of a member.
    pub(crate) fn claim(self, name: &str, weight: u64) -> Claim<'_> {
        // With 52 bits, adding the half is exact, so `u` is neither 0 nor 1.
        let bits = xxh3_64_with_seed(name.as_bytes(), self.0) >> 12;
        let u = (bits as f64 + 0.5) / (1_u64 << 52) as f64;
        // Not `f64::ln`, whose last digit depends on the platform.
        Claim { score: -(weight as f64) / libm::log(u), name }
    }
}

impl Ord for Claim<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.score.total_cmp(&other.score).then_with(|| other.name.cmp(self.name))
    }
}

impl PartialOrd for Claim<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Claim<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Claim<'_> {}

/// The owner of a key among members with these names and weights; `None` if all weights are zero.
pub(crate) fn owner<'a>(
    key: KeyHash,
    members: impl IntoIterator<Item = (&'a str, u64)>,
) -> Option<&'a str> {
    let weighted = members.into_iter().filter(|(_, weight)| *weight > 0);
    weighted.map(|(name, weight)| key.claim(name, weight)).max().map(|claim| claim.name)
}

#[cfg(test)]
mod tests;
