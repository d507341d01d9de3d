//! Background work for the tables of the watched catalogs. It runs beside the serving path, and
//! reads through the cache with `reader`. `nilas-iceberg` parses the file formats.
//!
//! `catalog` watches the catalogs, and `read` loads each table's state into the shared `registry`.
//! From there, `index` tells the shards which files are immutable, and `warm` caches the metadata
//! that engines plan with. `jobs` caches data on request, `heat` tracks what clients read,
//! `prefetch` caches the files that replace hot ones, and `scan` fetches ahead of running scans.
//! `vended` passes vended credentials to the origin client.

pub mod catalog;
mod faults;
mod footers;
mod heat;
mod index;
mod jobs;
mod plan;
mod prefetch;
mod read;
mod reader;
mod recheck;
mod registry;
mod repairs;
mod scan;
mod statistics;
mod vended;
mod warm;
mod work;

use std::sync::{Arc, Mutex, PoisonError};

use nilas_base::{Clock, HashSet};
use nilas_catalog_client::Locations;
use nilas_iceberg::mapper::{FooterCache, Mapper, PathHash, SECRET_BYTES};
use nilas_iceberg::state::TableState;
use nilas_service::settings::{HeatSettings, TablesSettings};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

pub(crate) use heat::HeatKeeper;
pub use heat::{HeatRow, PublishError, TableHeat};
pub(crate) use jobs::Jobs;
pub use jobs::{Job, OrderError, WarmOrder};
pub use registry::{RegisteredTable, TableId};
pub(crate) use registry::{Registry, Warmth};
pub use vended::VendedKeyUpdater;

use nilas_cache::object::purge_log::{Purge, PurgeScope};
use nilas_cache::port::pressure::Pressure;
use nilas_cache::port::read::ReadPort;
use nilas_cache::port::scan::ScanPort;
use nilas_cache::port::table_index::TableIndexPort;
use nilas_cache::shares::Shares;
use nilas_cache::telemetry::heat_sample::HeatSamples;

use crate::catalog::{CatalogEvent, Catalogs};
use footers::Footers;
use heat::KeeperParts;
use index::{Indexer, Latest};
use prefetch::Prefetcher;
use read::Reading;
use reader::Reader;
use recheck::Recheck;
use warm::Warmer;

/// The number of tables whose metadata is loaded concurrently.
const TABLES_READ_AT_ONCE: usize = 4;
/// The percentage of a store that warming may fill. The rest is headroom, because shards never fill evenly.
const STORE_PERCENT: u64 = 80;
/// The percentage of the data store that one prefetch may fill. The files that it replaces may need as much.
const PREFETCH_PERCENT: u64 = 50;
/// The limit on files outside a table's folders, which must be purged individually.
const STRAYS_MAX: usize = 10_000;

/// A shared handle to the tables and their background work.
#[derive(Clone)]
pub struct Tables {
    registry: Registry,
    latest: Latest,
    footers: Footers,
    heat: Arc<HeatKeeper>,
    samples: HeatSamples,
    pressure: Pressure,
    jobs: Jobs,
    places: Locations,
    reading: Arc<Reading>,
    room_bytes: u64,
    /// Not connected until [`Tables::follow_scans`] is called.
    scans: ScanPort,
    shares: Shares,
}

/// The channels from the table tasks to the shards.
pub struct TablesPorts {
    /// Reads objects through the cache.
    pub reads: ReadPort,
    /// Publishes the file index to the shards.
    pub authority: TableIndexPort,
}

/// A table name did not match exactly one table.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoTable {
    /// No table has this name.
    #[error("no watched catalog has a table {0:?}; /admin/tables lists the watched tables")]
    Unknown(String),
    /// Several tables have this name.
    #[error("the table name {0:?} is ambiguous; use one of {1}")]
    Several(String, String),
}

