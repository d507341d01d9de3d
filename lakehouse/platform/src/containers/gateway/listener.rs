//! The clients' connections: HTTP/1.1, with or without TLS, bounded in number and in idle time.
//! The API's listener is not used, because a WebSocket must count as a connection for as long as it is open.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use http::HeaderValue;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::containers::Containers;
use crate::shared::semaphores::Semaphores;
use crate::shared::services;

/// Further connections wait in the kernel's backlog.
const CONNECTIONS_MAX: u32 = 16_384;
/// A connection's buffer, which also bounds the head of a request.
const BUFFER_BYTES_MAX: usize = 128 << 10;
/// The process may be out of file descriptors.
const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// One connection. It counts towards the limit until this is dropped.
pub(super) struct Client {
    pub containers: Arc<Containers>,
    /// The peer's IP address.
    pub address: HeaderValue,
    pub term: CancellationToken,
    /// Limits the events of hibernating sockets, by container. All connections share it.
    pub throttle: Arc<Semaphores>,
    _place: OwnedSemaphorePermit,
}

/// Serves until the end of the term, and then gives the requests in progress `server.drain_timeout`.
pub(crate) async fn serve(containers: Arc<Containers>, term: CancellationToken) {
    let address = containers.platform.settings.gateway_listen;
    let Some(socket) = services::listen(address, "platform.gateway_listen", &term).await else {
        return;
    };
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX as usize));
    let throttle = Arc::default();
    let mut connections = JoinSet::new();
    let accept = async {
        while let Ok(place) = Arc::clone(&places).acquire_owned().await {
            let accepted = tokio::select! {
                accepted = socket.accept() => accepted,
                Some(_) = connections.join_next() => continue,
            };
            let Ok((stream, peer)) = accepted else {
                sleep(ACCEPT_RETRY_PAUSE).await;
                continue;
            };
            let address = peer.ip().to_canonical().to_string();
            let client = Client {
                containers: Arc::clone(&containers),
                address: address.try_into().expect("an address is ASCII"),
                // Each poll of a token takes its lock, so connections do not share one.
                term: term.child_token(),
                throttle: Arc::clone(&throttle),
                _place: place,
            };
            connections.spawn(open(Arc::new(client), stream));
        }
    };
    term.run_until_cancelled(accept).await;
    drop(socket);
    let drain_timeout = containers.platform.config.server.drain.timeout;
    if timeout(drain_timeout, places.acquire_many(CONNECTIONS_MAX)).await.is_err() {
        tracing::warn!("requests to containers exceeded server.drain_timeout and are aborted");
    }
    connections.shutdown().await;
}

async fn open(client: Arc<Client>, stream: TcpStream) {
    services::keep_alive(&stream);
    let platform = &client.containers.platform;
    let (Some(current), Some(tls)) = (&platform.acceptor, &platform.config.server.tls) else {
        return serve_connection(&client, stream).await;
    };
    let mut config = Arc::unwrap_or_clone(current.borrow().with_http2());
    config.alpn_protocols.retain(|protocol| protocol != b"h2");
    let handshake = TlsAcceptor::from(Arc::new(config)).accept(stream);
    match timeout(tls.handshake_timeout, handshake).await {
        Ok(Ok(stream)) => serve_connection(&client, Box::new(stream)).await,
        Ok(Err(error)) => tracing::debug!("TLS with a client of the gateway failed: {error}"),
        Err(_) => tracing::debug!("a client of the gateway exceeded tls.handshake_timeout"),
    }
}

async fn serve_connection(
    client: &Arc<Client>,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) {
    let shared = Arc::clone(client);
    let handler = service_fn(move |request| {
        super::handle(Arc::clone(&shared), request).map(Ok::<_, Infallible>)
    });
    let connection = Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(client.containers.platform.config.limits.keep_alive_idle)
        .max_buf_size(BUFFER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), handler);
    let mut connection = pin!(connection.with_upgrades());
    if client.term.run_until_cancelled(connection.as_mut()).await.is_none() {
        connection.as_mut().graceful_shutdown();
        let _ = connection.await;
    }
}
