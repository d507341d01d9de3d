//! Requests about staged parts, to this node or to another member of its zone. Between members they are opaque frames:
//! [`PREFIX`] and JSON, or a segment's bytes.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use nilas_net::peer::{Credential, Identity, OriginKey};
use serde::{Deserialize, Serialize};

use super::parts::{Body, Part, Tag, UploadId};
use super::{assemble, staging};
use crate::cluster::client;
use crate::cluster::view::Peer;
use crate::join;
use crate::object::identity::NameRef;
use crate::shard::Shard;

/// Starts each request and response. The durable log's frames start with a small version number instead.
pub(crate) const PREFIX: &[u8] = b"upload1:";

/// An upload that the origin has made into an object.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Completion {
    pub(crate) bucket: String,
    pub(crate) key: String,
    pub(crate) upload: UploadId,
    /// The object's ETag.
    pub(crate) tag: Tag,
    /// The numbers and ETags of its parts, in order.
    pub(crate) parts: Vec<(u32, Tag)>,
    /// The incarnation of the member that has all parts, if that is known.
    pub(crate) only_member: Option<u64>,
    #[serde(with = "IdentityFormat")]
    pub(crate) writer: Identity,
}

#[derive(Serialize, Deserialize)]
enum Request {
    Assemble(Box<Completion>),
    Parts(UploadId),
    Take(Body, u32),
    Discard(UploadId),
}

/// This node or a peer.
pub(super) struct Member {
    shard: Rc<Shard>,
    peer: Option<Arc<Peer>>,
    /// A peer that has failed once gets no further requests.
    has_failed: Cell<bool>,
}

impl Completion {
    pub(super) fn name(&self) -> NameRef<'_> {
        NameRef { bucket: &self.bucket, key: &self.key }
    }

    /// Makes the key's owner assemble the object, or this node if the owner cannot. The write must be settled. Waits
    /// for no other member.
    pub(crate) async fn submit(self, shard: &Rc<Shard>) {
        let owner = shard.cluster.as_deref().and_then(|local| local.remote_owner(self.name()));
        let request = Request::Assemble(Box::new(self));
        if owner.is_none() {
            serve(shard, &request).await;
            return;
        }
        let owner = Member::new(shard, owner);
        shard.spawn(async move {
            if owner.request(&request).await.is_none() {
                serve(&owner.shard, &request).await;
            }
        });
    }
}

/// Frees an upload's parts on all members, in the background.
pub(crate) fn abort(shard: &Rc<Shard>, upload: UploadId) {
    let members = Member::with_parts(shard, None);
    shard.spawn(async move {
        join::all(members.iter().map(|member| member.discard(upload))).await;
    });
}

impl Member {
    fn new(shard: &Rc<Shard>, peer: Option<Arc<Peer>>) -> Member {
        Member { shard: Rc::clone(shard), peer, has_failed: Cell::new(false) }
    }

    /// The members that may have parts. Those in other zones are left out: the origin costs less.
    pub(super) fn with_parts(shard: &Rc<Shard>, only: Option<u64>) -> Vec<Member> {
        let Some(local) = shard.cluster.as_deref() else { return vec![Member::new(shard, None)] };
        let view = local.shared.view();
        let entries = view.serving(local.shared.zone());
        let entries = entries.filter(|it| only.is_none_or(|only| only == it.member.incarnation));
        entries.map(|entry| Member::new(shard, entry.peer.clone())).collect()
    }

    pub(super) async fn parts(&self, upload: UploadId) -> Vec<Part> {
        let response = self.request(&Request::Parts(upload)).await;
        response.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
    }

    pub(super) async fn take(&self, body: Body, index: u32) -> Option<Bytes> {
        let response = self.request(&Request::Take(body, index)).await;
        response.filter(|bytes| bytes.len() as u64 == body.run(index).len())
    }

    pub(super) async fn discard(&self, upload: UploadId) {
        self.request(&Request::Discard(upload)).await;
    }

    async fn request(&self, request: &Request) -> Option<Bytes> {
        let Some(peer) = &self.peer else { return serve(&self.shard, request).await };
        if self.has_failed.get() {
            return None;
        }
        let frame = [PREFIX, &serde_json::to_vec(request).ok()?].concat();
        let limit = self.shard.member().shared.settings.peer_timeout;
        match client::call(&self.shard, peer, frame.into(), limit).await {
            Ok(response) if response.starts_with(PREFIX) => Some(response.slice(PREFIX.len()..)),
            _ => {
                self.has_failed.set(true);
                None
            }
        }
    }
}

/// The response to a peer's frame; `None` if it is not understood.
pub(crate) async fn respond(shard: &Rc<Shard>, frame: &[u8]) -> Option<Bytes> {
    let request = serde_json::from_slice(frame.strip_prefix(PREFIX)?).ok()?;
    Some([PREFIX, &serve(shard, &request).await?].concat().into())
}

async fn serve(shard: &Rc<Shard>, request: &Request) -> Option<Bytes> {
    let node = &shard.uploads()?.node;
    match request {
        Request::Assemble(completion) if !shard.settings.allows_bucket(&completion.bucket) => None,
        Request::Assemble(completion) => {
            let home = shard.geometry.home(shard.geometry.home_hash(completion.name()));
            let completion = Completion::clone(completion);
            node.run_on(home, move |home| assemble::start(home, completion)).await?;
            Some(Bytes::new())
        }
        Request::Parts(upload) => {
            let parts: Vec<Part> = node.parts().of(*upload).collect();
            serde_json::to_vec(&parts).ok().map(Bytes::from)
        }
        Request::Take(body, index) => {
            Some(staging::take(node, *body, *index).await.unwrap_or_default())
        }
        Request::Discard(upload) => {
            let parts = node.parts().remove(*upload);
            staging::discard(node, &parts);
            Some(Bytes::new())
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Identity")]
struct IdentityFormat {
    #[serde(with = "CredentialFormat")]
    credential: Credential,
    requester_pays: bool,
    expected_owner: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Credential")]
enum CredentialFormat {
    Node,
    Anonymous,
    Key(#[serde(with = "KeyFormat")] OriginKey),
    Vended(#[serde(with = "KeyFormat")] OriginKey, u64),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "OriginKey")]
struct KeyFormat {
    access_key: String,
    secret_key: String,
    session_token: Option<String>,
}
