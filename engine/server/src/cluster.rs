//! Makes a node a member of a cluster: builds its [`Cluster`] from the settings and applies reloads to it.
//! `identity` finds the node's name and address, and `seeds` resolves the seeds. The protocol itself runs on the
//! shards, in `nilas_cache::cluster`.

pub(crate) mod identity;
pub(crate) mod seeds;

use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use nilas_base::{Clock, random_bytes};
use nilas_cache::cluster::{Cluster, ClusterSettings, EVENTS_KEPT_MAX};
use nilas_cache::object::identity::Digest16;
use nilas_config::{ClusterConfig, ClusterSecrets, Config, PeerAddress};
use nilas_net::peer::MemberState;
use nilas_net::tls::PeerKeys;
use nilas_service::access::SessionIssuer;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::node::StartError;
use crate::startup::port::{self, Reservation};

/// How often the node's own state is checked while something waits for it.
const STATE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The control side of a cluster member; clones share it.
#[derive(Clone)]
pub(crate) struct ClusterService {
    pub(crate) cluster: Cluster,
    /// The peer listener's address, with its real port.
    pub(crate) endpoint: SocketAddr,
    /// Follows the cluster secret. Used unless `auth.session_secret` is set.
    pub(crate) issuer: SessionIssuer,
    pub(crate) failed_lookups: Arc<AtomicU64>,
    seeds: watch::Sender<Vec<PeerAddress>>,
    secrets: Arc<Mutex<ClusterSecrets>>,
}

impl ClusterService {
    /// `None` without `[cluster]`. The reservation must be held until the shards listen on the peer port.
    pub(crate) fn start(
        config: &Config,
        origin_id: Digest16,
        clock: &Clock,
        control: &Handle,
    ) -> Result<Option<(ClusterService, Reservation)>, StartError> {
        let Some(own) = &config.cluster else { return Ok(None) };
        let reservation = port::reserve("cluster.listen", own.listen)
            .map_err(|finding| StartError::Cluster(finding.to_string()))?;
        let endpoint = reservation.address;
        let settings = ClusterSettings {
            name: identity::name(own, endpoint.port()).map_err(StartError::Cluster)?,
            advertise: identity::advertised(own, endpoint).map_err(StartError::Cluster)?,
            weight: own.weight,
            peer_timeout: own.peer_timeout,
            request_timeout: config.origin.first_byte_timeout,
            warm_window: own.warm_window,
            events_kept_max: EVENTS_KEPT_MAX,
        };
        let seed = u64::from_le_bytes(random_bytes().map_err(StartError::Randomness)?);
        let keys = peer_keys(&own.secrets);
        let ClusterSecrets { in_use, also_accepted } = &own.secrets;
        let service = ClusterService {
            cluster: Cluster::new(settings, origin_id, clock.clone(), Some(keys), seed)
                .with_zone(own.zone.as_deref()),
            endpoint,
            issuer: SessionIssuer::of_cluster(in_use, also_accepted.as_ref()),
            failed_lookups: Arc::default(),
            seeds: watch::Sender::new(own.seeds.clone()),
            secrets: Arc::new(Mutex::new(own.secrets.clone())),
        };
        let resolver = seeds::Resolver {
            cluster: service.cluster.clone(),
            default_port: endpoint.port(),
            failed_lookups: Arc::clone(&service.failed_lookups),
        };
        control.spawn(resolver.follow(service.seeds.subscribe()));
        Ok(Some((service, reservation)))
    }

    /// Applies reloaded seeds and secrets.
    pub(crate) fn reconfigure(&self, config: &ClusterConfig) {
        self.seeds.send_replace(config.seeds.clone());
        let mut secrets = self.secrets.lock().unwrap_or_else(PoisonError::into_inner);
        if *secrets != config.secrets {
            secrets.clone_from(&config.secrets);
            self.cluster.set_keys(peer_keys(&secrets));
            self.issuer.rotate(&secrets.in_use, secrets.also_accepted.as_ref());
        }
    }
}

fn peer_keys(secrets: &ClusterSecrets) -> PeerKeys {
    let also_accepted = secrets.also_accepted.as_ref().map(|secret| secret.expose().as_bytes());
    PeerKeys::new(secrets.in_use.expose().as_bytes(), also_accepted)
}

/// Waits until [`Cluster::is_ready`].
pub async fn ready(cluster: &Cluster) {
    while !cluster.is_ready() {
        tokio::time::sleep(STATE_POLL_INTERVAL).await;
    }
}

/// Waits until the node has been told to drain and its warm window has passed.
pub async fn drained(cluster: &Cluster) {
    while cluster.state() != MemberState::Draining {
        tokio::time::sleep(STATE_POLL_INTERVAL).await;
    }
    tokio::time::sleep(cluster.settings.warm_window).await;
    tracing::info!("cluster.warm_window has passed since the drain began");
}
