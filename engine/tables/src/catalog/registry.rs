//! The catalogs of a node: their watchers are started here, and this is what pages, metrics and hints hold of
//! them.

use std::sync::{Arc, OnceLock};

use nilas_base::{Clock, Rng, Secret};
use nilas_cache::cluster::Cluster;
use nilas_cache::port::pressure::Pressure;
use nilas_catalog_client::CatalogSettings;
use nilas_iceberg::catalog::TableName;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};

use super::client::Client;
use super::commit::OpenTable;
use super::event::CatalogEvent;
use super::hint::{HintEnd, HintPort};
use super::latest::{Latest, TableFacts};
use super::peers;
use super::proxy::{ProxyContext, ProxyServer};
use super::status::{CatalogSnapshot, CatalogStatus};
use super::watcher::{Watcher, WatcherParts};

/// Events that wait for whoever acts on them. Few: each may hold a table's whole metadata.
pub const EVENTS_WAITING_MAX: usize = 4;

/// The catalogs that are watched; clones are the same. Watching ends with the last of them.
#[derive(Clone, Default)]
pub struct Catalogs {
    watched: Arc<[Watched]>,
    latest: Latest,
    completed: Arc<Notify>,
    /// Whose members hints are passed on to.
    cluster: Arc<OnceLock<Cluster>>,
}

struct Watched {
    settings: Arc<CatalogSettings>,
    status: Arc<CatalogStatus>,
    hints: HintPort,
}

impl Catalogs {
    /// Starts to watch, keeps the latest facts of each table, and tells every event on, to one who does not wait. The error says which settings cannot be used;
    /// whether a catalog answers is seen later.
    pub fn start(
        settings: &[CatalogSettings],
        runtime: &Handle,
        (clock, rng): (&Clock, Rng),
        pressure: Pressure,
        tell: impl FnMut(&CatalogEvent) + Send + 'static,
    ) -> Result<Catalogs, String> {
        let (sender, receiver) = mpsc::channel(EVENTS_WAITING_MAX);
        let catalogs = Catalogs::start_telling(settings, runtime, (clock, rng), sender)?;
        runtime.spawn(catalogs.latest.clone().follow(receiver, clock.clone(), pressure, tell));
        Ok(catalogs)
    }

    /// The same, telling the events to somebody else.
    pub fn start_telling(
        settings: &[CatalogSettings],
        runtime: &Handle,
        (clock, mut rng): (&Clock, Rng),
        events: mpsc::Sender<CatalogEvent>,
    ) -> Result<Catalogs, String> {
        let completed = Arc::new(Notify::new());
        let mut watched = Vec::with_capacity(settings.len());
        for settings in settings {
            let settings = Arc::new(settings.clone());
            let status = Arc::new(CatalogStatus::new(&settings.name, &settings.url));
            let client = Client::new(&settings, Arc::clone(&status.requests), clock.clone())
                .map_err(|cause| format!("cannot use catalog {:?}: {cause}", settings.name))?;
            let (hints, queue) = HintPort::pair();
            let watcher = Watcher::new(WatcherParts {
                settings: Arc::clone(&settings),
                client,
                status: Arc::clone(&status),
                hints: queue,
                events: events.clone(),
                completed: Arc::clone(&completed),
                clock: clock.clone(),
                rng: Rng::from_seed(rng.next_u64()),
            });
            runtime.spawn(watcher.run());
            watched.push(Watched { settings, status, hints });
        }
        Ok(Catalogs { watched: watched.into(), completed, ..Catalogs::default() })
    }

    /// Starts the proxies that are configured; inside a tokio runtime.
    pub fn start_proxies(&self, context: &ProxyContext) -> Result<Vec<ProxyServer>, String> {
        let start = |Watched { settings, status, .. }: &Watched| {
            let own = settings.proxy.as_ref()?;
            Some(ProxyServer::start(settings, own, status, context))
        };
        self.watched.iter().filter_map(start).collect()
    }

    /// What is shown of each, in the order of the configuration.
    pub fn snapshots(&self) -> Vec<CatalogSnapshot> {
        self.watched.iter().map(|one| one.status.snapshot()).collect()
    }

    /// Waits until all tables may be known although none has changed: a listing has become complete, or a table that
    /// was expected does not exist. For one caller.
    pub(crate) async fn may_be_complete(&self) {
        self.completed.notified().await;
    }

    /// What a catalog last said of a table, where the facts are kept here.
    pub fn facts(&self, catalog: &Arc<str>, table: &TableName) -> Option<TableFacts> {
        self.latest.of(catalog, table)
    }

    /// Exchanges hints with the members of `cluster` from now on. Only the first call has an effect.
    pub fn share_hints(&self, cluster: &Cluster, runtime: &Handle) {
        if self.cluster.set(cluster.clone()).is_ok()
            && let Some(hints) = cluster.take_hints()
        {
            runtime.spawn(peers::receive(self.clone(), hints));
        }
    }

    /// Has a table asked for at once, by all members of a cluster. `None` where there is no such catalog.
    pub fn hint(&self, catalog: &str, table: TableName) -> Option<HintEnd> {
        if let Some(cluster) = self.cluster.get() {
            peers::send(cluster, catalog, &table);
        }
        self.hint_locally(catalog, table)
    }

    pub(super) fn hint_locally(&self, catalog: &str, table: TableName) -> Option<HintEnd> {
        let watched = self.watched.iter().find(|one| one.settings.name == catalog)?;
        watched.status.proxy.invalidate(&table);
        if !watched.settings.wants(&table) {
            return Some(HintEnd::Unwatched);
        }
        Some(watched.hints.hint(table, &watched.status))
    }

    /// A table at its catalog, to be changed there.
    pub async fn open(
        &self,
        catalog: &str,
        table: &TableName,
        clock: &Clock,
    ) -> Result<OpenTable, String> {
        let watched = self.watched.iter().find(|one| one.settings.name == catalog);
        let Watched { settings, status, .. } = watched.ok_or("the catalog is not configured")?;
        let client = Client::new(settings, Arc::clone(&status.requests), clock.clone())?;
        OpenTable::new(client, settings, table).await
    }

    /// The catalogs that take hints, each with the secret that these are signed with.
    pub fn hint_secrets(&self) -> impl Iterator<Item = (&str, &Secret)> {
        self.watched.iter().filter_map(|one| {
            Some((one.settings.name.as_str(), one.settings.hint_secret.as_ref()?))
        })
    }
}
