//! The NBD server on the shards. Any shard accepts a connection, and runs its `negotiation` and `transmission` over a
//! `wire`. A socket cannot move to another shard, so the requests go through a channel to a `session` on the device's
//! home shard. `memory` bounds what is in flight, `backlog` orders the connections of a device, and `client` says who
//! may use it.

mod backlog;
mod client;
mod memory;
mod negotiation;
mod session;
mod transmission;
mod wire;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nilas_cache::shard::Shard;
use nilas_service::tls::CurrentAcceptor;
use nilas_shards::{Listener, Socket, Transport};
use tokio::sync::{Semaphore, watch};

use crate::Blocks;
use backlog::Backlogs;
use memory::Pools;
use wire::{Closed, Wire};

/// Connections of the whole node. Further ones are closed at once.
const CONNECTIONS_MAX: usize = 256;
/// The most memory that a node's NBD connections take together.
pub const MEMORY_BYTES_MAX: u64 = (2 * memory::POOL_BYTES
    + CONNECTIONS_MAX * (memory::WINDOW_BYTES + wire::BUFFER_BYTES_MAX))
    as u64;

/// For a whole negotiation, which includes taking the device over.
const NEGOTIATION_TIME_MAX: Duration = Duration::from_secs(60);
/// The pause after a failed accept, for example for lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(10);
/// Anyone can fail a negotiation, so the node warns at most this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A node's NBD server. All shards share it.
#[derive(Clone)]
pub struct NbdServer(Arc<Server>);

struct Server {
    blocks: Blocks,
    tls: Option<CurrentAcceptor>,
    /// Whether a certificate that names no device grants none, instead of all.
    requires_grants: bool,
    pools: Pools,
    backlogs: Backlogs,
    connections: Arc<Semaphore>,
    is_draining: watch::Sender<bool>,
    /// A value of the monotonic clock.
    next_warning: AtomicU64,
}

impl NbdServer {
    /// A server of these devices. With `tls`, TCP clients must use STARTTLS; those of a Unix socket never do.
    /// With `requires_grants`, a TCP client can use only the devices that its certificate names.
    pub fn new(blocks: Blocks, tls: Option<CurrentAcceptor>, requires_grants: bool) -> NbdServer {
        assert!(tls.is_some() || !requires_grants, "grants are in clients' certificates");
        NbdServer(Arc::new(Server {
            blocks,
            tls,
            requires_grants,
            pools: Pools::default(),
            backlogs: Backlogs::default(),
            connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            is_draining: watch::Sender::new(false),
            next_warning: AtomicU64::new(0),
        }))
    }

    /// Serves the connections of `listener` on this shard, until the server drains.
    pub fn accept(&self, shard: &Rc<Shard>, listener: Listener) {
        shard.spawn(Arc::clone(&self.0).accept(Rc::clone(shard), listener));
    }

    /// Closes the listeners, and each connection once it has replied to the requests that it has begun.
    pub fn drain(&self) {
        self.0.is_draining.send_replace(true);
        self.0.blocks.drain();
    }

    /// The open connections, including those that still negotiate.
    pub fn connections(&self) -> u64 {
        (CONNECTIONS_MAX - self.0.connections.available_permits()) as u64
    }
}

impl Server {
    async fn accept(self: Arc<Self>, shard: Rc<Shard>, mut listener: Listener) {
        while let Some(accepted) = self.unless_draining(listener.accept()).await {
            let Ok(socket) = accepted else {
                shard.reactor.sleep(ACCEPT_RETRY).await;
                continue;
            };
            let wire = self.wire(socket);
            let Ok(permit) = Arc::clone(&self.connections).try_acquire_owned() else {
                self.warn(&wire, &format!("the node already has {CONNECTIONS_MAX} connections"));
                continue;
            };
            let server = Arc::clone(&self);
            shard.spawn_caller(async move {
                if let Err(Closed::Because(cause)) = server.serve(&wire).await {
                    server.warn(&wire, &cause);
                }
                wire.close().await;
                drop(permit);
            });
        }
    }

    fn wire(&self, socket: Socket) -> Wire {
        let tls = self.tls.clone().filter(|_| socket.transport() == Transport::Tcp);
        let bundle =
            if self.requires_grants { "block.client_ca_bundle" } else { "tls.client_ca_bundle" };
        Wire::new(socket, tls, bundle)
    }

    fn is_stopping(&self) -> bool {
        *self.is_draining.borrow() || self.blocks.is_stopping()
    }

    async fn serve(&self, wire: &Wire) -> Result<(), Closed> {
        let (mut reader, mut writer) = (wire.reader(), wire.writer());
        let negotiating = negotiation::run(self, &mut reader, &mut writer);
        let negotiating = wire.reactor().timeout(NEGOTIATION_TIME_MAX, negotiating);
        let negotiated = self.unless_draining(negotiating).await.ok_or(Closed::Quietly)?;
        let (terms, session) = negotiated.map_err(|_| Closed::timeout("the negotiation"))??;
        transmission::run(self, terms, session, (reader, writer)).await
    }

    /// The result of `work`, or `None` as soon as the server drains.
    async fn unless_draining<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut is_draining = self.is_draining.subscribe();
        tokio::select! {
            biased;
            _ = is_draining.wait_for(|is_draining| *is_draining) => None,
            result = work => Some(result),
        }
    }

    /// Logs why a client is not served: as a warning, unless there was one lately.
    fn warn(&self, wire: &Wire, cause: &str) {
        let (client, now) = (wire.peer(), wire.reactor().clock().now());
        if now.0 < self.next_warning.load(Ordering::Relaxed) {
            tracing::debug!(client, "cannot serve an NBD client: {cause}");
        } else {
            self.next_warning.store(now.after(WARNING_INTERVAL).0, Ordering::Relaxed);
            tracing::warn!(client, "cannot serve an NBD client: {cause}");
        }
    }
}
