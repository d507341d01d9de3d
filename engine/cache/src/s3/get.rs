//! Serves GetObject and HeadObject from the cache.
//!
//! 1. `open` finds the object's *mapping*: its current version, length and headers. On a miss, it requests the object
//!    from the origin.
//! 2. The request's conditions and range are evaluated against the mapping, and `head` writes the response head.
//! 3. A small cached body goes out in one send (`at_once`). Any other body is sent piece by piece, while the blocks
//!    ahead of it are fetched (`stream`). A HEAD request skips this step.
//!
//! A response never mixes two versions. If the version disappears from the origin before anything was sent, the read
//! restarts. If it disappears later, the connection is closed. Whenever the node cannot be sure how the origin would
//! respond, it relays the request.

mod at_once;
mod chunks;
mod eviction;
mod head;
mod open_ended;
mod progress;
mod stream;
mod window;

use std::rc::Rc;

use nilas_net::conditional::{Conditions, Validators, Verdict};
use nilas_net::date::parse_http_date;
use nilas_net::operation::Kind;
use nilas_net::range::{RangeForm, Resolved, SingleRange};
use nilas_net::{Code, S3Error};
use nilas_origin::{OriginAnswer, OriginError, Signer};

use crate::call::{EtagHash, Found, OpenAnswer, OpenWant, Requester};
use crate::home::open;
use crate::metrics::{Failure, Tier};
use crate::object::identity::NameRef;
use crate::object::mapping::{Mapping, Part, PartAsked};
use crate::object::naming::root_shown_by;
use crate::s3::client::Client;
use crate::s3::request::{Next, Request};
use crate::s3::{answer, relay};
use crate::shard::Shard;
use head::Shape;
use stream::Stream;

/// Attempts at a read whose version keeps disappearing from the origin. After that, the request is relayed.
const RESTARTS_MAX: usize = 3;

/// The result of one attempt to serve a read. Only `Done` has sent anything to the client.
enum Served {
    /// The response was sent, or the connection is lost.
    Done(Next),
    /// The origin no longer has the version.
    VersionGone,
    /// The request must be relayed to the origin.
    Relay,
    /// The origin responded to a fill with 429 or 503.
    Throttled,
    /// The origin did not respond, or its response was interrupted.
    Unavailable(OriginError),
    /// The node is overloaded.
    Busy,
}

/// Serves a GetObject or HeadObject request.
pub(crate) async fn serve(
    shard: &Rc<Shard>,
    client: &mut Client,
    request: &Request<'_>,
    name: NameRef<'_>,
) -> Next {
    let (body, range) = (request.classified.kind == Kind::ServedGet, RangeForm::of(request.head));
    let is_ranged = range != RangeForm::Absent;
    // Only the origin can authorise a sender without an identity here. Origins also differ in how they treat unusual
    // ranges, and a range on a HEAD.
    if request.sender.grant.signer.identity().is_none()
        || range == RangeForm::Other
        || (is_ranged && !body)
        || request.head.demands_revalidation()
    {
        return relay::relay(shard, client, request).await;
    }
    let part = match request.part() {
        None => None,
        // A part's position is known only after the origin has reported it. A range within a part is always relayed.
        Some(asked) => match known_part(shard, name, asked).filter(|_| !is_ranged) {
            Some(part) => Some(part),
            None => return relay::relay(shard, client, request).await,
        },
    };
    let part = part.as_deref();
    let want = want_of(request, (body, range), part);
    let with_terms = request.classified.has_terms.then(|| request.signer(shard));
    let signer = with_terms.as_ref().unwrap_or(&request.sender.grant.signer);
    for _ in 0..RESTARTS_MAX {
        let mut opened = open::open(shard, name, want, signer).await;
        let served = match opened {
            // By reference, because it is large to move.
            OpenAnswer::Found(ref mut found) => {
                serve_found(shard, client, request, (want, part, signer), found).await
            }
            // The origin responded to a range request, but the client requested a part.
            OpenAnswer::PassOn(_) if part.is_some() => Served::Relay,
            // The node's request omitted the client's conditions, which some origins evaluate before the lookup.
            OpenAnswer::PassOn(answer) if depends_on_conditions(&answer, request) => Served::Relay,
            OpenAnswer::PassOn(answer) => {
                Served::Done(relay::pass_on(shard, client, request, answer).await)
            }
            OpenAnswer::Failed(error) => Served::Unavailable(error),
            OpenAnswer::Relay | OpenAnswer::Pending => Served::Relay,
        };
        let error = match served {
            Served::Done(next) => return next,
            Served::VersionGone => continue,
            // A relay would double the load on the origin.
            Served::Throttled if shard.origin.of(name.bucket).is_heavily_throttled(name) => {
                S3Error::new(Code::SlowDown)
            }
            Served::Relay | Served::Throttled => break,
            Served::Unavailable(error) => {
                let (error, failure) = answer::origin_failure(&error);
                shard.counters.failure(failure);
                error
            }
            Served::Busy => {
                shard.counters.failure(Failure::Overloaded);
                S3Error::new(Code::SlowDown)
            }
        };
        return answer::fail(shard, client, request, &error, request.next(shard)).await;
    }
    relay::relay(shard, client, request).await
}

