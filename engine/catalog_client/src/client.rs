//! The client of one catalog. It turns protocol requests into authenticated HTTP calls, and retries
//! once with new credentials if the catalog rejects them. The caller interprets the responses.
//!
//! The `iceberg-catalog-rest` crate is not used, because it lacks OAuth2 renewal, request signing,
//! ETags and credentials by prefix.

use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, IF_NONE_MATCH};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use nilas_base::{Clock, Secret};
use nilas_iceberg::catalog::{Answer, CatalogError, Question, Routes, ServerConfig};
use nilas_origin::{Connector, Endpoint};

use super::counts::RequestCounts;
use super::proof::Proof;
use super::settings::CatalogSettings;
use super::transport::{Bounds, Call, Transport};
use super::trouble::Trouble;

/// A server's base URL.
#[derive(Clone, Debug)]
pub struct Root {
    pub endpoint: Endpoint,
    /// Has no trailing slash, and is empty if the URL has only a host.
    path: String,
}

impl Root {
    /// Parses `http(s)://host[:port][/path]`.
    pub fn parse(url: &str) -> Result<Root, String> {
        let scheme_end = url.find("://").map_or(0, |at| at + 3);
        let path_at = url[scheme_end..].find('/').map_or(url.len(), |at| scheme_end + at);
        let endpoint = Endpoint::parse(&url[..path_at])?;
        let path = url[path_at..].trim_end_matches('/').to_owned();
        if path.parse::<Uri>().is_err() && !path.is_empty() {
            return Err(format!("the path of {url:?} is not a valid URL path"));
        }
        Ok(Root { endpoint, path })
    }

    /// Returns this URL with `path` appended.
    pub fn below(&self, path: &str) -> Root {
        Root { endpoint: self.endpoint.clone(), path: format!("{}{path}", self.path) }
    }

    /// Returns the base URL of the routes, given the `uri` override from `/v1/config`. An override with another scheme,
    /// host or port is ignored, because credentials would be sent there.
    pub fn moved_to(&self, uri: Option<&str>) -> Root {
        let moved = uri.and_then(|uri| Root::parse(uri).ok());
        moved.filter(|moved| moved.endpoint == self.endpoint).unwrap_or_else(|| self.clone())
    }

    /// Returns the request target (path and query) for a path under this URL.
    pub fn target(&self, path: &str, query: &str) -> String {
        let mark = if query.is_empty() { "" } else { "?" };
        let target = format!("{}{path}{mark}{query}", self.path);
        if target.starts_with('/') { target } else { format!("/{target}") }
    }
}

impl fmt::Display for Root {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}{}", self.endpoint, self.path)
    }
}

/// Sends requests to one catalog.
pub struct Client {
    /// The configured URL, which serves `/v1/config`.
    root: Root,
    /// The base URL of all other routes, according to the latest `/v1/config`.
    routes_root: Mutex<Root>,
    wants_credentials: bool,
    /// The configured headers, merged with those of the latest `/v1/config`.
    headers: Mutex<HeaderMap>,
    transport: Arc<Transport>,
    proof: Proof,
    counts: Arc<RequestCounts>,
}

impl Client {
    /// Creates a client without sending a request. The error says which setting is invalid.
    pub fn new(
        settings: &CatalogSettings,
        counts: Arc<RequestCounts>,
        clock: Clock,
    ) -> Result<Client, String> {
        let root = Root::parse(&settings.url)?;
        let connector = Connector::new(settings.ca_bundle.as_deref())?;
        let proof = Proof::new(settings, &root, connector.clone(), &clock)?;
        let (time_max, bytes_max) = (settings.request_timeout, settings.answer_bytes_max);
        let transport = Arc::new(Transport::new(connector, Bounds { time_max, bytes_max }, clock));
        let wants_credentials = settings.vended_credentials;
        let headers = Mutex::new(settings.headers.to_map());
        let routes_root = Mutex::new(root.clone());
        Ok(Client { root, routes_root, wants_credentials, headers, transport, proof, counts })
    }

    /// Returns a client that authenticates with `token`, shares these connections, and requests vended credentials.
    pub fn with_token(&self, token: Secret) -> Client {
        Client {
            root: self.root.clone(),
            routes_root: Mutex::new(self.routes_root()),
            wants_credentials: true,
            headers: Mutex::default(),
            transport: Arc::clone(&self.transport),
            proof: Proof::Fixed(token),
            counts: Arc::clone(&self.counts),
        }
    }

