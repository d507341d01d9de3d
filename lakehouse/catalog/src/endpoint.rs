//! The S3 endpoint to which a client is sent. This process reaches the node at `query.node`, which is often on loopback or
//! has a name within Kubernetes. The host by which a client has reached the catalog shows whether that works for it too.

use http::header::HOST;
use http::request::Parts;
use http::uri::Authority;
use nilas_config::{Config, endpoint_url};

pub(crate) struct S3Endpoint {
    /// `query.node`. Deployments may reach nothing else.
    pub(crate) internal: String,
    /// `platform.s3_endpoint`.
    public: Option<String>,
    /// The scheme and port of a node that listens on all addresses of this machine.
    on_any_host: Option<(&'static str, u16)>,
}

impl S3Endpoint {
    pub(crate) fn new(config: &Config) -> Self {
        let (listen, is_tls) = (config.server.listen, config.server.tls.is_some());
        let is_on_any_host =
            listen.ip().is_unspecified() && config.query.node == endpoint_url(listen, is_tls);
        let scheme = if is_tls { "https" } else { "http" };
        Self {
            internal: config.query.node.clone(),
            public: config.platform.s3_endpoint.clone(),
            on_any_host: is_on_any_host.then_some((scheme, listen.port())),
        }
    }

    /// For a client that reaches the catalog at `host`.
    pub(crate) fn for_host(&self, host: &str) -> String {
        let is_in_cluster = host.ends_with(".svc") || host.ends_with(".svc.cluster.local");
        match (&self.public, self.on_any_host) {
            (Some(public), _) if !is_in_cluster => public.clone(),
            (_, Some((scheme, port))) if !host.is_empty() => format!("{scheme}://{host}:{port}"),
            _ => self.internal.clone(),
        }
    }

    pub(crate) fn for_request(&self, head: &Parts) -> String {
        let named = head.headers.get(HOST).and_then(|it| Authority::try_from(it.as_bytes()).ok());
        self.for_host(head.uri.authority().or(named.as_ref()).map_or("", Authority::host))
    }
}
