//! Credentials that catalogs vend for the objects of their tables. Each key covers one prefix and
//! may expire. The node signs its own reads of an object with the key that covers it, if there is
//! one. A vended key is never printed, and never signs a write.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::{Arc, Mutex, PoisonError};

use nilas_base::{HashMap, UnixMillis};

use super::signer::SigningKey;

/// A vended key and its scope.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VendedKey {
    pub bucket: Box<str>,
    /// The decoded prefix of the object keys that it covers.
    pub prefix: Box<str>,
    pub key: Arc<SigningKey>,
    /// The expiry time, if it is known.
    pub expires_at: Option<UnixMillis>,
}

/// The current vended keys. Clones share their state.
#[derive(Clone, Default)]
pub struct VendedKeys(Arc<Mutex<Registry>>);

/// Identifies the source of a set of keys.
type VendedKeyUpdater = Box<str>;
/// A bucket and a key prefix.
type Prefix = (Box<str>, Box<str>);

#[derive(Default)]
struct Registry {
    /// By bucket and prefix.
    entries: HashMap<Box<str>, BTreeMap<Box<str>, Vec<Entry>>>,
    /// The prefixes of each source.
    prefixes: HashMap<VendedKeyUpdater, Vec<Prefix>>,
}

struct Entry {
    source: VendedKeyUpdater,
    key: Arc<SigningKey>,
    expires_at: Option<UnixMillis>,
    is_refused: bool,
}

impl VendedKeys {
    /// Replaces all keys from `source` with `keys`.
    pub fn lend(&self, source: &str, keys: Vec<VendedKey>) {
        let mut registry = self.lock();
        registry.remove_source(source);
        let mut prefixes = Vec::with_capacity(keys.len());
        for VendedKey { bucket, prefix, key, expires_at } in keys {
            let entry = Entry { source: source.into(), key, expires_at, is_refused: false };
            let of_bucket = registry.entries.entry(bucket.clone()).or_default();
            of_bucket.entry(prefix.clone()).or_default().push(entry);
            prefixes.push((bucket, prefix));
        }
        if !prefixes.is_empty() {
            registry.prefixes.insert(source.into(), prefixes);
        }
    }

    /// The usable key with the longest prefix that covers an object.
    pub fn of(&self, bucket: &str, key: &str, now: UnixMillis) -> Option<Arc<SigningKey>> {
        let registry = self.lock();
        let of_bucket = registry.entries.get(bucket)?;
        let mut within = key;
        loop {
            let below = (Bound::Unbounded, Bound::Included(within));
            let (prefix, entries) = of_bucket.range::<str, _>(below).next_back()?;
            let shared = shared_bytes(prefix, within);
            if shared == prefix.len() {
                let usable = entries.iter().find(|entry| entry.is_usable(now));
                if let Some(entry) = usable {
                    return Some(Arc::clone(&entry.key));
                }
                // Try the next shorter prefix.
                let (at, _) = prefix.char_indices().next_back()?;
                within = &within[..at];
            } else {
                within = &within[..shared];
            }
        }
    }

