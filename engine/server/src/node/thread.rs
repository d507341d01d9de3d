//! The life of a real shard: it is assembled on a thread from `backend`, and then
//! turns until it is told to stop.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use nilas_base::ShardId;
use nilas_cache::call::Call;
use nilas_cache::home::persist;
use nilas_cache::metrics::ShardCounters;
use nilas_cache::owner::disk::{self, DeviceAreas};
use nilas_cache::port::purge::{self, PurgeQueue};
use nilas_cache::port::read::{self, ReadQueue};
use nilas_cache::port::scan::{self, ScanQueue};
use nilas_cache::port::table_index::{self, TableIndexQueue};
use nilas_cache::s3::balance::BalancerSeat;
use nilas_cache::s3::{connection, drain};
use nilas_cache::shard::Shard;
use nilas_cache::tasks;
use nilas_service::settings::ClientLimits;
use nilas_shards::{Doorbell, ExchangeSeat, Listener, Reactor, Ring};

use super::assembly::{Plan, ShardParts};
use super::backend::IdleThread;
use super::nbd::NbdListeners;
use super::{ShardThread, Signals, StartError};

/// What the control side has shards do.
pub(super) struct Orders {
    /// To be purged, on all shards.
    pub(super) purges: PurgeQueue,
    /// What the catalogs say, for all shards.
    pub(super) authority: TableIndexQueue,
}

/// What a shard's thread is started with.
pub(super) struct Start {
    pub(super) id: ShardId,
    pub(super) seat: ExchangeSeat<Call>,
    pub(super) counters: ShardCounters,
    pub(super) devices: Vec<DeviceAreas>,
    /// What the control side has done, if that falls to it.
    pub(super) orders: Option<Orders>,
    /// Its part of the node's own reads.
    pub(super) reads: ReadQueue,
    pub(super) plan: Plan,
    pub(super) balancer: BalancerSeat,
    /// Its share of what is fetched ahead of scans.
    pub(super) scans: ScanQueue,
    /// Its sockets on the S3 address; at least one.
    pub(super) listeners: Vec<TcpListener>,
    /// The peer address of a cluster member.
    pub(super) peer_listen: Option<SocketAddr>,
    /// The Unix socket that all shards accept from.
    pub(super) unix: Option<UnixListener>,
    pub(super) nbd: Option<NbdListeners>,
    pub(super) limits: tokio::sync::watch::Receiver<ClientLimits>,
    pub(super) signals: Arc<Signals>,
}

/// Starts a shard on its thread and waits until it accepts connections.
pub(super) fn spawn(thread: IdleThread, start: Start) -> Result<ShardThread, StartError> {
    let (ready, started) = mpsc::channel();
    let shard = start.id.0;
    let failed = |cause| StartError::Shard { shard, cause };
    let thread = thread.run(move |ring| live(start, ring, &ready));
    let doorbell = started
        .recv()
        .map_err(|_| failed(io::Error::other("its thread ended before it was ready")))??;
    Ok(ShardThread { thread, doorbell })
}

type Ready = Result<Doorbell, StartError>;

fn live(start: Start, ring: Box<dyn Ring>, ready: &mpsc::Sender<Ready>) {
    let signals = Arc::clone(&start.signals);
    let shard = match prepare(start, ring) {
        Ok(shard) => {
            let told = ready.send(Ok(shard.reactor.doorbell()));
            if told.is_err() {
                return;
            }
            shard
        }
        Err(error) => {
            // The starter hears of it; if it has gone, nobody needs to.
            let _ = ready.send(Err(error));
            return;
        }
    };
    shard.reactor.run(&signals.stopping);
    let flush = async {
        disk::close(&shard).await;
        persist::flush(&shard).await;
    };
    if shard.reactor.block_on(shard.reactor.timeout(FLUSH_TIME_MAX, flush)).is_err() {
        // What is not flushed is asked for again.
        tracing::warn!(
            shard = shard.id.0,
            "timed out flushing the cache device at shutdown; unflushed data will be fetched \
             from the origin again"
        );
    }
    shard.reactor.close();
}

/// How long a shard that ends waits until what it keeps is durable.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(5);

fn prepare(start: Start, ring: Box<dyn Ring>) -> Result<Rc<Shard>, StartError> {
    let shard = start.id.0;
    let failed = |cause| StartError::Shard { shard, cause };
    let reactor = Reactor::new(ring, start.plan.clock().clone());
    let listeners = start.listeners.into_iter().map(|socket| reactor.adopt_listener(socket));
    let mut listeners = listeners.collect::<io::Result<Vec<_>>>().map_err(failed)?;
    let listener = listeners.pop().expect("each shard has a listener");
    let peers = start.peer_listen.map(|address| listen_for_peers(&reactor, address)).transpose()?;
    let Start { id, seat, counters, devices, orders, plan, signals, unix, nbd, limits, .. } = start;
    let unix = unix.map(|unix| reactor.listen_unix(unix)).transpose().map_err(failed)?;
    let parts = ShardParts { id, seat, counters, devices, reactor };
    let shard = plan.assemble(parts, listener).map_err(failed)?;
    connection::join_balancer(&shard, start.balancer);
    for listener in listeners.into_iter().chain(unix) {
        tasks::accept(&shard, listener);
    }
    if let Some(listeners) = nbd {
        listeners.start(&shard)?;
    }
    if let Some(listener) = peers {
        shard.spawn(serve_peers(Rc::clone(&shard), listener, Arc::clone(&signals)));
    }
    shard.spawn_caller(read::serve(Rc::clone(&shard), start.reads));
    if let Some(Orders { purges, authority }) = orders {
        shard.spawn_caller(purge::serve(Rc::clone(&shard), purges));
        shard.spawn_caller(table_index::serve(Rc::clone(&shard), authority));
    }
    shard.spawn_caller(scan::serve(Rc::clone(&shard), start.scans));
    shard.spawn(super::live::follow_limits(Rc::clone(&shard), limits));
    let (shutdown, finishing) = (signals.shutdown.subscribe(), signals.finishing.subscribe());
    shard.spawn(drain::follow(Rc::clone(&shard), shutdown, finishing));
    Ok(shard)
}

fn listen_for_peers(reactor: &Reactor, address: SocketAddr) -> Result<Listener, StartError> {
    reactor.listen(address).map_err(|cause| {
        StartError::Cluster(format!(
            "cannot listen on {address} (cluster.listen): {cause}; choose another address, or \
             stop the process that uses it"
        ))
    })
}

/// Waits for all shards first, because a peer's request may need any of them.
async fn serve_peers(shard: Rc<Shard>, listener: Listener, signals: Arc<Signals>) {
    let mut all_shards_run = signals.all_shards_run.subscribe();
    if all_shards_run.wait_for(|run| *run).await.is_ok() {
        tasks::accept_peers(&shard, listener);
    }
}
