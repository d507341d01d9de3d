//! What lies between the addresses of hosts: latency, partitions and hosts without power.
//! A cut link holds what TCP would retransmit, and delivers it in order when it heals.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::{Network, Socket, What};
use crate::io::endpoint::EndpointKey;
use crate::ring::Token;
use crate::ring::simulated::condition::LinkCondition;

/// From one address to another.
type Route = (IpAddr, IpAddr);

#[derive(Default)]
pub(super) struct Links {
    conditions: BTreeMap<Route, LinkCondition>,
    /// Addresses whose host has no power.
    silent: BTreeSet<IpAddr>,
    /// Addresses to which new connections are held.
    undialable: BTreeSet<SocketAddr>,
    /// The longest piece of a send that passes, for the routes that have a limit.
    piece_bytes_max: BTreeMap<Route, usize>,
    /// The sockets that wait for a longer piece. All that follows it waits too.
    stalled: BTreeSet<EndpointKey>,
    /// An address whose connections have no delay and no random resets.
    pub(super) instant: Option<IpAddr>,
    /// What could not pass, oldest first.
    held: Vec<What>,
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

    /// Whether a connection is held up by a piece that is too long for its route, which may be this one.
    fn stalls(&mut self, route: Route, to: EndpointKey, what: &What) -> bool {
        if let (What::Bytes { bytes, .. }, Some(limit)) = (what, self.piece_bytes_max.get(&route))
            && bytes.len() > *limit
        {
            self.stalled.insert(to);
        }
        self.stalled.contains(&to) && !matches!(what, What::Reset { .. })
    }

    /// Removes a ring's held connects that `which` selects, and returns their tokens.
    pub(super) fn take_connects(
        &mut self,
        ring: usize,
        which: impl Fn(Token) -> bool,
    ) -> Vec<Token> {
        let mut taken = Vec::new();
        self.held.retain(|what| match *what {
            What::Connect { ring: of, token, .. } if of == ring && which(token) => {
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
            self.send_to(to, What::Reset { to });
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
        keys.into_iter().for_each(|to| self.arrive(What::Reset { to }));
    }

    /// Delivers what has reached the end of its link, unless the link holds it or its sender lost power.
    pub(super) fn pass(&mut self, what: What) {
        let is_blocked = match what {
            What::Connect { ring, address, .. } => self.rings[ring].ip.is_some_and(|ip| {
                self.links.is_blocked((ip, address.ip()))
                    || self.links.is_blocked((address.ip(), ip))
                    || (ip != address.ip() && self.links.undialable.contains(&address))
            }),
            What::Bytes { to, .. } | What::End { to } | What::Reset { to } => {
                match self.sockets.get(&to) {
                    Some(Socket::Stream(stream)) => {
                        if stream.is_orphaned && !matches!(what, What::Reset { .. }) {
                            return;
                        }
                        let route = (stream.peer.ip(), stream.local.ip());
                        self.links.is_blocked(route) || self.links.stalls(route, to, &what)
                    }
                    Some(Socket::Listener(_)) | None => false,
                }
            }
        };
        if is_blocked {
            self.links.held.push(what);
        } else {
            self.arrive(what);
        }
    }

    /// Held packets arrive at once, so that none of those still under way overtakes them.
    fn release_held(&mut self) {
        for what in std::mem::take(&mut self.links.held) {
            self.pass(what);
        }
    }
}
