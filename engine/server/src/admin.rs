//! The admin port: health, readiness, metrics, the dashboard and the admin API, over HTTP(S). It runs on a
//! thread of its own, within a CPU budget, and reads what others count; purges go to the shards through a bounded
//! queue. `admin/lifecycle` holds the phase, `admin/listener` and `admin/pacer` the limits, `admin/route` the pages.

mod block;
mod catalog;
mod cluster;
mod configured;
mod folders;
mod heat;
mod hint;
mod lifecycle;
mod listener;
mod live;
pub(crate) mod metrics;
mod order;
mod overview;
mod owner;
mod pacer;
mod purge;
mod query;
mod reachability;
mod record;
mod residency;
mod route;
mod savings;
mod shares;
mod sign_in;
mod signature;
mod tables;
mod trace;
mod transport;
mod wal;
mod watchdog;
mod write_back;

#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use nilas_base::{Clock, Glob, Monotonic, Secret, random_bytes};
use nilas_block::Blocks;
use nilas_net::peer::MemberState;
use nilas_service::admin::GENERATED_TOKEN_BYTES;
use nilas_service::settings::Prices;
use nilas_service::tls::CurrentAcceptor;
use tokio::net::{TcpListener, UnixListener};

pub use lifecycle::{Lifecycle, Phase};
pub(crate) use listener::CONNECTIONS_MAX;
use nilas_cache::metrics::Metrics;
use nilas_cache::port::purge::PurgePort;
use nilas_cache::port::read::ReadPort;
use nilas_cache::telemetry::Telemetry;
use nilas_cache::telemetry::audit::AuditLog;
use nilas_cache::telemetry::trace::Tracer;
use nilas_config::Config;
use nilas_dashboard::{Dashboard, Page};
use nilas_origin::Origin;
use nilas_service::access::AccessDoor;
use nilas_tables::Tables;
use nilas_tables::catalog::Catalogs;
use nilas_write_back::WriteBack;

use crate::node::Node;
pub(crate) use cluster::ClusterView;
use configured::Configured;
pub(crate) use configured::ReloadStatus;
use pacer::Pacer;
pub use query::QueryProcess;
use reachability::Reachability;
use watchdog::Watchdog;

/// What the pages tell of a node that has started.
#[derive(Clone)]
pub(crate) struct NodeView {
    /// What the shards count.
    pub metrics: Metrics,
    /// Where the objects are.
    pub origin: Arc<dyn Origin>,
    /// The catalogs that are watched.
    pub catalogs: Catalogs,
    /// The tables of them.
    pub tables: Tables,
    /// Has things purged.
    pub purges: PurgePort,
    /// Where it is recorded who did.
    pub audit: AuditLog,
    /// Tells what is read.
    pub tracer: Tracer,
    /// Sampled requests.
    pub telemetry: Telemetry,
    /// The address of the S3 endpoint.
    pub endpoint: SocketAddr,
    /// The name of the ring body.
    pub ring: &'static str,
    /// Its block devices, if it has `[block]`.
    pub blocks: Option<Blocks>,
    /// Its cluster, if it is a member of one.
    pub cluster: Option<ClusterView>,
    /// Its write-back, if it has `[write_back]`.
    pub write_back: Option<WriteBack>,
    /// Its WAL streams, if it has `[write_back]`.
    pub wal: Option<nilas_wal::Wal>,
    /// Loads objects into its cache.
    pub reads: ReadPort,
}

impl NodeView {
    /// The view of a running node.
    pub(crate) fn of(node: &Node) -> NodeView {
        NodeView {
            metrics: node.metrics().clone(),
            origin: Arc::clone(node.origin()),
            catalogs: node.catalogs().clone(),
            tables: node.tables().clone(),
            purges: node.purges().clone(),
            audit: node.audit(),
            tracer: node.tracer().clone(),
            telemetry: node.telemetry().clone(),
            endpoint: node.endpoint(),
            ring: node.ring().name(),
            blocks: node.blocks().cloned(),
            cluster: node.cluster().map(|it| ClusterView::new(it.clone(), node.unresolved_seeds())),
            write_back: node.write_back().cloned(),
            wal: node.wal().cloned(),
            reads: node.inner_reads().clone(),
        }
    }
}

