//! Requests to peers. A shard opens one data connection to a peer on first use, and multiplexes its requests on it.
//! Every failure returns `None`, and the caller then falls back to the origin.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::{ByteRange, HashMap};
use nilas_net::peer::{Frame, Message, Operation, Purpose, Request, Response, Span};
use nilas_origin::{AnswerBody, AnswerSender, Signer};
use tokio::sync::{Notify, oneshot};

use super::CallError;
use super::handshake::dial;
use super::link::Link;
use super::refusal::{self, LinkError};
use super::send_queue::SendQueue;
use super::view::Peer;
use crate::metrics::{PeerCount, PeerOutcome};
use crate::object::identity::NameRef;
use crate::shard::Shard;
use crate::source::Verdict;

/// How long an unused connection stays open.
pub(crate) const IDLE_TIME_MAX: Duration = Duration::from_secs(60);
/// The peer timeout is measured in this many steps, so that a pause of this node counts as only one step.
pub(crate) const TIMEOUT_STEPS: u32 = 4;
/// The peer timeouts for which a silent peer's connection stays open while it has calls. A read can fall back to the
/// origin, but a lost call can fail a client's write.
const CALL_TIMEOUTS_MAX: u32 = 6;

/// The object that a request is about, and on whose behalf.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub name: NameRef<'a>,
    pub signer: &'a Signer,
    /// Whether this is an internal read, and not a client's.
    pub is_own: bool,
}

/// A peer's response, and the object bytes that follow it.
pub(crate) struct Reply {
    pub response: Response,
    pub body: AnswerBody,
}

/// The requests of one shard to one peer.
#[derive(Default)]
pub(crate) struct Connection {
    queue: Rc<SendQueue>,
    streams: RefCell<HashMap<u32, Stream>>,
    last_stream: Cell<u32>,
    started: Notify,
    was_silent: Cell<bool>,
    was_established: Cell<bool>,
}

enum Stream {
    Waiting(oneshot::Sender<Reply>),
    Receiving { body: AnswerSender, remaining: u64 },
    Calling(oneshot::Sender<Result<Bytes, CallError>>),
}

/// Converts a range to its wire format.
pub(crate) fn span_of(range: ByteRange) -> Span {
    Span { start: range.start, length: range.len() }
}

/// A received range; `None` if it ends beyond `length`.
pub(crate) fn range_of(span: Span, length: u64) -> Option<ByteRange> {
    let end = span.start.checked_add(span.length).filter(|end| *end <= length)?;
    Some(ByteRange::new(span.start, end))
}

/// Sends a request, unless the peer's circuit breaker is open, and waits for the response.
pub(crate) async fn request(
    shard: &Rc<Shard>,
    peer: &Arc<Peer>,
    subject: Subject<'_>,
    operation: Operation,
) -> Option<Reply> {
    let (local, clock) = (shard.member(), shard.reactor.clock());
    let Subject { name, signer, is_own } = subject;
    let (bucket, key, identity) = (name.bucket.to_owned(), name.key.to_owned(), signer.to_peer()?);
    let message = Message::Request(Request { bucket, key, identity, is_own, operation });
    let started = clock.now();
    let Ok(pass) = peer.breaker().admit(started) else {
        shard.counters.peer_request(PeerOutcome::Skipped, None);
        return None;
    };
    let connection = connection(shard, peer);
    let (stream, response) = connection.start(&message);
    let reply = shard.reactor.timeout(local.shared.settings.request_timeout, response).await;
    let (outcome, verdict) = match &reply {
        Ok(Ok(reply)) => (outcome_of(&reply.response), Verdict::Well),
        Ok(Err(_)) if connection.was_silent.get() => (PeerOutcome::Timeout, Verdict::Silent),
        Ok(Err(_)) => (PeerOutcome::Unreachable, Verdict::Ill),
        // The peer is alive, and probably waits for the origin.
        Err(_) => {
            connection.cancel(stream);
            (PeerOutcome::Timeout, Verdict::Neutral)
        }
    };
    let now = clock.now();
    peer.breaker().settle(pass, verdict, now, &mut local.rng.borrow_mut());
    shard.counters.peer_request(outcome, (verdict == Verdict::Well).then(|| now.since(started)));
    reply.ok()?.ok()
}

