//! A mapping together with what its home knows about it: how long it is fresh, who may read it, and whether it is
//! journaled or replicated.

use std::sync::Arc;

use nilas_base::Monotonic;
use nilas_origin::IdentityId;

use super::{Mapping, Readers};
use crate::object::identity::NameRef;
use crate::object::revocation::Revoker;

/// How long a mapping may be served without revalidation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// Until a write to the key is seen, but see [`Entry::confirm_by`].
    Immutable,
    /// Until this time.
    Until(Monotonic),
    /// Every read revalidates it, for example because it was fetched while a write with an unknown outcome was pending.
    Never,
}

/// Why a mapping is taken to be the version that a watched table lists, if one does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Basis {
    /// It was requested from the origin while no table listed the file.
    Assumed,
    /// It comes from the journal and has not been compared with the index yet.
    Recovered,
    /// It was requested after a table listed the file, or was recovered and agrees with the index.
    Confirmed,
}

/// A mapping, and what its home knows about it.
#[derive(Debug)]
pub struct Entry {
    pub mapping: Arc<Mapping>,
    pub freshness: Freshness,
    /// Whether it must still be compared with the catalog.
    pub basis: Basis,
    /// The bucket's generation when the mapping was fetched. The entry is void once the generation changes.
    pub bucket_generation: u64,
    /// The identities that the origin has authorised. The node's own is in `is_foreign` instead.
    pub(super) readers: Readers,
    /// Whether it was read since eviction last considered it.
    pub(super) read_since: bool,
    /// Whether it was read since packing last considered it.
    pub(super) is_in_use: bool,
    /// Until when the home reads ahead of a sequential reader, and must therefore see every range.
    pub(crate) read_ahead_until: Monotonic,
    /// When an object that is immutable only by its name must be confirmed at the origin again.
    pub confirm_by: Monotonic,
    /// Whether it has replaced an entry of the same version, as after a revalidation.
    pub(crate) was_unchanged: bool,
    /// The checkpoint since which the mapping is in the journal; `None` if it is not journaled.
    pub journaled: Option<CheckpointNumber>,
    /// Whether it was recovered as immutable because a catalog listed the file, which the catalog may no longer do.
    pub is_hearsay: bool,
    /// Whether the origin has served this version only to other identities than the node's, or to paying requesters.
    /// Clients that act as the node then need an origin request too.
    pub is_foreign: bool,
    /// The shard's confirmation number when the mapping was fetched. Zero for a recovered mapping; a cluster member's
    /// number is never zero.
    pub confirmation: u32,
    /// If it comes from a peer, when it must be revalidated whatever its freshness.
    pub lease_until: Monotonic,
    /// Present once it has been replicated.
    pub(super) revoker: Option<Revoker>,
}

/// The lease of a mapping that comes from the origin.
const NO_LEASE: Monotonic = Monotonic(u64::MAX);

/// Counts the checkpoints of a journal, from the node's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckpointNumber(pub u32);

impl Entry {
    /// An entry without authorised readers.
    pub fn new(mapping: Arc<Mapping>, freshness: Freshness, bucket_generation: u64) -> Entry {
        let readers = Readers::default();
        Entry {
            mapping,
            freshness,
            basis: Basis::Assumed,
            bucket_generation,
            readers,
            read_since: false,
            is_in_use: false,
            read_ahead_until: Monotonic(0),
            confirm_by: Monotonic(0),
            was_unchanged: false,
            journaled: None,
            is_hearsay: false,
            is_foreign: false,
            confirmation: 0,
            lease_until: NO_LEASE,
            revoker: None,
        }
    }

    /// Whether it comes from a peer.
    pub(crate) fn is_leased(&self) -> bool {
        self.lease_until != NO_LEASE
    }

    /// When an identity's authorisation expires; `None` if it has none.
    pub(crate) fn allows_until(&self, identity: IdentityId) -> Option<Monotonic> {
        self.readers.until(identity)
    }

    /// Extends `read_ahead_until`. Replicas from before the read-ahead began are revoked.
    pub(crate) fn note_read_ahead(&mut self, now: Monotonic, until: Monotonic) {
        if self.read_ahead_until <= now {
            self.for_change();
        }
        self.read_ahead_until = until;
    }

    #[inline]
    pub(super) fn is_of(&self, name: NameRef<'_>) -> bool {
        self.mapping.name.as_ref().as_ref() == name
    }

    pub(super) fn is_replicated(&self) -> bool {
        self.revoker.as_ref().is_some_and(Revoker::has_stamps)
    }

    /// Packing would revoke its replicas, or break the weak reference by which it waits for the journal.
    pub(super) fn may_be_packed(&self) -> bool {
        !self.is_replicated() && Arc::weak_count(&self.mapping) == 0
    }

    /// Whether both entries have the same mapping, freshness and bucket generation.
    pub(super) fn is_as_good_as(&self, other: &Entry) -> bool {
        self.bucket_generation == other.bucket_generation
            && self.freshness == other.freshness
            && self.mapping == other.mapping
    }

    pub(super) fn weight_bytes(&self) -> u64 {
        let revoker_bytes = self.revoker.as_ref().map_or(0, |_| Revoker::BYTES);
        self.mapping.weight_bytes() + self.readers.weight_bytes() + revoker_bytes
    }

    /// Revokes its replicas, since it is about to be changed.
    pub(super) fn for_change(&mut self) -> &mut Entry {
        self.revoker.iter().for_each(Revoker::revoke);
        self
    }
}
