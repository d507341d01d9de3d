//! Decides whether a cached mapping may be served at once, served while the origin is down, or used only for a
//! conditional request. Nothing here waits.

use std::sync::Arc;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_net::peer::Lifetime;
use nilas_origin::Signer;

use crate::call::{EtagHash, Permit, Validity};
use crate::cluster::millis;
use crate::home::persist;
use crate::mutation::Mutation;
use crate::object::freshness::{Mutability, Verdict};
use crate::object::identity::{NameRef, ObjectName};
use crate::object::mapping::{EMPTY_ETAG, Entry, Freshness, Mapping};
use crate::shard::Shard;

/// How long the result of [`is_declared`] is used at least, so that replicas last even without an `authorisation_ttl`.
const DECLARED_TIME_MIN: Duration = Duration::from_secs(10);

pub(super) fn authoritative(
    shard: &Shard,
    name: NameRef<'_>,
    signer: &Signer,
) -> Option<Arc<Mapping>> {
    fresh(shard, name, signer, Use::AtOnce)
}

/// The mapping for one of the node's own reads. A catalog has named the file, so it needs no confirmation, although a
/// manifest list or a manifest is read before the index has it.
#[cold]
pub(super) fn named_by_catalog(shard: &Shard, name: NameRef<'_>) -> Option<Arc<Mapping>> {
    fresh(shard, name, &Signer::Node, Use::Own)
}

/// The mapping for a range request that names its version, if the origin has confirmed that version lately. The client
/// has opened the object before, and wants no other version.
#[cold]
pub(super) fn pinned(
    shard: &Shard,
    name: NameRef<'_>,
    signer: &Signer,
    etag: EtagHash,
) -> Option<Arc<Mapping>> {
    let is_named =
        |it: &Arc<Mapping>| &*it.etag != EMPTY_ETAG && EtagHash::of(it.etag.as_bytes()) == etag;
    fresh(shard, name, signer, Use::Pinned).filter(is_named)
}

/// Whether the node's own reads need not revalidate a mapping. They do so for all others, which spares clients the
/// request once a table is warm.
pub(super) fn is_settled(shard: &Shard, name: NameRef<'_>) -> bool {
    shard
        .home
        .mappings
        .borrow()
        .entry(name)
        .is_some_and(|it| shard.home.judge.borrow().is_settled(&it))
}

/// A mutable object's mapping or authorisation that has expired after this time still serves a [`pinned`] request.
pub(super) fn pinned_since(shard: &Shard, now: Monotonic) -> Monotonic {
    Monotonic(now.0.saturating_sub(shard.settings.freshness.pinned_time.as_nanos() as u64))
}

/// When a mapping is to be used.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    AtOnce,
    /// For a request that names the version. The limits of a mutable object are extended by `pinned_time`.
    Pinned,
    /// For one of the node's own reads.
    Own,
    /// Neither the owner node nor the origin has responded.
    InOutage,
}

/// Replicas rely on this function reading only the entry, `Watched` state, the current credentials, and time limits
/// that [`permit`] passes on.
#[inline]
fn fresh(shard: &Shard, name: NameRef<'_>, signer: &Signer, when: Use) -> Option<Arc<Mapping>> {
    let mut mappings = shard.home.mappings.borrow_mut();
    let entry = mappings.look_up(name)?;
    let mut now = shard.reactor.clock().now();
    if when == Use::Pinned && entry.freshness != Freshness::Immutable {
        now = pinned_since(shard, now);
    }
    if is_void(shard, entry)
        || shard.is_held(name, entry.mapping.home_hash)
        || !(is_allowed(entry, signer, now) || is_permit_skipped(shard, signer))
        || (shard.cluster.is_some()
            && (!is_confirmed(shard, entry) || (when != Use::InOutage && entry.lease_until <= now)))
    {
        return None;
    }
    let needs_no_confirmation = |entry: &mut Entry| {
        entry.confirm_by > now
            || matches!(when, Use::Own | Use::InOutage)
            || is_declared(shard, entry)
    };
    let is_fresh = match entry.freshness {
        Freshness::Immutable => needs_no_confirmation(entry),
        Freshness::Until(until) => {
            until > now || (is_seen_immutable(shard, entry) && needs_no_confirmation(entry))
        }
        Freshness::Never => false,
    };
    let is_accepted = is_fresh
        && match shard.home.judge.borrow().verdict(entry) {
            Verdict::Stands => true,
            Verdict::Unconfirmed => when == Use::InOutage,
            Verdict::Contradicted => false,
        };
    is_accepted.then(|| Arc::clone(&entry.mapping))
}

