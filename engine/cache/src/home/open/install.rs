//! Records what a response has shown: the mapping, how long it is fresh, and which identity may read it.
//!
//! A response installs nothing if a write to its key began or ended while the request was under way.

use std::rc::Rc;
use std::sync::Arc;

use nilas_base::Monotonic;
use nilas_origin::{OriginAnswer, Signer};

use super::lookup::pinned_since;
use super::peer::PeerLease;
use super::{Asking, by_table, table, torn};
use crate::home::{invalidate, persist};
use crate::metrics::Tier;
use crate::mutation::Mutation;
use crate::object::epoch::Moment;
use crate::object::freshness::Mutability;
use crate::object::identity::HomeHash;
use crate::object::mapping::{Basis, Entry, Freshness, Mapping};
use crate::shard::Shard;
use crate::source::is_missing;

/// How much of the object a response has shown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shown {
    /// Only that the ETag is unchanged: a 304.
    Etag,
    Headers,
    /// Its headers and some of its bytes.
    Bytes,
}

/// Whether only a response with bytes shows that this identity may read the object. S3 checks the permission to use a
/// KMS key for a GET, but not for a HEAD.
pub(super) fn needs_decryption(mapping: &Mapping, signer: &Signer) -> bool {
    *signer.without_terms() != Signer::Node && mapping.length > 0 && mapping.is_under_kms()
}

/// Installs the mapping from a response, and records the identity as authorised.
pub(super) fn learn(shard: &Rc<Shard>, mapping: &Arc<Mapping>, asking: Asking<'_>, shown: Shown) {
    let Asking { hash, moment, signer, lease, .. } = asking;
    let name = mapping.name.as_ref().as_ref();
    let old =
        shard.home.mappings.borrow().entry(name).map(|it| (it.journaled.is_some(), it.confirm_by));
    let (was_journaled, confirm_by) = old.unwrap_or((false, Monotonic(0)));
    let Some(freshness) = install_leased(shard, mapping, moment, signer, lease) else { return };
    // A 304 does not confirm the headers.
    if shown == Shown::Etag
        && let Some(entry) = shard.home.mappings.borrow_mut().peek(name)
    {
        entry.confirm_by = confirm_by;
    }
    if let Some(local) = shard.cluster.as_deref().filter(|_| asking.is_doubted) {
        local.clear_doubt(hash);
    }
    if (asking.want.is_own || (asking.was_listed && shard.home.judge.borrow().is_vouched(name)))
        && let Some(entry) = shard.home.mappings.borrow_mut().peek(name)
    {
        entry.basis = Basis::Confirmed;
    }
    if was_journaled && freshness != Freshness::Immutable {
        // The journal still has the object as immutable, and a restart would bring that version back.
        let home = Rc::clone(shard);
        shard.spawn(async move { invalidate::gone_here(&home, hash).await });
    }
    if *signer == Signer::Node || (shown != Shown::Bytes && needs_decryption(mapping, signer)) {
        return;
    }
    let now = shard.reactor.clock().now();
    let until = match freshness {
        Freshness::Immutable => now.after(shard.settings.authorisation_ttl),
        Freshness::Until(until) => until,
        Freshness::Never => return,
    };
    if let Some(identity) = signer.identity() {
        let until = lease.map_or(until, |lease| until.min(lease.allowed_until));
        shard.home.mappings.borrow_mut().allow(mapping, identity, until, pinned_since(shard, now));
        if freshness == Freshness::Immutable {
            by_table::allow(shard, name, identity, until);
        }
    }
}

