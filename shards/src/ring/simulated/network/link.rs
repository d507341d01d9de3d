//! The links between hosts: latency, partitions and hosts without power. A cut link holds what TCP
//! would retransmit, and delivers it in order when the link heals.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::{Network, Packet, Socket};
use crate::io::endpoint::EndpointKey;
use crate::ring::Token;
use crate::ring::simulated::condition::LinkCondition;

/// Source and destination addresses.
type Route = (IpAddr, IpAddr);

#[derive(Default)]
pub(super) struct Links {
    conditions: BTreeMap<Route, LinkCondition>,
    /// Addresses whose host has no power.
    silent: BTreeSet<IpAddr>,
    /// Addresses to which new connections are held.
    undialable: BTreeSet<SocketAddr>,
    /// The largest packet that passes, for routes with a limit.
    piece_bytes_max: BTreeMap<Route, usize>,
    /// Sockets whose next packet exceeds that limit. Later packets wait behind it.
    stalled: BTreeSet<EndpointKey>,
    /// An address whose connections have no delay and no random resets.
    pub(super) instant: Option<IpAddr>,
    /// Blocked packets, oldest first.
    held: Vec<Packet>,
}

impl Links {
    pub(super) fn latency(&self, route: Route) -> Duration {
        self.conditions.get(&route).map_or(Duration::ZERO, |link| link.latency)
    }

    fn is_blocked(&self, route: Route) -> bool {
        self.conditions.get(&route).is_some_and(|link| link.is_cut)
            || self.silent.contains(&route.0)
            || self.silent.contains(&route.1)
    }

    /// Whether a connection is stalled by an oversized packet, which may be this one.
    fn stalls(&mut self, route: Route, to: EndpointKey, packet: &Packet) -> bool {
        if let (Packet::Bytes { bytes, .. }, Some(limit)) =
            (packet, self.piece_bytes_max.get(&route))
            && bytes.len() > *limit
        {
            self.stalled.insert(to);
        }
        self.stalled.contains(&to) && !matches!(packet, Packet::Reset { .. })
    }

    /// Removes a ring's held connects that `which` selects, and returns their tokens.
    pub(super) fn take_connects(
        &mut self,
        ring: usize,
        which: impl Fn(Token) -> bool,
    ) -> Vec<Token> {
        let mut taken = Vec::new();
        self.held.retain(|packet| match *packet {
            Packet::Connect { ring: of, token, .. } if of == ring && which(token) => {
                taken.push(token);
                false
            }
            _ => true,
        });
        taken
    }
}

impl Network {
    pub(in crate::ring::simulated) fn set_instant(&mut self, ip: IpAddr) {
        self.links.instant = Some(ip);
    }

    pub(super) fn is_instant(&self, key: EndpointKey) -> bool {
        let Some(Socket::Stream(stream)) = self.sockets.get(&key) else { return false };
        self.links.instant.is_some_and(|ip| ip == stream.local.ip() || ip == stream.peer.ip())
    }

    /// Resets the other end of a connection without delay. Elsewhere the end of the stream arrives first.
    pub(in crate::ring::simulated) fn reset_if_instant(&mut self, key: EndpointKey) {
        if let Some(to) = self.stream(key).map(|it| it.other).filter(|to| self.is_instant(*to)) {
            self.send_to(to, Packet::Reset { to });
        }
    }

    pub(in crate::ring::simulated) fn set_link(&mut self, route: Route, condition: LinkCondition) {
        let before = self.links.conditions.insert(route, condition);
        if before.is_some_and(|before| before.is_cut) && !condition.is_cut {
            self.release_held();
        }
    }

    pub(in crate::ring::simulated) fn set_dialable(&mut self, to: SocketAddr, is_dialable: bool) {
        if !is_dialable {
            self.links.undialable.insert(to);
        } else if self.links.undialable.remove(&to) {
            self.release_held();
        }
    }

    pub(in crate::ring::simulated) fn limit_packets(&mut self, route: Route, bytes: Option<usize>) {
        match bytes {
            Some(bytes) => self.links.piece_bytes_max.insert(route, bytes),
            None => self.links.piece_bytes_max.remove(&route),
        };
        self.links.stalled.clear();
        self.release_held();
    }

    pub(in crate::ring::simulated) fn power_off(&mut self, ip: IpAddr) {
        self.links.silent.insert(ip);
        for socket in self.sockets.values_mut() {
            if let Socket::Stream(stream) = socket {
                stream.is_orphaned |= stream.peer.ip() == ip;
            }
        }
    }

    pub(in crate::ring::simulated) fn power_on(&mut self, ip: IpAddr) {
        if self.links.silent.remove(&ip) {
            self.release_held();
        }
    }

    pub(in crate::ring::simulated) fn reset_connections(&mut self, one: IpAddr, other: IpAddr) {
        let is_between = |socket: &Socket| match socket {
            Socket::Stream(stream) => {
                [(one, other), (other, one)].contains(&(stream.local.ip(), stream.peer.ip()))
            }
            Socket::Listener(_) => false,
        };
        let streams = self.sockets.iter().filter(|(_, socket)| is_between(socket));
        let keys: Vec<EndpointKey> = streams.map(|(key, _)| *key).collect();
        keys.into_iter().for_each(|to| self.arrive(Packet::Reset { to }));
    }

    /// Delivers a packet that is due, unless its link is blocked or its sender lost power.
    pub(super) fn pass(&mut self, packet: Packet) {
        let is_blocked = match packet {
            Packet::Connect { ring, address, .. } => self.rings[ring].ip.is_some_and(|ip| {
                self.links.is_blocked((ip, address.ip()))
                    || self.links.is_blocked((address.ip(), ip))
                    || (ip != address.ip() && self.links.undialable.contains(&address))
            }),
            Packet::Bytes { to, .. } | Packet::End { to } | Packet::Reset { to } => {
                match self.sockets.get(&to) {
                    Some(Socket::Stream(stream)) => {
                        if stream.is_orphaned && !matches!(packet, Packet::Reset { .. }) {
                            return;
                        }
                        let route = (stream.peer.ip(), stream.local.ip());
                        self.links.is_blocked(route) || self.links.stalls(route, to, &packet)
                    }
                    Some(Socket::Listener(_)) | None => false,
                }
            }
        };
        if is_blocked {
            self.links.held.push(packet);
        } else {
            self.arrive(packet);
        }
    }

    /// Delivers held packets immediately, so that no packet in flight overtakes them.
    fn release_held(&mut self) {
        for packet in std::mem::take(&mut self.links.held) {
            self.pass(packet);
        }
    }
}
