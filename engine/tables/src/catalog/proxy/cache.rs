//! Cached responses, evicted least recently used first. The key is a digest of what the catalog was sent, so callers
//! share an entry only if the catalog could not tell them apart, and no caller's token is stored.

use std::collections::BTreeMap;

use http::HeaderValue;
use nilas_base::{HashMap, Monotonic, UnixMillis};
use nilas_iceberg::catalog::{CatalogError, Envelope};
use nilas_iceberg::change::is_numbered_metadata;
use sha2::{Digest, Sha256};

use super::message::Reply;
use crate::catalog::transport::Call;

/// Charged for an entry, and for each of its headers, on top of their text.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 1024;
const HEADER_OVERHEAD_BYTES: usize = 256;
/// Headers that are known not to affect a response. All others are part of the key, because they may carry an identity
/// or select a tenant.
const UNKEYED_HEADERS: [&str; 5] =
    ["cache-control", "traceparent", "tracestate", "x-amzn-trace-id", "x-request-id"];
/// Parts of the names of table properties that hold a secret.
const SECRET_WORDS: [&str; 3] = ["token", "secret", "account.key"];

pub(super) type Key = [u8; 32];

#[derive(Clone)]
pub(super) struct Entry {
    pub(super) reply: Reply,
    pub(super) upstream_etag: Option<HeaderValue>,
    /// The resource's epoch when the request was sent.
    pub(super) epoch: u64,
    pub(super) fresh_until: Monotonic,
    /// Set for a response with credentials. After this time it is not served, even if the catalog returns 304.
    pub(super) usable_until: Option<UnixMillis>,
    /// From this time on, a response with credentials is fetched again instead of being revalidated. Most catalogs
    /// derive the ETag from the metadata alone, so a 304 does not show that the grant is the same.
    pub(super) renew_at: Monotonic,
}

/// The memory that a value of a [`Cache`] is charged for.
pub(super) trait Weight {
    fn weight_bytes(&self) -> usize;
}

impl Weight for Entry {
    fn weight_bytes(&self) -> usize {
        let headers = self.reply.headers().iter();
        let headers =
            headers.map(|(name, value)| HEADER_OVERHEAD_BYTES + name.as_str().len() + value.len());
        ENTRY_OVERHEAD_BYTES + headers.sum::<usize>() + self.reply.body().len()
    }
}

/// Responses hold session tokens, so each rotation of the session keys starts with new entries.
pub(super) fn key(call: &Call, rotations: u64) -> Key {
    let headers = call.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    let mut headers: Vec<_> = headers.filter(|(name, _)| !UNKEYED_HEADERS.contains(name)).collect();
    headers.sort_by_key(|(name, _)| *name);
    // Unambiguous: no target, name or value contains a line feed.
    let digest =
        headers.iter().fold(Sha256::new_with_prefix(&call.target), |digest, (name, value)| {
            digest.chain_update("\n").chain_update(name).chain_update("\n").chain_update(value)
        });
    digest.chain_update(rotations.to_le_bytes()).finalize().into()
}

/// Until when a response received `now` may be repeated: for half the remaining lifetime of its credentials, not at
/// all if that is unknown, and without limit (`None`) if it has none.
pub(super) fn usable_until(body: &[u8], now: UnixMillis) -> Option<UnixMillis> {
    let never = Some(UnixMillis(0));
    let read = || -> Result<_, CatalogError> {
        let envelope = Envelope::parse(body)?;
        Ok((envelope.credentials()?, envelope.properties("config")?))
    };
    let Ok((credentials, config)) = read() else { return never };
    // `token` is a table-scoped bearer token, whose expiry is not stated.
    if credentials.has_unknown_end() || config.contains_key("token") {
        return never;
    }
    let is_secret = |name: &String| SECRET_WORDS.iter().any(|word| name.contains(word));
    match credentials.expires_at() {
        Some(end) => Some(half_life(now, end)),
        None => never.filter(|_| config.keys().any(is_secret)),
    }
}

/// The middle of the life of credentials that were received `now`.
pub(super) fn half_life(now: UnixMillis, end: UnixMillis) -> UnixMillis {
    UnixMillis(now.0.midpoint(end.0).min(end.0))
}

/// Whether a response is for a table at a `vN.metadata.json`. Many catalogs derive the ETag from the location, and would
/// return 304 for a table that was created again.
pub(super) fn has_reusable_location(body: &[u8]) -> bool {
    let location = Envelope::parse(body).and_then(|it| it.get::<String>("metadata-location"));
    location.is_ok_and(|location| is_numbered_metadata(&location))
}

pub(super) struct Cache<T> {
    entries: HashMap<Key, (u64, T)>,
    by_last_use: BTreeMap<u64, Key>,
    uses: u64,
    used_bytes: usize,
    bytes_max: usize,
}

impl<T: Clone + Weight> Cache<T> {
    pub(super) fn new(bytes_max: usize) -> Cache<T> {
        Cache {
            entries: HashMap::default(),
            by_last_use: BTreeMap::new(),
            uses: 0,
            used_bytes: 0,
            bytes_max,
        }
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes
    }

    pub(super) fn get(&mut self, key: &Key) -> Option<T> {
        let entry = self.remove(key)?;
        self.insert(*key, entry.clone());
        Some(entry)
    }

    pub(super) fn insert(&mut self, key: Key, entry: T) {
        self.remove(&key);
        let Some(others_bytes_max) = self.bytes_max.checked_sub(entry.weight_bytes()) else {
            return;
        };
        while self.used_bytes > others_bytes_max {
            let (_, oldest) = self.by_last_use.pop_first().expect("some entry uses the bytes");
            self.remove(&oldest);
        }
        self.uses += 1;
        self.used_bytes += entry.weight_bytes();
        self.by_last_use.insert(self.uses, key);
        self.entries.insert(key, (self.uses, entry));
    }

    pub(super) fn remove(&mut self, key: &Key) -> Option<T> {
        let (last_use, entry) = self.entries.remove(key)?;
        self.by_last_use.remove(&last_use);
        self.used_bytes -= entry.weight_bytes();
        Some(entry)
    }
}