impl Tables {
    /// Creates an empty set of tables. See [`Tables::take`] and [`Tables::start`].
    pub fn new(
        settings: &TablesSettings,
        places: Locations,
        ports: &TablesPorts,
        (clock, secret): (&Clock, &[u8; SECRET_BYTES]),
        runtime: &Handle,
    ) -> Tables {
        let limits = (settings.requests_max, settings.bytes_per_second);
        let (port, pressure) = (ports.reads.clone(), Pressure::new(clock.clone()));
        let reader =
            Arc::new(Reader::new(port, places.clone(), limits, clock.clone(), pressure.clone()));
        let hash = Arc::new(PathHash::new(secret));
        let footer_bytes = usize::try_from(settings.footer_bytes).unwrap_or(usize::MAX);
        let mut footers = FooterCache::new(Arc::clone(&hash), footer_bytes);
        let latest = Latest::new(&hash, &mut footers);
        let registry = Registry::default();
        let reading = Reading {
            reader: Arc::clone(&reader),
            recheck: Arc::new(Recheck::new(
                Arc::clone(&reader),
                ports.authority.clone(),
                latest.clone(),
            )),
            registry: registry.clone(),
            clock: clock.clone(),
            permits: Semaphore::new(TABLES_READ_AT_ONCE),
            memory_bytes: settings.memory_bytes,
            latest: latest.clone(),
        };
        let of_store = |bytes: u64| bytes / 100 * STORE_PERCENT;
        let rules = (settings.rules.clone(), of_store(settings.data_bytes));
        let footers =
            Footers { reader: Arc::clone(&reader), parsed: Arc::new(Mutex::new(footers)) };
        let samples = HeatSamples::new(settings.heat.shards, settings.heat.samples_max);
        let heat = HeatKeeper::new(KeeperParts {
            settings: settings.heat.clone(),
            samples: samples.clone(),
            registry: registry.clone(),
            latest: latest.clone(),
            reader,
            footers: footers.clone(),
            reads_footers: settings.warms,
            clock: clock.clone(),
        });
        let jobs =
            Jobs::new(registry.clone(), footers.clone(), (clock.clone(), runtime.clone()), rules);
        Tables {
            registry,
            latest,
            footers,
            heat,
            samples,
            pressure,
            jobs,
            places,
            reading: Arc::new(reading),
            room_bytes: of_store(settings.metadata_bytes),
            scans: ScanPort::pair(0, 0).0,
            shares: Shares::default(),
        }
    }

    /// Changes `tables.bytes_per_second`.
    pub fn set_bytes_per_second(&self, rate: u64) {
        self.reading.reader.set_bytes_per_second(rate);
    }

    /// Changes the `[[warm]]` rules.
    pub fn set_warm_rules(&self, settings: &TablesSettings) {
        if settings.warms {
            self.jobs.set_rules(&settings.rules);
        }
    }

    /// The node's cache shares, which are kept informed of the tables' folders.
    pub fn shares(&self) -> &Shares {
        &self.shares
    }

    /// The tables of a node that watches no catalog.
    pub fn none() -> Tables {
        let settings = TablesSettings {
            warms: false,
            page_indexes: false,
            requests_max: 1,
            bytes_per_second: 1,
            memory_bytes: 0,
            footer_bytes: 0,
            metadata_bytes: 0,
            data_bytes: 0,
            rules: Vec::new(),
            heat: HeatSettings { half_life: std::time::Duration::MAX, ..HeatSettings::default() },
        };
        let ports = TablesPorts { reads: ReadPort::pair().0, authority: TableIndexPort::pair().0 };
        let places = Locations { buckets: Vec::new(), directory: None };
        let chance = (&Clock::system(), &[0; SECRET_BYTES]);
        Tables::new(&settings, places, &ports, chance, &Handle::current())
    }

    /// Spawns the indexer, the warmer and the heat keeper on the current Tokio runtime.
    pub fn start(&self, settings: &TablesSettings, ports: TablesPorts, catalogs: Catalogs) {
        let indexer = Indexer {
            registry: self.registry.clone(),
            places: self.places.clone(),
            catalogs: catalogs.clone(),
            authority: ports.authority,
            footers: Arc::clone(&self.footers.parsed),
            latest: self.latest.clone(),
            shares: self.shares.clone(),
        };
        let warmer = Warmer {
            registry: self.registry.clone(),
            footers: self.footers.clone(),
            prefetcher: Prefetcher {
                registry: self.registry.clone(),
                heat: Arc::clone(&self.heat),
                jobs: self.jobs.clone(),
                reader: Arc::clone(&self.reading.reader),
                catalogs: catalogs.clone(),
                room_bytes: settings.data_bytes / 100 * PREFETCH_PERCENT,
                clock: self.reading.clock.clone(),
                dropped: Arc::default(),
            },
            jobs: self.jobs.clone(),
            room_bytes: self.room_bytes,
            is_on: settings.warms,
            page_indexes: settings.page_indexes,
            clock: self.reading.clock.clone(),
        };
        tokio::spawn(indexer.run());
        tokio::spawn(warmer.run());
        tokio::spawn(Arc::clone(&self.heat).run(catalogs));
        tokio::spawn(Arc::clone(&self.heat).keep_checkpoints());
    }

    /// Applies a catalog event without waiting.
    pub fn take(&self, event: &CatalogEvent) {
        match event {
            CatalogEvent::TableSeen(seen) => {
                // A table that was only staged has no file yet.
                let Some(location) = &seen.metadata_location else { return };
                let id = TableId::of(&seen.catalog, &seen.table);
                if let Some(news) = self.registry.put_news(&id, location, &seen.metadata) {
                    tokio::spawn(read::follow(Arc::clone(&self.reading), id, news));
                }
            }
            CatalogEvent::TableGone { catalog, table } => {
                self.registry.remove(&TableId::of(catalog, table));
            }
            CatalogEvent::CredentialsRenewed { .. } | CatalogEvent::CatalogTrouble { .. } => {}
        }
    }

