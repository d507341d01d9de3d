//! Rewrites the configuration in catalog responses, so that engines read through this node.
//!
//! A session is issued only in exchange for a key that the catalog vended to the same caller. It
//! wraps that key and never the node's own, because callers can choose a table's location. Session
//! tokens are sealed, so nodes have no session table to replicate.

use std::time::Duration;

use nilas_base::Clock;
use nilas_catalog_client::Locations;
use nilas_iceberg::catalog::{CatalogError, Envelope, Properties, StorageCredential, TableFolders};
use nilas_iceberg::location::{Location, Scheme};
use nilas_origin::Routes;
use nilas_service::access::{Session, SessionIssuer, is_scoped_token};

use super::ProxyContext;
use super::delegation::{DEFAULT_HEADER, DEFAULT_VALUE};

/// Lifetime of a session whose vended key states none: the longest of an AWS role session.
const SESSION_LIFETIME_DEFAULT: Duration = Duration::from_secs(12 * 3600);
const REFRESH_ENDPOINT: &str = "client.refresh-credentials-endpoint";
/// Name prefixes of the remote signing properties.
const SIGNER_PROPERTIES: [&str; 3] = ["s3.remote-signing", "s3.signer", "signer."];
/// Name prefixes of the properties for addressing modes that the node does not support.
const ADDRESSING_PROPERTIES: [&str; 4] = [
    "s3.access-points.",
    "s3.acceleration-enabled",
    "s3.dualstack-enabled",
    "s3.cross-region-access-enabled",
];
/// The S3 port accepts any region, but SDKs do not start without one.
const REGION_DEFAULT: &str = "us-east-1";

/// What the proxy itself needs of `/v1/config`.
#[derive(Default)]
pub(super) struct CatalogConfig {
    pub(super) uri: Option<String>,
    pub(super) separator: Option<String>,
}

/// Rewrites the response of `/v1/config`.
pub(super) fn catalog_config(
    envelope: &mut Envelope<'_>,
    redirects_storage: bool,
) -> Result<CatalogConfig, CatalogError> {
    let mut config = CatalogConfig::default();
    for field in ["defaults", "overrides"] {
        let mut properties = envelope.properties(field)?;
        // Clients would follow it past the proxy. Only an override counts, and it comes last.
        config.uri = properties.remove("uri");
        if redirects_storage && field == "defaults" {
            properties.insert(format!("header.{DEFAULT_HEADER}"), DEFAULT_VALUE.to_owned());
        }
        envelope.set(field, &properties);
        config.separator = properties.remove("namespace-separator").or(config.separator);
    }
    config.separator.take_if(|separator| separator.is_empty());
    Ok(config)
}

pub(super) struct Rewriter {
    endpoint: String,
    issuer: SessionIssuer,
    places: Locations,
    routes: Routes,
    clock: Clock,
}

impl Rewriter {
    pub(super) fn new(endpoint: &str, context: &ProxyContext) -> Rewriter {
        Rewriter {
            endpoint: endpoint.to_owned(),
            issuer: context.issuer.clone(),
            places: context.places.clone(),
            routes: context.routes.clone(),
            clock: context.clock.clone(),
        }
    }

    /// Whether a response has a key, for a table that this node can serve. Without a key, the client has its own way to
    /// the origin, which the node's endpoint would break. Engines use one endpoint for a table, so one that is even
    /// partly in a bucket that sessions do not reach is left as it is too.
    pub(super) fn applies(&self, envelope: &Envelope<'_>, folders: Option<&TableFolders>) -> bool {
        let Ok(credentials) = envelope.credentials() else { return false };
        let is_elsewhere = |text: &str| {
            is_in_s3_bucket(text)
                && self
                    .places
                    .prefix(text)
                    .is_none_or(|(bucket, _)| self.routes.origin_of(&bucket) != 0)
        };
        credentials.iter().any(|it| vended_key(it).is_some())
            && !credentials.iter().any(|it| is_elsewhere(&it.prefix))
            && folders
                .is_none_or(|it| is_in_s3_bucket(it.location()) && !it.iter().any(is_elsewhere))
    }

    /// Rewrites a response about the table in `folders`; `is_load` if its schema has a `config`.
    pub(super) fn table(
        &self,
        envelope: &mut Envelope<'_>,
        folders: Option<&TableFolders>,
        is_load: bool,
    ) -> Result<(), CatalogError> {
        if !self.applies(envelope, folders) {
            return Ok(());
        }
        let vended: Vec<StorageCredential> = envelope.get("storage-credentials")?;
        let redirected = |mut credential: StorageCredential| {
            let further = folders.map(|it| self.further_prefixes(&credential, &vended, it));
            let whole = folders.map(|it| it.vended_whole(&credential, &vended)).unwrap_or_default();
            let whole: Vec<_> = whole.iter().filter_map(|it| self.places.prefix(it)).collect();
            self.redirect(&mut credential, further.unwrap_or_default(), whole);
            credential
        };
        envelope.remove("remote-signing-config");
        let config = envelope.properties("config")?;
        if is_load || !config.is_empty() {
            let mut config = redirected(StorageCredential { prefix: String::new(), config }).config;
            // These override a signer that the client or `/v1/config` has set, which would sign for the origin.
            config.insert("s3.remote-signing-enabled".to_owned(), "false".to_owned());
            config.insert("s3.signer".to_owned(), String::new());
            envelope.set("config", &config);
        }
        if !vended.is_empty() {
            let is_s3 =
                |it: &StorageCredential| it.config.keys().any(|name| name.starts_with("s3."));
            let credentials =
                vended.iter().cloned().map(|it| if is_s3(&it) { redirected(it) } else { it });
            envelope.set("storage-credentials", &credentials.collect::<Vec<_>>());
        }
        Ok(())
    }

