//! The parts of a running node whose settings can change.

use std::rc::Rc;
use std::sync::Arc;

use nilas_cache::metrics::Resource;
use nilas_cache::shard::Shard;
use nilas_config::live_credentials::{CredentialSource, LiveCredentials};
use nilas_config::{Config, DrainConfig};
use nilas_origin::Origin;
use nilas_service::access::AccessDoor;
use nilas_service::settings::ClientLimits;
use nilas_service::tls::{Certificates, CurrentAcceptor, LiveCertificates};
use nilas_tables::Tables;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::StartError;
use super::assembly::Plan;
use crate::cluster::ClusterService;

/// Handles on them; clones reach the same node.
#[derive(Clone)]
pub struct LiveSettings {
    credentials: LiveCredentials,
    pub(crate) access: AccessDoor,
    certificates: Option<LiveCertificates>,
    /// Those of the NBD port, if it has client CAs of its own.
    block_certificates: Option<LiveCertificates>,
    origin: Arc<dyn Origin>,
    tables: Tables,
    pub(super) cluster: Option<ClusterService>,
    pub(super) limits: watch::Sender<ClientLimits>,
    pub(super) drain: watch::Sender<DrainConfig>,
}

impl LiveSettings {
    /// Starts following the credentials file and the TLS files; gives the plan back with its TLS.
    pub(super) fn start(
        config: &Config,
        mut plan: Plan,
        origin: &Arc<dyn Origin>,
        tables: &Tables,
        control: &Handle,
    ) -> Result<(LiveSettings, Plan), StartError> {
        let credentials =
            LiveCredentials::new(plan.access().clone(), CredentialSource::new(config));
        if let Some(path) = config.auth.credentials_file.clone() {
            control.spawn(credentials.clone().follow(path));
        }
        let mut certificates = None;
        if let Some(settings) = &config.server.tls {
            let loaded = Certificates::load("tls", settings, plan.clock().clone())
                .map_err(StartError::Tls)?;
            plan = plan.with_tls(&loaded);
            control.spawn(certificates.insert(LiveCertificates::new(loaded)).clone().follow());
        }
        let mut block_certificates = None;
        if let Some(settings) = config.block.as_ref().and_then(|block| block.tls.as_ref()) {
            let loaded = Certificates::load("block", settings, plan.clock().clone());
            let live = LiveCertificates::new(loaded.map_err(StartError::Tls)?);
            control.spawn(block_certificates.insert(live).clone().follow());
        }
        let live = LiveSettings {
            credentials,
            access: plan.access().clone(),
            certificates,
            block_certificates,
            origin: Arc::clone(origin),
            tables: tables.clone(),
            cluster: None,
            limits: watch::Sender::new(ClientLimits::from(&config.limits)),
            drain: watch::Sender::new(config.server.drain),
        };
        Ok((live, plan))
    }

    /// The certificate in force, if the node has `[tls]`.
    pub fn acceptor(&self) -> Option<CurrentAcceptor> {
        self.certificates.as_ref().map(LiveCertificates::acceptor)
    }

    /// The same for the NBD port, if the node has `block.client_ca_bundle`.
    pub(super) fn block_acceptor(&self) -> Option<CurrentAcceptor> {
        self.block_certificates.as_ref().map(LiveCertificates::acceptor)
    }

    /// Applies the reloadable keys of `config`; after an error nothing has changed.
    pub(crate) fn apply(&self, config: &Config) -> Result<(), String> {
        // First, because it reads the server's files too, and is the only one that reads its clients' files.
        if let Some((certificates, settings)) = self
            .block_certificates
            .as_ref()
            .zip(config.block.as_ref().and_then(|block| block.tls.as_ref()))
        {
            certificates.reload(settings)?;
        }
        if let (Some(certificates), Some(settings)) = (&self.certificates, &config.server.tls) {
            certificates.reload(settings)?;
        }
        self.origin.rotate_keys(&config.origins().collect::<Vec<_>>());
        self.credentials.reconfigure(config);
        self.tables.set_bytes_per_second(config.tables.bytes_per_second);
        self.tables.set_warm_rules(&config.tables);
        self.tables.shares().set_rules(config.shares.clone());
        if let (Some(service), Some(cluster)) = (&self.cluster, &config.cluster) {
            service.reconfigure(cluster);
        }
        self.limits.send_replace(ClientLimits::from(&config.limits));
        self.drain.send_replace(config.server.drain);
        Ok(())
    }
}

/// Copies new limits into a shard, whose requests then read them without synchronisation.
pub(super) async fn follow_limits(shard: Rc<Shard>, mut limits: watch::Receiver<ClientLimits>) {
    while limits.changed().await.is_ok() {
        let limits = *limits.borrow();
        shard.s3.limits.set(limits);
        shard.counters.ceiling(Resource::Connections, limits.connections_max as u64);
    }
}
