//! Takes a request to the node and the shard that it is for. A node reaches its own store the same way, without a
//! connection.

mod expiring;
mod readers;
pub(crate) mod room;
pub(crate) mod route;
pub(crate) mod v2;
mod witness;

use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use nilas_cache::cluster::PeerService;
use nilas_ec::message::{Envelope, Refusal, Request, Response};
use nilas_ec::wire::{self, Payload};
use nilas_ec::{ChunkId, StoreId, StreamId};
use serde::Serialize;

use crate::Local;

/// How long a store has for one request.
pub(crate) const REQUEST_TIME_MAX: Duration = Duration::from_secs(10);
/// Requests of other nodes that one shard works on at a time.
const SERVING_MAX: usize = 8192;
/// The longest pause before a writer is asked again, unless the view changes first.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Why a request has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendError {
    /// It had no effect.
    Refused(Refusal),
    /// It may have had one.
    Lost,
}

/// Why a call to a log's writer has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallFailure {
    /// The layout no longer has the log.
    NoLog,
    /// No writer took the call in time.
    Unavailable,
    /// A writer may have carried it out.
    Ambiguous,
}

/// How long a call waits.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// For a writer that takes it.
    pub for_writer: Duration,
    /// For that writer's reply.
    pub for_reply: Duration,
    /// Whether it may be sent again after a reply was lost.
    pub is_repeatable: bool,
}

/// What a request is for.
#[derive(Clone, Copy)]
enum Target {
    Lane(u16),
    Writer(StreamId),
}

/// Counts a request of another node until it is dropped.
struct Serving<'a>(&'a Cell<usize>);

impl Drop for Serving<'_> {
    fn drop(&mut self) {
        self.0.update(|serving| serving - 1);
    }
}

impl Local {
    /// Passes a call to the [`crate::LogUser`] of a log's writer. It is repeated on whichever owner the layout names.
    pub async fn call(
        self: &Rc<Self>,
        stream: StreamId,
        call: Bytes,
        patience: Patience,
    ) -> Result<Bytes, CallFailure> {
        let attempt = async |owner: StoreId| {
            let call = Payload(call.clone());
            if stream.is_named() && !patience.is_repeatable {
                return self.send_expiring(owner, stream, call, patience.for_reply).await;
            }
            match self.send(owner, Request::Call(stream, call), patience.for_reply).await? {
                Response::Bytes(reply) => Ok(reply.0),
                _ => Err(SendError::Lost),
            }
        };
        let deadline = self.now().after(patience.for_writer);
        loop {
            if !self.view().layout.logs.contains_key(&stream) {
                return Err(CallFailure::NoLog);
            }
            match self.with_owner(stream, &attempt).await {
                Ok(reply) => return Ok(reply),
                Err(SendError::Lost) if !patience.is_repeatable => {
                    return Err(CallFailure::Ambiguous);
                }
                _ if self.now() >= deadline => return Err(CallFailure::Unavailable),
                _ => self.next_view(RETRY_INTERVAL).await,
            }
        }
    }

    /// Sends a request once to the owner that the layout names.
    pub(crate) async fn ask_writer(
        self: &Rc<Self>,
        stream: StreamId,
        request: Request,
        limit: Duration,
    ) -> Result<Response, SendError> {
        self.with_owner(stream, async |owner| self.send(owner, request, limit).await).await
    }

    async fn with_owner<T>(
        &self,
        stream: StreamId,
        send: impl AsyncFnOnce(StoreId) -> Result<T, SendError>,
    ) -> Result<T, SendError> {
        let view = self.view();
        let active = view.layout.active(stream).ok_or(SendError::Refused(Refusal::Unavailable))?;
        let response = send(active.owner.store).await;
        if let Err(SendError::Refused(Refusal::NotOwner(revision))) = response {
            self.node.note_peer_revision(revision, view.layout.revision);
        }
        response
    }

    /// Sends a request once to the node that has a store.
    pub(crate) async fn send(
        self: &Rc<Self>,
        store: StoreId,
        request: Request,
        limit: Duration,
    ) -> Result<Response, SendError> {
        if store == self.node.store_id() {
            let handled = self.shard.reactor.timeout(limit, self.handle(request)).await;
            return handled.unwrap_or(Err(SendError::Lost));
        }
        let view = self.view();
        let node = view.directory.find(store).ok_or(SendError::Refused(Refusal::Unavailable))?;
        self.exchange(&node.name, self.envelope(Some(store), request), limit).await
    }

    fn envelope(&self, store: Option<StoreId>, request: Request) -> Bytes {
        let (cluster, revision) = (self.node.superblock.cluster, self.view().layout.revision);
        wire::encode(&Envelope { cluster, store, revision, request })
    }

    async fn receive(self: &Rc<Self>, envelope: Option<Envelope>) -> Result<Response, SendError> {
        let envelope = envelope.ok_or(SendError::Refused(Refusal::Incompatible))?;
        let _serving = self.admit(envelope.cluster, envelope.store, envelope.revision)?;
        self.handle(envelope.request).await
    }

