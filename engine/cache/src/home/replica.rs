//! Read-only replicas of hot mappings, by which any shard serves a small read without a call to the home.
//! A shard counts the small reads for which it had to call another. Once one is hot, a background task obtains a permit
//! from the home (`open::permit`) and has `owner/copy` fetch the bytes. A replica applies no rule of its own: it is used until
//! the permit expires or is revoked (`object/revocation`), and then reads go to the home again.
//!
//! `ranges` keeps replicas without bytes, for the other reads of large objects.

pub(super) mod ranges;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use nilas_base::{ByteRange, Monotonic};
use nilas_net::peer::Lifetime;
use nilas_net::range::Resolved;
use nilas_origin::{IdentityId, Signer};
use nilas_shards::store::{Leases, ReadKind, leased_bytes};

use crate::call::{Call, Found, OpenWant, Permit, ReplicateCall, Validity};
use crate::mutation::Mutation;
use crate::object::hot::{HotTable, RequestCounts};
use crate::object::identity::{HomeHash, NameRef};
use crate::object::mapping::{Mapping, Readers};
use crate::object::revocation::{Revoker, Watched};
use crate::owner::copy::{self, Copies};
use crate::owner::fill::{self, wait_queue::SMALL_ANSWER_BYTES_MAX};
use crate::shard::Shard;

/// Reads within a second on one shard that make a request hot. A replica costs about as much as four calls.
pub const HOT_READS_MIN: u32 = 8;
/// Identities that one replica serves. Memory for all is reserved, and further ones read at the home.
const READERS_MAX: usize = 16;

/// One shard's replicas, and its means to revoke those of its own mappings.
#[derive(Debug)]
pub(crate) struct Replicas {
    hot_reads_min: u32,
    counts: RefCell<RequestCounts>,
    /// By the hash of the name.
    mappings: RefCell<HotTable<u64, Replica>>,
    ranges: RefCell<ranges::RangeReplicas>,
    pub(crate) copies: RefCell<Copies>,
    /// Whether the one task that replicates is running.
    is_replicating: Cell<bool>,
    /// Shared by all [`Watched`] state of this shard.
    pub(super) rules: Rc<Revoker>,
}

#[derive(Debug)]
struct Replica {
    /// A deep copy, so that no other shard writes to its reference counts.
    mapping: Arc<Mapping>,
    validity: Validity,
    /// Until when each identity may be served.
    readers: Readers,
}

impl Replicas {
    /// A request is replicated after `hot_reads_min` reads within a second.
    pub(crate) fn new(hot_reads_min: u32) -> Replicas {
        Replicas {
            hot_reads_min,
            counts: RefCell::default(),
            mappings: RefCell::default(),
            ranges: RefCell::default(),
            copies: RefCell::default(),
            is_replicating: Cell::new(false),
            rules: Rc::default(),
        }
    }

    /// Wraps state that decides whether this shard's mappings may be served.
    pub(crate) fn watch<T>(&self, value: T) -> Watched<T> {
        Watched::new(value, &self.rules)
    }
}

impl Replica {
    fn new(Permit { mapping, until, validity, .. }: Permit, identity: IdentityId) -> Replica {
        let name = mapping.name.as_ref().as_ref().to_name();
        let mapping = Arc::new(Mapping { name, ..mapping.with_tail(mapping.tail_start) });
        Replica { mapping, validity, readers: [(identity, until)].into_iter().collect() }
    }

    fn allow(&mut self, shard: &Shard, identity: IdentityId, until: Monotonic) {
        self.readers.allow(identity, until, shard.reactor.clock().now(), READERS_MAX);
    }

    #[inline]
    fn serves(&self, shard: &Shard, name: NameRef<'_>, want: &OpenWant, signer: &Signer) -> bool {
        self.is_of(shard, name)
            && signer.identity().is_some_and(|identity| self.allows(shard, identity))
            && (!want.checksums || self.mapping.is_complete())
    }

    fn is_of(&self, shard: &Shard, name: NameRef<'_>) -> bool {
        let Validity { entry, rules, roster_edition } = &self.validity;
        (entry.is_current() || Mutation::ReplicaOutlivesMapping.is_planted())
            && (rules.is_current() || Mutation::ReplicaIgnoresRules.is_planted())
            && *roster_edition == shard.access.edition()
            && self.mapping.name.as_ref().as_ref() == name
    }

    fn allows(&self, shard: &Shard, identity: IdentityId) -> bool {
        self.readers.until(identity).is_some_and(|until| {
            until > shard.reactor.clock().now() || Mutation::ReplicaNeverExpires.is_planted()
        })
    }
}

/// What a replica takes of the memory for mappings. It may outlive the home's counter.
fn weight_bytes(mapping: &Mapping) -> u64 {
    mapping.weight_bytes() + READERS_MAX as u64 * Readers::BYTES_EACH + Revoker::BYTES
}

