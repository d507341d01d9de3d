//! The node: one pinned thread a shard, the control runtime beside them, and the doors between.
//! `assembly` makes a shard from its parts, on whatever ring; `thread` is the real one's life.

pub mod assembly;
mod backend;
mod block;
mod catalogs;
mod devices;
mod drain;
mod error;
mod live;
mod nbd;
mod placement;
mod ports;
mod thread;
mod wal;
mod write_back;

pub use error::StartError;
pub(crate) use live::LiveSettings;

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use nilas_base::{Clock, ShardId};
use nilas_block::Blocks;
use nilas_cache::call::Call;
use nilas_cache::cluster::Cluster;
use nilas_cache::metrics::Metrics;
use nilas_cache::port::purge::PurgePort;
use nilas_cache::port::read::{ReadPort, ReadQueue};
use nilas_cache::port::table_index::TableIndexPort;
use nilas_cache::s3::balance::Balancer;
use nilas_cache::s3::drain::{POLL_INTERVAL, Shutdown};
use nilas_cache::telemetry::audit::{AuditLog, AuditThread};
use nilas_cache::telemetry::trace::Tracer;
use nilas_cache::telemetry::{Telemetry, TelemetryService, give_way_to_shards};
use nilas_config::Config;
use nilas_origin::{Origin, VendedKeys};
use nilas_service::systemd::{KeptListeners, Port};
use nilas_shards::device::OpenDevice;
use nilas_shards::{Doorbell, Exchange, RingBody, bind_tcp};
use nilas_tables::catalog::{Catalogs, ProxyServer};
use nilas_tables::{Tables, TablesPorts};
use nilas_write_back::WriteBack;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::cluster::ClusterService;
use crate::startup;
use crate::startup::socket_file::SocketFile;
use assembly::Plan;
use catalogs::watch_tables;
use ports::start_ports;
use thread::Orders;

/// A running node.
pub struct Node {
    endpoint: SocketAddr,
    /// Its file goes when no more connections are taken.
    socket_file: Option<SocketFile>,
    nbd: Option<nbd::NbdService>,
    ring: RingBody,
    metrics: Metrics,
    origin: Arc<dyn Origin>,
    catalogs: Catalogs,
    proxies: Vec<ProxyServer>,
    purges: PurgePort,
    inner_reads: ReadPort,
    tables: Tables,
    /// Ends after the shards, whose last records it writes.
    audit: Option<AuditThread>,
    telemetry: TelemetryService,
    tracer: Tracer,
    signals: Arc<Signals>,
    /// Locked until the node has gone.
    devices: Vec<OpenDevice>,
    write_back: Option<WriteBack>,
    /// `write_back.stop_timeout`.
    stop_timeout: Duration,
    blocks: Option<Blocks>,
    wal: Option<nilas_wal::Wal>,
    shards: Vec<ShardThread>,
    balancer: Balancer,
    live: LiveSettings,
    control: Control,
}

/// What the node tells its shards.
#[derive(Debug, Default)]
pub(crate) struct Signals {
    /// A shard holds a receiver until its listeners are closed.
    shutdown: watch::Sender<Shutdown>,
    /// A shard holds a receiver until the connections from before the shutdown have ended.
    finishing: watch::Sender<()>,
    /// Peers are served from then on.
    all_shards_run: watch::Sender<bool>,
    /// The threads end.
    stopping: AtomicBool,
}

struct ShardThread {
    thread: JoinHandle<()>,
    doorbell: Doorbell,
}

fn control_runtime(shard_count: u16) -> Result<Runtime, StartError> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(startup::control_threads(shard_count).into())
        .thread_name("nilas-control")
        .on_thread_start(give_way_to_shards)
        .enable_all()
        .build()
        .map_err(StartError::Control)
}

