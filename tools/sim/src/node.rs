//! The node of a run: the shards that ship, assembled on the reactors of a simulated world, with a cache device
//! that outlives them (`device`) or without.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::LazyLock;

use nilas_base::{Glob, Rng, Secret, ShardId};
use nilas_block::Blocks;
use nilas_block::nbd::NbdServer;
use nilas_cache::cluster::Cluster;
use nilas_cache::home::replica::HOT_READS_MIN;
use nilas_cache::metrics::Metrics;
use nilas_cache::owner::disk::StoreBudget;
use nilas_cache::port::purge::PurgePort;
use nilas_cache::shard::Shard;
use nilas_cache::tasks;
use nilas_config::{ClientCredential, Config, Inputs, Order, load};
use nilas_engine::node::assembly::{Plan, ShardParts};
use nilas_origin::{OriginPort, OriginQueue, PortLimits};
use nilas_service::access::SessionIssuer;
use nilas_service::settings::WriteAllocate;
use nilas_shards::area::AreaPolicies;
use nilas_shards::eviction::EvictionKind;
use nilas_shards::store::{INDEX_BYTES_FIXED, INDEX_BYTES_PER_SECTOR_MAX};
use nilas_shards::{Exchange, Reactor, SimulatedHost, SimulatedWorld};
use nilas_wal::Wal;
use nilas_write_back::WriteBack;

use crate::device::Device;
use crate::front::{self, FRONT_IP};
use crate::key::DECLARED_GLOB;
use crate::scenario::{Scenario, SmallBudget, SmallDevice, SmallGeometry};
use crate::watch::{Sight, Watch, When};

/// The key that clients sign with, and its secret.
pub(crate) const KEYS: (&str, &str) = ("AKSIMULATED", "simulated-secret");
/// Where the node listens.
pub(crate) const ADDRESS: &str = "127.0.0.1:9000";
/// The port on which a node with block devices serves them.
pub(crate) const NBD_PORT: u16 = 10809;
/// What the node calls the origin.
pub const ORIGIN_ID: [u8; 16] = [7; 16];

/// A node, and what watches it from outside.
pub struct SimulatedNode {
    /// Each shard's reactor.
    pub reactors: Vec<Reactor>,
    pub(crate) shards: Vec<Rc<Shard>>,
    /// A look at each shard.
    pub watches: Vec<Watch>,
    /// What its shards count.
    pub metrics: Metrics,
    /// Where what is to be forgotten is told.
    pub purges: PurgePort,
}

/// What of a node differs from run to run.
#[derive(Clone, Copy, Debug)]
pub struct NodeShape {
    /// Shards.
    pub shards: u16,
    /// Blocks and sectors.
    pub geometry: SmallGeometry,
    /// Memory of each shard.
    pub budget: SmallBudget,
    /// How long a mutable key is believed.
    pub mutable_ttl: std::time::Duration,
    /// How long a key is asked for anew after a write of unknown outcome.
    pub hold: std::time::Duration,
    /// Which uploads populate its cache.
    pub write_allocate: WriteAllocate,
    /// Who leaves its memory when it is full.
    pub eviction: EvictionKind,
    /// What decides over what its cache device keeps.
    pub policies: AreaPolicies,
    /// The areas of each shard on its cache device, if it has one.
    pub device: Option<SmallDevice>,
    /// Reads within a second after which a shard replicates a request.
    pub hot_reads_min: u32,
    /// For what it draws at random.
    pub seed: u64,
}

impl NodeShape {
    /// Of a run.
    pub fn of(weather: &Scenario, seed: u64) -> NodeShape {
        NodeShape {
            shards: weather.shards,
            geometry: weather.geometry,
            budget: weather.budget,
            mutable_ttl: weather.mutable_ttl,
            hold: weather.hold,
            write_allocate: weather.write_allocate,
            eviction: weather.eviction,
            policies: weather.policies,
            device: weather.device.map(|device| device.size),
            hot_reads_min: draw_hot_reads_min(seed),
            seed,
        }
    }
}

impl SimulatedNode {
    /// Ends it as `kill -9` does: nothing that it did goes on.
    pub fn kill(&mut self, world: &SimulatedWorld) {
        self.reactors.drain(..).for_each(|reactor| world.remove_reactor(&reactor));
        self.watches.clear();
    }
}

/// Where and how a node runs.
pub(crate) struct Placement<'a> {
    pub config: Config,
    /// Of its S3 listener.
    pub address: SocketAddr,
    /// Its host, if it has one of its own.
    pub host: Option<&'a SimulatedHost>,
    pub cluster: Option<&'a Cluster>,
    pub write_back: Option<&'a WriteBack>,
    pub blocks: Option<&'a Blocks>,
    pub nbd: Option<&'a NbdServer>,
    pub wal: Option<&'a Wal>,
    /// The most calls in flight on each lane between two shards.
    pub calls_max: usize,
    /// Runs the HTTP front of its origin. Without one, reads go to the origin's queue, as those of Azure do.
    pub front: Option<&'a Reactor>,
}