/// Handles an error response. A denial withdraws the identity's authorisation, and a missing object loses its mapping.
pub(super) async fn note_refusal(shard: &Shard, asking: Asking<'_>, answer: &OriginAnswer) {
    let name = asking.name.as_ref().as_ref();
    if let Some(identity) = asking.signer.identity().filter(|_| answer.is_denied()) {
        by_table::refuse(shard, name, identity);
    }
    let is_gone = match asking.signer.identity() {
        Some(identity) if answer.is_denied() => invalidate::refuse_here(shard, name, identity),
        _ if answer.is_denied() || is_missing(answer.status) => {
            invalidate::forget(shard, name);
            true
        }
        _ => false,
    };
    if is_gone {
        invalidate::gone_here(shard, asking.hash).await;
    }
}

/// Installs a mapping and returns its freshness. Returns `None` and installs nothing if the key's moment has changed
/// since the request was sent, as when a write began or ended.
pub fn install(
    shard: &Rc<Shard>,
    mapping: &Arc<Mapping>,
    hash: HomeHash,
    moment: Moment,
    signer: &Signer,
) -> Option<Freshness> {
    debug_assert_eq!(hash, mapping.home_hash);
    install_leased(shard, mapping, moment, signer, None)
}

/// As [`install`], for a mapping that may come from a peer.
fn install_leased(
    shard: &Rc<Shard>,
    mapping: &Arc<Mapping>,
    moment: Moment,
    signer: &Signer,
    lease: Option<PeerLease>,
) -> Option<Freshness> {
    let (name, hash) = (mapping.name.as_ref().as_ref(), mapping.home_hash);
    if shard.moment(name, hash) != moment && !Mutation::EpochUnchecked.is_planted() {
        return None;
    }
    let now = shard.reactor.clock().now();
    let is_undecided = shard.home.judge.borrow().mutability(name) == Mutability::Undecided;
    // The roots are not journaled, so a recovered file keeps its class until its root has been checked again.
    let was_immutable = || {
        let mappings = shard.home.mappings.borrow();
        mappings.entry(name).is_some_and(|old| {
            old.freshness == Freshness::Immutable && old.mapping.version == mapping.version
        })
    };
    let freshness = match shard.is_held(name, hash) {
        true => Freshness::Never,
        false if is_undecided && was_immutable() => Freshness::Immutable,
        false => shard.home.judge.borrow().freshness(name, now),
    };
    let freshness = match freshness {
        Freshness::Immutable if mapping.is_in_transition() => {
            Freshness::Until(now.after(shard.settings.freshness.mutable_ttl))
        }
        _ => freshness,
    };
    let freshness = match (freshness, lease) {
        // The owner has revalidated it for this request, which is enough for a later one that names the version.
        (Freshness::Until(_), Some(PeerLease { fresh_until: None, until, .. }))
            if shard.settings.freshness.mutable_ttl.is_zero() =>
        {
            Freshness::Until(until)
        }
        (_, Some(PeerLease { fresh_until: None, .. })) => Freshness::Never,
        (Freshness::Until(own), Some(PeerLease { fresh_until: Some(peers), .. })) => {
            Freshness::Until(own.min(peers))
        }
        _ => freshness,
    };
    let generation = shard.home.epochs.borrow().bucket_generation(name.bucket);
    let installed = match Mutation::MappingFieldByField.is_planted() {
        true => torn::whole_or_torn(shard, mapping, hash, moment),
        false => Arc::clone(mapping),
    };
    let mut mappings = shard.home.mappings.borrow_mut();
    let mut entry = Entry::new(installed, freshness, generation);
    entry.is_foreign = *signer.without_terms() != Signer::Node || signer.pays();
    entry.confirmation = shard.home.epochs.borrow().confirmation();
    entry.lease_until = lease.map_or(entry.lease_until, |lease| lease.until);
    entry.confirm_by = now.after(shard.settings.authorisation_ttl);
    mappings.install(entry);
    shard.counters.mapping_installed();
    if let Some(entry) = mappings.peek(name) {
        persist::keep(shard, entry);
    }
    if is_undecided {
        table::check_soon(shard, &mapping.name);
    }
    shard.counters.evicted(Tier::Mapping, mappings.take_evicted());
    Some(freshness)
}
