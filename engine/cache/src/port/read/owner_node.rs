//! Forwards loads and residency queries to a key's owner node, because data that jobs bring into the cache belongs
//! there. Metadata is read on every node. A result of `None` means that this node does the work itself.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::ByteRange;
use nilas_net::peer::{MemberState, Operation, Response};
use nilas_net::range::{RangeForm, SingleRange};
use nilas_origin::Signer;

use super::{ReadError, ReadRequest, ReadResponse, ReadResult};
use crate::call::Requester;
use crate::cluster::client::{self, Subject, range_of, span_of};
use crate::cluster::placement::KeyHash;
use crate::cluster::{Route, route};
use crate::home::open::class_of;
use crate::object::identity::{NameRef, ObjectName};
use crate::object::mapping::StoreClass;
use crate::shard::Shard;

/// How long the first reads wait for other members that are starting too.
const OTHERS_START_TIME_MAX: Duration = Duration::from_secs(2);
const START_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until keys have their owners. Nodes that start together would otherwise each warm all metadata from the origin.
pub(super) async fn wait_for_owners(shard: &Shard) {
    let Some(local) = shard.cluster.as_deref() else { return };
    let (cluster, reactor) = (&local.shared, &shard.reactor);
    while cluster.state() == MemberState::Starting {
        reactor.sleep(START_POLL_INTERVAL).await;
    }
    let deadline = reactor.clock().now().after(OTHERS_START_TIME_MAX);
    let is_starting =
        || cluster.view().entries.iter().any(|it| it.member.state == MemberState::Starting);
    while is_starting() && reactor.clock().now() < deadline {
        reactor.sleep(START_POLL_INTERVAL).await;
    }
}

pub(super) async fn load(shard: &Rc<Shard>, what: &ReadRequest, uses: u8) -> Option<ReadResult> {
    let RangeForm::Single(SingleRange::FromTo { first, last }) = what.range else { return None };
    if uses == 0 || what.gives_bytes || what.tail_start.is_some() {
        return None;
    }
    let span = span_of(ByteRange::new(first, last.checked_add(1)?));
    let name = NameRef { bucket: &what.bucket, key: &what.key };
    match send_request(shard, name, Operation::Load(span, uses)).await? {
        Response::Loaded { read_bytes, object_bytes, waited } => {
            Some(Ok(ReadResponse { bytes: Bytes::new(), read_bytes, object_bytes, waited }))
        }
        Response::Busy => Some(Err(ReadError::Busy)),
        _ => None,
    }
}

/// Makes the owners in the other zones load a range from the origin. Returns the bytes that they fetched.
pub(super) async fn load_in_other_zones(
    shard: &Rc<Shard>,
    name: NameRef<'_>,
    range: ByteRange,
    uses: u8,
) -> Result<u64, ReadError> {
    let Some(local) = shard.cluster.as_deref() else { return Ok(0) };
    let (view, key) = (local.shared.view(), KeyHash::of(name));
    let near = view.owner(key).map(|owner| owner.member.incarnation);
    let peers = view.all_owners(key).into_iter().filter_map(|owner| owner.peer.as_ref());
    let (mut origin_bytes, mut failure) = (0, None);
    for owner in peers.filter(|peer| Some(peer.incarnation) != near) {
        let subject = Subject { name, signer: &Signer::Node, is_own: true };
        let reply = client::request(shard, owner, subject, Operation::Load(span_of(range), uses));
        match reply.await.map(|reply| reply.response) {
            Some(Response::Loaded { read_bytes, waited: true, .. }) => origin_bytes += read_bytes,
            Some(Response::Loaded { .. }) => {}
            // A miss means that the two nodes disagree about the owner, which is temporary.
            Some(Response::Busy | Response::Miss) => failure = Some(ReadError::Busy),
            _ => {
                failure = Some(ReadError::Unavailable(format!(
                    "member {} did not load it for its zone; check `nilas cluster status` and retry",
                    owner.name
                )));
            }
        }
    }
    failure.map_or(Ok(origin_bytes), Err)
}

pub(super) async fn resident(
    shard: &Rc<Shard>,
    name: &ObjectName,
    range: ByteRange,
) -> Option<Vec<ByteRange>> {
    let Response::Resident(spans) =
        send_request(shard, name.as_ref(), Operation::Resident(span_of(range))).await?
    else {
        return None;
    };
    spans.into_iter().map(|span| range_of(span, range.end)).collect()
}

async fn send_request(
    shard: &Rc<Shard>,
    name: NameRef<'_>,
    operation: Operation,
) -> Option<Response> {
    let Route::Owner(owner) = route(shard, name, Requester::Local) else { return None };
    (class_of(name.key) == StoreClass::Data).then_some(())?;
    let subject = Subject { name, signer: &Signer::Node, is_own: true };
    Some(client::request(shard, &owner, subject, operation).await?.response)
}
