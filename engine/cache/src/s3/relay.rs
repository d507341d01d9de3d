//! Relays a request to the origin, and its response to the client. Both are unchanged, apart from authentication and
//! addresses.
//!
//! The keys that a write may change are invalidated before it is sent, and again before its response is forwarded. If
//! the outcome is unknown, they are put on hold. `put` verifies request bodies.

mod bucket_list;
mod form;
mod forward;
mod list_filter;
mod location;
mod object_list;
mod object_pages;
mod page_start;
mod pass;
mod settle;
mod touched;

pub(crate) use pass::pass_on;

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use nilas_net::head::{BodyLength, Method};
use nilas_net::operation::{Kind, Operation, overrides};
use nilas_net::{Code, S3Error};
use nilas_origin::{BodySender, OriginError, OriginRequest, OriginResult, RequestBody, Signer};
use tokio::sync::Notify;

use crate::call::{Stage, WriteId};
use crate::home::invalidate::{self, Touched, Write};
use crate::home::persist::NotDurable;
use crate::home::residency;
use crate::mutation::Mutation;
use crate::object::epoch::Moment;
use crate::object::mapping::{EMPTY_ETAG, Part};
use crate::port::table_index;
use crate::s3::answer;
use crate::s3::buffers::{self, BODY_WINDOW_BYTES, NoBuffers, OfShare, Reserved};
use crate::s3::client::Client;
use crate::s3::client::body::BodyError;
use crate::s3::put::{self, Capture, Upload, UploadError};
use crate::s3::request::{Next, Request};
use crate::shard::Shard;
use crate::source::is_missing;
use pass::pass_on_then;

/// Forwards a request to the origin, and the response to the client.
pub(crate) async fn relay(shard: &Rc<Shard>, client: &mut Client, request: &Request<'_>) -> Next {
    let (body, upload) = match put::prepare(request) {
        Ok(prepared) => prepared,
        Err(error) => return answer::fail(shard, client, request, &error, Next::Linger).await,
    };
    // HTTP allows omitting the 100 if there is no body, but botocore then misreads the connection's next response.
    if upload.is_none() && request.head.expect_continue() && client.send_continue().await.is_err() {
        return refused(shard, client, request, UploadError::Body(BodyError::Gone)).await;
    }
    if upload.is_none() && would_wait_in_vain(shard, request) {
        let error = S3Error::new(Code::SlowDown);
        return answer::fail(shard, client, request, &error, request.next(shard)).await;
    }
    match wait_for_memory(shard, request, upload.as_ref()).await {
        // Boxed, because every connection's task contains this future. The box is part of the reserved memory.
        Ok(memory) => Box::pin(relay_with(shard, client, request, (body, upload), memory)).await,
        Err(error) => refused(shard, client, request, error.into()).await,
    }
}

/// What a request reserves before any of its body is read.
enum FirstMemory {
    /// For the fields before a form's file. The form's sender is unknown until they have been read.
    Unproved(OfShare),
    /// For the request and response bodies.
    Whole(Reserved),
}

async fn wait_for_memory(
    shard: &Rc<Shard>,
    request: &Request<'_>,
    upload: Option<&Upload>,
) -> Result<FirstMemory, NoBuffers> {
    if request.sender.is_form {
        let unproved = buffers::reserve_unproved(shard, form::UNPROVED_BYTES).await;
        return unproved.map(FirstMemory::Unproved);
    }
    let bytes = body_bytes(request) + touched::memory_bytes(request, upload);
    buffers::reserve(shard, bytes).await.map(FirstMemory::Whole)
}