/// Opens an object for a client, if this shard has a replica that serves the read.
pub(super) fn find(
    shard: &Shard,
    object: (NameRef<'_>, HomeHash),
    want: &OpenWant,
    signer: &Signer,
) -> Option<Found> {
    find_with_bytes(shard, object, want, signer)
        .or_else(|| ranges::find(shard, object, want, signer))
}

fn find_with_bytes(
    shard: &Shard,
    (name, hash): (NameRef<'_>, HomeHash),
    want: &OpenWant,
    signer: &Signer,
) -> Option<Found> {
    let mut replicas = shard.home.replicas.mappings.borrow_mut();
    let slot = replicas.get(&hash.0)?;
    let replica = &slot.value;
    if !replica.serves(shard, name, want, signer) {
        return None;
    }
    let mut leases = Leases::new();
    for piece in copy::pieces(shard, &replica.mapping, small_slice(&replica.mapping, want)?) {
        if !copy::is_here(shard, &piece) {
            return None;
        }
        if leases.is_empty() {
            leases = fill::read_now(shard, &piece, ReadKind::Small)?;
        }
    }
    let (mapping, lifetime) = (Arc::clone(&replica.mapping), Lifetime::default());
    slot.note_read();
    Some(Found { mapping, leases, waited: false, is_from_peer: false, is_replica: true, lifetime })
}

/// The bytes of a read that is small enough for a replica; none for a HEAD.
fn small_slice(mapping: &Mapping, want: &OpenWant) -> Option<ByteRange> {
    let slice = match want.range.resolve(mapping.length) {
        _ if !want.body => ByteRange::new(0, 0),
        Resolved::Whole => ByteRange::new(0, mapping.length),
        Resolved::Slice(slice) => slice,
        Resolved::Unsatisfiable | Resolved::Relay => return None,
    };
    (slice.len() <= SMALL_ANSWER_BYTES_MAX).then_some(slice)
}

/// Whether a small read was opened without all of its bytes.
pub(super) fn lacks_bytes(found: &Found, want: &OpenWant) -> bool {
    small_slice(&found.mapping, want).is_some_and(|slice| leased_bytes(&found.leases) < slice.len())
}

/// Counts a client's read that this shard could not serve alone, and starts to replicate it once it is hot.
pub(super) fn note(shard: &Rc<Shard>, mapping: &Arc<Mapping>, want: &OpenWant, signer: &Signer) {
    let Some(slice) = small_slice(mapping, want) else { return };
    // Of a large object only the very same range counts, so that scans and random reads copy nothing.
    let range = match mapping.length <= SMALL_ANSWER_BYTES_MAX {
        true => 0,
        false => (slice.start ^ slice.len().rotate_right(20)).wrapping_mul(0x9E37_79B9_7F4A_7C15),
    };
    let replicas = &shard.home.replicas;
    let mut counts = replicas.counts.borrow_mut();
    if let Some(reads) = counts.add(mapping.home_hash.0 ^ range)
        && *reads >= replicas.hot_reads_min
        && !replicas.is_replicating.replace(true)
    {
        *reads = 0;
        let (replicating, mapping, signer) =
            (Rc::clone(shard), Arc::clone(mapping), signer.clone());
        shard.spawn(async move {
            replicate(&replicating, &mapping, signer, slice).await;
            replicating.home.replicas.is_replicating.set(false);
        });
    }
}

async fn replicate(shard: &Shard, mapping: &Arc<Mapping>, signer: Signer, slice: ByteRange) {
    if obtain(shard, mapping, signer).await {
        for piece in copy::pieces(shard, mapping, slice) {
            copy::fetch(shard, &piece).await;
        }
    }
}

/// Asks the home for a permit unless this shard has one. Returns whether it has one now.
async fn obtain(shard: &Shard, mapping: &Mapping, signer: Signer) -> bool {
    let Some(identity) = signer.identity() else { return false };
    let is_allowed = |replica: &Replica| {
        replica.is_of(shard, mapping.name.as_ref().as_ref()) && replica.allows(shard, identity)
    };
    let key = mapping.home_hash.0;
    if shard
        .home
        .replicas
        .mappings
        .borrow_mut()
        .get(&key)
        .is_some_and(|slot| is_allowed(&slot.value))
    {
        return true;
    }
    let permit = ask_home(shard, mapping, signer).await;
    permit.is_some_and(|permit| install(shard, permit, identity))
}

async fn ask_home(shard: &Shard, mapping: &Mapping, signer: Signer) -> Option<Permit> {
    let call = ReplicateCall { name: Arc::clone(&mapping.name), signer, permit: None };
    let home = shard.geometry.home(mapping.home_hash);
    match *shard.call(home, Box::new(Call::Replicate(call))).await {
        Call::Replicate(call) => call.permit,
        _ => None,
    }
}

/// Stores a replica for a permit. Returns false if there is no room.
fn install(shard: &Shard, permit: Permit, identity: IdentityId) -> bool {
    let mapping = &permit.mapping;
    let mut replicas = shard.home.replicas.mappings.borrow_mut();
    let (name, key) = (mapping.name.as_ref().as_ref(), mapping.home_hash.0);
    // A replica that is still valid was so when the permit was issued, so both are of the same entry.
    if let Some(slot) = replicas.get(&key).filter(|slot| slot.value.is_of(shard, name)) {
        slot.value.allow(shard, identity, permit.until);
        return true;
    }
    if let Some(void) = replicas.remove(&key) {
        shard.home.mappings.borrow_mut().release_replica(weight_bytes(&void.mapping));
    }
    if replicas.is_full() || !shard.reserve_for_replica(weight_bytes(mapping)) {
        replicas.note_refusal();
        return false;
    }
    replicas.insert(key, Replica::new(permit, identity));
    true
}

/// Drops what has cooled down or was revoked. Called once a second.
pub(crate) fn sweep(shard: &Shard) {
    let replicas = &shard.home.replicas;
    // Half the threshold, so that a request near it is not replicated again every second.
    let reads_min = replicas.hot_reads_min.div_ceil(2);
    replicas.counts.borrow_mut().clear();
    replicas.mappings.borrow_mut().sweep(reads_min, |_, replica| {
        shard.home.mappings.borrow_mut().release_replica(weight_bytes(&replica.mapping));
    });
    copy::sweep(shard, reads_min);
    ranges::sweep(shard);
}