impl Node {
    /// Starts a node on the ring that the probe chose.
    pub fn start(
        config: &Config,
        ring: RingBody,
        kept: &KeptListeners,
    ) -> Result<Node, StartError> {
        let clock = Clock::system();
        let control = control_runtime(config.server.shard_count)?;
        let lent = VendedKeys::default();
        let origin = build_origin(config, &clock, &lent, &control)?;
        let (cluster, _peer_port) =
            ClusterService::start(config, origin.id(), &clock, control.handle())?.unzip();
        let (metrics, counters) = Metrics::new(usize::from(config.server.shard_count));
        // Two nodes that start together are not to do everything together.
        let seed = clock.wall().0 ^ u64::from(std::process::id()).rotate_left(40);
        let (purges, purge_queue) = PurgePort::pair();
        let plan = new_plan(config, &origin, &clock, &control);
        let (inner_reads, reads) = ReadPort::sharded(plan.geometry);
        let (authority, index_queue) = TableIndexPort::pair();
        let ports = TablesPorts { reads: inner_reads.clone(), authority };
        let (mut tables, catalogs) =
            watch_tables(config, control.handle(), (&clock, seed), (ports, lent))?;
        let scans = tables.follow_scans(config.server.shard_count, &config.tables, &control);
        let audit = audit(config, &clock)?;
        let log = audit.as_ref().map(|thread| thread.log().clone()).unwrap_or_default();
        let mut plan = plan.with_seed(seed).with_audit(log).with_tables(&tables);
        if let Some(ClusterService { cluster, .. }) = &cluster {
            plan = plan.with_cluster(cluster.clone());
            catalogs.share_hints(cluster, control.handle());
        }
        let plan = with_durable_storage(plan, config, &control)?;
        let wal = wal::start(config, plan.write_back(), control.handle())?;
        let plan = plan.with_wal(wal.clone());
        let (mut live, plan) =
            LiveSettings::start(config, plan, &origin, &tables, control.handle())?;
        live.cluster = cluster;
        let (plan, telemetry) = with_telemetry(plan, config, &metrics, &control)?;
        let mut node = Node {
            endpoint: config.server.listen,
            socket_file: socket_file(config)?,
            nbd: None,
            ring,
            metrics,
            origin,
            proxies: Vec::new(),
            catalogs,
            purges,
            inner_reads,
            tables,
            audit,
            telemetry,
            tracer: plan.tracer().clone(),
            signals: Arc::default(),
            devices: Vec::new(),
            write_back: plan.write_back().cloned(),
            stop_timeout: config.stop_timeout,
            blocks: plan.blocks().cloned(),
            wal,
            shards: Vec::new(),
            balancer: Balancer::default(),
            live,
            control: Control(Some(control)),
        };
        node.start_proxies(config, &plan, kept)?;
        let orders = Orders { purges: purge_queue, authority: index_queue };
        let plan = plan.with_pools(node.open_devices(config)?);
        node.claim_nbd(config)?;
        node.start_shards(config, &plan, kept, counters, (orders, reads), scans)?;
        node.store_listeners(kept);
        Ok(node)
    }

    /// Returns the S3 listeners of each shard. A previous process with more shards leaves some with several.
    fn listen(
        &mut self,
        kept: &KeptListeners,
        shards: usize,
    ) -> Result<Vec<Vec<TcpListener>>, StartError> {
        let address = self.endpoint;
        let failed = |cause| StartError::Listen { address, cause };
        let sockets = kept.listen(Port::S3, address, shards, bind_tcp).map_err(failed)?;
        self.endpoint = sockets[0].local_addr().map_err(failed)?;
        let mut of_shards: Vec<_> = (0..shards).map(|_| Vec::new()).collect();
        for (number, socket) in sockets.into_iter().enumerate() {
            of_shards[number % shards].push(socket);
        }
        Ok(of_shards)
    }

    /// Has systemd keep the listeners. A member with a store does not: its handover can take a minute, during which
    /// clients are better refused, so that they turn to another member.
    fn store_listeners(&self, kept: &KeptListeners) {
        let are_kept = kept.finish(self.cluster().is_none() || self.write_back.is_none());
        self.signals.shutdown.send_modify(|it| it.are_listeners_kept = are_kept);
    }