async fn relay_with(
    shard: &Rc<Shard>,
    client: &mut Client,
    request: &Request<'_>,
    (body, mut upload): put::Prepared,
    memory: FirstMemory,
) -> Next {
    let admitted = match admit(shard, client, request, &mut upload, memory).await {
        Ok(admitted) => admitted,
        Err(error) => return refused(shard, client, request, error).await,
    };
    let Admitted { touched, rewrite, memory } = admitted;
    let start = match touched::authorise(request, &touched)
        .and_then(|()| page_start::for_origin(shard, request))
    {
        Ok(start) => start,
        Err(error) => return refused(shard, client, request, UploadError::Check(error)).await,
    };
    let mut capture = Capture::of(shard, request, upload.as_ref());
    let write = Write { id: WriteId(request.id.0), touched };
    let began = match begin(shard, &write).await {
        Ok(began) => began,
        Err(error) => return refused(shard, client, request, error.into()).await,
    };
    shard.counters.charge_request();
    let mut asked = forward::origin_request(request, body, &start);
    let awaited = await_origin(request, &mut asked);
    let file = rewrite.and_then(|rewrite| rewrite.take_place(&mut asked));
    let sending = upload.map(|upload| Sending { upload, file, capture: &mut capture });
    let outcome = exchange(shard, client, (asked, awaited), sending).await;
    if Mutation::TombstoneAfterRelay.is_planted() {
        let _ = invalidate::begin(shard, &write).await;
    }
    let kept = (capture.buffer.take().zip(began), &request.signer(shard));
    settle::settle(shard, &write, &outcome, kept).await;
    let object = capture.finish(shard, outcome.response()).await;
    forget_outdated(shard, request, &outcome).await;
    learn_part(shard, request, &outcome);
    let mut list_room = list_filter::ListRoom::new(memory);
    let outcome = outcome
        .map_answer(|answer| list_filter::shorten(shard, request, &start, answer, &mut list_room))
        .await;
    match outcome {
        Outcome::Answered(Ok(answer)) => {
            pass_on_then(shard, client, request, (answer, &write, object), request.next(shard))
                .await
        }
        Outcome::AnsweredEarly(Ok(answer), _kept_open) => {
            pass_on_then(shard, client, request, (answer, &write, None), Next::Linger).await
        }
        Outcome::Answered(Err(error)) => {
            send_origin_error(shard, client, request, &error, request.next(shard)).await
        }
        Outcome::AnsweredEarly(Err(error), _) => {
            send_origin_error(shard, client, request, &error, Next::Linger).await
        }
        Outcome::Refused(error) => refused(shard, client, request, error).await,
    }
}

/// A request that is ready to be relayed.
struct Admitted<'a> {
    touched: Touched<'a>,
    /// The form that replaces the client's, if any.
    rewrite: Option<form::Rewrite>,
    /// Memory for the request and response bodies.
    memory: Reserved,
}

/// Reads as much of the request body as must be known before it is relayed.
async fn admit<'a>(
    shard: &Rc<Shard>,
    client: &mut Client,
    request: &Request<'a>,
    upload: &mut Option<Upload>,
    memory: FirstMemory,
) -> Result<Admitted<'a>, UploadError> {
    match memory {
        FirstMemory::Unproved(unproved) => {
            let (touched, rewrite) = form::admit(shard, client, request, upload).await?;
            let memory = buffers::reserve(shard, body_bytes(request)).await?;
            drop(unproved);
            Ok(Admitted { touched, rewrite, memory })
        }
        FirstMemory::Whole(memory) => {
            let touched = touched::touched(shard, client, request, upload).await?;
            Ok(Admitted { touched, rewrite: None, memory })
        }
    }
}

/// Whether a read would have to queue for buffers, and the origin would then probably throttle it.
fn would_wait_in_vain(shard: &Shard, request: &Request<'_>) -> bool {
    matches!(request.head.method(), Method::Get | Method::Head)
        && shard.buffers.try_admit(body_bytes(request)).is_none()
        && request.name().is_some_and(|it| shard.origin.of(it.bucket).is_heavily_throttled(it))
}

/// The memory for the relay's state, and for the request and response bodies, which use it one after the other.
fn body_bytes(request: &Request<'_>) -> u64 {
    let up = match request.head.body() {
        BodyLength::None => 0,
        BodyLength::Bytes(length) => length.min(BODY_WINDOW_BYTES),
        BodyLength::Chunked => BODY_WINDOW_BYTES,
    };
    let down = match (request.head.method(), request.target.key) {
        (Method::Get, Some(_)) => BODY_WINDOW_BYTES,
        (Method::Get | Method::Post, _) => LISTING_BYTES,
        _ => SMALL_RESPONSE_BYTES + state_bytes(),
    };
    let copies = if request.sender.is_form { form::COPIES } else { 1 };
    (copies * up + state_bytes()).max(down).min(copies * BODY_WINDOW_BYTES)
}