fn is_permit_skipped(shard: &Shard, signer: &Signer) -> bool {
    Mutation::OneIdentityNeedsNoPermit.is_planted()
        && matches!(signer, Signer::Key(_))
        && shard.access.current().grants().iter().all(|grant| grant.signer == *signer)
}

/// Whether a glob or a catalog says that the object is immutable, so that it needs no confirmation. If so, the next hits
/// need not ask again.
#[cold]
fn is_declared(shard: &Shard, entry: &mut Entry) -> bool {
    let judge = shard.home.judge.borrow();
    let is_declared = judge.is_declared(entry.mapping.name.as_ref().as_ref())
        || (entry.is_hearsay && judge.awaits_catalogs());
    if is_declared {
        let time = shard.settings.authorisation_ttl.max(DECLARED_TIME_MIN);
        entry.confirm_by = shard.reactor.clock().now().after(time);
    }
    is_declared
}

/// Whether this node has been notified of every write through other nodes since it fetched the mapping.
fn is_confirmed(shard: &Shard, entry: &Entry) -> bool {
    entry.confirmation == shard.home.epochs.borrow().confirmation()
}

/// Whether a known mapping must be replaced and not only revalidated. An unnoticed write may have changed the headers
/// but not the ETag, which a 304 would not show. So may the write for which the key was held when the mapping was
/// fetched.
pub(super) fn needs_new_headers(shard: &Shard, name: NameRef<'_>) -> bool {
    let mut mappings = shard.home.mappings.borrow_mut();
    mappings.peek(name).is_some_and(|entry| {
        entry.is_leased() || entry.freshness == Freshness::Never || !is_confirmed(shard, entry)
    })
}

/// Whether an expired mapping is revalidated with a plain HEAD, which also shows the headers that have changed while the
/// ETag has not. A 304 does not, but a conditional GET saves a round trip if the content has changed. So that is kept for
/// clients that want bytes of an object that was not found unchanged last time, provided that a TTL allows stale headers.
pub(super) fn is_revalidated_by_head(shard: &Shard, name: NameRef<'_>, wants_body: bool) -> bool {
    let (now, has_ttl) =
        (shard.reactor.clock().now(), !shard.settings.freshness.mutable_ttl.is_zero());
    shard.home.mappings.borrow().entry(name).is_some_and(|entry| {
        entry.mapping.is_in_transition()
            || match entry.freshness {
                Freshness::Until(until) => {
                    until <= now && (entry.was_unchanged || !wants_body || !has_ttl)
                }
                Freshness::Immutable => {
                    entry.confirm_by <= now && !shard.home.judge.borrow().is_declared(name)
                }
                Freshness::Never => !has_ttl,
            }
    })
}

/// How much longer this node would use a mapping for a signer.
pub(super) fn lifetime(shard: &Shard, mapping: &Mapping, signer: &Signer) -> Lifetime {
    let (name, now) = (mapping.name.as_ref().as_ref(), shard.reactor.clock().now());
    let is_current = authoritative(shard, name, signer).is_some_and(|current| *current == *mapping);
    let mappings = shard.home.mappings.borrow();
    let Some(entry) = mappings.entry(name).filter(|_| is_current) else {
        return Lifetime::default();
    };
    let allowed = match allowed_until(&entry, signer) {
        Some(until) => until.since(now),
        None => shard.settings.authorisation_ttl,
    };
    Lifetime { fresh_ms: millis(fresh_until(&entry, now).since(now)), allowed_ms: millis(allowed) }
}

/// Lets another shard serve a mapping to a signer for as long as this one would.
pub(crate) fn permit(shard: &Shard, name: NameRef<'_>, signer: &Signer) -> Option<Permit> {
    // Read this first: another thread may replace the credentials meanwhile, which must void the permit.
    let roster_edition = shard.access.edition();
    let mapping = authoritative(shard, name, signer)?;
    let mut mappings = shard.home.mappings.borrow_mut();
    let (entry, now) = (mappings.look_up(name)?, shard.reactor.clock().now());
    let fresh_until = fresh_until(entry, now);
    let read_ahead_until = Some(entry.read_ahead_until).filter(|until| *until > now);
    let until = allowed_until(entry, signer).map_or(fresh_until, |it| it.min(fresh_until));
    let (entry, rules) = (mappings.stamp(name)?, shard.home.replicas.rules.stamp());
    Some(Permit {
        mapping,
        until,
        read_ahead_until,
        validity: Validity { entry, rules, roster_edition },
    })
}

