//! The admin port's connections: how many, for how long, and how fast (`pacer`). When all places are taken, the
//! oldest connection that is not being answered is closed, so a probe never waits behind idle connections.

use std::io::{Error, Result};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use nilas_service::tls::CurrentAcceptor;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::pacer::Lane;
use super::{AdminState, route, transport};

/// Connections at a time.
pub(crate) const CONNECTIONS_MAX: usize = 256;
/// How long a connection takes new requests; its last one may take as long again.
pub(crate) const CONNECTION_LIFETIME: Duration = Duration::from_secs(60);
/// A pause after a failed accept: the process may be out of descriptors.
pub(super) const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A request that follows the last response on its connection sooner than this is sent back to back.
const BACK_TO_BACK: Duration = Duration::from_millis(100);
/// Reads for one request. A client that sends byte by byte would otherwise use CPU without being paced.
const READS_MAX: u64 = 128;
const HEAD_BYTES_MAX: usize = 32 << 10;

/// Where a connection comes from.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peer(pub(super) SocketAddr);

/// Whether a request waited behind others of its lane.
#[derive(Clone, Copy)]
pub(super) struct Backlogged(pub(super) bool);

/// What a connection is doing.
#[derive(Default)]
struct Activity {
    is_answering: AtomicBool,
    back_to_back_until_ns: AtomicU64,
    reads: AtomicU64,
}

/// Accepts and serves connections for ever.
pub(super) async fn serve(
    listener: TcpListener,
    tls: Option<CurrentAcceptor>,
    state: Arc<AdminState>,
    connections_max: usize,
) {
    let pages = route::routes(Arc::clone(&state));
    let mut open: Vec<(JoinHandle<()>, Arc<Activity>)> = Vec::new();
    loop {
        let Ok(accepted) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_PAUSE).await;
            continue;
        };
        state.pacer.admit(Lane::Accept).await;
        open.retain(|(task, _)| !task.is_finished());
        if open.len() >= connections_max {
            let idle = open.iter().position(|(_, it)| !it.is_answering.load(Relaxed));
            open.remove(idle.unwrap_or(0)).0.abort();
        }
        let activity = Arc::new(Activity::default());
        let served = connection(
            accepted,
            tls.clone(),
            Arc::clone(&state),
            pages.clone(),
            Arc::clone(&activity),
        );
        open.push((tokio::spawn(served), activity));
    }
}

async fn connection(
    (stream, peer): (TcpStream, SocketAddr),
    tls: Option<CurrentAcceptor>,
    state: Arc<AdminState>,
    pages: Router,
    activity: Arc<Activity>,
) {
    let (state, activity, pages) = (&state, &*activity, &TowerToHyperService::new(pages));
    let answer = service_fn(move |mut request: http::Request<Incoming>| async move {
        let is_back_to_back = state.clock.now().0 < activity.back_to_back_until_ns.load(Relaxed);
        let lane = route::lane(state, request.uri().path(), request.headers(), is_back_to_back);
        let backlogged = Backlogged(state.pacer.admit(lane).await);
        request.extensions_mut().insert(backlogged);
        request.extensions_mut().insert(ConnectInfo(Peer(peer)));
        // Anybody can keep a catalog event's body open; that must not protect a connection.
        activity.is_answering.store(lane != Lane::Public, Relaxed);
        let response = pages.call(request).await;
        activity.is_answering.store(false, Relaxed);
        activity.reads.store(0, Relaxed);
        activity.back_to_back_until_ns.store(state.clock.now().after(BACK_TO_BACK).0, Relaxed);
        response
    });
    let (reader, writer) = stream.into_split();
    let stream = tokio::io::join(LimitedReads { reader, activity }, writer);
    let Some(stream) = transport::open(stream, tls).await.map(TokioIo::new) else { return };
    let served =
        http1::Builder::new().max_buf_size(HEAD_BYTES_MAX).serve_connection(stream, answer);
    let mut served = pin!(served);
    if timeout(CONNECTION_LIFETIME, &mut served).await.is_err() {
        served.as_mut().graceful_shutdown();
        let _ = timeout(CONNECTION_LIFETIME, served).await;
    }
}

struct LimitedReads<'a> {
    reader: OwnedReadHalf,
    activity: &'a Activity,
}

impl AsyncRead for LimitedReads<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        if self.activity.reads.load(Relaxed) >= READS_MAX {
            return Poll::Ready(Err(Error::other("the request arrived in too many fragments")));
        }
        let read = ready!(Pin::new(&mut self.reader).poll_read(context, buffer));
        self.activity.reads.fetch_add(1, Relaxed);
        Poll::Ready(read)
    }
}
