//! Version 2 of the requests between nodes. They travel beside those of [`nilas_ec::message`], with another first byte.
//! A node of release 0.1.0 refuses them as `Incompatible` without any effect, and the sender then does without.
//! Variants are only added at the end.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use nilas_ec::message::{Refusal, Report};
use nilas_ec::wire::{self, Payload};
use nilas_ec::{StoreId, StreamId};
use serde::{Deserialize, Serialize};

use super::{SendError, Target};
use crate::Local;

/// Precedes the encoded [`Envelope`].
const VERSION: u8 = 2;

/// The same fields as [`nilas_ec::message::Envelope`].
#[derive(Serialize, Deserialize)]
pub(super) struct Envelope {
    cluster: [u8; 16],
    store: Option<StoreId>,
    revision: u64,
    request: Request,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// To any node: [`Response::Report`].
    Hello,
    /// To a writer: a message for the log's user, which release 0.1.0 would not understand. [`Response::Bytes`].
    Call(StreamId, Payload),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Report(Report, Health),
    Bytes(Payload),
}

/// What a node says about itself beyond its [`Report`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Health {
    /// The logs of which its store may have lost acknowledged records.
    pub(crate) doubted: Vec<StreamId>,
}

impl Envelope {
    /// `None` if the bytes are of another version or malformed.
    pub(super) fn decode(bytes: &[u8]) -> Option<Envelope> {
        wire::decode(bytes.strip_prefix(&[VERSION])?)
    }
}

impl Local {
    /// Sends a request once to the node that has a store.
    pub(crate) async fn send_v2(
        self: &Rc<Self>,
        store: StoreId,
        request: Request,
        limit: Duration,
    ) -> Result<Response, SendError> {
        if store == self.node.superblock.store {
            let handled = self.shard.reactor.timeout(limit, self.handle_v2(request)).await;
            return handled.unwrap_or(Err(SendError::Lost));
        }
        let view = self.view();
        let node = view.directory.find(store).ok_or(SendError::Refused(Refusal::Unavailable))?;
        self.send_v2_to_member(&node.name, Some(store), request, limit).await
    }

    pub(crate) async fn send_v2_to_member(
        &self,
        name: &str,
        store: Option<StoreId>,
        request: Request,
        limit: Duration,
    ) -> Result<Response, SendError> {
        let (cluster, revision) = (self.node.superblock.cluster, self.view().layout.revision);
        let envelope = wire::encode(&Envelope { cluster, store, revision, request });
        self.exchange(name, Bytes::from([&[VERSION], &envelope[..]].concat()), limit).await
    }

    pub(super) async fn receive_v2(
        self: &Rc<Self>,
        envelope: Envelope,
    ) -> Result<Response, SendError> {
        let _serving = self.admit(envelope.cluster, envelope.store, envelope.revision)?;
        self.handle_v2(envelope.request).await
    }

    async fn handle_v2(self: &Rc<Self>, request: Request) -> Result<Response, SendError> {
        if !self.node.is_recovered() {
            return Err(SendError::Refused(Refusal::Unavailable));
        }
        match request {
            Request::Hello => Ok(Response::Report(self.node.report(), self.node.health())),
            Request::Call(stream, Payload(call)) => {
                let calling = move |local: Rc<Local>| local.call_user(stream, call);
                Ok(Response::Bytes(Payload(self.run_at(Target::Writer(stream), calling).await?)))
            }
        }
    }
}
