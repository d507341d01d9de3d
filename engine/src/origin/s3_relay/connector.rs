//! Connections to an origin: TCP, TLS by rustls, HTTP/1.1 by hyper's connection, nothing in between
//! that would add, drop or follow anything.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http_body::Body;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use nilas_net::tls::{self, ClientConfig, Trust};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::endpoint::Endpoint;
use crate::origin::OriginError;

/// How long name lookup, TCP and TLS may take together.
pub(super) const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);

/// Makes connections.
#[derive(Clone)]
pub struct Connector {
    tls: Arc<ClientConfig>,
    connect_time_max: Duration,
}

impl std::fmt::Debug for Connector {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Connector")
    }
}

impl Connector {
    /// A connector that trusts the certificates in `ca_bundle`, or else the usual public ones.
    pub fn new(ca_bundle: Option<&Path>) -> Result<Connector, String> {
        let tls = match ca_bundle {
            Some(path) => read_bundle(path)?,
            None => Trust::from_anchors(webpki_roots::TLS_SERVER_ROOTS).client_config()?,
        };
        Ok(Connector { tls, connect_time_max: CONNECT_TIME_MAX })
    }

    /// The same, giving up sooner.
    #[must_use]
    pub(in crate::origin) fn with_time_max(self, connect_time_max: Duration) -> Connector {
        Connector { connect_time_max, ..self }
    }

    /// A new connection.
    pub async fn connect<B>(&self, endpoint: &Endpoint) -> Result<SendRequest<B>, OriginError>
    where
        B: Body + Send + 'static,
        B::Data: Send,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let limit = self.connect_time_max;
        match tokio::time::timeout(limit, self.open(endpoint)).await {
            Ok(Ok(sender)) => Ok(sender),
            Ok(Err(error)) => Err(OriginError::Unreachable {
                origin: endpoint.to_string(),
                cause: describe(&error),
            }),
            Err(_) => Err(OriginError::TimedOut {
                origin: endpoint.to_string(),
                step: "connecting",
                waited: limit,
            }),
        }
    }

    async fn open<B>(&self, endpoint: &Endpoint) -> io::Result<SendRequest<B>>
    where
        B: Body + Send + 'static,
        B::Data: Send,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let tcp = TcpStream::connect((endpoint.host.as_str(), endpoint.port)).await?;
        tcp.set_nodelay(true)?;
        if !endpoint.is_tls {
            return handshake(tcp).await;
        }
        let name = ServerName::try_from(endpoint.host.clone()).map_err(io::Error::other)?;
        handshake(TlsConnector::from(Arc::clone(&self.tls)).connect(name, tcp).await?).await
    }
}

async fn handshake<S, B>(stream: S) -> io::Result<SendRequest<B>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let (sender, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    // Its end is seen by whoever holds the sender.
    tokio::spawn(async move { drop(connection.await) });
    Ok(sender)
}

fn describe(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(error) => format!("TLS failed: {}", tls::explain(error, "ca_bundle")),
        None => error.to_string(),
    }
}

fn read_bundle(path: &Path) -> Result<Arc<ClientConfig>, String> {
    let pem = std::fs::read(path).map_err(|error| error.to_string());
    pem.and_then(|pem| Trust::from_pem(&pem)?.client_config()).map_err(|cause| {
        format!(
            "the CA bundle {} cannot be used: {cause}; give a file of PEM certificates",
            path.display()
        )
    })
}
