//! Reads the PROXY header that a load balancer sends before its client's first byte. If the header is required and is
//! invalid or late, the connection is closed without a response.

use nilas_net::proxy::{ProxyParsed, parse_proxy};
use nilas_service::settings::ProxyTrust;
use nilas_shards::{Peer, Socket, Transport};

use super::Client;
use crate::metrics::Failure;

/// Whether the connection's source address is allowed to connect.
pub(crate) fn is_trusted(trust: Option<&ProxyTrust>, socket: &Socket) -> bool {
    let Some(trust) = trust.filter(|trust| !trust.networks.is_empty()) else { return true };
    if socket.transport() == Transport::Unix {
        return true;
    }
    // A connection that was already reset has no address, and needs no service.
    let Ok(Peer::Address(peer)) = socket.peer() else { return false };
    trust.networks.iter().any(|network| network.contains(peer.ip()))
}

impl Client {
    /// Receives the header if this connection requires one. Returns false if the connection must be closed.
    pub(crate) async fn receive_proxy_header(&mut self) -> bool {
        let is_tcp = self.link.socket.transport() == Transport::Tcp;
        if self.shard.settings.proxy.is_none() || !is_tcp {
            return true;
        }
        match self.proxy_header().await {
            Ok(()) => true,
            Err(failure) => {
                if let Some(failure) = failure {
                    self.shard.counters.failure(failure);
                }
                false
            }
        }
    }

    /// The error holds the failure to count. A connection that closes before its header is complete, as a health check
    /// may, is not a failure.
    async fn proxy_header(&mut self) -> Result<(), Option<Failure>> {
        let mut bytes = Vec::new();
        loop {
            match parse_proxy(&bytes) {
                Ok(ProxyParsed::Whole { source, length }) => {
                    self.peer = source.map(Peer::Address).or(self.peer);
                    self.head_deadline = None;
                    self.put_back(&bytes, length);
                    return Ok(());
                }
                Ok(ProxyParsed::Partial) => {}
                Err(_) => return Err(Some(Failure::ProxyHeader)),
            }
            // The time limit starts at once, because a load balancer has the header ready when it connects.
            let limit = self.time_for_head();
            match self.receive(limit, &mut bytes).await {
                Some(true) => {}
                Some(false) => return Err(None),
                None => return Err(Some(Failure::ClientTimeout)),
            }
        }
    }
}