    /// The first shard carries out the orders.
    fn start_shards(
        &mut self,
        config: &Config,
        plan: &Plan,
        kept: &KeptListeners,
        counters: Vec<nilas_cache::metrics::ShardCounters>,
        (orders, reads): (Orders, Vec<ReadQueue>),
        mut scans: nilas_cache::port::scan::ScanQueue,
    ) -> Result<(), StartError> {
        let (threads, ring) = backend::open(&config.server, self.ring)?;
        self.ring = ring;
        let (balancer, balancer_seats) = Balancer::new(config.server.shard_count);
        self.balancer = balancer;
        let mut threads = threads.into_iter().zip(balancer_seats);
        let seats = Exchange::<Call>::mesh(counters.len());
        let mut listeners = self.listen(kept, counters.len())?;
        let mut orders = Some(orders);
        for (number, ((seat, counters), reads)) in
            seats.into_iter().zip(counters).zip(reads).enumerate()
        {
            let (thread, balancer) = threads.next().expect("each shard has a thread");
            let unix = self.socket_file.as_ref().map(SocketFile::share).transpose();
            let failed = |cause| StartError::Shard { shard: number as u16, cause };
            let start = thread::Start {
                id: ShardId(number as u16),
                seat,
                counters,
                devices: self
                    .devices
                    .iter()
                    .map(|it| plan.areas(it, ShardId(number as u16)))
                    .collect(),
                orders: orders.take(),
                reads,
                plan: plan.clone(),
                balancer,
                scans: scans.take_share(),
                listeners: std::mem::take(&mut listeners[number]),
                peer_listen: self.peer_endpoint(),
                unix: unix.map_err(failed)?,
                nbd: self.nbd.as_ref().map(|it| it.share()).transpose().map_err(failed)?,
                limits: self.live.limits.subscribe(),
                signals: Arc::clone(&self.signals),
            };
            self.shards.push(thread::spawn(thread, start)?);
        }
        self.signals.all_shards_run.send_replace(true);
        Ok(())
    }

    /// The address of its S3 endpoint.
    pub fn endpoint(&self) -> SocketAddr {
        self.endpoint
    }

    /// Its cluster, if it has `[cluster]`.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.live.cluster.as_ref().map(|service| &service.cluster)
    }

    /// Its write-back, if it has `[write_back]`.
    pub fn write_back(&self) -> Option<&WriteBack> {
        self.write_back.as_ref()
    }

    /// The address of its peer listener, if it has `[cluster]`.
    pub fn peer_endpoint(&self) -> Option<SocketAddr> {
        self.live.cluster.as_ref().map(|service| service.endpoint)
    }

    /// Counts the failed DNS lookups of `cluster.seeds`.
    pub(crate) fn unresolved_seeds(&self) -> Arc<AtomicU64> {
        let service = self.live.cluster.as_ref();
        service.map(|service| Arc::clone(&service.failed_lookups)).unwrap_or_default()
    }

    /// The ring body that its shards run on.
    pub fn ring(&self) -> RingBody {
        self.ring
    }

    /// What its shards count.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Its origin.
    pub fn origin(&self) -> &Arc<dyn Origin> {
        &self.origin
    }

    /// The catalogs that it watches.
    pub fn catalogs(&self) -> &Catalogs {
        &self.catalogs
    }

    /// Its catalog proxies.
    pub fn proxies(&self) -> &[ProxyServer] {
        &self.proxies
    }

    /// Where refused and administrative requests are recorded.
    pub fn audit(&self) -> AuditLog {
        self.audit.as_ref().map(|thread| thread.log().clone()).unwrap_or_default()
    }

    /// Its sampled requests.
    pub fn telemetry(&self) -> &Telemetry {
        &self.telemetry.telemetry
    }

    /// Tells what clients read.
    pub(crate) fn tracer(&self) -> &Tracer {
        &self.tracer
    }

    /// Has things purged.
    pub fn purges(&self) -> &PurgePort {
        &self.purges
    }

    /// The tables of the watched catalogs.
    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Has objects read into the cache.
    pub fn inner_reads(&self) -> &ReadPort {
        &self.inner_reads
    }

    /// What a reload changes.
    pub fn live_settings(&self) -> &LiveSettings {
        &self.live
    }

    /// The runtime of everything but the shards.
    pub fn control(&self) -> &tokio::runtime::Handle {
        self.control.handle()
    }

    /// Stops gracefully: drains the clients, and then hands over the store. A cluster member gives up its keys first
    /// and leaves last.
    pub fn stop(self) {
        self.stop_when_released(&|| false);
    }

    /// The same, but `write_back.stop_timeout` starts only once `may_wait` turns false, which a drain needs.
    /// Returns false if the node has a write-back store that must be kept.
    pub fn stop_when_released(mut self, may_wait: &dyn Fn() -> bool) -> bool {
        if let Some(cluster) = self.cluster() {
            cluster.begin_leaving();
        }
        let clock = Clock::system();
        let mut signalled_at = clock.now();
        self.begin_store_handover();
        self.drain_clients(&clock);
        self.upload_blocks();
        while may_wait() {
            signalled_at = clock.now();
            if self.try_store_handover() {
                break;
            }
        }
        let is_released = self.finish_store_handover(clock.now().since(signalled_at));
        self.stop_wal();
        if let Some(write_back) = &self.write_back {
            self.control().block_on(write_back.stop());
        }
        self.leave_cluster(&clock);
        self.end_shards();
        self.tables.heat().checkpoint();
        is_released
    }

    /// Members that do not hear of it in time declare this node dead instead.
    fn leave_cluster(&self, clock: &Clock) {
        let Some(cluster) = self.cluster() else { return };
        cluster.leave();
        let deadline = clock.now().after(cluster.settings.peer_timeout);
        while !cluster.has_left() && clock.now() < deadline {
            self.control.sleep(POLL_INTERVAL);
        }
    }

    fn end_shards(&mut self) {
        self.signals.stopping.store(true, Ordering::SeqCst);
        self.ring_all();
        for shard in self.shards.drain(..) {
            // A shard that panicked has said so; the others still end.
            let _ = shard.thread.join();
        }
    }

    fn ring_all(&self) {
        for shard in &self.shards {
            shard.doorbell.ring();
        }
    }
}