    /// The registry of table states.
    pub fn shelf(&self) -> &Registry {
        &self.registry
    }

    /// The latest file index.
    pub fn index(&self) -> Arc<Mapper> {
        self.latest.get()
    }

    /// Returns the number of parsed footers, and their memory in bytes.
    pub fn footers(&self) -> (usize, usize) {
        let footers = self.footers.parsed.lock().unwrap_or_else(PoisonError::into_inner);
        (footers.len(), footers.charged_bytes())
    }

    /// The record of what clients read.
    pub fn heat(&self) -> &Arc<HeatKeeper> {
        &self.heat
    }

    /// The queues in which the shards record reads.
    pub fn samples(&self) -> &HeatSamples {
        &self.samples
    }

    /// The client load that background work yields to.
    pub fn pressure(&self) -> &Pressure {
        &self.pressure
    }

    pub fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// The bytes of the metadata store that warming may fill.
    pub fn room_bytes(&self) -> u64 {
        self.room_bytes
    }

    /// Finds a table by `catalog.namespace.table`. The catalog may be omitted if the rest is unambiguous.
    pub fn find(&self, text: &str) -> Result<TableId, NoTable> {
        let tables = self.registry.tables();
        if let Some(id) = tables.keys().find(|id| id.to_string() == text) {
            return Ok(id.clone());
        }
        let named: Vec<&TableId> = tables.keys().filter(|id| id.is_called(text)).collect();
        match named[..] {
            [] => Err(NoTable::Unknown(text.to_owned())),
            [id] => Ok(id.clone()),
            _ => {
                let texts: Vec<String> = named.iter().map(|id| id.to_string()).collect();
                Err(NoTable::Several(text.to_owned(), texts.join(", ")))
            }
        }
    }

    /// The folder of each table that was read, as `s3://BUCKET/PATH`.
    pub fn locations(&self) -> Vec<(String, TableId)> {
        let locate = |(id, state): (TableId, Arc<nilas_iceberg::state::TableState>)| {
            let (bucket, folder) = self.places.folder(&state.metadata().location)?;
            Some((format!("s3://{bucket}/{folder}").trim_end_matches('/').to_owned(), id))
        };
        self.registry.states().into_iter().filter_map(locate).collect()
    }

    /// Returns the purges that remove all of a table from the cache. Returns `None` if the table is not loaded, or too
    /// many of its files are outside its folders.
    pub fn purges(&self, id: &TableId) -> Option<Vec<Purge>> {
        let state = self.registry.with(id, |table| table.state.clone())??;
        let folders = state.metadata().folders().filter_map(|folder| self.places.folder(folder));
        let folders: Vec<(Box<str>, Box<str>)> = folders.collect();
        let mut strays: HashSet<(Box<str>, Box<str>)> = HashSet::default();
        let files = state.live_files().map(|file| file.path.to_string());
        for path in files.chain(state.objects().into_iter().map(|path| path.to_string())) {
            let Some((bucket, key)) = self.places.object(&path) else { continue };
            let is_within =
                |(of, folder): &(Box<str>, Box<str>)| **of == *bucket && key.starts_with(&**folder);
            if !folders.iter().any(is_within) {
                strays.insert((bucket.into(), key.into()));
                if strays.len() > STRAYS_MAX {
                    return None;
                }
            }
        }
        let folder = |(bucket, folder): (Box<str>, Box<str>)| match folder.is_empty() {
            true => Purge { bucket: bucket.into(), scope: PurgeScope::Bucket },
            false => Purge { bucket: bucket.into(), scope: PurgeScope::Prefix(folder.into()) },
        };
        let stray = |(bucket, key): (Box<str>, Box<str>)| Purge {
            bucket: bucket.into(),
            scope: PurgeScope::Key(key.into()),
        };
        Some(folders.into_iter().map(folder).chain(strays.into_iter().map(stray)).collect())
    }

    /// Resets the warming progress of all tables with files in `bucket`, after a purge in that bucket.
    pub fn purged(&self, bucket: &str) {
        let states = self.registry.states();
        for (id, _) in states.into_iter().filter(|(_, state)| self.lies_in(state, bucket)) {
            self.registry.with(&id, |table| table.warmth = Warmth::default());
        }
        self.registry.tell_indexed();
    }

    /// Whether a table's location or any of its files is in `bucket`.
    fn lies_in(&self, state: &TableState, bucket: &str) -> bool {
        let is_there = |path: &str| self.places.object(path).is_some_and(|(of, _)| of == bucket);
        let root = self.places.folder(&state.metadata().location);
        root.is_some_and(|(of, _)| *of == *bucket)
            || state.objects().into_iter().any(|path| is_there(path))
            || state.live_files().any(|file| is_there(&file.path.to_string()))
    }
}
