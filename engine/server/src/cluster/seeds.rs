//! Resolves `cluster.seeds` on the control runtime and gives their addresses to the cluster.
//! Each seed has its own task, so that a lookup that hangs delays no other.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nilas_cache::cluster::{Cluster, MEMBERS_MAX};
use nilas_config::PeerAddress;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const RESOLVE_INTERVAL: Duration = Duration::from_secs(30);
/// The interval while a name does not resolve or the node has no peer.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The addresses used of one name: one of each IP version for every member.
const ADDRESSES_MAX: usize = 2 * MEMBERS_MAX;

/// The addresses of a host, at least one. Blocks while a DNS name is resolved.
pub(crate) fn resolve(address: &PeerAddress, default_port: u16) -> io::Result<Vec<SocketAddr>> {
    let found = (address.host.as_str(), address.port.unwrap_or(default_port)).to_socket_addrs()?;
    let usable = found.filter(|address| !address.ip().is_unspecified());
    let addresses: Vec<SocketAddr> = usable.take(ADDRESSES_MAX).collect();
    if addresses.is_empty() { Err(io::Error::other("it has no address")) } else { Ok(addresses) }
}

/// Keeps a cluster's seed addresses current.
#[derive(Clone)]
pub(super) struct Resolver {
    pub(super) cluster: Cluster,
    pub(super) default_port: u16,
    pub(super) failed_lookups: Arc<AtomicU64>,
}

struct Seed {
    task: JoinHandle<()>,
    /// From the last successful lookup, so that they outlast a DNS outage.
    addresses: Vec<SocketAddr>,
}

impl Drop for Seed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

type Resolved = (PeerAddress, Vec<SocketAddr>);

impl Resolver {
    /// Runs until the sender of `configured` is dropped.
    pub(super) async fn follow(self, mut configured: watch::Receiver<Vec<PeerAddress>>) {
        let (sender, mut results) = mpsc::channel(1);
        let mut seeds = BTreeMap::<PeerAddress, Seed>::new();
        let mut published = BTreeSet::new();
        loop {
            let wanted = configured.borrow_and_update().clone();
            seeds.retain(|seed, _| wanted.contains(seed));
            for seed in wanted {
                seeds.entry(seed).or_insert_with_key(|seed| Seed {
                    task: tokio::spawn(
                        self.clone().resolve_repeatedly(seed.clone(), sender.clone()),
                    ),
                    addresses: Vec::new(),
                });
            }
            let addresses = seeds.values().flat_map(|seed| &seed.addresses).copied().collect();
            // The cluster dials all seeds again when they are set.
            if published != addresses {
                published = addresses;
                self.cluster.set_seeds(published.iter().copied().collect());
            }
            tokio::select! {
                changed = configured.changed() => if changed.is_err() { return },
                Some((seed, addresses)) = results.recv() => {
                    seeds.entry(seed).and_modify(|seed| seed.addresses = addresses);
                }
            }
        }
    }

    async fn resolve_repeatedly(self, seed: PeerAddress, results: mpsc::Sender<Resolved>) {
        if let Some(address) = seed.literal(self.default_port) {
            // An error means that the node has stopped.
            let _ = results.send((seed, vec![address])).await;
            return;
        }
        let mut is_failing = false;
        loop {
            let (name, port) = (seed.clone(), self.default_port);
            let lookup = tokio::task::spawn_blocking(move || resolve(&name, port));
            let Ok(found) = lookup.await else { return };
            let was_failing = std::mem::replace(&mut is_failing, found.is_err());
            match found {
                Ok(addresses) => {
                    if was_failing {
                        tracing::info!("{seed} in cluster.seeds now resolves");
                    }
                    let _ = results.send((seed.clone(), addresses)).await;
                }
                Err(cause) => {
                    self.failed_lookups.fetch_add(1, Ordering::Relaxed);
                    if !was_failing {
                        tracing::warn!(
                            "cannot resolve {seed} in cluster.seeds: {cause}; the node keeps \
                             serving and retries; check the name and DNS"
                        );
                    }
                }
            }
            let due = Instant::now() + RESOLVE_INTERVAL;
            sleep(RETRY_INTERVAL).await;
            while !is_failing && Instant::now() < due && self.has_peers() {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    fn has_peers(&self) -> bool {
        self.cluster.status().members.iter().any(|member| !member.is_self && member.is_connected)
    }
}
