//! The node's catalogs. This module starts their watchers, and provides the handle that the admin
//! pages, metrics and hints use.

use std::sync::{Arc, OnceLock};

use nilas_base::{Clock, Rng, Secret};
use nilas_cache::cluster::{Cluster, Place};
use nilas_cache::port::pressure::Pressure;
use nilas_catalog_client::CatalogSettings;
use nilas_iceberg::catalog::TableName;
use nilas_iceberg::metadata::TableMetadata;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};

use super::client::Client;
use super::commit::OpenTable;
use super::event::CatalogEvent;
use super::hint::{HintEnd, HintPort};
use super::latest::{Latest, TableFacts};
use super::peers;
use super::proxy::{ProxyContext, ProxyServer};
use super::quick::TableUse;
use super::status::{CatalogSnapshot, CatalogStatus};
use super::watcher::{Watcher, WatcherParts};
use crate::TableId;

/// The capacity of the event queue. It is small because each event may hold a table's whole metadata.
pub(crate) const EVENTS_WAITING_MAX: usize = 4;
/// The reports of clients' reads that wait for a watcher. More are dropped, which at worst delays an update.
const USES_WAITING_MAX: usize = 64;

/// A shared handle to the watched catalogs. The watchers stop when the last clone is dropped.
#[derive(Clone, Default)]
pub struct Catalogs {
    watched: Arc<[Watched]>,
    latest: Latest,
    completed: Arc<Notify>,
    /// The cluster to whose members hints are forwarded.
    cluster: Arc<OnceLock<Cluster>>,
}

struct Watched {
    settings: Arc<CatalogSettings>,
    status: Arc<CatalogStatus>,
    hints: HintPort,
    uses: mpsc::Sender<Vec<TableUse>>,
}

impl Catalogs {
    /// Starts the watchers, records the latest facts of each table, and passes every event to a callback, which must
    /// not block. The error says which settings are invalid. Connection errors are reported later, as events.
    pub fn start(
        settings: &[CatalogSettings],
        runtime: &Handle,
        (clock, rng): (&Clock, Rng),
        pressure: Pressure,
        on_event: impl FnMut(&CatalogEvent) + Send + 'static,
    ) -> Result<Catalogs, String> {
        let (sender, receiver) = mpsc::channel(EVENTS_WAITING_MAX);
        let catalogs = Catalogs::start_telling(settings, runtime, (clock, rng), sender)?;
        runtime.spawn(catalogs.latest.clone().follow(receiver, clock.clone(), pressure, on_event));
        Ok(catalogs)
    }

    /// Starts the watchers and sends their events to `events`, without recording facts.
    pub(crate) fn start_telling(
        settings: &[CatalogSettings],
        runtime: &Handle,
        (clock, mut rng): (&Clock, Rng),
        events: mpsc::Sender<CatalogEvent>,
    ) -> Result<Catalogs, String> {
        let completed = Arc::new(Notify::new());
        let cluster = Arc::new(OnceLock::new());
        let mut watched = Vec::with_capacity(settings.len());
        for settings in settings {
            let settings = Arc::new(settings.clone());
            let status = Arc::new(CatalogStatus::new(&settings.name, &settings.url));
            let client = Client::new(&settings, Arc::clone(&status.requests), clock.clone())
                .map_err(|cause| format!("cannot use catalog {:?}: {cause}", settings.name))?;
            let (hints, queue) = HintPort::pair();
            let (uses, use_queue) = mpsc::channel(USES_WAITING_MAX);
            let watcher = Watcher::new(WatcherParts {
                settings: Arc::clone(&settings),
                client,
                status: Arc::clone(&status),
                hints: queue,
                uses: use_queue,
                cluster: Arc::clone(&cluster),
                events: events.clone(),
                completed: Arc::clone(&completed),
                clock: clock.clone(),
                rng: Rng::from_seed(rng.next_u64()),
            });
            runtime.spawn(watcher.run());
            watched.push(Watched { settings, status, hints, uses });
        }
        Ok(Catalogs { watched: watched.into(), completed, cluster, latest: Latest::default() })
    }

    /// Starts the configured proxies. Must be called within a Tokio runtime.
    pub fn start_proxies(&self, context: &ProxyContext) -> Result<Vec<ProxyServer>, String> {
        let start = |Watched { settings, status, .. }: &Watched| {
            let own = settings.proxy.as_ref()?;
            Some(ProxyServer::start(settings, own, status, context))
        };
        self.watched.iter().filter_map(start).collect()
    }

    /// Returns the status of each catalog, in configuration order.
    pub fn snapshots(&self) -> Vec<CatalogSnapshot> {
        self.watched.iter().map(|one| one.status.snapshot()).collect()
    }

    /// Waits until all tables may be known although none has changed: a listing has become complete, or an expected
    /// table does not exist. Supports only one waiter.
    pub(crate) async fn may_be_complete(&self) {
        self.completed.notified().await;
    }

    /// Returns the latest facts of a table. Only [`Catalogs::start`] records them.
    pub fn facts(&self, catalog: &Arc<str>, table: &TableName) -> Option<TableFacts> {
        self.latest.of(catalog, table)
    }

    /// This node's place among those that watch these catalogs together.
    pub(crate) fn place(&self) -> Place {
        peers::place(&self.cluster)
    }

    /// Exchanges hints with the members of `cluster` from now on. Only the first call has an effect.
    pub fn share_hints(&self, cluster: &Cluster, runtime: &Handle) {
        if self.cluster.set(cluster.clone()).is_ok()
            && let Some(hints) = cluster.take_hints()
        {
            runtime.spawn(peers::receive(self.clone(), hints));
        }
    }

    /// Makes all members of the cluster poll a table immediately. Returns `None` if this node has no such catalog.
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

    /// Tells a catalog's watcher what clients have done with its tables. Never waits.
    pub(crate) fn note_uses(&self, catalog: &str, uses: Vec<TableUse>) {
        if let Some(watched) = self.watched.iter().find(|one| one.settings.name == catalog) {
            drop(watched.uses.try_send(uses));
        }
    }

    /// Tells a catalog's proxy which table the shards now serve under a name, if any.
    pub(crate) fn note_indexed(&self, id: &TableId, metadata: Option<&TableMetadata>) {
        let watched = self.watched.iter().find(|one| one.settings.name == *id.catalog);
        if let Some(watched) = watched.filter(|one| one.settings.proxy.is_some()) {
            watched.status.proxy.versions.set_indexed(&id.name, metadata);
        }
    }

    /// Opens a table for an update.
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

    /// The catalogs that accept hints, each with the secret that its hints are signed with.
    pub fn hint_secrets(&self) -> impl Iterator<Item = (&str, &Secret)> {
        self.watched.iter().filter_map(|one| {
            Some((one.settings.name.as_str(), one.settings.hint_secret.as_ref()?))
        })
    }
}
