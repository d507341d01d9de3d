//! The addresses of hosts, shared by the shards and the control runtime. A lookup runs on the latter, once however
//! many connections wait for it. Each connection starts at another address, which spreads them over the servers.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use nilas_base::{Clock, HashMap, Monotonic};
use tokio::runtime::Handle;
use tokio::sync::OnceCell;

use crate::Endpoint;

/// How long a lookup's result is used: the TTL of S3's records. The system's resolver does not report the real one.
const ADDRESSES_TIME_MAX: Duration = Duration::from_secs(5);
/// Hosts that are remembered. With virtual-hosted addressing, each bucket is one.
const HOSTS_MAX: usize = 1024;
/// Addresses of one family that a connection tries.
const FAMILY_ADDRESSES_MAX: usize = 8;

type Lookup = OnceCell<Result<Vec<SocketAddr>, String>>;

#[derive(Debug)]
pub(super) struct Resolver {
    /// For callers outside a runtime: the shards. `None` in a simulation, where hosts are IP addresses.
    runtime: Option<Handle>,
    clock: Clock,
    hosts: Mutex<HashMap<String, Host>>,
}

#[derive(Debug, Default)]
struct Host {
    lookup: Arc<Lookup>,
    expires_at: Option<Monotonic>,
    /// The number of connections so far, which rotates the addresses.
    turn: usize,
}

impl Resolver {
    /// The shards' lookups run on the current runtime.
    pub(super) fn new(clock: Clock) -> Resolver {
        Resolver { runtime: Handle::try_current().ok(), clock, hosts: Mutex::default() }
    }

    /// The addresses that a new connection tries, in order.
    pub(super) async fn addresses(&self, endpoint: &Endpoint) -> Result<Vec<SocketAddr>, String> {
        if let Ok(address) = endpoint.host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(address, endpoint.port)]);
        }
        let (lookup, turn) = self.take_turn(endpoint);
        let found = lookup.get_or_init(|| self.look_up(endpoint)).await;
        Ok(in_order(found.as_ref().map_err(String::clone)?, turn))
    }

    fn take_turn(&self, endpoint: &Endpoint) -> (Arc<Lookup>, usize) {
        let (name, now) = (endpoint.host_and_port(), self.clock.now());
        let mut hosts = self.hosts.lock().unwrap_or_else(PoisonError::into_inner);
        if hosts.len() >= HOSTS_MAX && !hosts.contains_key(&name) {
            hosts.clear();
        }
        let host = hosts.entry(name).or_default();
        if host.expires_at.is_none_or(|at| at <= now) || matches!(host.lookup.get(), Some(Err(_))) {
            (host.lookup, host.expires_at) = (Arc::default(), Some(now.after(ADDRESSES_TIME_MAX)));
        }
        let turn = host.turn;
        host.turn = turn.wrapping_add(1);
        (Arc::clone(&host.lookup), turn)
    }

    async fn look_up(&self, endpoint: &Endpoint) -> Result<Vec<SocketAddr>, String> {
        let runtime = Handle::try_current().ok().or_else(|| self.runtime.clone());
        let runtime = runtime.ok_or("host names cannot be looked up; give an IP address")?;
        let name = (endpoint.host.clone(), endpoint.port);
        let found =
            runtime.spawn(async { tokio::net::lookup_host(name).await.map(Vec::from_iter) });
        found.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    /// Sets the addresses of an endpoint permanently.
    #[cfg(test)]
    pub(super) fn insert(&self, endpoint: &Endpoint, addresses: Vec<SocketAddr>) {
        let lookup = Arc::new(OnceCell::new_with(Some(Ok(addresses))));
        let host = Host { lookup, expires_at: Some(Monotonic(u64::MAX)), turn: 0 };
        self.hosts.lock().expect("no test panics with it").insert(endpoint.host_and_port(), host);
    }
}

/// Rotates the addresses of each family by `turn`, and alternates between the families. The one that the system
/// prefers goes first, since the other may have no route.
fn in_order(addresses: &[SocketAddr], turn: usize) -> Vec<SocketAddr> {
    let prefers_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let mut ranked = Vec::new();
    for is_ipv4 in [prefers_ipv4, !prefers_ipv4] {
        let mut family: Vec<_> = addresses.iter().filter(|it| it.is_ipv4() == is_ipv4).collect();
        let by = turn.checked_rem(family.len()).unwrap_or(0);
        family.rotate_left(by);
        ranked.extend(family.into_iter().take(FAMILY_ADDRESSES_MAX).enumerate());
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, address)| *address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_take_turns_within_the_preferred_family_and_fall_back_to_the_other() {
        let [a, b, c, x]: [SocketAddr; 4] =
            ["127.0.0.1:1", "127.0.0.2:1", "127.0.0.3:1", "[::1]:1"].map(|it| it.parse().unwrap());
        assert_eq!(in_order(&[a, b, c, x], 0), [a, x, b, c]);
        assert_eq!(in_order(&[a, b, c, x], 4), [b, x, c, a]);
        assert_eq!(in_order(&[x, a, b], 1), [x, b, a]);
        assert!(in_order(&[], 1).is_empty());
    }

    #[tokio::test]
    async fn a_lookup_is_shared_until_it_expires_or_fails() {
        let resolver = Resolver::new(Clock::system());
        let endpoint = Endpoint::parse("http://localhost:9").unwrap();
        resolver.insert(&endpoint, Vec::new());
        assert_eq!(resolver.addresses(&endpoint).await, Ok(Vec::new()));
        let failed = Arc::new(OnceCell::new_with(Some(Err("no such host".to_owned()))));
        for stale in [
            Host { lookup: failed, expires_at: Some(Monotonic(u64::MAX)), turn: 0 },
            Host {
                lookup: resolver.take_turn(&endpoint).0,
                expires_at: Some(Monotonic(0)),
                turn: 0,
            },
        ] {
            resolver.hosts.lock().unwrap().insert(endpoint.host_and_port(), stale);
            let found = resolver.addresses(&endpoint).await.unwrap();
            assert!(!found.is_empty() && found.iter().all(|it| it.ip().is_loopback()), "{found:?}");
        }
    }
}