    /// Where engines use `credential` beside its own prefix. Some pick one credential for a whole table, so the main
    /// one reaches all its folders, and every other prefix for which the same key was vended.
    fn further_prefixes(
        &self,
        credential: &StorageCredential,
        vended: &[StorageCredential],
        folders: &TableFolders,
    ) -> Vec<(Box<str>, Box<str>)> {
        if folders.main_credential(vended) != Some(credential) {
            return Vec::new();
        }
        let same_key = vended.iter().filter(|it| it.config == credential.config);
        let locations = folders.iter().chain(same_key.map(|it| it.prefix.as_str()));
        let own = self.places.prefix(&credential.prefix);
        let is_outside = |(bucket, key): &(Box<str>, Box<str>)| {
            own.as_ref().is_some_and(|own| own.0 != *bucket || !key.starts_with(&*own.1))
        };
        locations.filter_map(|it| self.places.prefix(it)).filter(is_outside).collect()
    }

    fn redirect(
        &self,
        credential: &mut StorageCredential,
        further_prefixes: Vec<(Box<str>, Box<str>)>,
        table_folders: Vec<(Box<str>, Box<str>)>,
    ) {
        let session = self.session(credential);
        let config = &mut credential.config;
        remove_all(config, &SIGNER_PROPERTIES);
        remove_all(config, &ADDRESSING_PROPERTIES);
        let refresh = config.remove(REFRESH_ENDPOINT);
        let region = config.get("client.region").or(config.get("s3.region")).cloned();
        let region = region.as_deref().unwrap_or(REGION_DEFAULT);
        let mut set = |name: &str, value: &str| config.insert(name.to_owned(), value.to_owned());
        set("s3.endpoint", &self.endpoint);
        set("s3.path-style-access", "true");
        set("s3.force-virtual-addressing", "false");
        set("s3.region", region);
        set("client.region", region);
        if let Some(path) = refresh.as_deref().and_then(relative_refresh_path) {
            set(REFRESH_ENDPOINT, path);
        }
        if let Some(session) = session {
            let session = Session { further_prefixes, table_folders, ..session };
            let key = self.issuer.issue(&session);
            set("s3.access-key-id", &key.access_key);
            set("s3.secret-access-key", &key.secret_key);
            set("s3.session-token", &key.session_token.unwrap_or_default());
            set("s3.session-token-expires-at-ms", &session.expires_at_ms.to_string());
        }
    }

    fn session(&self, credential: &StorageCredential) -> Option<Session> {
        let vended = vended_key(credential)?;
        // The node accepts scoped credentials as they are, and the origin would not.
        if vended.2.as_deref().is_some_and(is_scoped_token) {
            return None;
        }
        let default_ms = self.clock.wall().0 + SESSION_LIFETIME_DEFAULT.as_millis() as u64;
        Some(Session {
            vended,
            prefix: self.places.prefix(&credential.prefix),
            expires_at_ms: credential.expires_at().map_or(default_ms, |end| end.0),
            ..Session::default()
        })
    }
}

/// The access key, secret key and session token.
fn vended_key(credential: &StorageCredential) -> Option<(String, String, Option<String>)> {
    let property = |name: &str| credential.config.get(name).filter(|it| !it.is_empty()).cloned();
    let (access_key, secret_key) =
        (property("s3.access-key-id")?, property("s3.secret-access-key")?);
    Some((access_key, secret_key, property("s3.session-token")))
}

fn is_in_s3_bucket(text: &str) -> bool {
    Location::parse(text).is_ok_and(|location| location.scheme == Scheme::S3)
}

/// Clients resolve a relative endpoint against their catalog URI, which is the proxy. Any endpoint but the standard one
/// is dropped: it would return keys that the node does not accept.
fn relative_refresh_path(endpoint: &str) -> Option<&str> {
    let (root, _) = endpoint.split_once("namespaces/")?;
    let start = root.rfind("/v1/").map(|at| at + 1).or(root.starts_with("v1/").then_some(0))?;
    endpoint.contains("/credentials").then(|| &endpoint[start..])
}

fn remove_all(properties: &mut Properties, beginnings: &[&str]) {
    properties.retain(|name, _| !beginnings.iter().any(|beginning| name.starts_with(beginning)));
}
