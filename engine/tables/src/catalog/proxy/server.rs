//! The proxy's listener, on the control runtime. Connections are bounded in number and age. Unlike the admin port's they
//! are closed between requests, because a commit that is cut off leaves its client without the outcome.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use nilas_catalog_client::{CatalogSettings, ProxySettings};
use nilas_service::systemd::Port;
use nilas_service::tls::CurrentAcceptor;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::{Proxy, ProxyContext, barrier};
use crate::catalog::status::CatalogStatus;

/// Open connections, and so requests in flight; more wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 256;
/// A connection's read buffer, and so the longest request head.
const BUFFER_BYTES_MAX: usize = 64 << 10;
/// How long a connection may be idle or take for a request head.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// After this a connection ends with its current request, so that a client that never reads cannot keep it.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(300);
/// If a new connection has waited this long for a slot, the oldest connection closes after its current request,
/// provided that it is at least `CONNECTION_AGE_MIN` old.
const SLOT_WAIT: Duration = Duration::from_millis(5);
const CONNECTION_AGE_MIN: Duration = Duration::from_secs(1);
/// Steps of a request that may each take `request_timeout`: its body, two exchanges, its response.
const STEPS_MAX: u32 = 4;
/// A pause after a failed accept: the process may be out of descriptors.
const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A running catalog proxy.
pub struct ProxyServer {
    pub catalog: String,
    pub address: SocketAddr,
    has_tls: bool,
    slots: Arc<Semaphore>,
    draining: watch::Sender<()>,
}

impl ProxyServer {
    /// Starts the listener. Must be called within a Tokio runtime.
    pub(in crate::catalog) fn start(
        settings: &Arc<CatalogSettings>,
        own: &ProxySettings,
        status: &Arc<CatalogStatus>,
        context: &ProxyContext,
    ) -> Result<ProxyServer, String> {
        let bind = || -> std::io::Result<_> {
            let bind = std::net::TcpListener::bind;
            let listener =
                context.listeners.listen(Port::CatalogProxy, own.listen, 1, bind)?.remove(0);
            listener.set_nonblocking(true)?;
            Ok((listener.local_addr()?, TcpListener::from_std(listener)?))
        };
        let (address, listener) = bind().map_err(|cause| {
            format!("cannot listen on {}: {cause}; choose another catalog.proxy_listen", own.listen)
        })?;
        let proxy = Proxy::new(Arc::clone(settings), own, Arc::clone(status), context)?;
        status.proxy.enable();
        let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let (draining, mut signal) = watch::channel(());
        let tls = context.tls.clone().filter(|_| !own.is_plain);
        let has_tls = tls.is_some();
        let accepting = accept(listener, tls, Arc::new(proxy), Arc::clone(&slots), signal.clone());
        tokio::spawn(async move {
            tokio::select! {
                () = accepting => {}
                _ = signal.changed() => {}
            }
        });
        Ok(ProxyServer { catalog: settings.name.clone(), address, has_tls, slots, draining })
    }

    pub fn url(&self) -> String {
        format!("{}://{}", if self.has_tls { "https" } else { "http" }, self.address)
    }

    /// Stops accepting; open connections end after their current request.
    pub fn drain(&self) {
        self.draining.send_replace(());
    }

    pub fn connections(&self) -> u64 {
        (CONNECTIONS_MAX - self.slots.available_permits()) as u64
    }
}

async fn accept(
    listener: TcpListener,
    tls: Option<(CurrentAcceptor, Duration)>,
    proxy: Arc<Proxy>,
    slots: Arc<Semaphore>,
    draining: watch::Receiver<()>,
) {
    let crowded = Arc::new(Notify::new());
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_RETRY_PAUSE).await;
            continue;
        };
        let slot = loop {
            match timeout(SLOT_WAIT, Arc::clone(&slots).acquire_owned()).await {
                Ok(slot) => break slot.expect("it is never closed"),
                Err(_) => crowded.notify_one(),
            }
        };
        // A failure only makes responses slower.
        let _ = stream.set_nodelay(true);
        let (tls, proxy, slot) = (tls.clone(), Arc::clone(&proxy), Arc::new(slot));
        let (mut draining, crowded) = (draining.clone(), Arc::clone(&crowded));
        tokio::spawn(async move {
            let Some((current, time_max)) = tls else {
                return serve(stream, proxy, slot, draining, crowded).await;
            };
            let stream = tokio::select! {
                stream = handshake(stream, &current, time_max) => stream,
                () = until_closing(&mut draining, &crowded) => None,
            };
            if let Some(stream) = stream {
                serve(stream, proxy, slot, draining, crowded).await;
            }
        });
    }
}

/// Asks for a client certificate as the S3 port does. `None` if the handshake fails.
async fn handshake(
    stream: TcpStream,
    current: &CurrentAcceptor,
    time_max: Duration,
) -> Option<TlsStream<TcpStream>> {
    let mut config = Arc::unwrap_or_clone(current.borrow().with_http2());
    config.alpn_protocols.retain(|protocol| protocol != b"h2");
    let accepting = TlsAcceptor::from(Arc::new(config)).accept(stream);
    let accepted = timeout(time_max, accepting).await.ok()?;
    accepted.inspect_err(|error| tracing::debug!("catalog proxy: TLS failed: {error}")).ok()
}

/// Waits until a connection must give up its slot.
async fn until_closing(draining: &mut watch::Receiver<()>, crowded: &Notify) {
    tokio::select! {
        _ = timeout(CONNECTION_AGE_MAX, draining.changed()) => {}
        () = async { sleep(CONNECTION_AGE_MIN).await; crowded.notified().await } => {}
    }
}

async fn serve(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    proxy: Arc<Proxy>,
    slot: Arc<OwnedSemaphorePermit>,
    mut draining: watch::Receiver<()>,
    crowded: Arc<Notify>,
) {
    let barrier_time = proxy.barrier.as_ref().map_or(Duration::ZERO, |_| barrier::TIME_MAX);
    let grace = proxy.settings.request_timeout * STEPS_MAX + barrier_time;
    let service = service_fn(move |request| {
        let (proxy, slot) = (Arc::clone(&proxy), Arc::clone(&slot));
        // A task of its own: a commit must invalidate even if its client has disconnected.
        tokio::spawn(async move {
            let _slot = slot;
            proxy.respond(request).await.map(Full::new)
        })
    });
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(BUFFER_BYTES_MAX);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        _ = &mut connection => return,
        () = until_closing(&mut draining, &crowded) => {}
    }
    connection.as_mut().graceful_shutdown();
    let _ = timeout(grace, connection).await;
}