impl Drop for Node {
    /// One that was not stopped ends without draining.
    fn drop(&mut self) {
        self.end_shards();
    }
}

fn build_origin(
    config: &Config,
    clock: &Clock,
    vended: &VendedKeys,
    control: &Runtime,
) -> Result<Arc<dyn Origin>, StartError> {
    let _inside = control.enter();
    Ok(config.build_origin(clock, vended)?)
}

/// Starts the ports to the origins, and plans shards that use them.
fn new_plan(config: &Config, origin: &Arc<dyn Origin>, clock: &Clock, control: &Runtime) -> Plan {
    let (port, group_ports) = start_ports(config, control.handle(), origin);
    let plan = Plan::new(config, origin.id(), clock.clone(), port).with_group_ports(group_ports);
    plan.with_spare_memory(startup::spare_memory_bytes(config))
}

fn with_durable_storage(
    mut plan: Plan,
    config: &Config,
    control: &Runtime,
) -> Result<Plan, StartError> {
    if let Some(write_back) = write_back::start(config, control.handle())? {
        if let Some(blocks) = block::start(config, &write_back) {
            plan = plan.with_blocks(blocks.with_digests_on(control.handle().clone()));
        }
        plan = plan.with_write_back(write_back);
    }
    Ok(plan)
}

fn with_telemetry(
    plan: Plan,
    config: &Config,
    metrics: &Metrics,
    control: &Runtime,
) -> Result<(Plan, TelemetryService), StartError> {
    let service =
        TelemetryService::start(&config.telemetry, metrics, plan.clock(), control.handle())
            .map_err(StartError::Telemetry)?;
    Ok((plan.with_telemetry(&service.telemetry), service))
}

fn socket_file(config: &Config) -> Result<Option<SocketFile>, StartError> {
    let Some(socket) = &config.server.unix_socket else { return Ok(None) };
    let claimed = SocketFile::claim(socket);
    claimed.map(Some).map_err(|cause| StartError::UnixSocket { path: socket.path.clone(), cause })
}

/// Starts the audit's thread where a file is named.
fn audit(config: &Config, clock: &Clock) -> Result<Option<AuditThread>, StartError> {
    let Some(path) = &config.log.audit_file else { return Ok(None) };
    let started = AuditThread::start(path, clock.clone());
    started.map(Some).map_err(|cause| StartError::Audit { path: path.clone(), cause })
}

/// The control runtime, which nobody waits for at the end: what it still does is of no use then.
struct Control(Option<Runtime>);

impl Control {
    fn sleep(&self, duration: Duration) {
        // A sleep belongs to the runtime it is made in.
        self.handle().block_on(async { tokio::time::sleep(duration).await });
    }

    fn handle(&self) -> &tokio::runtime::Handle {
        self.0.as_ref().expect("present until dropped").handle()
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            nilas_service::runtime::abandon(runtime);
        }
    }
}