/// The size of the box in which a request is relayed.
fn state_bytes() -> u64 {
    fn future_bytes<A, B, C, D, E, F>(_: impl FnOnce(A, B, C, D, E) -> F) -> u64 {
        size_of::<F>() as u64
    }
    future_bytes(relay_with)
}

/// The memory reserved for a response that lists a thousand keys.
const LISTING_BYTES: u64 = buffers::SMALL_BYTES_MAX;
/// The memory reserved for a response that contains neither an object nor a listing.
const SMALL_RESPONSE_BYTES: u64 = 16 << 10;

/// Keeps later reads from being served from the cache, if the origin has denied this read, no longer has the object, or
/// has shown another version to a read that demanded a revalidation.
async fn forget_outdated(shard: &Rc<Shard>, request: &Request<'_>, outcome: &Outcome) {
    let is_read =
        matches!(request.classified.operation, Operation::GetObject | Operation::HeadObject);
    let (true, Some(name), Outcome::Answered(Ok(answer))) = (is_read, request.name(), outcome)
    else {
        return;
    };
    if answer.status < 400 && request.head.demands_revalidation() {
        let etag = answer.headers.get(http::header::ETAG).filter(|it| *it != EMPTY_ETAG);
        let cached = residency::peek(shard, name.to_name()).await;
        // An unchanged object can still be served in an outage. Without a mapping here, the owner node may have one.
        if cached.zip(etag).is_none_or(|(cached, etag)| *etag != *cached.etag) {
            table_index::revalidate_next_read(shard, name).await;
        }
        return;
    }
    // A 400 without a code may be the client's own mistake if the request is an unusual one.
    let is_unclear = answer.status == 400 && answer.error_code().is_none();
    let is_denied = answer.is_denied() && !(is_unclear && request.classified.kind == Kind::Relayed);
    if !(is_denied || is_missing(answer.status)) || names_a_part(request.head.query_raw()) {
        return;
    }
    match request.signer(shard).identity() {
        Some(identity) if is_denied => invalidate::refuse(shard, name, identity).await,
        None if is_denied => {}
        _ => {
            let read = Write { id: WriteId(request.id.0), touched: Touched::Key(name) };
            invalidate::announce(shard, &read, Stage::Settled).await;
        }
    }
}

/// Invalidates the affected keys and journals the start of the write.
async fn begin(shard: &Rc<Shard>, write: &Write<'_>) -> Result<Option<Moment>, NotDurable> {
    if Mutation::NoBumpBeforeRelay.is_planted() {
        return Ok(None);
    }
    if Mutation::TombstoneAfterRelay.is_planted() {
        invalidate::announce(shard, write, Stage::GoesOn).await;
        return Ok(None);
    }
    invalidate::begin(shard, write).await
}

/// Caches a part's position and headers from the origin's response.
fn learn_part(shard: &Shard, request: &Request<'_>, outcome: &Outcome) {
    let (Some(name), Some(asked), Outcome::Answered(Ok(answer))) =
        (request.name(), request.part(), outcome)
    else {
        return;
    };
    // A response to a range request, or with overridden headers, does not describe the part itself.
    let is_plain = request.head.header("range").is_none()
        && overrides(request.head.query_raw()).next().is_none();
    if let Some(part) = Part::told(answer.status, &answer.headers).filter(|_| is_plain) {
        let hash = shard.geometry.home_hash(name);
        shard.s3.parts.borrow_mut().keep(name, hash, asked, part);
    }
}

/// Whether a query asks for something other than the current version as a whole.
fn names_a_part(query_raw: &str) -> bool {
    ["versionId", "partNumber"].iter().any(|name| nilas_net::query::find(query_raw, name).is_some())
}

