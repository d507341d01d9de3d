//! Sends a large part to the origin while it is being staged, which also saves reading it back from its fragments.
//!
//! The receiving node claims the part from the owner, which then waits for the outcome instead of sending it. The client
//! never waits for the origin: what that has not taken yet is buffered. The last bytes follow only once the part is in
//! the log, so the origin gets no part that the owner would not have sent. After any failure the owner sends the part.
//! `put::early` uses the same buffer for whole objects.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use http::Method;
use nilas_base::Monotonic;
use nilas_durable::Patience;
use nilas_ec::partition::Name;
use nilas_origin::{BodyPart, BodySender, BodyStream, OriginRequest, RequestBody};
use nilas_shards::Reactor;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use crate::call::{CallV2, PartClaim, ReplyV2};
use crate::service::Service;
use crate::{deferred, request};

/// The length of all parts and PUTs that a node sends this way at a time.
pub(crate) const BYTES_MAX: usize = 128 << 20;
/// The longest of them.
pub(crate) const BODY_BYTES_MAX: u64 = 64 << 20;
/// How long a claim lasts unless it is renewed. A commit can wait so long for a node that has died with one.
pub(crate) const CLAIM_TIME: Duration = Duration::from_secs(10);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);

/// Takes a copy of a body. Dropping it breaks the origin's request off.
pub(crate) struct Tee {
    /// Bounded by the body's share of [`BYTES_MAX`].
    queue: mpsc::UnboundedSender<BodyPart>,
    /// The last bytes so far. They are copied, because a short piece can keep a large receive buffer alive.
    last: BytesMut,
    piece_bytes: usize,
    trailer: Option<BodyPart>,
    timing: Rc<Timing>,
}

/// The origin's end of a [`Tee`].
pub(crate) struct Transfer {
    /// A PUT of the key, at first without headers and query.
    pub(crate) request: OriginRequest,
    pub(crate) queue: mpsc::UnboundedReceiver<BodyPart>,
    pub(crate) body: BodySender,
    pub(crate) permit: OwnedSemaphorePermit,
    pub(crate) timing: Rc<Timing>,
}

/// Compares the staging of a body with its upload, for `bypass`.
pub(crate) struct Timing {
    reactor: Reactor,
    started_at: Monotonic,
    staged_at: Cell<Option<Monotonic>>,
}

impl Timing {
    /// Records the end of the upload.
    pub(crate) fn report(&self, service: &Service, name: &Name, is_stored: bool) {
        let (shared, now) = (&service.shared, service.local.now());
        let Some(staged_at) = self.staged_at.get().filter(|_| is_stored) else {
            return shared.folders.reset(name);
        };
        shared.pace.note_upload(now, false);
        shared.folders.note_body(name, self.started_at, staged_at, now);
    }
}

/// Repeats the renewal of a claim or an offer, so that its request has as long as any other. It returns only if the
/// request is not `is_ready` within [`CLAIM_TIME`].
pub(crate) async fn renew(
    service: &Service,
    name: &Name,
    call: CallV2,
    is_ready: impl Fn() -> bool,
) {
    let deadline = service.local.now().after(CLAIM_TIME);
    while is_ready() || service.local.now() < deadline {
        service.shard.reactor.sleep(RENEWAL_INTERVAL).await;
        drop(service.call_v2(name, &call, Service::BRIEF_PATIENCE).await);
    }
}

impl Tee {
    /// Both ends for the body of a request. `None` if the node has no room for it.
    pub(crate) fn new(
        service: &Service,
        name: &Name,
        request: &OriginRequest,
    ) -> Option<(Tee, Transfer)> {
        let RequestBody::Stream(incoming) = &request.body else { return None };
        let length = incoming.length.filter(|length| *length <= BODY_BYTES_MAX)?;
        let permits = Arc::clone(&service.shared.tee_bytes);
        let permit = permits.try_acquire_many_owned(length.try_into().ok()?).ok()?;
        let (body, stream) = BodyStream::channel(Some(length), incoming.framing.clone());
        let request = OriginRequest {
            body: RequestBody::Stream(stream),
            ..OriginRequest::for_object(Method::PUT, &name.bucket, &name.key)
        };
        let (queue, queued) = mpsc::unbounded_channel();
        let piece_bytes = service.shared.settings.chunk_bytes as usize;
        let timing = Rc::new(Timing {
            reactor: service.shard.reactor.clone(),
            started_at: service.local.now(),
            staged_at: Cell::new(None),
        });
        let tee = Tee {
            queue,
            last: BytesMut::new(),
            piece_bytes,
            trailer: None,
            timing: Rc::clone(&timing),
        };
        Some((tee, Transfer { request, queue: queued, body, permit, timing }))
    }

