//! Short hashes that identify an object's content and its version. They are stored in hexadecimal.

use std::fmt;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest as _, Sha256};

/// Of an object's content.
pub(super) type Digest = ShortHash<16>;
/// Of an ETag. It is only compared with other versions of the same object.
pub(super) type Version = ShortHash<8>;

/// The first bytes of a SHA-256.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ShortHash<const BYTES: usize>([u8; BYTES]);

impl<const BYTES: usize> ShortHash<BYTES> {
    pub(super) const ZERO: Self = ShortHash([0; BYTES]);

    pub(super) fn of(content: impl AsRef<[u8]>) -> Self {
        Self::finish(Sha256::new_with_prefix(content))
    }

    pub(super) fn finish(hasher: Sha256) -> Self {
        ShortHash(*hasher.finalize().first_chunk().expect("a SHA-256 is longer"))
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut bytes = [0; BYTES];
        hex::decode_to_slice(text, &mut bytes).ok()?;
        Some(ShortHash(bytes))
    }
}

impl Version {
    /// Listings and headers differ in their quotes.
    pub(super) fn of_etag(etag: &str) -> Version {
        Version::of(etag.trim_matches('"'))
    }
}

/// Spreads names evenly over `0..count`.
pub(super) fn slot_of(name: &str, count: usize) -> usize {
    u32::from_le_bytes(ShortHash::of(name).0) as usize % count
}

impl<const BYTES: usize> fmt::Display for ShortHash<BYTES> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&hex::encode(self.0))
    }
}

impl<const BYTES: usize> Serialize for ShortHash<BYTES> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de, const BYTES: usize> Deserialize<'de> for ShortHash<BYTES> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::parse(&text).ok_or_else(|| D::Error::custom("expected a hexadecimal hash"))
    }
}
