//! The validated configuration of a watched catalog: its address, its authentication, which tables
//! to watch, and its proxy.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use nilas_base::{Glob, Secret};
use nilas_iceberg::catalog::TableName;
use nilas_origin::CredentialSource;

use super::headers::RequestHeaders;

/// The settings of a watched catalog.
#[derive(Clone, Debug)]
pub struct CatalogSettings {
    /// The catalog's name in Nilas.
    pub name: String,
    /// The base URL, without `/v1`.
    pub url: String,
    /// The `warehouse` parameter for `/v1/config`.
    pub warehouse: Option<String>,
    /// The path prefix after `/v1`, for a catalog that does not state one.
    pub prefix: Option<String>,
    /// Additional headers for every request, token requests included.
    pub headers: RequestHeaders,
    /// Patterns of the tables to watch. An empty list matches all tables.
    pub include: Vec<Glob>,
    /// Patterns of the tables to ignore, even if `include` matches them.
    pub exclude: Vec<Glob>,
    /// How often each table is polled.
    pub poll_interval: Duration,
    /// How often all tables are listed.
    pub listing_interval: Duration,
    /// The maximum number of watched tables.
    pub tables_max: usize,
    /// The maximum number of concurrent requests.
    pub requests_in_flight_max: usize,
    /// How long a request may take.
    pub request_timeout: Duration,
    /// The maximum size of a response body.
    pub answer_bytes_max: usize,
    /// Whether to request vended credentials.
    pub vended_credentials: bool,
    /// How requests are authenticated.
    pub proof: ProofSource,
    /// A PEM file of certificates to trust.
    pub ca_bundle: Option<PathBuf>,
    /// The secret that commit hints are signed with.
    pub hint_secret: Option<Secret>,
    /// The catalog proxy, if enabled.
    pub proxy: Option<ProxySettings>,
}

/// The proxy of a catalog.
#[derive(Clone, Debug)]
pub struct ProxySettings {
    pub listen: SocketAddr,
    /// Whether it speaks plain HTTP even if the node has a certificate.
    pub is_plain: bool,
    /// How long a response is served without revalidation.
    pub ttl: Duration,
    /// Memory for bodies, cached and in flight.
    pub memory_bytes: usize,
    /// The S3 endpoint that engines are sent to; `None` leaves table configuration as it is.
    pub s3_endpoint: Option<String>,
}

/// How catalog requests are authenticated.
#[derive(Clone, Debug)]
pub enum ProofSource {
    /// No authentication.
    None,
    /// A fixed bearer token.
    Token(Secret),
    /// A bearer token in a file, which is read again when it changes.
    TokenFile(PathBuf),
    /// Bearer tokens from the OAuth2 client credentials grant.
    OAuth2(OAuth2Settings),
    /// AWS Signature Version 4.
    SigV4(SigV4Settings),
}

/// OAuth2 client credentials.
#[derive(Clone, Debug)]
pub struct OAuth2Settings {
    /// Empty if the secret alone identifies the client.
    pub client_id: String,
    pub client_secret: Secret,
    /// The scope to request.
    pub scope: String,
    /// The token endpoint. Defaults to `/v1/oauth/tokens` under the catalog's URL.
    pub server_url: Option<String>,
}

/// The scope and credentials of SigV4 signatures.
#[derive(Clone, Debug)]
pub struct SigV4Settings {
    pub region: String,
    /// The signing name of the service, such as `glue`.
    pub service: String,
    /// The source of the signing keys.
    pub credentials: CredentialSource,
}

impl CatalogSettings {
    /// How old the response to a periodic poll or listing may be.
    pub fn poll_age_max(&self) -> Duration {
        self.poll_interval.min(self.listing_interval) / 4
    }

    /// Whether its proxy issues session credentials.
    pub fn issues_sessions(&self) -> bool {
        self.proxy.as_ref().is_some_and(|proxy| proxy.s3_endpoint.is_some())
    }

    /// Whether a table is watched.
    pub fn wants(&self, name: &TableName) -> bool {
        let text = name.to_string();
        let fits = |globs: &[Glob]| globs.iter().any(|glob| glob.matches(&text));
        (self.include.is_empty() || fits(&self.include)) && !fits(&self.exclude)
    }
}