    /// `None` if the part is left to the owner.
    pub(crate) fn start(
        service: &Rc<Service>,
        name: &Name,
        (id, number): (&str, u16),
        request: &OriginRequest,
    ) -> Option<Tee> {
        let RequestBody::Stream(incoming) = &request.body else { return None };
        let (length, settings) = (incoming.length?, &service.shared.settings);
        if length < settings.part_bytes_min
            || deferred::may_become_put(service, name, (id, number), length)
        {
            return None;
        }
        let (tee, mut transfer) = Tee::new(service, name, request)?;
        transfer.request.headers = request.headers.clone();
        let claim = PartClaim {
            name: name.clone(),
            upload_id: id.to_owned(),
            number,
            id: service.random(),
        };
        let sending = Rc::clone(service);
        service.shard.spawn(async move {
            let timing = Rc::clone(&transfer.timing);
            let is_staged = || timing.staged_at.get().is_some();
            let md5 = tokio::select! {
                biased;
                md5 = Box::pin(transfer.run(&sending, &claim)) => md5,
                () = renew(&sending, &claim.name, CallV2::RenewClaim(claim.id), is_staged) => None,
            };
            timing.report(&sending, &claim.name, md5.is_some());
            // A claim that is not ended expires.
            let call = CallV2::EndClaim(claim.id, md5);
            drop(sending.call_v2(&claim.name, &call, Service::BRIEF_PATIENCE).await);
        });
        Some(tee)
    }

    /// Takes the next piece of the body.
    pub(crate) fn push(&mut self, piece: &BodyPart) {
        match piece {
            BodyPart::Data(bytes) if !bytes.is_empty() && !self.queue.is_closed() => {
                if self.last.len() >= self.piece_bytes {
                    drop(self.queue.send(BodyPart::Data(std::mem::take(&mut self.last).freeze())));
                }
                self.last.extend_from_slice(bytes);
            }
            BodyPart::Trailer(fields) => self.trailer = Some(BodyPart::Trailer(fields.clone())),
            BodyPart::Data(_) | BodyPart::End => {}
        }
    }

    /// Lets the body end, now that it is in the log.
    pub(crate) fn finish(self) {
        self.timing.staged_at.set(Some(self.timing.reactor.clock().now()));
        let rest = [Some(BodyPart::Data(self.last.freeze())), self.trailer, Some(BodyPart::End)];
        for piece in rest.into_iter().flatten() {
            drop(self.queue.send(piece));
        }
    }
}

impl Transfer {
    /// Returns the MD5 of what the origin has stored. The owner compares it with the part's.
    async fn run(self, service: &Service, claim: &PartClaim) -> Option<[u8; 16]> {
        let Transfer { mut request, mut queue, body, permit: _permit, .. } = self;
        let patience = Patience { for_reply: CLAIM_TIME, ..Service::BRIEF_PATIENCE };
        let call = CallV2::ClaimPart(claim.clone());
        let Ok(ReplyV2::Claimed(origin_id)) = service.call_v2(&claim.name, &call, patience).await
        else {
            return None;
        };
        request.query_raw = request::part_query(&origin_id, claim.number);
        let feeding = async move {
            while let Some(piece) = queue.recv().await {
                if body.send(piece).await.is_err() {
                    break;
                }
            }
            drop(body);
            std::future::pending().await
        };
        let answer = tokio::select! {
            biased;
            answer = service.forward(request, true) => answer.ok()?,
            () = feeding => return None,
        };
        request::etag_md5(&answer.headers).filter(|_| answer.status == 200)
    }
}