async fn send_origin_error(
    shard: &Rc<Shard>,
    client: &Client,
    request: &Request<'_>,
    error: &OriginError,
    next: Next,
) -> Next {
    let (error, failure) = answer::origin_failure(error);
    shard.counters.failure(failure);
    answer::fail(shard, client, request, &error, next).await
}

async fn refused(
    shard: &Rc<Shard>,
    client: &Client,
    request: &Request<'_>,
    error: UploadError,
) -> Next {
    shard.counters.failure(error.failure());
    match error.answer() {
        Some(error) => answer::fail(shard, client, request, &error, Next::Linger).await,
        None => Next::Close,
    }
}

enum Outcome {
    Answered(OriginResult),
    /// The origin responded before the client's body was read completely. The sender is held until the response has
    /// been read, because aborting the body would close the origin connection.
    AnsweredEarly(OriginResult, Option<BodySender>),
    /// The body was interrupted or failed a check, so the origin request was aborted.
    Refused(UploadError),
}

/// How long a client that expects `100 Continue` waits for the origin's.
const CONTINUE_WAIT_MAX: Duration = Duration::from_secs(1);

/// Forwards `Expect: 100-continue` if only the origin can authenticate the request. A request that the node has
/// authenticated is sent without that round trip.
fn await_origin(request: &Request<'_>, asked: &mut OriginRequest) -> Option<Arc<Notify>> {
    let is_left_to_origin = matches!(request.sender.grant.signer, Signer::Nobody | Signer::AsSent);
    let RequestBody::Stream(body) = &mut asked.body else { return None };
    if !is_left_to_origin || request.sender.is_form || !request.head.expect_continue() {
        return None;
    }
    let awaited = Arc::new(Notify::new());
    body.awaited = Some(Arc::clone(&awaited));
    Some(awaited)
}

/// An upload in progress, with the pipe for a rewritten form's file and the capture for the cache.
struct Sending<'a, 'r> {
    upload: Upload,
    file: Option<form::FilePipe>,
    capture: &'a mut Capture<'r>,
}

impl Sending<'_, '_> {
    fn keep_open(&self) -> BodySender {
        self.file.as_ref().map_or_else(|| self.upload.keep_open(), form::FilePipe::keep_open)
    }

    async fn send(self, shard: &Rc<Shard>, client: &mut Client) -> Result<(), UploadError> {
        match self.file {
            Some(file) => file.cut(self.upload.send(shard, client, self.capture)).await,
            None => self.upload.send(shard, client, self.capture).await,
        }
    }
}

/// Sends the body while it waits for the response, which may arrive first.
async fn exchange(
    shard: &Rc<Shard>,
    client: &mut Client,
    (asked, awaited): (OriginRequest, Option<Arc<Notify>>),
    sending: Option<Sending<'_, '_>>,
) -> Outcome {
    let Some(sending) = sending else {
        return Outcome::Answered(shard.origin.ask(asked).await);
    };
    let link = client.link();
    let mut kept_open = Some(sending.keep_open());
    let mut ask = pin!(shard.origin.ask(asked));
    let mut send = pin!(async {
        if let Some(awaited) = awaited {
            // Not every origin sends `100 Continue`.
            let _ = shard.reactor.timeout(CONTINUE_WAIT_MAX, awaited.notified()).await;
        }
        sending.send(shard, client).await
    });
    let mut sent = None;
    let mut answer = Poll::Pending;
    poll_fn(move |context| {
        if sent.is_none()
            && let Poll::Ready(result) = send.as_mut().poll(context)
        {
            match result {
                Ok(()) => sent = Some(true),
                Err(UploadError::OriginStopped) => sent = Some(false),
                Err(error) => return Poll::Ready(Outcome::Refused(error)),
            }
        }
        if answer.is_pending() {
            answer = ask.as_mut().poll(context);
        }
        // Abandoning a `100 Continue` in flight would leave the socket unable to send the response.
        if link.is_sending() {
            return Poll::Pending;
        }
        std::mem::replace(&mut answer, Poll::Pending).map(|answer| match sent {
            Some(true) => Outcome::Answered(answer),
            Some(false) | None => Outcome::AnsweredEarly(answer, kept_open.take()),
        })
    })
    .await
}
