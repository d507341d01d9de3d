//! A shard from its parts. The same for real threads and for many shards on one simulated thread:
//! what differs is the ring under the reactor and who serves the origin port.

mod paths;
mod stores;

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use nilas_base::{Clock, Rng, ShardId};
use nilas_block::Blocks;
use nilas_cache::call::Call;
use nilas_cache::cluster::{Cluster, ShardCluster};
use nilas_cache::home::HomeSetup;
use nilas_cache::home::replica::HOT_READS_MIN;
use nilas_cache::home::written::WRITTEN_MAX;
use nilas_cache::metrics::{Resource, ShardCounters};
use nilas_cache::object::freshness::FreshnessRules;
use nilas_cache::object::identity::{Digest16, Geometry};
use nilas_cache::object::permits::TablePermits;
use nilas_cache::owner::disk::{DeviceAreas, DiskTier};
use nilas_cache::port::pressure::Pressure;
use nilas_cache::s3::buffers::MEMORY_WAIT_MAX;
use nilas_cache::s3::buffers::NodeBuffers;
use nilas_cache::s3::sampler::Sampler;
use nilas_cache::s3::state::S3State;
use nilas_cache::s3::tls::ShardTls;
use nilas_cache::settings::{DATA_SECTOR_BYTES, METADATA_SECTOR_BYTES, NodeSettings};
use nilas_cache::shard::{Shard, ShardSetup, Stores};
use nilas_cache::shares::Shares;
use nilas_cache::source::{OriginHealth, OriginPatience, OriginSource, Origins};
use nilas_cache::tasks;
use nilas_cache::telemetry::Telemetry;
use nilas_cache::telemetry::audit::AuditLog;
use nilas_cache::telemetry::heat_sample::HeatSamples;
use nilas_cache::telemetry::scan_feed::ScanFeed;
use nilas_cache::telemetry::trace::Tracer;
use nilas_cache::upload::Uploads;
use nilas_config::Config;
use nilas_config::live_credentials::CredentialSource;
use nilas_net::target::Addressing;
use nilas_origin::{OriginPort, OriginSettings, Routes};
use nilas_service::access::AccessDoor;
use nilas_service::settings::ClientLimits;
use nilas_service::tls::{Certificates, CurrentAcceptor, TlsSettings};
use nilas_shards::area::{AreaPolicies, DevicePools};
use nilas_shards::carry_over::CarryOverKind;
use nilas_shards::eviction::EvictionKind;
use nilas_shards::{ExchangeSeat, Lane, Listener, Reactor};
use nilas_tables::Tables;
use nilas_wal::Wal;
use nilas_write_back::WriteBack;

/// What all shards of a node are made from.
#[derive(Clone)]
pub struct Plan {
    settings: Arc<NodeSettings>,
    limits: ClientLimits,
    access: AccessDoor,
    tls: Option<(TlsSettings, CurrentAcceptor)>,
    audit: AuditLog,
    tracer: Tracer,
    samples: HeatSamples,
    /// `None` if prefetch is off.
    scans: Option<Arc<ScanFeed>>,
    uploads: Arc<Uploads>,
    permits: Arc<TablePermits>,
    telemetry: Telemetry,
    pressure: Option<Pressure>,
    pub(super) geometry: Geometry,
    budgets: Budgets,
    buffers: Arc<NodeBuffers>,
    eviction: EvictionKind,
    shares: Shares,
    /// `cache.data_bytes`, unless the estimate of other sizes is off.
    estimated_bytes: Option<u64>,
    paths: paths::PathPlan,
    hot_reads_min: u32,
    /// Of the cache device, where there is one.
    policies: AreaPolicies,
    pools: Vec<DevicePools>,
    clock: Clock,
    /// As `Routes` numbers them.
    origins: Vec<(OriginPort, OriginHealth)>,
    patience: OriginPatience,
    cluster: Option<Cluster>,
    write_back: Option<WriteBack>,
    blocks: Option<Blocks>,
    wal: Option<Wal>,
    seed: u64,
}

/// The part of the memory for bytes on their way that clients' bodies have. What is relayed to them
/// is counted a second time in the origin's part, of which it can thus take no more than half: the
/// rest is for what goes into the cache.
pub(super) fn clients_share(buffer_bytes: u64) -> u64 {
    buffer_bytes / 3
}

/// One shard's share of the memory.
#[derive(Clone, Copy, Debug)]
struct Budgets {
    data_bytes: u64,
    metadata_bytes: u64,
    mapping_bytes: u64,
    buffer_bytes: u64,
}