impl<'a> Placement<'a> {
    /// Of the only node in its world.
    pub(crate) fn alone(
        shape: &NodeShape,
        calls_max: usize,
        front: Option<&'a Reactor>,
    ) -> Placement<'a> {
        let (config, address) = (config(shape), address());
        Placement {
            config,
            address,
            host: None,
            cluster: None,
            write_back: None,
            blocks: None,
            nbd: None,
            wal: None,
            calls_max,
            front,
        }
    }

    /// The same with at most so many requests in flight at the origin, if given.
    pub(crate) fn with_origin_limit(mut self, requests_max: Option<usize>) -> Placement<'a> {
        if let Some(requests_max) = requests_max {
            self.config.origin.in_flight_requests_max = requests_max;
        }
        self
    }
}

/// Assembles a node in a world, on a device or on none, and returns the queue of its origin requests.
pub(crate) fn assemble_at(
    world: &SimulatedWorld,
    shape: &NodeShape,
    device: Option<&Device>,
    placement: &Placement<'_>,
) -> (SimulatedNode, OriginQueue) {
    let in_flight_max = placement.config.origin.in_flight_requests_max;
    let (mut port, queue) = OriginPort::pair(PortLimits { in_flight_max, ..PortLimits::default() });
    let (sectors, host, cluster) = (shape.geometry, placement.host, placement.cluster);
    let clock = host.map_or_else(|| world.clock(), SimulatedHost::clock);
    if let Some(reactor) = placement.front {
        // The origin delays both directions itself, and the judge goes by its times.
        world.set_instant(FRONT_IP);
        port = front::start(reactor, port, &clock, shape.seed);
    }
    let mut plan = Plan::new(&placement.config, ORIGIN_ID, clock, port)
        .with_sectors(sectors.data_sector_bytes, sectors.metadata_sector_bytes)
        .with_policies(shape.policies)
        .with_pools(device.map_or_else(Vec::new, Device::pools))
        .with_hot_reads_min(shape.hot_reads_min)
        .with_seed(shape.seed)
        .with_wal(placement.wal.cloned());
    if let Some(secret) = &placement.config.auth.session_secret {
        plan.access().trust(SessionIssuer::of_secret(secret));
    }
    plan.access().issue_page_tokens_with(SessionIssuer::of_secret(&Secret::new("page tokens")));
    if let Some(cluster) = cluster {
        plan = plan.with_cluster(cluster.clone());
    }
    if let Some(write_back) = placement.write_back {
        plan = plan.with_write_back(write_back.clone());
    }
    if let Some(blocks) = placement.blocks {
        plan = plan.with_blocks(blocks.clone());
    }
    let (metrics, counters) = Metrics::new(usize::from(shape.shards));
    let seats = Exchange::mesh(usize::from(shape.shards));
    let (purges, orders) = PurgePort::pair();
    let mut orders = Some(orders);
    let mut node = SimulatedNode {
        reactors: Vec::new(),
        shards: Vec::new(),
        watches: Vec::new(),
        metrics,
        purges,
    };
    for (number, (seat, counters)) in seats.into_iter().zip(counters).enumerate() {
        let reactor = host.map_or_else(|| world.reactor(), |host| world.reactor_on(host));
        let listen = |address| reactor.listen(address).expect("a simulated address is free");
        let listener = listen(placement.address);
        let id = ShardId(number as u16);
        let devices = device.map_or_else(Vec::new, |device| device.areas(id));
        let seat = seat.with_calls_max(placement.calls_max);
        let parts = ShardParts { id, seat, counters, devices, reactor: reactor.clone() };
        let shard = plan.assemble(parts, listener).expect("the geometry is one");
        if let Some(cluster) = cluster {
            tasks::accept_peers(&shard, listen(cluster.settings.advertise));
        }
        if let Some(nbd) = placement.nbd {
            nbd.accept(&shard, listen(SocketAddr::new(placement.address.ip(), NBD_PORT)));
        }
        if let Some(orders) = orders.take() {
            reactor.spawn(nilas_cache::port::purge::serve(Rc::clone(&shard), orders));
        }
        node.shards.push(Rc::clone(&shard));
        node.watches.push(watch(shard));
        node.reactors.push(reactor);
    }
    (node, queue)
}

fn watch(shard: Rc<Shard>) -> Watch {
    Box::new(move |when| {
        let mut stores = shard.owner.stores.borrow_mut();
        if when == When::AtEnd {
            stores.data.reclaim();
            stores.metadata.reclaim();
            drop(stores);
            shard.report_use();
            stores = shard.owner.stores.borrow_mut();
        }
        Sight {
            data: stores.data.usage(),
            metadata: stores.metadata.usage(),
            mapping_bytes: shard.home.mappings.borrow().held_bytes(),
            calls: shard.calls_in_flight.get(),
            flights: shard.home.flights.borrow().len(),
            waiting: shard.owner.waiting.borrow().len(),
            connections: shard.s3.connections.get(),
            tasks: shard.reactor.task_count(),
        }
    })
}

