//! Opens an object on its home shard: resolves the current version, and returns its first bytes if they are cached.
//!
//! A fresh mapping is used at once. Otherwise the reader needs an origin request, a [`Flight`]. `ask` sends that
//! request, which `plan` and `revalidation` build, and in a cluster `peer` tries other nodes first. `later` sends the
//! other requests of a long read at the same time. `spread` distributes each response body to the block owners, and `install` records the mapping. `table` detects table folders, and `tail`
//! tracks which part of a file's end is planning metadata.

mod ahead;
mod ask;
pub(crate) mod by_table;
mod findings;
mod flight;
mod install;
mod later;
mod lookup;
mod peer;
mod plan;
mod request;
mod revalidation;
mod spread;
pub(crate) mod table;
mod tail;
mod torn;
pub(crate) mod unconfirmed;
mod untagged;
pub(crate) mod uploaded;

pub use ahead::{Arrival, SequentialReads};
pub use flight::Flight;
pub(crate) use flight::{ask_beforehand, let_go};
pub use install::install;
pub(crate) use lookup::is_void;
pub(crate) use lookup::permit;
pub use plan::first_question;
pub(crate) use plan::{FIRST_BODY_BYTES_MAX, class_of};
pub(crate) use request::open;

use std::rc::Rc;
use std::sync::Arc;

use nilas_base::ByteRange;
use nilas_net::peer::Lifetime;
use nilas_net::range::Resolved;
use nilas_origin::Signer;
use nilas_shards::Delivered;
use nilas_shards::store::Leases;

use crate::call::{Call, Found, OpenAnswer, OpenWant, Requester};
use crate::metrics::Tier;
use crate::object::identity::NameRef;
use crate::object::mapping::Mapping;
use crate::owner::fill;
use crate::shard::Shard;
use crate::upload::assemble::hold_back;
use ask::Asking;
use flight::join_flight;
use install::{Shown, learn};
use lookup::{authoritative, believe, is_settled, known};
use peer::PeerLease;
use plan::Plan;
use tail::Tails;

/// Handles [`Call::Open`].
pub(crate) fn serve(shard: &Rc<Shard>, mut delivered: Delivered<Call>) {
    let Call::Open(call) = &mut *delivered else { return };
    let name = NameRef { bucket: &call.name.bucket, key: &call.name.key };
    match find(shard, name, &call.want, &call.signer) {
        Some(found) => {
            shard.counters.hit(Tier::Mapping, 0);
            call.answer = OpenAnswer::Found(found);
            delivered.reply();
        }
        None => {
            let Some(delivered) = hold_back(shard, delivered) else { return };
            by_table::serve_miss(shard, delivered, true);
        }
    }
}

/// Opens an object from its cached mapping, if that is fresh and sufficient for the request.
pub fn find(
    shard: &Rc<Shard>,
    name: NameRef<'_>,
    want: &OpenWant,
    signer: &Signer,
) -> Option<Found> {
    let mapping = authoritative(shard, name, signer).or_else(|| {
        if want.is_own && want.requester == Requester::Local && *signer == Signer::Node {
            return lookup::named_by_catalog(shard, name);
        }
        lookup::pinned(shard, name, signer, want.pinned?)
    })?;
    let is_passing = want.is_own && !is_settled(shard, name);
    if is_passing || lacks_checksums(&mapping, want) || want.requester == Requester::DoubtingPeer {
        return None;
    }
    let mapping = tail::note(shard, mapping, want.tail_start);
    let leases = first_bytes(shard, &mapping, want, signer);
    let is_missing = ahead::is_missing_here(shard, &mapping, want, signer, &leases);
    ahead::note(shard, &mapping, want, signer, is_missing);
    let lifetime = lifetime(shard, &mapping, want, signer);
    Some(Found { mapping, leases, waited: false, is_from_peer: false, is_replica: false, lifetime })
}

fn lifetime(shard: &Shard, mapping: &Mapping, want: &OpenWant, signer: &Signer) -> Lifetime {
    match want.requester {
        Requester::Local => Lifetime::default(),
        _ => lookup::lifetime(shard, mapping, signer),
    }
}

fn lacks_checksums(mapping: &Mapping, want: &OpenWant) -> bool {
    want.checksums && !mapping.is_complete()
}

fn first_bytes(shard: &Shard, mapping: &Arc<Mapping>, want: &OpenWant, signer: &Signer) -> Leases {
    if !want.body {
        return Leases::new();
    }
    let slice = match want.range.resolve(mapping.length) {
        Resolved::Whole => ByteRange::new(0, mapping.length),
        Resolved::Slice(slice) => slice,
        Resolved::Unsatisfiable | Resolved::Relay => return Leases::new(),
    };
    match fill::block_want(shard, mapping, signer, slice) {
        Some(want) if shard.geometry.owner(mapping.home_hash, want.index) == shard.id => {
            fill::read_now(shard, &want, fill::read_kind(slice)).unwrap_or_default()
        }
        _ => Leases::new(),
    }
}
