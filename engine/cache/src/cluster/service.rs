//! Lets a service above the cache, such as the durable log, exchange its own messages with the same service on other
//! members. They travel as opaque frames on the data connections, so they share their authentication.

use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use nilas_net::peer::MemberState;

use super::{Cluster, client};
use crate::shard::Shard;

/// One shard's handler of other members' requests. It must bound the requests that it works on.
pub trait PeerService {
    /// The response to a request: at least one byte, and at most [`nilas_net::peer::OPAQUE_BYTES_MAX`].
    fn respond(self: Rc<Self>, request: Bytes) -> Pin<Box<dyn Future<Output = Bytes>>>;
}

/// Why a request has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallError {
    /// The request did not leave this node.
    NotSent,
    /// The member does not run the service.
    NoService,
    /// The member may have received the request.
    Lost,
}

/// A member that gossip has not declared dead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveMember {
    pub name: String,
    /// Changes at each start.
    pub incarnation: u64,
    /// Whether it is this node.
    pub is_self: bool,
    /// Whether it was told to drain.
    pub is_draining: bool,
}

/// This node's place among the live members, which all order alike.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    pub members: u32,
    pub position: u32,
}

impl Place {
    pub const ALONE: Place = Place { members: 1, position: 0 };
}

impl Cluster {
    /// Copies nothing, so it may be called often.
    pub fn place(&self) -> Place {
        let entries = &self.view().entries;
        match entries.iter().position(|entry| entry.peer.is_none()) {
            Some(position) => Place { members: entries.len() as u32, position: position as u32 },
            None => Place::ALONE,
        }
    }

    /// The live members by name, this node among them.
    pub fn live_members(&self) -> Vec<LiveMember> {
        let view = self.view();
        let members = view.entries.iter().map(|entry| LiveMember {
            name: entry.member.name.clone(),
            incarnation: entry.member.incarnation,
            is_self: entry.peer.is_none(),
            is_draining: entry.member.state == MemberState::Draining,
        });
        members.collect()
    }
}

impl Shard {
    /// Passes other members' requests to `service`, for as long as it lives. Without a cluster there are none.
    pub fn set_peer_service(&self, service: Weak<dyn PeerService>) {
        if let Some(local) = &self.cluster {
            assert!(local.service.set(service).is_ok(), "a second peer service");
        }
    }

    /// Sends a request to the service of another live member, and waits at most `limit` for the response.
    pub async fn call_member(
        self: &Rc<Self>,
        name: &str,
        request: Bytes,
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        let local = self.cluster.as_deref().ok_or(CallError::NotSent)?;
        let peer = local.shared.view().named(name).and_then(|entry| entry.peer.clone());
        client::call(self, &peer.ok_or(CallError::NotSent)?, request, limit).await
    }
}