/// The limit on calls in flight for a seed: tiny in a quarter of the seeds, so that every lane fills up. It has its own
/// random sequence and changes no other draw.
pub(crate) fn draw_calls_max(seed: u64) -> usize {
    match Rng::from_seed(!seed).below(8) {
        draw @ (0 | 1) => draw as usize + 1,
        _ => usize::MAX,
    }
}

/// The limit on origin requests in flight for a seed: so low in a quarter of the seeds that requests queue. Each client
/// can stall one relayed request, so one more remains. It changes no other draw.
pub(crate) fn draw_origin_limit(seed: u64, weather: &Scenario) -> Option<usize> {
    let mut rng = Rng::from_seed(seed ^ u64::from_be_bytes(*b"inflight"));
    rng.chance(1, 4).then_some(weather.crowd.clients + 1)
}

/// Whether the shards of a seed read the origin over HTTP, as three quarters do. It changes no other draw.
pub(crate) fn reads_over_http(seed: u64) -> bool {
    Rng::from_seed(seed ^ u64::from_be_bytes(*b"transprt")).chance(3, 4)
}

/// Mostly so low that the few reads of a run are served by replicas. It changes no other draw.
fn draw_hot_reads_min(seed: u64) -> u32 {
    [1, 1, 2, HOT_READS_MIN][Rng::from_seed(seed.rotate_left(32)).below(4) as usize]
}

/// Where the node listens.
pub(crate) fn address() -> SocketAddr {
    ADDRESS.parse().expect("an address")
}

/// The budget of which so many bytes are left for an arena of such sectors, beside its tables.
pub(crate) fn with_tables(arena_bytes: u64, sector_bytes: u64) -> u64 {
    INDEX_BYTES_FIXED + arena_bytes / sector_bytes * (sector_bytes + INDEX_BYTES_PER_SECTOR_MAX)
}

/// The budget of which so many bytes are left for a store, beside its tables and those of its area on the device.
fn with_area(
    store_bytes: u64,
    area_bytes: Option<u64>,
    sector_bytes: u64,
    mapping_bytes: u64,
) -> u64 {
    let mut budget_bytes = store_bytes;
    loop {
        let left =
            StoreBudget::new(budget_bytes, area_bytes.as_slice(), sector_bytes, mapping_bytes)
                .store_bytes;
        if left == store_bytes {
            return budget_bytes;
        }
        // Tables take a part of what is added, so that this never leads too far.
        budget_bytes += store_bytes - left;
    }
}

/// The defaults, which take longer to load than a node takes to assemble.
pub(crate) static DEFAULTS: LazyLock<Config> = LazyLock::new(|| {
    let order = load(&Inputs { cores: 1, ..Inputs::default() });
    let Ok(Order::Run { config, .. }) = order else { panic!("the defaults are valid: {order:?}") };
    *config
});

pub(crate) fn config(shape: &NodeShape) -> Config {
    let mut config = DEFAULTS.clone();
    config.credentials = vec![ClientCredential::new(KEYS.0, KEYS.1)];
    let shards = u64::from(shape.shards);
    config.server.shard_count = shape.shards;
    // So that objects under SSE-KMS are also read from the device.
    config.disk.encrypted = true;
    // Smaller than a file or a flag may say: small worlds meet their limits sooner.
    config.cache.block_bytes = shape.geometry.block_bytes;
    let SmallGeometry { data_sector_bytes, metadata_sector_bytes, .. } = shape.geometry;
    let area_bytes = |segments: fn(&SmallDevice) -> u64| {
        shape.device.map(|device| segments(&device) * u64::from(device.segment_bytes))
    };
    let budget = |arena_bytes, area_bytes, sector_bytes| {
        let store_bytes = with_tables(arena_bytes, sector_bytes);
        shards * with_area(store_bytes, area_bytes, sector_bytes, shape.budget.mapping_bytes)
    };
    let (data, metadata) = (shape.budget.data_bytes, shape.budget.metadata_bytes);
    config.cache.data_bytes =
        budget(data, area_bytes(|device| device.data_segments), data_sector_bytes);
    config.cache.metadata_bytes =
        budget(metadata, area_bytes(|device| device.metadata_segments), metadata_sector_bytes);
    config.cache.mapping_bytes = shape.budget.mapping_bytes * shards;
    config.cache.mutable_ttl = shape.mutable_ttl;
    // As in any configuration that sets the TTL.
    config.cache.pinned_time = std::time::Duration::ZERO;
    config.cache.immutable_globs = vec![Glob::new(DECLARED_GLOB)];
    config.cache.ambiguous_write_hold = shape.hold;
    config.cache.write_allocate = shape.write_allocate;
    config.cache.eviction = shape.eviction;
    // A second question beside the first would look like a flight that nobody shares.
    config.origin.hedge = false;
    config
}
