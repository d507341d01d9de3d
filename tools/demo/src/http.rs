//! The HTTP client under `object_store`: hyper with a pool, plain HTTP on loopback and nothing
//! more, so that the demo needs no TLS of its own. For a cluster it is also the load balancer.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use http_body_util::BodyExt;
use hyper::header::{HOST, HeaderValue};
use hyper_util::client::legacy::{Client, connect};
use hyper_util::rt::TokioExecutor;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};

/// The nodes that take requests in turn. Without any, a request goes to its own URL. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Balancer(Arc<Mutex<VecDeque<SocketAddr>>>);

impl Balancer {
    /// Replaces the nodes.
    pub(crate) fn set(&self, nodes: impl IntoIterator<Item = SocketAddr>) {
        *self.nodes() = nodes.into_iter().collect();
    }

    /// Sends a request to the next node. It keeps the `Host` header that it was signed with.
    fn route(&self, request: &mut HttpRequest) -> Result<(), hyper::http::Error> {
        let mut nodes = self.nodes();
        let Some(node) = nodes.pop_front() else { return Ok(()) };
        nodes.push_back(node);
        let uri = request.uri().clone();
        let host = HeaderValue::try_from(uri.authority().map_or("", |it| it.as_str()))?;
        request.headers_mut().insert(HOST, host);
        let target = uri.path_and_query().map_or("/", |it| it.as_str());
        *request.uri_mut() = format!("http://{node}{target}").parse()?;
        Ok(())
    }

    fn nodes(&self) -> MutexGuard<'_, VecDeque<SocketAddr>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Makes clients for `object_store`.
#[derive(Debug)]
pub(crate) struct PlainConnector(pub(crate) Balancer);

impl HttpConnector for PlainConnector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        let mut connector = connect::HttpConnector::new();
        connector.set_nodelay(true);
        let client = Client::builder(TokioExecutor::new()).build(connector);
        Ok(HttpClient::new(PlainService { client, balancer: self.0.clone() }))
    }
}

#[derive(Debug)]
struct PlainService {
    client: Client<connect::HttpConnector, HttpRequestBody>,
    balancer: Balancer,
}

#[async_trait]
impl HttpService for PlainService {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let routed = self.balancer.route(&mut request);
        routed.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        let answer = self.client.request(request).await;
        let answer = answer.map_err(|error| {
            let kind =
                if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Request };
            HttpError::new(kind, error)
        })?;
        Ok(answer.map(|body| {
            let body = body.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error));
            HttpResponseBody::new(body)
        }))
    }
}
