//! Connections to a service: plain or TLS, HTTP/1.1 or HTTP/2, bounded in number and in idle time.
//! A connection is idle only while none of its requests is being handled.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use axum::Router;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use nilas_config::Config;
use nilas_service::tls::CurrentAcceptor;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

/// Further connections wait in the kernel's backlog.
const CONNECTIONS_MAX: u32 = 4096;
/// The process may be out of file descriptors.
const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Whether a connection has had a request lately. A request holds a clone until its handler returns.
/// A response that streams must keep the clone in the request's extensions.
#[derive(Clone, Default)]
pub struct Activity(Arc<AtomicBool>);

impl Activity {
    /// Whether no request was in progress at any time since the previous call.
    fn was_idle(&self) -> bool {
        let is_busy = Arc::strong_count(&self.0) > 1;
        !self.0.swap(is_busy, Relaxed) && !is_busy
    }
}

/// Serves routes on the connections of a socket.
pub struct Listener {
    routes: Router,
    /// The certificates, and the time that a handshake may take.
    tls: Option<(CurrentAcceptor, Duration)>,
    idle_timeout: Duration,
    drain_idle_timeout: Duration,
    places: Arc<Semaphore>,
    draining: CancellationToken,
}

impl Listener {
    /// With an `acceptor`, all connections use TLS.
    pub fn new(routes: Router, config: &Config, acceptor: Option<CurrentAcceptor>) -> Self {
        Self {
            routes,
            tls: acceptor.zip(config.server.tls.as_ref().map(|tls| tls.handshake_timeout)),
            idle_timeout: config.limits.keep_alive_idle,
            drain_idle_timeout: config.server.drain.idle_timeout,
            places: Arc::new(Semaphore::new(CONNECTIONS_MAX as usize)),
            draining: CancellationToken::new(),
        }
    }

    /// Accepts connections until the future is dropped.
    pub async fn accept(self: &Arc<Self>, socket: &TcpListener) {
        while let Ok(place) = Arc::clone(&self.places).acquire_owned().await {
            let Ok((stream, _)) = socket.accept().await else {
                sleep(ACCEPT_RETRY_PAUSE).await;
                continue;
            };
            let listener = Arc::clone(self);
            tokio::spawn(async move {
                listener.open(stream).await;
                drop(place);
            });
        }
    }

    /// Lets the requests in progress finish, and waits until all connections are closed.
    pub async fn drain(&self) {
        self.draining.cancel();
        drop(self.places.acquire_many(CONNECTIONS_MAX).await);
    }

    async fn open(&self, stream: TcpStream) {
        // Without it a short result is only slower.
        let _ = stream.set_nodelay(true);
        let Some((current, handshake_timeout)) = &self.tls else { return self.serve(stream).await };
        let acceptor = TlsAcceptor::from(current.borrow().with_http2());
        match timeout(*handshake_timeout, acceptor.accept(stream)).await {
            Ok(Ok(stream)) => self.serve(stream).await,
            Ok(Err(error)) => tracing::debug!("TLS with a client failed: {error}"),
            Err(_) => tracing::debug!("a client exceeded tls.handshake_timeout"),
        }
    }

    async fn serve(&self, stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
        let activity = Activity::default();
        // Weak, so that only requests count as holders.
        let (routes, shared) = (self.routes.clone(), Arc::downgrade(&activity.0));
        let handler = service_fn(move |mut request: http::Request<Incoming>| {
            let activity = shared.upgrade().map(Activity);
            if let Some(activity) = &activity {
                activity.0.store(true, Relaxed);
                request.extensions_mut().insert(activity.clone());
            }
            let responding = routes.clone().oneshot(request);
            async move {
                let _activity = activity;
                responding.await
            }
        });
        let builder = Builder::new(TokioExecutor::new());
        let mut connection =
            pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), handler));
        tokio::select! {
            _ = connection.as_mut() => return,
            () = until_idle(&activity, self.idle_timeout) => {}
            () = self.draining.cancelled() => {}
        }
        connection.as_mut().graceful_shutdown();
        // A client that neither reads nor acknowledges the shutdown must not keep its place.
        tokio::select! {
            _ = connection => {}
            () = until_idle(&activity, self.drain_idle_timeout) => {}
        }
    }
}

async fn until_idle(activity: &Activity, period: Duration) {
    loop {
        sleep(period).await;
        if activity.was_idle() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn a_connection_outlasts_a_slow_handler_and_is_then_closed() {
        let idle_timeout = Duration::from_millis(10);
        let slow = move || async move {
            sleep(20 * idle_timeout).await;
            "done"
        };
        let listener = Listener {
            routes: Router::new().route("/", get(slow)),
            tls: None,
            idle_timeout,
            drain_idle_timeout: idle_timeout,
            places: Arc::new(Semaphore::new(1)),
            draining: CancellationToken::new(),
        };
        let (mut client, server) = duplex(1024);
        client.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
        listener.serve(server).await;
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        assert!(response.ends_with("done"), "{response:?}");
    }
}
