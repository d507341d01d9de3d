//! Starts what the node does with catalogs: the watchers, the work on their tables, and the proxies.
//! All of it runs on the control runtime.

use nilas_base::{Clock, Rng};
use nilas_catalog_client::Locations;
use nilas_config::Config;
use nilas_origin::{OriginSettings, VendedKeys};
use nilas_service::access::SessionIssuer;
use nilas_service::systemd::KeptListeners;
use nilas_tables::catalog::{CatalogEvent, Catalogs, ProxyContext};
use nilas_tables::{Tables, TablesPorts, VendedKeyUpdater};

use super::assembly::Plan;
use super::{Node, StartError, write_back};

/// Starts to watch the catalogs, and to work on their tables, where any are configured.
pub(super) fn watch_tables(
    config: &Config,
    runtime: &tokio::runtime::Handle,
    (clock, seed): (&Clock, u64),
    (ports, lent): (TablesPorts, VendedKeys),
) -> Result<(Tables, Catalogs), StartError> {
    // Of the index of files: nobody is to choose its collisions.
    let secret = nilas_base::random_bytes().map_err(StartError::Randomness)?;
    let chance = (clock, &secret);
    let tables = Tables::new(&config.tables, places(config), &ports, chance, runtime);
    tables.shares().set_rules(config.shares.clone());
    let (settings, rng, telling) = (&config.catalogs, Rng::from_seed(seed), tables.clone());
    let mut lender = VendedKeyUpdater::new(places(config), lent);
    let tell = move |event: &CatalogEvent| {
        // First, so that what is read because of this is asked for with it.
        lender.take(event);
        telling.take(event);
    };
    let catalogs =
        Catalogs::start(settings, runtime, (clock, rng), tables.pressure().clone(), tell)
            .map_err(StartError::Catalog)?;
    if !config.catalogs.is_empty() {
        let _inside = runtime.enter();
        tables.start(&config.tables, ports, catalogs.clone());
    }
    Ok((tables, catalogs))
}

impl Node {
    /// Starts the catalog proxies, and has the S3 port accept the credentials that they issue.
    pub(super) fn start_proxies(
        &mut self,
        config: &Config,
        plan: &Plan,
        kept: &KeptListeners,
    ) -> Result<(), StartError> {
        let cluster = self.live.cluster.as_ref();
        let issuer = match (config.auth.session_secret.as_ref(), cluster) {
            (None, Some(service)) => service.issuer.clone(),
            (secret, _) => SessionIssuer::new(secret).map_err(StartError::Randomness)?,
        };
        plan.access().issue_page_tokens_with(issuer.clone());
        // With a configured secret, the query process issues sessions too.
        let is_shared = config.auth.session_secret.is_some();
        if is_shared || config.catalogs.iter().any(|catalog| catalog.issues_sessions()) {
            plan.access().trust(issuer.clone());
        }
        if config.auth.exchange {
            plan.access().allow_exchanges();
        }
        let (places, clock) = (places(config), plan.clock().clone());
        let routes = nilas_origin::Routes::new(&config.bucket_groups);
        let barrier =
            write_back::barrier(plan.write_back(), cluster.map(|service| &service.cluster));
        let file_barrier = plan.write_back().map(write_back::file_barrier);
        let context = ProxyContext {
            routes,
            catalogs: self.catalogs.clone(),
            issuer,
            places,
            clock,
            authorisation_ttl: config.cache.authorisation_ttl,
            barrier,
            file_barrier,
            listeners: kept.clone(),
            tls: self
                .live
                .acceptor()
                .zip(config.server.tls.as_ref().map(|it| it.handshake_timeout)),
        };
        let _inside = self.control.handle().enter();
        self.proxies = self.catalogs.start_proxies(&context).map_err(StartError::Catalog)?;
        Ok(())
    }
}

/// Where tables' locations lead to.
fn places(config: &Config) -> Locations {
    let directory = match &config.origin.settings {
        OriginSettings::LocalDirectory(local) => std::path::absolute(&local.path).ok(),
        OriginSettings::S3(_) | OriginSettings::Cloud(_) => None,
    };
    Locations { buckets: config.buckets.allow.clone(), directory }
}