/// Translates the client's request for an object or a part into the arguments of `open`.
fn want_of(
    request: &Request<'_>,
    (body, range): (bool, RangeForm),
    part: Option<&Part>,
) -> OpenWant {
    let (range, checksums) = match part {
        // A checksum covers the whole object, so the response to a range request has none.
        None => (range, request.classified.checksum_mode && range == RangeForm::Absent),
        Some(part) if body => (part.range_form(), false),
        Some(_) => (range, false),
    };
    OpenWant {
        body,
        range,
        checksums,
        tail_start: None,
        is_own: false,
        requester: Requester::Local,
        pinned: Conditions::of(request.head)
            .if_match()
            .filter(|_| range != RangeForm::Absent)
            .map(EtagHash::of),
    }
}

/// Whether the origin might have responded differently if the node's request had included the client's conditions.
fn depends_on_conditions(answer: &OriginAnswer, request: &Request<'_>) -> bool {
    answer.status < 500 && !answer.is_throttled() && !Conditions::of(request.head).is_empty()
}

async fn serve_found(
    shard: &Rc<Shard>,
    client: &mut Client,
    request: &Request<'_>,
    (want, part, signer): (OpenWant, Option<&Part>, &Signer),
    found: &mut Found,
) -> Served {
    let mapping = &found.mapping;
    if part.is_some_and(|part| !part.is_of(mapping)) {
        return Served::Relay;
    }
    match verdict(shard, request, mapping) {
        Verdict::Proceed => {}
        Verdict::Relay => return Served::Relay,
        // These responses have no use for the leases, and may wait for the client.
        Verdict::NotModified => {
            found.leases.clear();
            return head::not_modified(shard, client, request, mapping).await;
        }
        Verdict::PreconditionFailed(condition) => {
            found.leases.clear();
            let error = S3Error::new(Code::PreconditionFailed).with("Condition", condition);
            return fail(shard, client, request, &error).await;
        }
    }
    let shape = match (part, want.range.resolve(mapping.length)) {
        (Some(part), _) => Shape::Part(part),
        (None, Resolved::Whole) => Shape::Whole,
        (None, Resolved::Slice(slice)) => Shape::Slice(slice),
        // Not every origin responds with 416 to a range past the end.
        (None, Resolved::Unsatisfiable | Resolved::Relay) => return Served::Relay,
    };
    if !want.body {
        return head::alone(shard, client, request, (mapping, signer), shape).await;
    }
    let is_from_disk = match at_once::send(shard, client, request, (found, signer), shape).await {
        Ok(served) => return served,
        Err(needs_stream) => needs_stream.is_from_disk,
    };
    let bytes = shape.bytes(found.mapping.length);
    client.set_open_ended(matches!(want.range, RangeForm::Single(SingleRange::From { .. })));
    let served = Stream::new(shard, client, found, signer, bytes, is_from_disk)
        .send(client, request, shape)
        .await;
    client.set_open_ended(false);
    served
}

/// Records the metrics of a response with a body. An error in `sent` means that the body was cut short, and holds the
/// failure unless that was already counted.
fn end(
    shard: &Rc<Shard>,
    request: &Request<'_>,
    mapping: &Mapping,
    (shape, tier): (Shape<'_>, Tier),
    sent: Result<(), Option<Failure>>,
) -> Served {
    request.count(shard, shape.status(), tier);
    if let Err(cut_by) = sent {
        cut_by.into_iter().for_each(|failure| shard.counters.failure(failure));
        return Served::Done(Next::Close);
    }
    note_table(shard, mapping.name.as_ref().as_ref());
    Served::Done(request.next(shard))
}

fn verdict(shard: &Shard, request: &Request<'_>, mapping: &Mapping) -> Verdict {
    let conditions = Conditions::of(request.head);
    if conditions.is_empty() {
        return Verdict::Proceed;
    }
    let last_modified =
        mapping.last_modified.as_deref().and_then(|date| parse_http_date(date.as_bytes()));
    let validators = Validators { etag: mapping.etag.as_bytes(), last_modified };
    conditions.verdict(validators, shard.reactor.clock().wall())
}

fn known_part(shard: &Shard, name: NameRef<'_>, asked: PartAsked) -> Option<Rc<Part>> {
    shard.s3.parts.borrow().find(name, shard.geometry.home_hash(name), asked)
}

async fn fail(
    shard: &Rc<Shard>,
    client: &Client,
    request: &Request<'_>,
    error: &S3Error,
) -> Served {
    Served::Done(answer::fail(shard, client, request, error, request.next(shard)).await)
}

/// After a read of table metadata, registers the table's root, so that the files under it are recognised.
fn note_table(shard: &Rc<Shard>, name: NameRef<'_>) {
    if let Some(root) = root_shown_by(name.key) {
        let is_known = shard.home.judge.borrow().knows_table(name.bucket, root);
        if !is_known {
            let (shard, bucket, root) = (Rc::clone(shard), name.bucket.to_owned(), root.to_owned());
            let reactor = shard.reactor.clone();
            let since = shard.home.purges.borrow().heard();
            reactor.spawn(async move {
                let root = NameRef { bucket: &bucket, key: &root };
                open::table::tell(&shard, root, true, since).await;
            });
        }
    }
}