/// What one shard is made from.
pub struct ShardParts {
    /// Which.
    pub id: ShardId,
    /// Its place in the mesh.
    pub seat: ExchangeSeat<Call>,
    /// Where it counts.
    pub counters: ShardCounters,
    /// Its areas of the node's cache devices.
    pub devices: Vec<DeviceAreas>,
    /// What runs it.
    pub reactor: Reactor,
}

impl Plan {
    /// For a configuration, an origin and the port that leads to it.
    pub fn new(config: &Config, origin_id: Digest16, clock: Clock, origin: OriginPort) -> Plan {
        let shards = config.server.shard_count;
        let share = |bytes: u64| bytes / u64::from(shards);
        let shares = Shares::default();
        shares.set_rules(config.shares.clone());
        Plan {
            settings: Arc::new(settings(config)),
            limits: ClientLimits::from(&config.limits),
            access: AccessDoor::new(CredentialSource::new(config).roster()),
            tls: None,
            audit: AuditLog::default(),
            tracer: Tracer::default(),
            samples: HeatSamples::default(),
            scans: config.cache.prefetch.then(Arc::default),
            uploads: Arc::new(Uploads::new(shards, config.cache.caches_written_data_files())),
            permits: Arc::new(TablePermits::new(config.cache.table_checks)),
            telemetry: Telemetry::default(),
            pressure: None,
            geometry: Geometry { origin_id, block_bytes: config.cache.block_bytes, shards },
            budgets: Budgets {
                data_bytes: share(config.cache.data_bytes),
                metadata_bytes: share(config.cache.metadata_bytes),
                mapping_bytes: share(config.cache.mapping_bytes),
                buffer_bytes: share(clients_share(config.limits.buffer_bytes)),
            },
            buffers: NodeBuffers::new(clients_share(config.limits.buffer_bytes), shards),
            eviction: config.cache.eviction,
            shares,
            estimated_bytes: config.monitoring.size_estimate.then_some(config.cache.data_bytes),
            paths: paths::PathPlan::new(config),
            hot_reads_min: HOT_READS_MIN,
            policies: config.disk.policies,
            pools: Vec::new(),
            clock,
            origins: vec![(origin, OriginHealth::default())],
            patience: OriginPatience {
                first_byte: config.origin.first_byte_timeout,
                body_idle: config.origin.body_idle_timeout,
                hedges: config.origin.hedge,
            },
            cluster: None,
            write_back: None,
            blocks: None,
            wal: None,
            seed: 0,
        }
    }

    /// The same plan with one port for each bucket group, which a configuration with groups needs.
    #[must_use]
    pub(crate) fn with_group_ports(mut self, ports: Vec<OriginPort>) -> Plan {
        self.origins.extend(ports.into_iter().map(|port| (port, OriginHealth::default())));
        self
    }

    /// The same plan for a member of a cluster. Each shard then needs a listener for `tasks::accept_peers`.
    #[must_use]
    pub fn with_cluster(self, cluster: Cluster) -> Plan {
        Plan { cluster: Some(cluster), ..self }
    }

    /// The same plan with write-back, which starts on each shard as it is assembled.
    #[must_use]
    pub fn with_write_back(self, write_back: WriteBack) -> Plan {
        Plan { write_back: Some(write_back), ..self }
    }

    /// The same plan with block devices, which need the write-back that they were made for.
    #[must_use]
    pub fn with_blocks(self, blocks: Blocks) -> Plan {
        Plan { blocks: Some(blocks), ..self }
    }

    /// The same plan with WAL streams, which need write-back.
    #[must_use]
    pub fn with_wal(self, wal: Option<Wal>) -> Plan {
        Plan { wal, ..self }
    }

    /// The same plan with another seed for what is drawn at random.
    #[must_use]
    pub fn with_seed(self, seed: u64) -> Plan {
        Plan { seed, ..self }
    }

    /// The same plan, whose shards replicate a request after so many reads within a second.
    #[must_use]
    pub fn with_hot_reads_min(self, hot_reads_min: u32) -> Plan {
        Plan { hot_reads_min, ..self }
    }

    /// The same plan with these policies of the cache device.
    #[must_use]
    pub fn with_policies(self, policies: AreaPolicies) -> Plan {
        Plan { policies, ..self }
    }

