//! What all parts of the process share: the settings, the credentials, and the way to the node.
//! None of it needs Postgres, so the catalog and table maintenance build on it alone.

use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::{HeaderMap, Uri};
use nilas_base::Clock;
use nilas_catalog::{Catalog, Storage};
use nilas_config::{Config, PlatformConfig, endpoint_url};
use nilas_http::caller::{Credential, Keys, NodeKey};
use nilas_http::{Failure, Transport};
use nilas_service::access::SessionIssuer;
use nilas_service::tls::CurrentAcceptor;

use crate::shared::document::Documents;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::lake::Lake;

/// The state of the process.
pub(crate) struct Platform {
    /// The configuration at the start.
    pub config: Config,
    /// Its `[platform]` section. `listen` has the port that was bound.
    pub settings: PlatformConfig,
    /// The node's credentials.
    pub keys: Arc<Keys>,
    /// Issues scoped credentials, if `auth.session_secret` is set.
    pub issuer: Option<SessionIssuer>,
    /// An HTTP client that reads whole responses.
    pub transport: Transport,
    /// The objects under `platform.location`.
    pub storage: Storage,
    /// Those of them that are changed in place.
    pub documents: Documents,
    /// The identity of the lake at that location.
    pub lake: Lake,
    /// The built-in catalog, if `platform.catalog` is set.
    pub catalog: Option<Arc<Catalog>>,
    /// The system's clock.
    pub clock: Clock,
    /// The certificates of `[tls]`, if it is set.
    pub acceptor: Option<CurrentAcceptor>,
}

impl Platform {
    /// Checks the settings. It sends no request.
    pub(crate) fn new(
        config: &Config,
        listen: SocketAddr,
        acceptor: Option<CurrentAcceptor>,
    ) -> Result<Self, Failure> {
        let mut settings = config.platform.clone();
        settings.listen = listen;
        settings.host.as_deref().map(check_host).transpose()?;
        let keys = Arc::new(Keys::new(config));
        let issuer = config.auth.session_secret.as_ref().map(SessionIssuer::of_secret);
        let transport = Transport::new()?;
        let storage = Storage::new(config, &keys, &transport)?;
        let documents = Documents::new(&storage);
        let catalog = settings.catalog.then(|| {
            Arc::new(Catalog::new(config, Arc::clone(&keys), storage.clone(), issuer.clone()))
        });
        let (config, clock) = (config.clone(), Clock::system());
        Ok(Self {
            lake: Lake::new(&settings),
            config,
            settings,
            keys,
            issuer,
            transport,
            storage,
            documents,
            catalog,
            clock,
            acceptor,
        })
    }

    /// This process's URL, for clients on the same machine.
    pub(crate) fn url(&self) -> String {
        endpoint_url(self.settings.listen, self.config.server.tls.is_some())
    }

    /// The host and port at which others reach one of this process's listeners. An IPv6 address is in brackets.
    pub(crate) fn advertised(&self, listen: SocketAddr) -> (String, u16) {
        let host = match (&self.settings.host, listen.ip()) {
            (Some(host), _) => host.clone(),
            (None, ip) if !ip.is_unspecified() => ip.to_string(),
            (None, ip) => if ip.is_ipv4() { "127.0.0.1" } else { "::1" }.to_owned(),
        };
        let is_ipv6 = host.parse::<Ipv6Addr>().is_ok();
        (if is_ipv6 { format!("[{host}]") } else { host }, listen.port())
    }

    /// This process's URL, for Pods and other processes.
    pub(crate) fn advertised_url(&self) -> String {
        let (host, port) = self.advertised(self.settings.listen);
        format!("{}://{host}:{port}", self.scheme())
    }

    /// The URL of the node's admin port, without a path.
    pub(crate) fn node_admin_url(&self) -> String {
        let server = &self.config.server;
        let scheme = if server.admin_uses_tls { "https" } else { "http" };
        // A certificate names the node's host, and a port on all interfaces is reached there.
        let needs_host = server.admin_uses_tls || server.admin.ip().is_unspecified();
        let s3 = self.config.query.node.parse::<Uri>().unwrap_or_default();
        match s3.host().filter(|_| needs_host) {
            Some(host) => format!("{scheme}://{host}:{}", server.admin.port()),
            None => format!("{scheme}://{}", server.admin),
        }
    }

    /// The scheme of the API and the gateway.
    pub(crate) fn scheme(&self) -> &'static str {
        if self.acceptor.is_some() { "https" } else { "http" }
    }

    /// The credential that `platform.access_key` names, as it is configured now.
    pub(crate) fn own_key(&self) -> Result<NodeKey> {
        let key = self.settings.access_key.as_deref().and_then(|name| self.keys.get(name));
        key.ok_or_else(|| {
            ErrorKind::Unavailable
                .error("the credential that platform.access_key names has been removed; restore it")
        })
    }

    /// Identifies the holder of an access key (Basic) or of scoped credentials (Bearer).
    pub(crate) fn authenticate(&self, headers: &HeaderMap) -> Result<NodeKey> {
        let missing = || {
            ErrorKind::Unauthenticated.error(
                "send an Authorization header with one of the node's credentials (Basic), or with \
                 scoped credentials (Bearer)",
            )
        };
        let header = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        let caller = self.keys.authenticate_header(header.ok_or_else(missing)?);
        match caller.map_err(|it| ErrorKind::Unauthenticated.error(it.to_string()))?.credential {
            Credential::Node(key) => Ok(key),
            _ => Err(missing()),
        }
    }
}

fn check_host(host: &str) -> Result<(), String> {
    let is_name = host.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._".contains(&it));
    if is_name || host.parse::<Ipv6Addr>().is_ok() {
        return Ok(());
    }
    Err(format!(
        "platform.host is {host:?}; use a DNS name or IP address, without a scheme or port"
    ))
}