/// Sends an opaque request. The circuit breaker does not apply, since no origin could take the request instead.
pub(crate) async fn call(
    shard: &Rc<Shard>,
    peer: &Arc<Peer>,
    request: Bytes,
    limit: Duration,
) -> Result<Bytes, CallError> {
    let connection = connection(shard, peer);
    let (stream, (reply, response)) = (connection.next_stream(), oneshot::channel());
    if !connection.queue.send_opaque(stream, request) {
        return Err(CallError::NotSent);
    }
    connection.open(stream, Stream::Calling(reply));
    match shard.reactor.timeout(limit, response).await {
        Ok(Ok(response)) => response,
        Ok(Err(_)) if !connection.was_established.get() => Err(CallError::NotSent),
        Ok(Err(_)) => Err(CallError::Lost),
        Err(_) => {
            connection.cancel(stream);
            Err(CallError::Lost)
        }
    }
}

fn outcome_of(response: &Response) -> PeerOutcome {
    match response {
        Response::Miss => PeerOutcome::Miss,
        Response::Busy => PeerOutcome::Busy,
        Response::Failed => PeerOutcome::Failed,
        Response::Refused { .. } => PeerOutcome::Refused,
        _ => PeerOutcome::Served,
    }
}

fn connection(shard: &Rc<Shard>, peer: &Arc<Peer>) -> Rc<Connection> {
    let mut connections = shard.member().connections.borrow_mut();
    let connection = connections.entry(peer.incarnation).or_insert_with(|| {
        let connection = Rc::default();
        shard.spawn(run(Rc::clone(shard), Arc::clone(peer), Rc::clone(&connection)));
        connection
    });
    Rc::clone(connection)
}

/// Runs a connection until it fails, falls silent or is no longer used. Its open requests then fail.
async fn run(shard: Rc<Shard>, peer: Arc<Peer>, connection: Rc<Connection>) {
    let exchange = async {
        let queue = Rc::clone(&connection.queue);
        match dial(&shard, peer.address, Some(&peer.name), Purpose::Data, queue).await {
            Ok((link, _)) => {
                peer.dials.note_success();
                tokio::select! {
                    biased;
                    Err(error) = connection.receive(&shard, &link) => error,
                    error = link.write() => error,
                    () = peer.dials.given_up() => LinkError::Lost,
                }
            }
            Err(error) => error,
        }
    };
    tokio::select! {
        biased;
        error = exchange => refusal::report(&shard, &peer.address, &error),
        () = connection.watch(&shard) => {}
    }
    if !connection.was_established.get() {
        peer.dials.note_failure();
    }
    shard.member().connections.borrow_mut().remove(&peer.incarnation);
    connection.streams.take();
}

impl Connection {
    fn next_stream(&self) -> u32 {
        self.last_stream.update(|stream| stream.wrapping_add(1));
        self.last_stream.get()
    }

    fn open(&self, stream: u32, state: Stream) {
        self.streams.borrow_mut().insert(stream, state);
        self.started.notify_one();
    }

    fn start(&self, request: &Message) -> (u32, oneshot::Receiver<Reply>) {
        let stream = self.next_stream();
        let (reply, response) = oneshot::channel();
        if self.queue.send(stream, request) {
            self.open(stream, Stream::Waiting(reply));
        }
        (stream, response)
    }

    fn cancel(&self, stream: u32) {
        self.streams.borrow_mut().remove(&stream);
        self.queue.send(stream, &Message::Cancel);
    }