    /// The same plan with a place for the records of refused and administrative requests.
    #[must_use]
    pub(crate) fn with_audit(self, audit: AuditLog) -> Plan {
        Plan { audit, ..self }
    }

    /// The same plan, whose shards tell those who work on tables what is read and how busy they are.
    #[must_use]
    pub fn with_tables(self, tables: &Tables) -> Plan {
        let pressure = self.settings.freshness.watches_catalogs.then(|| tables.pressure().clone());
        let scans = self.scans.map(|_| Arc::clone(tables.scans().feed()));
        let shares = tables.shares().clone();
        Plan { samples: tables.samples().clone(), pressure, scans, shares, ..self }
    }

    /// The same plan, whose shards sample requests.
    #[must_use]
    pub fn with_telemetry(self, telemetry: &Telemetry) -> Plan {
        Plan { telemetry: telemetry.clone(), ..self }
    }

    /// The same plan with TLS on the TCP listener.
    #[must_use]
    pub fn with_tls(self, certificates: &Certificates) -> Plan {
        Plan { tls: Some(certificates.subscribe()), ..self }
    }

    /// Where its shards note what is read.
    pub(crate) fn tracer(&self) -> &Tracer {
        &self.tracer
    }

    /// The same plan with other sectors, which are powers of two: small ones make small worlds.
    #[must_use]
    pub fn with_sectors(mut self, data_bytes: u64, metadata_bytes: u64) -> Plan {
        let settings = Arc::make_mut(&mut self.settings);
        settings.data_sector_bytes = data_bytes;
        settings.metadata_sector_bytes = metadata_bytes;
        self
    }

    /// Where its credentials are replaced.
    pub fn access(&self) -> &AccessDoor {
        &self.access
    }

    pub(super) fn write_back(&self) -> Option<&WriteBack> {
        self.write_back.as_ref()
    }

    pub(super) fn blocks(&self) -> Option<&Blocks> {
        self.blocks.as_ref()
    }

    /// The clock of every shard.
    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Makes a shard, which answers its calls from now on and accepts connections from `listener`.
    pub fn assemble(&self, parts: ShardParts, listener: Listener) -> io::Result<Rc<Shard>> {
        let ShardParts { id, seat, counters, devices, reactor } = parts;
        let (mut stores, tables) = self.stores(&reactor, &devices)?;
        self.paths.enable(&reactor, counters.io_paths(), &devices, &mut stores.data);
        let counters = Rc::new(counters);
        let origins = self.origins_of_shard(id, &reactor, &counters);
        self.announce_ceilings(id, &counters, &stores);
        let disk = (!devices.is_empty())
            .then(|| DiskTier::new(&reactor, devices, &self.pools, id, tables, self.policies));
        disk.iter().for_each(|disk| disk.announce_ceilings(&counters));
        let shard = Rc::new(Shard::new(ShardSetup {
            id,
            seat,
            origins,
            scans: self.scans.clone(),
            cluster: self.cluster_of_shard(id),
            settings: Arc::clone(&self.settings),
            geometry: self.geometry,
            home: HomeSetup {
                mapping_bytes: self.budgets.mapping_bytes,
                hot_reads_min: self.hot_reads_min,
                permits: Arc::clone(&self.permits),
            },
            stores,
            disk,
            access: self.access.view(),
            buffers: self.buffers.of_shard(id),
            s3: S3State::new(
                self.audit.clone(),
                self.tracer.clone(),
                self.samples.clone(),
                Sampler::new(&self.telemetry, id, reactor.clock()),
                self.shard_tls(&counters),
                self.limits,
            ),
            counters,
            reactor,
        }));
        self.start(&shard, listener);
        Ok(shard)
    }

    fn start(&self, shard: &Rc<Shard>, listener: Listener) {
        if let Some(data_bytes) = self.estimated_bytes {
            // A device has no eviction policy, but its log acts much like one.
            let eviction = match (&shard.owner.disk, self.policies.carry_over) {
                (None, _) => self.eviction,
                (Some(_), CarryOverKind::Never) => EvictionKind::Fifo,
                (Some(_), _) => EvictionKind::S3Fifo,
            };
            shard.estimate_sizes(data_bytes, eviction);
        }
        self.uploads.start(shard);
        self.shares.start(shard);
        tasks::start(shard, listener, self.pressure.clone());
        match &self.write_back {
            Some(write_back) => {
                let local = write_back.start(shard);
                self.blocks.iter().for_each(|blocks| blocks.start(&local));
                self.wal.iter().for_each(|wal| wal.start(&local));
            }
            None => nilas_write_back::start_unconfigured(shard),
        }
    }

