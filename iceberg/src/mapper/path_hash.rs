//! Hashes a bucket and key to the 128-bit ID of a file. The index stores no paths; [`PathHash`]
//! explains why that is safe.

use xxhash_rust::xxh3::xxh3_128_with_secret;

/// Size of a [`PathHash`]'s random secret: one XXH3 secret for keys and one for buckets.
pub const SECRET_BYTES: usize = 2 * PART_BYTES;
const PART_BYTES: usize = 192;

/// A keyed hash of paths, with a different secret in each process.
///
/// Among a million files, the probability of a collision is 10¹² / 2¹²⁹, about 10⁻²⁷. The
/// probability that a million lookups a second for thirty years ever match the wrong file is about
/// 10⁻¹⁸. XXH3 does not protect its secret from someone who sees hash values, but no value leaves
/// the process, so an attacker who chooses names cannot choose collisions.
///
/// After a collision, a mutable object would not be revalidated, and heat would be attributed to
/// the wrong column.
pub struct PathHash {
    key_secret: [u8; PART_BYTES],
    bucket_secret: [u8; PART_BYTES],
}

/// The hash of a file's path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct FileId(pub(super) u128);

impl PathHash {
    /// `secret` must be random and must not be disclosed.
    pub fn new(secret: &[u8; SECRET_BYTES]) -> PathHash {
        let mut hash = PathHash { key_secret: [0; PART_BYTES], bucket_secret: [0; PART_BYTES] };
        hash.key_secret.copy_from_slice(&secret[..PART_BYTES]);
        hash.bucket_secret.copy_from_slice(&secret[PART_BYTES..]);
        hash
    }

    /// Combines two hashes with independent secrets. This avoids copying bucket and key into one
    /// buffer, and distinguishes `a` + `bc` from `ab` + `c`.
    pub(super) fn file_id(&self, bucket: &[u8], key: &[u8]) -> FileId {
        FileId(
            xxh3_128_with_secret(key, &self.key_secret)
                ^ xxh3_128_with_secret(bucket, &self.bucket_secret),
        )
    }
}

impl std::fmt::Debug for PathHash {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("PathHash")
    }
}
