//! Checks by table: the origin's permission for one file of a table stands for the other files in the same folder.
//!
//! A folder is a table's `data/` or `metadata/`, and is derived from the object's own name: the innermost one above it.
//! No client or catalog can therefore widen it, and a table within another's location has folders of its own. The two
//! are separate because catalogs vend keys for metadata alone. Where a watched table lists a file, the permit is also
//! limited to that table's files. Only immutable objects grant or use a permit.
//!
//! A permit is never used by a hit. It is copied to the object's own readers on the first miss, with its expiry, so
//! replicas and peers need to know nothing of it.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_origin::IdentityId;
use nilas_shards::Delivered;

use super::lookup::{is_allowed, is_void};
use super::{find, join_flight};
use crate::call::{Call, OpenAnswer, OpenCall};
use crate::metrics::Tier;
use crate::object::identity::NameRef;
use crate::object::mapping::Freshness;
use crate::object::naming::table_folder;
use crate::object::permits::{PermitId, Rules, Standing};
use crate::shard::Shard;

/// How long a reader waits for another's check before it sends its own origin request.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Serves an open that its mapping alone could not.
pub(super) fn serve_miss(shard: &Rc<Shard>, mut delivered: Delivered<Call>, may_queue: bool) {
    let Call::Open(call) = &mut *delivered else { return };
    let check = match apply_permit(shard, call, may_queue) {
        Standing::Behind(first) => {
            let home = Rc::clone(shard);
            return shard.spawn(async move {
                let _ = home.reactor.timeout(WAIT_MAX, first.acquire()).await;
                serve_miss(&home, delivered, false);
            });
        }
        Standing::Allowed(_) => {
            let name = NameRef { bucket: &call.name.bucket, key: &call.name.key };
            if let Some(found) = find(shard, name, &call.want, &call.signer) {
                shard.counters.hit(Tier::Mapping, 0);
                call.answer = OpenAnswer::Found(found);
                return delivered.reply();
            }
            None
        }
        Standing::First(check) => Some(check),
        Standing::Alone => None,
    };
    shard.counters.miss(Tier::Mapping);
    if let Some(flight) = join_flight(shard, delivered) {
        flight.checks.borrow_mut().extend(check);
    }
}

/// Gives the reader the permission of its permit, if it has one and the object is cached.
fn apply_permit(shard: &Shard, call: &OpenCall, may_queue: bool) -> Standing {
    let name = NameRef { bucket: &call.name.bucket, key: &call.name.key };
    let Some(identity) = call.signer.identity() else { return Standing::Alone };
    let Some(id) = permit_id(shard, name, identity) else { return Standing::Alone };
    let (now, rules) = present(shard, name);
    let mapping = match shard.home.mappings.borrow().entry(name) {
        Some(entry) if entry.freshness == Freshness::Immutable && !is_void(shard, &entry) => {
            // A reader that has waited may have got permission from another read of the same object.
            if is_allowed(&entry, &call.signer, now) {
                return if may_queue { Standing::Alone } else { Standing::Allowed(now) };
            }
            Arc::clone(&entry.mapping)
        }
        _ => return Standing::Alone,
    };
    // Only requests to the origin are waited for: two nodes must not wait for each other, nor a client for background work.
    let is_owner = shard.cluster.as_deref().is_none_or(|local| local.remote_owner(name).is_none());
    let may_queue = may_queue && is_owner && !call.want.is_own;
    let standing = shard.home.root_checks.permits.consult(id, (now, rules), may_queue);
    if let Standing::Allowed(until) = standing {
        shard.home.mappings.borrow_mut().allow(&mapping, identity, until, now);
    }
    standing
}

/// Records that the origin has authorised an identity to read an immutable object.
pub(super) fn allow(shard: &Shard, name: NameRef<'_>, identity: IdentityId, until: Monotonic) {
    if let Some(id) = permit_id(shard, name, identity) {
        shard.home.root_checks.permits.allow(id, present(shard, name), until);
    }
}

/// Records that the origin has denied an identity access to an object.
pub(crate) fn refuse(shard: &Shard, name: NameRef<'_>, identity: IdentityId) {
    if let Some(id) = permit_id(shard, name, identity) {
        let now = shard.reactor.clock().now();
        shard.home.root_checks.permits.refuse(id, now, now.after(shard.settings.authorisation_ttl));
    }
}

fn permit_id(shard: &Shard, name: NameRef<'_>, identity: IdentityId) -> Option<PermitId> {
    if !shard.home.root_checks.permits.applies_to(identity)
        || shard.settings.authorisation_ttl.is_zero()
    {
        return None;
    }
    let (root, folder) = table_folder(name.key)?;
    let judge = shard.home.judge.borrow();
    // Many buckets have a top-level `data/` that is not a table's. For vended credentials, the catalog has named the
    // location.
    if !identity.is_for_table() && !judge.is_table_location(name.bucket, root) {
        return None;
    }
    Some(PermitId::new(identity, NameRef { key: folder, ..name }, judge.listing_table(name)))
}

fn present(shard: &Shard, name: NameRef<'_>) -> (Monotonic, Rules) {
    let bucket_generation = shard.home.epochs.borrow().bucket_generation(name.bucket);
    let rules = Rules { bucket_generation, purges: shard.home.purges.borrow().heard() };
    (shard.reactor.clock().now(), rules)
}
