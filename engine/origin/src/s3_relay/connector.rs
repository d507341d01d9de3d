//! Outbound connections of the control runtime: TCP, a proxy where the environment names one, TLS by rustls, and
//! HTTP/1.1 by hyper. Nothing here retries or follows a redirect.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http::header::{HOST, PROXY_AUTHORIZATION};
use http_body::Body;
use http_body_util::Empty;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use nilas_base::Clock;
use nilas_net::tls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::dialer::connect_any;
use super::endpoint::Endpoint;
use super::environment;
use super::proxy::{Proxies, Proxy};
use super::resolver::Resolver;
use super::sender::Sender;
use super::trust::{ClientTrust, DEFAULT_TRUST, read_bundle};
use crate::OriginError;

/// How long name lookup, TCP, a proxy's tunnel and TLS may take together.
pub(super) const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// Opens outbound connections.
#[derive(Clone)]
pub struct Connector {
    /// Replaces the default trust.
    bundle: Option<Arc<ClientConfig>>,
    connect_time_max: Duration,
    may_use_proxy: bool,
    pub(super) resolver: Arc<Resolver>,
}

impl std::fmt::Debug for Connector {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Connector")
    }
}

impl Connector {
    /// A connector that trusts the certificates in `ca_bundle`, or else the public roots, the
    /// system's store and `AWS_CA_BUNDLE`.
    pub fn new(ca_bundle: Option<&Path>) -> Result<Connector, String> {
        let bundle = ca_bundle.map(read_bundle).transpose()?;
        let resolver = Arc::new(Resolver::new(Clock::system()));
        Ok(Connector { bundle, connect_time_max: CONNECT_TIME_MAX, may_use_proxy: true, resolver })
    }

    /// Each proxy that the environment names, and each of its proxy and CA variables that is unusable.
    pub fn environment() -> Vec<Result<String, String>> {
        let proxies = environment::proxies().into_iter().flat_map(Proxies::configured);
        let proxies = proxies.map(|it| it.as_ref().map(Proxy::to_string).map_err(String::clone));
        proxies.chain(DEFAULT_TRUST.problems.iter().cloned().map(Err)).collect()
    }

    /// The CAs that an endpoint's certificate is verified against.
    pub(super) fn trust(&self) -> ClientTrust<'_> {
        ClientTrust::new(self.bundle.as_ref(), "ca_bundle")
    }

    /// Replaces the connect timeout.
    #[must_use]
    pub(crate) fn with_time_max(self, connect_time_max: Duration) -> Connector {
        Connector { connect_time_max, ..self }
    }

    /// Ignores the environment's proxies: for services of this machine, and for a node's admin port.
    #[must_use]
    pub fn without_proxy(self) -> Connector {
        Connector { may_use_proxy: false, ..self }
    }

    /// A new connection that never uses a proxy, for a caller that keeps its own pool.
    pub async fn connect<B>(&self, endpoint: &Endpoint) -> Result<SendRequest<B>, OriginError>
    where
        B: Body + Send + 'static,
        B::Data: Send,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        self.connect_through(None, endpoint).await
    }

    /// A new connection, through the endpoint's proxy if it has one.
    pub async fn open<B>(&self, endpoint: &Endpoint) -> Result<Sender<B>, OriginError>
    where
        B: Body + Send + 'static,
        B::Data: Send,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let proxy = if self.may_use_proxy { environment::proxy_for(endpoint)? } else { None };
        let forwarding = proxy.filter(|_| !endpoint.is_tls).map(|it| (it, endpoint.clone()));
        Ok(Sender::new(self.connect_through(proxy, endpoint).await?, forwarding))
    }

    async fn connect_through<B>(
        &self,
        proxy: Option<&Proxy>,
        endpoint: &Endpoint,
    ) -> Result<SendRequest<B>, OriginError>
    where
        B: Body + Send + 'static,
        B::Data: Send,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let connecting = async {
            let stream = match proxy {
                Some(proxy) => through_proxy(&self.resolver, proxy, endpoint).await?,
                None => dial(&self.resolver, endpoint).await?,
            };
            let stream = secure(stream, endpoint, || self.trust()).await?;
            handshake(stream).await.map_err(|error| error.to_string())
        };
        match tokio::time::timeout(self.connect_time_max, connecting).await {
            Ok(result) => result.map_err(|cause| endpoint.unreachable(cause)),
            Err(_) => Err(endpoint.connect_timed_out(proxy, self.connect_time_max)),
        }
    }
}

async fn dial(resolver: &Resolver, endpoint: &Endpoint) -> Result<Box<dyn Stream>, String> {
    let addresses = resolver.addresses(endpoint).await?;
    let tcp = connect_any(&addresses, TcpStream::connect, tokio::time::sleep).await;
    let tcp = tcp.map_err(|error| error.to_string())?;
    tcp.set_nodelay(true).map_err(|error| error.to_string())?;
    Ok(Box::new(tcp))
}

/// A tunnel to a TLS endpoint; for a plain one, the connection to the proxy itself.
async fn through_proxy(
    resolver: &Resolver,
    proxy: &Proxy,
    endpoint: &Endpoint,
) -> Result<Box<dyn Stream>, String> {
    let failed = |cause: &dyn std::fmt::Display| proxy.failure(cause);
    let stream = dial(resolver, &proxy.endpoint).await.map_err(|error| failed(&error))?;
    let stream = secure(stream, &proxy.endpoint, ClientTrust::of_proxies).await;
    let stream = stream.map_err(|cause| failed(&cause))?;
    if !endpoint.is_tls {
        return Ok(stream);
    }
    let authority = endpoint.host_and_port();
    let mut request = Request::connect(&authority).header(HOST, &authority);
    if let Some(authorization) = &proxy.authorization {
        request = request.header(PROXY_AUTHORIZATION, authorization);
    }
    let request = request.body(Empty::<Bytes>::new()).map_err(|error| failed(&error))?;
    let mut sender = handshake(stream).await.map_err(|error| failed(&error))?;
    let response = sender.send_request(request).await.map_err(|error| failed(&error))?;
    if !response.status().is_success() {
        return Err(proxy.refusal(response.status()));
    }
    let tunnel = hyper::upgrade::on(response).await.map_err(|error| failed(&error))?;
    Ok(Box::new(TokioIo::new(tunnel)))
}

/// Adds TLS if the endpoint has it.
async fn secure<'a>(
    stream: Box<dyn Stream>,
    endpoint: &Endpoint,
    trust: impl FnOnce() -> ClientTrust<'a>,
) -> Result<Box<dyn Stream>, String> {
    if !endpoint.is_tls {
        return Ok(stream);
    }
    let trust = trust();
    let name = ServerName::try_from(endpoint.host.clone()).map_err(|error| error.to_string())?;
    match TlsConnector::from(Arc::clone(trust.config)).connect(name, stream).await {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) => Err(trust.explain(&error)),
    }
}

async fn handshake<B>(stream: Box<dyn Stream>) -> hyper::Result<SendRequest<B>>
where
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    // An object's metadata may be malformed, or fill more headers than hyper's default of 100.
    let (sender, connection) = http1::Builder::new()
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .ignore_invalid_headers_in_responses(true)
        .max_headers(nilas_net::incoming::RESPONSE_HEADERS_MAX)
        .handshake(TokioIo::new(stream))
        .await?;
    // The holder of the sender sees any error of the connection.
    tokio::spawn(async move { drop(connection.with_upgrades().await) });
    Ok(sender)
}
