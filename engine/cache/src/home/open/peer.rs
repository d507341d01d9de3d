//! Opens an object through its owner node. The mapping is rebuilt here, with this node's own version digest, and is
//! trusted only for a short lease, because the owner may have missed an invalidation that this node has seen.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use nilas_base::Monotonic;
use nilas_net::peer::{Description, Open, Operation, Response};
use nilas_net::range::RangeForm;
use nilas_origin::{AnswerBody, OriginAnswer};

use super::Asking;
use super::plan::Plan;
use crate::call::FillSource;
use crate::cluster::client::{self, range_of};
use crate::cluster::view::Peer;
use crate::cluster::{Route, route};
use crate::mutation::Mutation;
use crate::object::mapping::{EMPTY_ETAG, Mapping, OBJECT_BYTES_MAX, version_tag};
use crate::shard::Shard;
use crate::source::{Proven, Reply};

/// How long a mapping from a peer is used at most. A member that was unreachable needs up to two more seconds to
/// reconnect and catch up, and the promise for both together is five.
const LEASE_TIME_MAX: Duration = Duration::from_secs(3);

/// The time limits of a mapping from the owner node.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerLease {
    /// When the owner would revalidate it; `None` if it served one request only.
    pub(super) fresh_until: Option<Monotonic>,
    /// When this node asks the owner again.
    pub(super) until: Monotonic,
    /// When the owner would ask the origin about the identity again.
    pub(super) allowed_until: Monotonic,
    /// Where the owner got the bytes that came with it.
    pub(super) source: FillSource,
}

/// The result of trying other nodes.
#[expect(clippy::large_enum_variant, reason = "it is returned once and never stored")]
pub(super) enum Asked {
    /// The owner's response, with its lease if it is a version.
    Replied(Reply, Option<PeerLease>),
    /// A previous owner has the object, so only its headers are requested from the origin.
    DonorHasBytes,
    /// The origin request is sent as planned.
    Nothing,
}

/// Asks the owner node, or the previous owners if that is this node.
pub(super) async fn ask(
    shard: &Rc<Shard>,
    asking: Asking<'_>,
    plan: &Plan,
    is_known: bool,
) -> Asked {
    let name = asking.name.as_ref().as_ref();
    // The owner may not have heard of the write that is the reason for the hold.
    if shard.is_held(name, asking.hash) {
        return Asked::Nothing;
    }
    let subject = client::Subject { name, signer: asking.signer, is_own: asking.want.is_own };
    match route(shard, name, asking.want.requester) {
        Route::Owner(owner) => {
            // Most known versions are unchanged, so only bytes that are missing here are requested.
            let has_body = !plan.is_head() && (!is_known || plan.is_part());
            ask_owner(shard, &owner, asking, plan, has_body).await.unwrap_or(Asked::Nothing)
        }
        Route::Donors(_) if (is_known && !plan.is_part()) || plan.is_head() => Asked::Nothing,
        Route::Donors(donors) => {
            for donor in &donors {
                let reply = client::request(shard, donor, subject, Operation::Knows).await;
                if reply.is_some_and(|reply| reply.response == Response::Done) {
                    return Asked::DonorHasBytes;
                }
            }
            Asked::Nothing
        }
    }
}

async fn ask_owner(
    shard: &Rc<Shard>,
    owner: &Arc<Peer>,
    asking: Asking<'_>,
    plan: &Plan,
    has_body: bool,
) -> Option<Asked> {
    let (local, want, sent_at) = (shard.member(), asking.want, shard.reactor.clock().now());
    // An owner that lags would undo this node's own writes.
    local.shared.log().is_current(owner.incarnation, sent_at).then_some(())?;
    local.shared.shares_layout_with(owner.incarnation).then_some(())?;
    let (name, revalidate) = (asking.name.as_ref().as_ref(), asking.is_doubted);
    let open = Open {
        has_body,
        range: plan.range_for_owner().map(Into::into),
        is_whole: want.range == RangeForm::Absent && !plan.is_part(),
        checksums: want.checksums,
        tail_start: want.tail_start,
        revalidate,
    };
    let subject = client::Subject { name, signer: asking.signer, is_own: want.is_own };
    let reply = client::request(shard, owner, subject, Operation::Open(open)).await?;
    let (description, lifetime, sent) = match reply.response {
        Response::Opened(description, lifetime, sent) => (description, lifetime, sent),
        Response::Refused { status, headers, body } if has_body != plan.is_head() => {
            return Some(Asked::Replied(Reply::Other(refusal(status, headers, body)?), None));
        }
        _ => return None,
    };
    let is_usable = description.length <= OBJECT_BYTES_MAX
        && (!want.checksums || description.checksums.is_some())
        // Without an ETag, the owner cannot tell two versions of the same second apart.
        && !(revalidate && description.etag == EMPTY_ETAG)
        && shard.home.judge.borrow().agrees_on_length(name, description.length);
    let range = range_of(sent.span, description.length).filter(|_| is_usable)?;
    let after = |ms: u32| sent_at.after(Duration::from_millis(ms.into()));
    let lease = PeerLease {
        fresh_until: (lifetime.fresh_ms > 0).then(|| after(lifetime.fresh_ms)),
        until: match Mutation::PeerMappingNeverExpires.is_planted() {
            true => after(lifetime.fresh_ms),
            false => after(lifetime.fresh_ms).min(sent_at.after(LEASE_TIME_MAX)),
        },
        allowed_until: after(lifetime.allowed_ms),
        source: sent.into(),
    };
    let mapping = Arc::new(mapping(shard, asking, plan, description));
    let is_ambiguous = &*mapping.etag == EMPTY_ETAG;
    let proven = Proven { mapping, range, body: reply.body, is_ambiguous };
    Some(Asked::Replied(Reply::Proven(proven), Some(lease)))
}

fn mapping(shard: &Shard, asking: Asking<'_>, plan: &Plan, description: Description) -> Mapping {
    let Description { etag, length, last_modified, headers, checksums } = description;
    let tag = version_tag(&etag, last_modified.as_deref());
    Mapping {
        name: Arc::clone(asking.name),
        home_hash: asking.hash,
        version: shard.geometry.version(asking.name.as_ref().as_ref(), &tag, length, asking.era),
        etag: etag.into(),
        length,
        last_modified: last_modified.map(Into::into),
        headers: headers.into(),
        checksums: checksums.map(Into::into),
        era: asking.era,
        class: plan.class,
        tail_start: length,
    }
}

fn refusal(status: u16, lines: Vec<(String, Vec<u8>)>, body: Vec<u8>) -> Option<OriginAnswer> {
    let mut headers = HeaderMap::new();
    for (name, value) in lines {
        let (name, value) = (HeaderName::try_from(name).ok()?, HeaderValue::try_from(value).ok()?);
        headers.try_append(name, value).ok()?;
    }
    let declared = headers.get(http::header::CONTENT_LENGTH);
    let length = declared.and_then(|length| length.to_str().ok()?.parse().ok());
    let body = AnswerBody::whole(Bytes::from(body));
    matches!(status, 403 | 404).then_some(OriginAnswer { status, headers, body, length })
}