    fn cluster_of_shard(&self, id: ShardId) -> Option<ShardCluster> {
        let rng = Rng::from_seed(!self.seed ^ u64::from(id.0));
        Some(ShardCluster::new(self.cluster.clone()?, rng))
    }

    fn origins_of_shard(
        &self,
        id: ShardId,
        reactor: &Reactor,
        counters: &Rc<ShardCounters>,
    ) -> Origins {
        let sources = self.origins.iter().enumerate().map(|(number, (port, health))| {
            OriginSource::new(
                (number, port.clone()),
                (reactor.clone(), self.geometry),
                Rc::clone(counters),
                (health.clone(), self.patience),
                Rng::from_seed(self.seed ^ u64::from(id.0).rotate_left(32) ^ number as u64),
            )
        });
        Origins::new(self.settings.routes.clone(), sources.collect())
    }

    fn shard_tls(&self, counters: &ShardCounters) -> Option<Rc<ShardTls>> {
        let (settings, acceptor) = self.tls.as_ref()?;
        let tls = ShardTls::new(settings, acceptor.clone());
        counters.ceiling(Resource::TlsBytes, tls.slabs.bytes_max());
        Some(Rc::new(tls))
    }

    fn announce_ceilings(&self, id: ShardId, counters: &ShardCounters, stores: &Stores) {
        let (data, metadata) = (stores.data.usage(), stores.metadata.usage());
        let arena_bytes = data.budget_bytes + metadata.budget_bytes;
        let calls = Lane::total_calls_max() as u64 * u64::from(self.geometry.shards);
        let port_bytes = self.origins.iter().map(|(port, _)| port.reserved_bytes().1);
        let origin_bytes = if id.0 == 0 { port_bytes.sum() } else { 0 };
        let Budgets { data_bytes, metadata_bytes, mapping_bytes, buffer_bytes } = self.budgets;
        for (resource, ceiling) in [
            (Resource::DataBytes, data_bytes),
            (Resource::MetadataBytes, metadata_bytes),
            (Resource::MappingBytes, mapping_bytes),
            (Resource::IndexBytes, data_bytes + metadata_bytes - arena_bytes),
            (Resource::FillBytes, arena_bytes / 2),
            (Resource::LeasedBytes, data.leased_bytes_max + metadata.leased_bytes_max),
            (Resource::BufferBytes, buffer_bytes),
            (Resource::OriginBytes, origin_bytes),
            (Resource::ExchangeCalls, calls),
            // Each is a call of some shard to this one.
            (Resource::WaitingReads, calls),
            (Resource::Flights, calls + WRITTEN_MAX as u64),
        ] {
            counters.ceiling(resource, ceiling);
        }
    }
}

fn settings(config: &Config) -> NodeSettings {
    let listings_max = u16::try_from(config.origin.in_flight_requests_max / 2).unwrap_or(u16::MAX);
    let origin_timeouts = config.origin.first_byte_timeout + config.origin.body_idle_timeout;
    NodeSettings {
        addressing: Addressing::new(config.server.domains.iter().cloned()),
        routes: Routes::new(&config.bucket_groups),
        origin_authorities: config.origins().map(OriginSettings::authority).collect(),
        proxy: config.server.proxy.clone(),
        bucket_globs: config.buckets.allow.clone(),
        read_only_globs: config.buckets.read_only.clone(),
        public_globs: config.buckets.public.clone(),
        freshness: FreshnessRules {
            mutable_ttl: config.cache.mutable_ttl,
            pinned_time: config.cache.pinned_time,
            stale_if_error: config.cache.stale_if_error,
            immutable_globs: config.cache.immutable_globs.clone(),
            watches_catalogs: !config.catalogs.is_empty(),
        },
        authorisation_ttl: config.cache.authorisation_ttl,
        ambiguous_write_hold: config.cache.ambiguous_write_hold,
        is_disk_encrypted: config.disk.encrypted,
        write_allocate: config.cache.write_allocate,
        listing_shards: config.server.shard_count.min(listings_max),
        // Twice what a read takes that waits for memory and then for three attempts at a silent origin.
        blocked_time_max: 2 * (MEMORY_WAIT_MAX + 3 * origin_timeouts),
        data_sector_bytes: DATA_SECTOR_BYTES,
        metadata_sector_bytes: METADATA_SECTOR_BYTES,
    }
}
