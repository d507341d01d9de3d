//! Remembers which files the node has lately let each caller read.
//!
//! All callers share the caches, and only the origin knows whether a bucket policy denies a file to one of them. So
//! whatever is cached of a file is used only with a *permit* for that caller and that file. Any successful GET gives
//! one; a caller who has none reads the file's first byte.
//!
//! Many catalogs vend a new key for every load, and thus for every query. So the permits of a bearer token outlast its
//! keys, and a new key only has to succeed once, with any file.

use std::hash::Hash;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use nilas_base::{Clock, HashMap, Monotonic};
use nilas_origin::Signer;

use super::digest;
use crate::caller::{Caller, NodeKey};
use crate::memory;

/// For a caller with its own identity at the origin. It adds to the time for which the node caches the permission.
const PERMIT_TIME_MAX: Duration = Duration::from_secs(30);
/// For a caller who acts as the node. Its permit only shows that the node's own key can read the file, which the node
/// does not confirm again either.
const NODE_PERMIT_TIME: Duration = Duration::from_secs(300);
/// Permits in each of the two generations, which takes 5 MiB for each. Losing a permit only costs a request.
const PERMITS_MAX: usize = 100_000;

/// Whose permits a storage key uses.
#[derive(Clone, Copy)]
pub(super) struct Holder {
    caller: [u8; 32],
    /// Present for a vended key.
    key: Option<[u8; 32]>,
    acts_as_node: bool,
}

impl Holder {
    pub(super) fn of_node_key(key: &NodeKey) -> Holder {
        // A reload can give an access key another identity at the origin.
        let origin_key = match key.signer() {
            Signer::Key(own) => Some((&own.access_key, &own.secret_key)),
            _ => None,
        };
        Holder {
            caller: digest((Caller::from(key.clone()).id, origin_key)),
            key: None,
            acts_as_node: *key.signer() == Signer::Node,
        }
    }

    pub(super) fn of_vended_key(caller: &Caller, key: impl Hash) -> Holder {
        Holder { caller: digest(&caller.id), key: Some(digest(key)), acts_as_node: false }
    }
}

/// What a permit is for.
#[derive(Clone, Copy, Hash)]
pub(super) enum Subject<'a> {
    /// The file at this path.
    File(&'a str),
    /// All files of the set with this digest.
    Files(&'a [u8; 32]),
}

pub(super) struct Permits {
    /// When each permit ends. When the first generation is full, it replaces the second.
    generations: Mutex<[HashMap<[u8; 32], Monotonic>; 2]>,
    time: Duration,
    clock: Clock,
}

impl Permits {
    pub(super) fn new(authorisation_ttl: Duration, clock: Clock) -> Permits {
        let time = authorisation_ttl.min(PERMIT_TIME_MAX);
        Permits { generations: Mutex::default(), time, clock }
    }

    /// When the permit ends that a request gives if it is sent now.
    pub(super) fn next_end(&self, holder: &Holder) -> Monotonic {
        self.clock.now().after(if holder.acts_as_node { NODE_PERMIT_TIME } else { self.time })
    }

    /// The end of a valid permit.
    pub(super) fn find(&self, holder: &Holder, subject: Subject<'_>) -> Option<Monotonic> {
        let (id, now) = (digest((holder.caller, subject)), self.clock.now());
        let generations = self.generations.lock().unwrap_or_else(PoisonError::into_inner);
        let valid_end = |id: &[u8; 32]| {
            generations.iter().find_map(|ends| ends.get(id)).copied().filter(|&end| now < end)
        };
        if holder.key.is_some_and(|key| valid_end(&key).is_none()) {
            return None;
        }
        valid_end(&id)
    }

    /// Records that the node has accepted a request for `path`.
    pub(super) fn record_read(&self, holder: &Holder, path: &str, end: Monotonic) {
        self.record(holder, Subject::File(path), end);
        if let Some(key) = holder.key {
            self.insert(key, end);
        }
    }

    pub(super) fn record(&self, holder: &Holder, subject: Subject<'_>, end: Monotonic) {
        self.insert(digest((holder.caller, subject)), end);
    }

    fn insert(&self, id: [u8; 32], end: Monotonic) {
        memory::for_cache(|| {
            let mut generations = self.generations.lock().unwrap_or_else(PoisonError::into_inner);
            let [recent, earlier] = &mut *generations;
            if recent.len() >= PERMITS_MAX {
                *earlier = std::mem::take(recent);
            }
            recent.insert(id, end);
        });
    }
}