    /// The same client, with the same headers, but with a token that the catalog has issued for one table.
    pub(crate) fn with_table_token(&self, token: Secret) -> Client {
        Client { headers: Mutex::new(self.headers().clone()), ..self.with_token(token) }
    }

    /// Fetches `/v1/config`, applies its headers and `uri` override, and returns the catalog's routes.
    pub async fn routes(&self, settings: &CatalogSettings) -> Result<Routes, Trouble> {
        let call = self.call_at(&self.root, &Routes::config(settings.warehouse.as_deref()))?;
        // Without the headers of an earlier response, which may be outdated.
        let config = self.send(Call { headers: settings.headers.to_map(), ..call }).await?;
        let config = ServerConfig::read(&config).map_err(|error| match error {
            CatalogError::Missing { said } => CatalogError::Unusable {
                cause: format!(
                    "/v1/config was not found ({said}); check catalog.url, which must not end in /v1"
                ),
            },
            error => error,
        })?;
        *self.headers() = settings.headers.with_server_config(&config);
        let moved = self.root.moved_to(config.property("uri", Some(&settings.url)));
        *self.routes_root.lock().unwrap_or_else(PoisonError::into_inner) = moved;
        Ok(Routes::of(&config, settings.prefix.as_deref()))
    }

    /// The base URL of the routes that [`Client::routes`] last returned.
    pub fn routes_root(&self) -> Root {
        self.routes_root.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn headers(&self) -> MutexGuard<'_, HeaderMap> {
        self.headers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a GET.
    pub async fn ask(&self, request: &Question) -> Result<Answer, Trouble> {
        self.send(self.call(request)?).await
    }

    /// Sends a GET whose response may be `age_max` old, in whole seconds. The built-in catalog then serves many
    /// requests from one read of its bucket.
    pub async fn poll(&self, request: &Question, age_max: Duration) -> Result<Answer, Trouble> {
        let mut call = self.call(request)?;
        if age_max.as_secs() > 0 && !call.headers.contains_key(CACHE_CONTROL) {
            call.set(CACHE_CONTROL, &format!("max-age={}", age_max.as_secs()))?;
        }
        self.send(call).await
    }

    /// POSTs JSON to the path of `to`. The request is sent again if the catalog rejects the credentials.
    pub async fn post(&self, to: &Question, body: Bytes) -> Result<Answer, Trouble> {
        let mut call = Call { method: Method::POST, body, ..self.call(to)? };
        call.set(http::header::CONTENT_TYPE, "application/json")?;
        self.send(call).await
    }

    /// Sends a DELETE to the path of `to`.
    pub async fn delete(&self, to: &Question) -> Result<Answer, Trouble> {
        self.send(Call { method: Method::DELETE, ..self.call(to)? }).await
    }

    /// Sends a call, and retries once if the catalog rejects the credentials and others may be available.
    async fn send(&self, call: Call) -> Result<Answer, Trouble> {
        match self.send_once(call.clone()).await? {
            (_, true) => Ok(self.send_once(call).await?.0),
            (response, false) => Ok(response),
        }
    }

    /// Returns the response, and whether to retry with new credentials.
    async fn send_once(&self, mut call: Call) -> Result<(Answer, bool), Trouble> {
        let used = self.proof.authenticate(&mut call, &self.transport, &self.counts).await?;
        self.counts.requests.fetch_add(1, Ordering::Relaxed);
        let response = self.transport.send(&call).await?;
        let is_rejected = used.is_rejected_by(&response) && self.proof.note_rejection(&used).await;
        Ok((response, is_rejected))
    }

    fn call(&self, request: &Question) -> Result<Call, Trouble> {
        self.call_at(&self.routes_root(), request)
    }

    fn call_at(&self, root: &Root, request: &Question) -> Result<Call, Trouble> {
        let target = root.target(&request.path, &request.query);
        if target.parse::<Uri>().is_err() {
            // For example, a name or prefix is too long for an HTTP request.
            let cause = format!(
                "the request path ({} bytes) is too long or not a valid URL path",
                target.len()
            );
            return Err(CatalogError::Unusable { cause }.into());
        }
        let mut headers = self.headers().clone();
        if let Some(etag) = &request.known_etag
            && let Ok(etag) = HeaderValue::from_str(etag)
        {
            headers.insert(IF_NONE_MATCH, etag);
        }
        if request.lends_credentials && self.wants_credentials {
            let name = HeaderName::from_static("x-iceberg-access-delegation");
            headers.insert(name, HeaderValue::from_static("vended-credentials"));
        }
        let endpoint = self.root.endpoint.clone();
        Ok(Call { method: Method::GET, endpoint, target, headers, body: Bytes::new() })
    }
}