fn fresh_until(entry: &Entry, now: Monotonic) -> Monotonic {
    match entry.freshness {
        Freshness::Immutable => entry.confirm_by.min(entry.lease_until),
        Freshness::Until(until) => until.min(entry.lease_until),
        Freshness::Never => now,
    }
}

/// When the authorisation of a signer that is allowed an entry ends; `None` if it needs none.
fn allowed_until(entry: &Entry, signer: &Signer) -> Option<Monotonic> {
    let until = signer.identity().and_then(|identity| entry.allows_until(identity));
    until.filter(|_| !is_shared(entry, signer))
}

/// Marks an object that was cached before its table was recognised as immutable, without waiting for another read. The
/// next read may come only after a restart, and the mapping must be journaled by then.
pub(super) fn believe(shard: &Shard, name: NameRef<'_>) {
    let mut mappings = shard.home.mappings.borrow_mut();
    if let Some(entry) = mappings.peek(name)
        && matches!(entry.freshness, Freshness::Until(_))
        && !is_void(shard, entry)
        && !shard.is_held(name, entry.mapping.home_hash)
    {
        is_seen_immutable(shard, entry);
    }
}

/// Marks and journals an entry as immutable if the rules now say so, and returns whether they do. A catalog's listing
/// is not enough: it may refer to another version than the cached one, so that case needs one revalidation.
fn is_seen_immutable(shard: &Shard, entry: &mut Entry) -> bool {
    let name = entry.mapping.name.as_ref().as_ref();
    let is_immutable =
        shard.home.judge.borrow().is_immutable_by_rule(name) && !entry.mapping.is_in_transition();
    if is_immutable {
        entry.freshness = Freshness::Immutable;
        persist::keep(shard, entry);
    }
    is_immutable
}

/// Whether the signer is authorised to read the entry at `now`.
pub(super) fn is_allowed(entry: &Entry, signer: &Signer, now: Monotonic) -> bool {
    is_shared(entry, signer)
        || signer
            .identity()
            .and_then(|identity| entry.allows_until(identity))
            .is_some_and(|until| until > now)
}

/// Whether an entry needs no authorisation: the client acts as the node, whose own key has fetched this version.
#[inline]
fn is_shared(entry: &Entry, signer: &Signer) -> bool {
    matches!(signer, Signer::Node) && !entry.is_foreign
}

/// Whether the entry's bucket was invalidated, or its key purged by prefix or more widely, since it was fetched.
/// Nothing of a void entry may be used, not even its ETag.
pub(crate) fn is_void(shard: &Shard, entry: &Entry) -> bool {
    let name = entry.mapping.name.as_ref().as_ref();
    let generation = shard.home.epochs.borrow().bucket_generation(name.bucket);
    entry.bucket_generation != generation
        || shard.home.purges.borrow().is_purged(name, entry.mapping.era)
}

/// The version to serve while the origin is unavailable: a fresh one, or one that expired within
/// `cache.stale_if_error`.
pub(super) fn at_hand(shard: &Shard, name: NameRef<'_>, signer: &Signer) -> Option<Arc<Mapping>> {
    if let Some(mapping) = fresh(shard, name, signer, Use::InOutage) {
        return Some(mapping);
    }
    let mut mappings = shard.home.mappings.borrow_mut();
    let entry = mappings.get(name)?;
    if is_void(shard, entry)
        || shard.is_held(name, entry.mapping.home_hash)
        || !is_confirmed(shard, entry)
        || shard.home.judge.borrow().verdict(entry) == Verdict::Contradicted
    {
        return None;
    }
    // Only the headers of such an object have expired.
    if matches!(entry.freshness, Freshness::Until(_))
        && entry.mapping.is_in_transition()
        && is_shared(entry, signer)
        && shard.home.judge.borrow().mutability(name) == Mutability::Immutable
    {
        return Some(Arc::clone(&entry.mapping));
    }
    let until = match (entry.freshness, signer.identity()) {
        (Freshness::Until(until), _) if is_shared(entry, signer) => until,
        (Freshness::Until(until), Some(identity)) => until.min(entry.allows_until(identity)?),
        (Freshness::Immutable, Some(identity)) => entry.allows_until(identity)?,
        _ => return None,
    };
    let stale_until = until.after(shard.settings.freshness.stale_if_error);
    let is_kept = shard.reactor.clock().now() < stale_until;
    is_kept.then(|| Arc::clone(&entry.mapping))
}

pub(super) fn known(shard: &Shard, name: &ObjectName) -> Option<Arc<Mapping>> {
    let mut mappings = shard.home.mappings.borrow_mut();
    let entry = mappings.get(name.as_ref())?;
    (!is_void(shard, entry)).then(|| Arc::clone(&entry.mapping))
}
