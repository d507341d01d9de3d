//! The admin port: health, readiness, metrics, statistics and the effective configuration, over
//! HTTP(S). It runs on a runtime of its own thread and reads what others count, so that however
//! it is flooded, the shards do not notice; purges go to them through a bounded queue.
//! `admin/lifecycle` holds the phase, `admin/listener` the bounds, `admin/route` the pages.

mod catalog;
mod configured;
mod heat;
mod hint;
mod lifecycle;
mod listener;
mod live;
mod order;
mod purge;
mod reachability;
mod record;
mod route;
mod signature;
mod tables;
mod trace;
mod transport;

#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, RwLock};

use nilas_base::Clock;
use tokio::net::TcpListener;

pub use lifecycle::{Lifecycle, Phase};
pub use listener::{CONNECTION_LIFETIME, CONNECTIONS_MAX};

use crate::audit::AuditLog;
use crate::catalog::Catalogs;
use crate::config::Config;
use crate::metrics::{Metrics, Prices};
use crate::node::Node;
use crate::origin::Origin;
use crate::purge::PurgePort;
use crate::tables::Tables;
use crate::telemetry::Telemetry;
use crate::tls::CurrentAcceptor;
use crate::trace::Tracer;
use configured::Configured;
use listener::{BoundedListener, Peer};
use reachability::Reachability;

/// What the pages tell of a node that has started.
#[derive(Clone)]
pub struct NodeView {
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
}

impl NodeView {
    /// The view of a running node.
    pub fn of(node: &Node) -> NodeView {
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
        }
    }
}

/// Everything that the pages are made from.
pub struct AdminState {
    lifecycle: Lifecycle,
    node: OnceLock<NodeView>,
    reachability: Reachability,
    configured: RwLock<Configured>,
    start_time_s: u64,
    prices: Prices,
    clock: Clock,
}

impl AdminState {
    /// The state of a node that starts now with `config`.
    pub fn new(config: &Config, lifecycle: Lifecycle, clock: Clock) -> Arc<AdminState> {
        Arc::new(AdminState {
            lifecycle,
            node: OnceLock::new(),
            configured: RwLock::new(Configured::new(config, Default::default())),
            start_time_s: clock.wall().0 / 1000,
            prices: config.prices.clone(),
            reachability: Reachability::new(clock.clone()),
            clock,
        })
    }

    /// The node has started. Called once.
    pub fn show(&self, node: NodeView) {
        assert!(self.node.set(node).is_ok(), "a node starts once");
    }
}

/// A bound admin port; connections wait until it serves.
pub struct AdminPort {
    listener: TcpListener,
    tls: Option<CurrentAcceptor>,
}

impl AdminPort {
    /// Listens on `address`; inside a tokio runtime.
    pub async fn bind(address: SocketAddr) -> io::Result<AdminPort> {
        Ok(AdminPort { listener: TcpListener::bind(address).await?, tls: None })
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

    /// Serves until the future is dropped.
    pub async fn serve(self, state: Arc<AdminState>) -> io::Result<()> {
        let pages = route::routes(state).into_make_service_with_connect_info::<Peer>();
        axum::serve(BoundedListener::new(self.listener, self.tls), pages).await
    }
}
