//! The `proxy_` keys of a catalog, and the combinations in which a proxy would grant more than the catalog and the
//! origin do.

use nilas_catalog_client::{ProofSource, ProxySettings};

use crate::error::ConfigError;
use crate::item::Item;
use crate::kind::Value;
use crate::setting::Settings;
use crate::table::{auth, catalog, origin, server, tls};

/// Every holder of a session can test guesses of the secret offline.
const SESSION_SECRET_BYTES_MIN: usize = 32;

impl Item<'_> {
    pub(super) fn proxy(&self, proof: &ProofSource) -> Result<Option<ProxySettings>, ConfigError> {
        let Some(&Value::Address(listen)) = self.value(catalog::proxy_listen) else {
            let keys = [
                catalog::proxy_plain_http,
                catalog::proxy_s3_endpoint,
                catalog::proxy_ttl,
                catalog::proxy_memory_bytes,
            ];
            let Some(idle) = keys.into_iter().find(|key| self.is_set(*key)) else {
                return Ok(None);
            };
            let idle = idle.name();
            return Err(self
                .wrong(&format!("{idle}, but no proxy"), "set proxy_listen, or remove that key"));
        };
        if !listen.ip().is_loopback() && matches!(proof, ProofSource::None) {
            let problem = "a non-loopback proxy_listen for a catalog without authentication";
            return Err(
                self.wrong(problem, "listen on 127.0.0.1, or enable authentication at the catalog")
            );
        }
        let is_plain: bool = self.read(catalog::proxy_plain_http);
        if !listen.ip().is_loopback() && !is_plain && !self.settings.is_set(tls::certificate) {
            return Err(self.wrong(
                "a non-loopback proxy_listen without TLS, so tokens and keys would cross the network in plain text",
                "set tls.certificate and tls.private_key, or state that plain HTTP is meant with proxy_plain_http = true",
            ));
        }
        let s3_endpoint = self.text(catalog::proxy_s3_endpoint);
        if s3_endpoint.is_some() && self.settings.text(origin::kind) != Some("s3") {
            let problem = "proxy_s3_endpoint, but only an S3 origin can check vended credentials";
            return Err(self.wrong(
                problem,
                "set origin.kind = \"s3\", or remove it, and give engines a key of this node",
            ));
        }
        if s3_endpoint.as_ref().is_some_and(|url| is_http_to_tls_port(self.settings, url)) {
            let problem = "an http:// proxy_s3_endpoint, but with [tls] that port accepts only TLS";
            return Err(self.wrong(problem, "change it to https://"));
        }
        let (ttl, memory_bytes) =
            (self.read(catalog::proxy_ttl), self.read(catalog::proxy_memory_bytes));
        Ok(Some(ProxySettings { listen, is_plain, ttl, memory_bytes, s3_endpoint }))
    }
}

/// Another port may be that of a sidecar that adds TLS.
fn is_http_to_tls_port(settings: &Settings, url: &str) -> bool {
    let listen = settings.value(server::listen);
    let (Some(Value::Address(listen)), Ok(url)) = (listen, url.parse::<http::Uri>()) else {
        return false;
    };
    settings.setting(tls::certificate).is_some()
        && url.scheme_str() == Some("http")
        && url.port_u16().unwrap_or(80) == listen.port()
}

pub(super) fn check_exchange(settings: &Settings) -> Option<ConfigError> {
    if !settings.read::<bool>(auth::exchange) {
        return None;
    }
    let (problem, cure) = if settings.text(origin::kind) != Some("s3") {
        ("only an S3 origin can check the keys", "set origin.kind = \"s3\", or remove it")
    } else if !settings.is_set(auth::session_secret) {
        // Engines keep a session until it expires, so it must outlive a restart.
        ("auth.session_secret is not", "generate one with `openssl rand -hex 32`")
    } else {
        return None;
    };
    let problem = format!("auth.exchange is set, but {problem}");
    Some(ConfigError::Conflict { problem, cure: cure.to_owned() })
}

pub(super) fn check_session_secret(settings: &Settings) -> Option<ConfigError> {
    let Value::Secret(secret) = &settings.setting(auth::session_secret)?.value else {
        return None;
    };
    (secret.expose().len() < SESSION_SECRET_BYTES_MIN).then(|| ConfigError::Conflict {
        problem: format!(
            "auth.session_secret has fewer than {SESSION_SECRET_BYTES_MIN} characters"
        ),
        cure: "generate one with `openssl rand -hex 32`".to_owned(),
    })
}
