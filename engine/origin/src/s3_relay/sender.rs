//! The sending half of an outbound connection. Plain HTTP through a proxy is not tunnelled, since
//! proxies allow CONNECT only to port 443: each request names its server instead.

use http::{Request, Response, StatusCode};
use http_body::Body;
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;

use super::endpoint::Endpoint;
use super::proxy::Proxy;

/// Sends requests with relative URIs to one endpoint.
#[derive(Debug)]
pub struct Sender<B> {
    inner: SendRequest<B>,
    /// The proxy that forwards each request, and where to.
    forwarding: Option<(&'static Proxy, Endpoint)>,
}

/// Why there is no response from the endpoint.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// The HTTP exchange failed.
    #[error(transparent)]
    Http(#[from] hyper::Error),
    /// The proxy did not forward the request.
    #[error("{0}")]
    Proxy(String),
}

impl<B: Body + 'static> Sender<B> {
    pub(super) fn new(
        inner: SendRequest<B>,
        forwarding: Option<(&'static Proxy, Endpoint)>,
    ) -> Sender<B> {
        Sender { inner, forwarding }
    }

    /// Sends a request, through the proxy if the connection goes to one.
    pub async fn send_request(
        &mut self,
        mut request: Request<B>,
    ) -> Result<Response<Incoming>, SendError> {
        let Some((proxy, endpoint)) = &self.forwarding else {
            return Ok(self.inner.send_request(request).await?);
        };
        *request.uri_mut() = format!("{endpoint}{}", request.uri()).parse().map_err(|error| {
            SendError::Proxy(format!("the URL for {proxy} is invalid: {error}"))
        })?;
        let is_safe = request.method().is_safe();
        proxy.add_headers(request.headers_mut(), is_safe);
        let response = self.inner.send_request(request).await?;
        match response.status() {
            status @ StatusCode::PROXY_AUTHENTICATION_REQUIRED => {
                Err(SendError::Proxy(proxy.refusal(status)))
            }
            _ => Ok(response),
        }
    }

    /// Waits until the connection can take another request; an error means that it is closed.
    pub(crate) async fn ready(&mut self) -> hyper::Result<()> {
        self.inner.ready().await
    }

    /// Whether the connection can take a request now.
    pub fn is_ready(&self) -> bool {
        self.inner.is_ready()
    }

    /// Whether the connection has ended.
    pub fn is_closed(&self) -> bool {
        self.inner.is_closed()
    }
}