    /// Checks the fields of another node's envelope.
    fn admit(
        &self,
        cluster: [u8; 16],
        store: Option<StoreId>,
        revision: u64,
    ) -> Result<Serving<'_>, SendError> {
        let own = &self.node.superblock;
        if cluster != own.cluster {
            return Err(SendError::Refused(Refusal::Incompatible));
        }
        self.node.note_peer_revision(revision, self.view().layout.revision);
        if store.is_some_and(|store| store != self.node.store_id())
            || self.serving.get() == SERVING_MAX
        {
            return Err(SendError::Refused(Refusal::Unavailable));
        }
        self.serving.update(|serving| serving + 1);
        Ok(Serving(&self.serving))
    }

    async fn handle(self: &Rc<Self>, request: Request) -> Result<Response, SendError> {
        let Some(target) = self.target(&request).filter(|_| !self.node.is_pending()) else {
            return Err(SendError::Refused(Refusal::Unavailable));
        };
        self.run_at(target, move |local| local.handle_here(target, request)).await
    }

    /// Runs a handler on the shard of its target.
    async fn run_at<T, F>(
        self: &Rc<Self>,
        target: Target,
        handler: impl FnOnce(Rc<Local>) -> F + Send + 'static,
    ) -> Result<T, SendError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Refusal>> + 'static,
    {
        let shard = match target {
            Target::Lane(lane) => usize::from(lane) % self.node.mailboxes.shards(),
            Target::Writer(stream) => self.node.writer_shard(stream),
        };
        let response = match shard == self.shard.id.index() {
            true => Some(Box::pin(handler(Rc::clone(self))).await),
            false => self.node.mailboxes.run(shard, handler).await,
        };
        response.ok_or(SendError::Lost)?.map_err(SendError::Refused)
    }

    /// `None` for a request that no node serves any more (see `route`).
    fn target(&self, request: &Request) -> Option<Target> {
        let lane =
            |number: u64| Target::Lane((number % u64::from(self.node.superblock.lanes)) as u16);
        let of_log = |stream: StreamId| Target::Lane(stream.lane(self.node.superblock.lanes));
        let of_chunk = |ChunkId { blob, stripe, .. }: &ChunkId| {
            lane(blob.stream.0.wrapping_add(blob.number).wrapping_add(u64::from(*stripe)))
        };
        Some(match request {
            Request::Hello | Request::Fence { .. } => return None,
            Request::Read { stream, .. } => of_log(*stream),
            Request::Append(append) => of_log(append.stream),
            Request::PutChunk(chunk, _) | Request::GetChunk(chunk) | Request::CheckChunk(chunk) => {
                of_chunk(chunk)
            }
            Request::Renew(blob) | Request::Abandon(blob) => Target::Writer(blob.stream),
            Request::FindFree(stream, _) | Request::Call(stream, _) | Request::IsBusy(stream) => {
                Target::Writer(*stream)
            }
        })
    }

    async fn handle_here(
        self: Rc<Self>,
        target: Target,
        request: Request,
    ) -> Result<Response, Refusal> {
        match target {
            Target::Lane(number) => {
                let lane = self.lanes.borrow().get(&number).cloned();
                lane.ok_or(Refusal::Unavailable)?.handle(request).await
            }
            Target::Writer(stream) => match request {
                Request::IsBusy(_) => self.is_busy(stream),
                Request::Call(_, Payload(call)) => {
                    Ok(Response::Bytes(Payload(self.call_user(stream, call).await?)))
                }
                request => self.open_log(stream).ok_or(self.not_owner())?.handle(request).await,
            },
        }
    }

    async fn call_user(self: Rc<Self>, stream: StreamId, call: Bytes) -> Result<Bytes, Refusal> {
        let not_owner = self.not_owner();
        let log = self.open_log(stream).filter(|log| !log.is_finishing()).ok_or(not_owner)?;
        let user = self.user(log.name.as_ref()).ok_or(not_owner)?;
        user.call(stream, call).await.ok_or(not_owner)
    }

    fn not_owner(&self) -> Refusal {
        Refusal::NotOwner(self.view().layout.revision)
    }

    /// An owner may be busy before its log is open, as after a restart.
    fn is_busy(&self, stream: StreamId) -> Result<Response, Refusal> {
        let view = self.view();
        let writer = self.node.document().last_writer(stream).map(|writer| writer.store);
        let log = view.layout.logs.get(&stream).filter(|_| writer == Some(self.node.store_id()));
        let name =
            log.and_then(|it| it.name.as_ref()).ok_or(Refusal::NotOwner(view.layout.revision))?;
        if let Some(user) = self.user(Some(name)) {
            if user.is_busy(name) {
                return Ok(Response::Busy);
            }
            user.offered(name);
        }
        Ok(Response::Done)
    }
}

impl PeerService for Local {
    fn respond(self: Rc<Self>, request: Bytes) -> Pin<Box<dyn Future<Output = Bytes>>> {
        if let Some(envelope) = v2::Envelope::decode(&request) {
            return Box::pin(async move { encode_response(self.receive_v2(envelope).await) });
        }
        let envelope = wire::decode(&request);
        Box::pin(async move { encode_response(self.receive(envelope).await) })
    }
}

fn encode_response(response: Result<impl Serialize, SendError>) -> Bytes {
    wire::encode(&match response {
        Ok(response) => Some(Ok(response)),
        Err(SendError::Refused(refusal)) => Some(Err(refusal)),
        Err(SendError::Lost) => None,
    })
}