    /// Marks a key that the origin has rejected. It is not used again until its source supplies it
    /// again.
    pub fn refused(&self, key: &Arc<SigningKey>) {
        let mut registry = self.lock();
        let entries = registry.entries.values_mut().flat_map(BTreeMap::values_mut).flatten();
        entries.filter(|it| Arc::ptr_eq(&it.key, key)).for_each(|it| it.is_refused = true);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Registry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for VendedKeys {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefixes: usize = self.lock().entries.values().map(BTreeMap::len).sum();
        write!(formatter, "VendedKeys {{ prefixes: {prefixes} }}")
    }
}

impl Registry {
    fn remove_source(&mut self, source: &str) {
        for (bucket, prefix) in self.prefixes.remove(source).unwrap_or_default() {
            let Some(of_bucket) = self.entries.get_mut(&bucket) else { continue };
            let Some(entries) = of_bucket.get_mut(&prefix) else { continue };
            entries.retain(|entry| *entry.source != *source);
            if entries.is_empty() {
                of_bucket.remove(&prefix);
            }
            if of_bucket.is_empty() {
                self.entries.remove(&bucket);
            }
        }
    }
}

impl Entry {
    fn is_usable(&self, now: UnixMillis) -> bool {
        !self.is_refused && self.expires_at.is_none_or(|end| now < end)
    }
}

/// The length in bytes of the common prefix of two strings, in whole characters.
fn shared_bytes(one: &str, other: &str) -> usize {
    let same = one.char_indices().zip(other.chars()).take_while(|((_, a), b)| a == b);
    same.last().map_or(0, |((at, it), _)| at + it.len_utf8())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW: UnixMillis = UnixMillis(1000);

    fn key(name: &str) -> Arc<SigningKey> {
        Arc::new(SigningKey {
            access_key: name.to_owned(),
            secret_key: "s".to_owned(),
            session_token: None,
        })
    }

    fn vended(prefix: &str, name: &str, expires_at: Option<u64>) -> VendedKey {
        let expires_at = expires_at.map(UnixMillis);
        VendedKey { bucket: "lake".into(), prefix: prefix.into(), key: key(name), expires_at }
    }

    fn name_of(keys: &VendedKeys, key: &str) -> Option<String> {
        keys.of("lake", key, NOW).map(|key| key.access_key.clone())
    }

    #[test]
    fn the_longest_prefix_with_a_good_key_decides() {
        let keys = VendedKeys::default();
        keys.lend("t", vec![vended("db/", "db", None), vended("db/t/", "t", Some(1001))]);
        keys.lend("old", vec![vended("db/t/x", "old", Some(1000))]);
        for (key, expected) in [
            ("db/t/x1", Some("t")),
            ("db/t/a", Some("t")),
            ("db/t", Some("db")),
            ("db/é", Some("db")),
            ("d", None),
            ("", None),
            ("zz", None),
        ] {
            assert_eq!(name_of(&keys, key).as_deref(), expected, "{key}");
        }
        assert_eq!(keys.of("lak", "db/t/x", NOW), None);
        assert_eq!(keys.of("lake2", "db/t/x", NOW), None);
    }

    #[test]
    fn new_keys_replace_those_of_the_same_source() {
        let keys = VendedKeys::default();
        keys.lend("one", vec![vended("db/", "first", None)]);
        keys.lend("two", vec![vended("db/", "second", None)]);
        keys.lend("one", vec![vended("x/", "third", None)]);
        assert_eq!(name_of(&keys, "db/a").as_deref(), Some("second"));
        assert_eq!(name_of(&keys, "x/a").as_deref(), Some("third"));
        keys.lend("two", Vec::new());
        assert_eq!(name_of(&keys, "db/a"), None);
    }

    #[test]
    fn a_refused_key_is_used_again_only_once_it_is_vended_again() {
        let keys = VendedKeys::default();
        keys.lend("one", vec![vended("db/", "a", None)]);
        keys.refused(&keys.of("lake", "db/x", NOW).expect("lent"));
        assert_eq!(name_of(&keys, "db/x"), None);
        keys.lend("one", vec![vended("db/", "a", None)]);
        assert_eq!(name_of(&keys, "db/x").as_deref(), Some("a"));
    }

    #[test]
    fn no_secret_is_printed() {
        let keys = VendedKeys::default();
        keys.lend("one", vec![vended("db/", "a", None)]);
        assert_eq!(format!("{keys:?}"), "VendedKeys { prefixes: 1 }");
    }

    proptest! {
        #[test]
        fn the_lookup_matches_a_linear_search(
            prefixes in proptest::collection::vec(("[ab/é]{0,5}", 998_u64..1003), 0..8),
            asked in "[ab/é]{0,6}",
        ) {
            let keys = VendedKeys::default();
            for (number, (prefix, end)) in prefixes.iter().enumerate() {
                keys.lend(&number.to_string(), vec![vended(prefix, prefix, Some(*end))]);
            }
            let fitting = prefixes.iter().filter(|(prefix, end)| {
                *end > NOW.0 && asked.starts_with(prefix.as_str())
            });
            let longest = fitting.max_by_key(|(prefix, _)| prefix.len());
            prop_assert_eq!(name_of(&keys, &asked), longest.map(|(prefix, _)| prefix.clone()));
        }
    }
}
