//! Takes a request to the node and the shard that it is for. A node reaches its own store the same way, without a
//! connection.

use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use nilas_cache::cluster::{CallError, PeerService};
use nilas_ec::layout::Term;
use nilas_ec::message::{Envelope, Refusal, Request, Response};
use nilas_ec::wire::{self, Payload};
use nilas_ec::{ChunkId, StoreId, StreamId};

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
enum Target {
    Lane(u16),
    Writer(StreamId),
}

impl Local {
    /// Passes a call to the [`crate::LogUser`] of a log's writer, wherever that is.
    pub async fn call(
        self: &Rc<Self>,
        stream: StreamId,
        call: Bytes,
        patience: Patience,
    ) -> Result<Bytes, CallFailure> {
        let deadline = self.now().after(patience.for_writer);
        loop {
            if !self.view().layout.logs.contains_key(&stream) {
                return Err(CallFailure::NoLog);
            }
            let request = Request::Call(stream, Payload(call.clone()));
            match self.ask_writer(stream, request, patience.for_reply).await {
                Ok(Response::Bytes(reply)) => return Ok(reply.0),
                Ok(_) | Err(SendError::Lost) if !patience.is_repeatable => {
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
        let view = self.view();
        let owner = view.layout.active(stream).ok_or(SendError::Refused(Refusal::Unavailable))?;
        let response = self.send(owner.owner.store, request, limit).await;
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
        if store == self.node.superblock.store {
            let handled = self.shard.reactor.timeout(limit, self.handle(request)).await;
            return handled.unwrap_or(Err(SendError::Lost));
        }
        let view = self.view();
        let node = view.directory.find(store).ok_or(SendError::Refused(Refusal::Unavailable))?;
        self.send_to_member(&node.name, Some(store), request, limit).await
    }

    pub(crate) async fn send_to_member(
        &self,
        name: &str,
        store: Option<StoreId>,
        request: Request,
        limit: Duration,
    ) -> Result<Response, SendError> {
        let (cluster, revision) = (self.node.superblock.cluster, self.view().layout.revision);
        let envelope = wire::encode(&Envelope { cluster, store, revision, request });
        match self.shard.call_member(name, envelope, limit).await {
            Ok(bytes) => {
                match wire::decode::<Option<Result<Response, Refusal>>>(&bytes).flatten() {
                    Some(response) => response.map_err(SendError::Refused),
                    None => Err(SendError::Lost),
                }
            }
            Err(CallError::NotSent) => Err(SendError::Refused(Refusal::Unavailable)),
            Err(CallError::NoService) => Err(SendError::Refused(Refusal::Incompatible)),
            Err(CallError::Lost) => Err(SendError::Lost),
        }
    }

    async fn receive(self: &Rc<Self>, envelope: Option<Envelope>) -> Result<Response, SendError> {
        let own = &self.node.superblock;
        let Some(envelope) = envelope.filter(|envelope| envelope.cluster == own.cluster) else {
            return Err(SendError::Refused(Refusal::Incompatible));
        };
        self.node.note_peer_revision(envelope.revision, self.view().layout.revision);
        if envelope.store.is_some_and(|store| store != own.store)
            || self.serving.get() == SERVING_MAX
        {
            return Err(SendError::Refused(Refusal::Unavailable));
        }
        self.serving.update(|serving| serving + 1);
        let response = self.handle(envelope.request).await;
        self.serving.update(|serving| serving - 1);
        response
    }

    async fn handle(self: &Rc<Self>, request: Request) -> Result<Response, SendError> {
        if !self.node.is_recovered() {
            return Err(SendError::Refused(Refusal::Unavailable));
        }
        let Some(target) = self.target(&request) else {
            return Ok(Response::Report(self.node.report()));
        };
        let shard = match target {
            Target::Lane(lane) => usize::from(lane) % self.node.mailboxes.shards(),
            Target::Writer(stream) => self.node.writer_shard(stream),
        };
        let response = match shard == self.shard.id.index() {
            true => Some(Box::pin(Rc::clone(self).handle_here(target, request)).await),
            false => {
                self.node.mailboxes.run(shard, |local| local.handle_here(target, request)).await
            }
        };
        response.ok_or(SendError::Lost)?.map_err(SendError::Refused)
    }

    /// `None` for a request to the node as a whole.
    fn target(&self, request: &Request) -> Option<Target> {
        let lane =
            |number: u64| Target::Lane((number % u64::from(self.node.superblock.lanes)) as u16);
        let of_log = |stream: StreamId| Target::Lane(stream.lane(self.node.superblock.lanes));
        let of_chunk = |ChunkId { blob, stripe, .. }: &ChunkId| {
            lane(blob.stream.0.wrapping_add(blob.number).wrapping_add(u64::from(*stripe)))
        };
        Some(match request {
            Request::Hello => return None,
            Request::Fence { stream, .. } | Request::Read { stream, .. } => of_log(*stream),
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
            Target::Writer(stream) if request == Request::IsBusy(stream) => self.is_busy(stream),
            Target::Writer(stream) => {
                let not_owner = Refusal::NotOwner(self.view().layout.revision);
                let log = self.open_log(stream).ok_or(not_owner)?;
                let Request::Call(_, Payload(call)) = request else {
                    return log.handle(request).await;
                };
                let reply = self.user(log.name.as_ref()).ok_or(not_owner)?.call(stream, call).await;
                Ok(Response::Bytes(Payload(reply.ok_or(not_owner)?)))
            }
        }
    }

    /// An owner may be busy before its log is open, as after a restart.
    fn is_busy(&self, stream: StreamId) -> Result<Response, Refusal> {
        let view = self.view();
        let is_owner = |active: &Term| active.owner.store == self.node.superblock.store;
        let log = view.layout.logs.get(&stream).filter(|it| it.active.iter().any(is_owner));
        let name =
            log.and_then(|it| it.name.as_ref()).ok_or(Refusal::NotOwner(view.layout.revision))?;
        let is_busy = self.user(Some(name)).is_some_and(|user| user.is_busy(name));
        Ok(if is_busy { Response::Busy } else { Response::Done })
    }
}

impl PeerService for Local {
    fn respond(self: Rc<Self>, request: Bytes) -> Pin<Box<dyn Future<Output = Bytes>>> {
        let envelope = wire::decode(&request);
        Box::pin(async move {
            wire::encode(&match self.receive(envelope).await {
                Ok(response) => Some(Ok(response)),
                Err(SendError::Refused(refusal)) => Some(Err(refusal)),
                Err(SendError::Lost) => None,
            })
        })
    }
}