    /// Completes when the peer has been silent for too long while requests were open, or all is idle.
    async fn watch(&self, shard: &Shard) {
        let step = shard.member().shared.settings.peer_timeout / TIMEOUT_STEPS;
        let mut silent_steps = 0;
        while silent_steps < CALL_TIMEOUTS_MAX * TIMEOUT_STEPS {
            if self.streams.borrow().is_empty() {
                silent_steps = 0;
                if shard.reactor.timeout(IDLE_TIME_MAX, self.started.notified()).await.is_err() {
                    return;
                }
                continue;
            }
            let before = self.queue.receives.get();
            shard.reactor.sleep(step).await;
            silent_steps = if self.queue.receives.get() == before { silent_steps + 1 } else { 0 };
            self.was_silent.set(silent_steps >= TIMEOUT_STEPS);
            if self.was_silent.get() && !self.keep_only_calls() {
                return;
            }
        }
    }

    /// Fails the reads. Returns whether any call is open.
    fn keep_only_calls(&self) -> bool {
        let mut streams = self.streams.borrow_mut();
        streams.retain(|stream, state| {
            let is_call = matches!(state, Stream::Calling(_));
            if !is_call {
                self.queue.send(*stream, &Message::Cancel);
            }
            is_call
        });
        !streams.is_empty()
    }

    async fn receive(&self, shard: &Shard, link: &Link) -> Result<(), LinkError> {
        self.was_established.set(true);
        loop {
            match link.receive().await? {
                Frame::Message(stream, Message::Response(response)) => {
                    self.respond(stream, response)
                }
                Frame::Message(_, Message::KeepAlive) => {}
                Frame::Data(stream, bytes) => self.deliver(shard, stream, bytes).await?,
                Frame::Opaque(stream, response) => {
                    if let Some(Stream::Calling(reply)) = self.streams.borrow_mut().remove(&stream)
                    {
                        let _ = reply.send(Ok(response));
                    }
                }
                Frame::Message(..) => return Err(LinkError::unexpected()),
            }
        }
    }

    /// A second response on a stream drops the sender of its body, which aborts the body.
    fn respond(&self, stream: u32, response: Response) {
        let reply = match self.streams.borrow_mut().remove(&stream) {
            Some(Stream::Waiting(reply)) => reply,
            Some(Stream::Calling(reply)) => {
                let is_missing = response == Response::Miss;
                let error = if is_missing { CallError::NoService } else { CallError::Lost };
                return drop(reply.send(Err(error)));
            }
            Some(Stream::Receiving { .. }) | None => return,
        };
        let body = match response.body_bytes() {
            0 => AnswerBody::empty(),
            remaining => {
                let (sender, body) = AnswerBody::channel();
                let receiving = Stream::Receiving { body: sender, remaining };
                self.streams.borrow_mut().insert(stream, receiving);
                body
            }
        };
        // If the request is gone, its first bytes cancel the stream.
        let _ = reply.send(Reply { response, body });
    }

    /// Waits for the body's reader, which copies into memory that it has already reserved and so never takes long.
    async fn deliver(&self, shard: &Shard, stream: u32, bytes: Bytes) -> Result<(), LinkError> {
        shard.counters.peer_count(PeerCount::ReceivedBytes, bytes.len() as u64);
        let receiving = self.streams.borrow_mut().remove(&stream);
        let (body, remaining) = match receiving {
            Some(Stream::Receiving { body, remaining }) => (body, remaining),
            Some(Stream::Waiting(_) | Stream::Calling(_)) => return Err(LinkError::unexpected()),
            None => return Ok(()),
        };
        let remaining =
            remaining.checked_sub(bytes.len() as u64).ok_or_else(LinkError::unexpected)?;
        if body.send(bytes).await.is_err() {
            self.cancel(stream);
        } else if remaining == 0 {
            body.end().await;
        } else {
            self.open(stream, Stream::Receiving { body, remaining });
        }
        Ok(())
    }
}
