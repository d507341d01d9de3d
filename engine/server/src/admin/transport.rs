//! A connection to the admin port, plain or TLS.

use std::time::Duration;

use nilas_service::tls::CurrentAcceptor;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;

const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The stream that carries HTTP; `None` if the handshake fails.
pub(super) async fn open<'a>(
    stream: impl Stream + 'a,
    tls: Option<CurrentAcceptor>,
) -> Option<Box<dyn Stream + 'a>> {
    let Some(current) = tls else { return Some(Box::new(stream)) };
    // Probes have no client certificate; the token authenticates.
    let acceptor = TlsAcceptor::from(current.borrow().without_client_auth());
    let handshake = tokio::time::timeout(HANDSHAKE_TIME_MAX, acceptor.accept(stream));
    Some(Box::new(handshake.await.ok()?.ok()?))
}