/// Everything that the pages are made from.
pub struct AdminState {
    lifecycle: Lifecycle,
    node: OnceLock<NodeView>,
    /// The credentials of the node's clients, who may sign in to the pages.
    access: OnceLock<AccessDoor>,
    reachability: Reachability,
    watchdog: Watchdog,
    configured: RwLock<Configured>,
    /// In force while `server.admin_token` is not set.
    generated_token: Secret,
    start_time_s: u64,
    prices: Prices,
    buckets_allow: Vec<Glob>,
    /// `block.location`, with a final slash.
    block_location: Option<String>,
    is_layout_outside_s3: bool,
    dashboard: Dashboard,
    pacer: Pacer,
    /// The last `/metrics` page, and when it was rendered.
    scraped: Mutex<Option<(Monotonic, bytes::Bytes)>>,
    clock: Clock,
}

impl AdminState {
    /// The state of a node that starts now with `config`.
    pub fn new(config: &Config, lifecycle: Lifecycle, clock: Clock) -> io::Result<Arc<AdminState>> {
        let random = random_bytes::<{ GENERATED_TOKEN_BYTES / 2 }>()?;
        Ok(Arc::new(AdminState {
            lifecycle,
            node: OnceLock::new(),
            access: OnceLock::new(),
            configured: RwLock::new(Configured::new(config, Default::default())),
            generated_token: Secret::new(hex::encode(random)),
            start_time_s: clock.wall().0 / 1000,
            prices: config.prices.clone(),
            buckets_allow: config.buckets.allow.clone(),
            block_location: config
                .block
                .as_ref()
                .map(|it| format!("s3://{}/{}", it.bucket, it.prefix)),
            is_layout_outside_s3: write_back::is_layout_outside_s3(config),
            dashboard: Dashboard::new(Page::Node, config),
            pacer: Pacer::new(config.monitoring.admin_cpu, clock.clone()),
            scraped: Mutex::default(),
            reachability: Reachability::new(clock.clone()),
            watchdog: Watchdog::default(),
            clock,
        }))
    }

    /// The process's phase. A member is also starting until it has caught up, and draining from a drain on.
    fn phase(&self) -> Phase {
        let view = self.node.get().and_then(|node| node.cluster.as_ref());
        match (self.lifecycle.phase(), view.map(|view| &view.cluster)) {
            (Phase::Ready, Some(it)) if it.state() >= MemberState::Draining => Phase::Draining,
            (Phase::Ready, Some(it)) if !it.is_ready() => Phase::Starting,
            (phase, _) => phase,
        }
    }

    /// Whether the node should receive requests.
    fn is_ready(&self) -> bool {
        self.phase() == Phase::Ready
            && !self.watchdog.is_stalled()
            && self.unready_reason().is_none()
    }

    /// Why a node that has started is kept out of its cluster, or cannot serve keys under a write-back policy.
    fn unready_reason(&self) -> Option<String> {
        let node = self.node.get()?;
        let of_cluster = node.cluster.as_ref().and_then(|view| view.cluster.unready_reason());
        of_cluster.or_else(|| write_back::unready_reason(node))
    }

    /// The node has started. Called once.
    fn show_view(&self, node: NodeView) {
        self.pacer.watch(&node.metrics);
        assert!(self.node.set(node).is_ok(), "a node starts once");
    }

    /// Shows a node that has started, and lets its clients sign in with their access keys.
    pub fn show(&self, node: &Node) {
        self.access.get_or_init(|| node.live_settings().access.clone());
        self.show_view(NodeView::of(node));
    }
}

/// A bound admin port; connections wait until it serves.
pub struct AdminPort {
    listener: TcpListener,
    token_socket: Option<UnixListener>,
    tls: Option<CurrentAcceptor>,
}

impl AdminPort {
    /// Listens on `address`; inside a tokio runtime.
    pub async fn bind(address: SocketAddr) -> io::Result<AdminPort> {
        let listener = TcpListener::bind(address).await?;
        let token_socket = owner::bind(listener.local_addr()?)?;
        Ok(AdminPort { listener, token_socket, tls: None })
    }

    /// The same port, accepting only TLS.
    #[must_use]
    pub fn with_tls(self, acceptor: CurrentAcceptor) -> AdminPort {
        AdminPort { tls: Some(acceptor), ..self }
    }

    /// The address, with the port that was taken where none was named.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves until the future is dropped; on a current-thread runtime, whose CPU time is what is paced.
    pub async fn serve(self, state: Arc<AdminState>) {
        let serving = listener::serve(self.listener, self.tls, Arc::clone(&state), CONNECTIONS_MAX);
        tokio::join!(serving, owner::serve(self.token_socket, &state), watchdog::run(&state));
    }
}

/// Where a browser on this machine finds the dashboard of the admin port at `address`.
pub fn dashboard_url(address: SocketAddr, is_tls: bool) -> String {
    format!("{}/", nilas_config::endpoint_url(address, is_tls))
}
