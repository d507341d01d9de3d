//! Commit hints: tells the node's admin port that a table has changed, so that it warms the new files at once.
//! No request waits for a hint. One that is lost only delays the node until its next poll.
//! Without a `hint_secret`, it goes to a route that the admin token protects, and is signed with that token.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hmac::{Hmac, Mac};
use http::Request;
use http::header::CONTENT_TYPE;
use nilas_base::{Clock, Secret};
use nilas_catalog_client::CatalogSettings;
use nilas_config::Config;
use nilas_iceberg::catalog::TableName;
use serde_json::json;
use sha2::Sha256;
use tokio::sync::Semaphore;

use crate::{AdminToken, Transport, node_token};

/// Further hints are dropped.
const HINTS_IN_FLIGHT_MAX: usize = 64;
const HINT_TIMEOUT: Duration = Duration::from_secs(5);
/// A busy node serves one report every 5 s.
const HEAT_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends hints to the node.
#[derive(Clone)]
pub struct Hints {
    /// The admin port's URL, without a path.
    url: String,
    /// `server.admin`.
    admin: SocketAddr,
    admin_token: Arc<OnceLock<AdminToken>>,
    transport: Transport,
    in_flight: Arc<Semaphore>,
    clock: Clock,
}

impl Hints {
    /// The node is the one at `query.node`.
    pub fn new(config: &Config, transport: Transport, clock: Clock) -> Hints {
        let (admin, is_tls) = (config.server.admin, config.server.admin_uses_tls);
        let node = config.query.node.parse::<http::Uri>().ok();
        // An admin port on all interfaces is on the node's host, and a certificate is for that name too.
        let authority = match node.as_ref().and_then(http::Uri::host) {
            Some(host) if is_tls || admin.ip().is_unspecified() => {
                format!("{host}:{}", admin.port())
            }
            _ => admin.to_string(),
        };
        let scheme = if is_tls { "https" } else { "http" };
        let url = format!("{scheme}://{authority}");
        let in_flight = Arc::new(Semaphore::new(HINTS_IN_FLIGHT_MAX));
        Hints { url, admin, admin_token: Arc::default(), transport, in_flight, clock }
    }

    /// Supplies `server.admin_token`. Only the first call has an effect.
    pub fn sign_with(&self, admin_token: AdminToken) {
        self.admin_token.get_or_init(|| admin_token);
    }

    /// Starts to send a hint.
    pub fn send(&self, catalog: &CatalogSettings, name: &TableName) {
        if catalog.hint_secret.is_none() && !catalog.wants(name) {
            return;
        }
        let Ok(permit) = Arc::clone(&self.in_flight).try_acquire_owned() else { return };
        let body =
            json!({"catalog": catalog.name, "namespace": name.namespace.0, "table": name.name});
        let (hints, hint_secret) = (self.clone(), catalog.hint_secret.clone());
        tokio::spawn(async move {
            let sending = hints.post(hint_secret, body.to_string());
            let failure = match tokio::time::timeout(HINT_TIMEOUT, sending).await {
                Ok(Ok(())) => return,
                Ok(Err(failure)) => failure,
                Err(error) => error.to_string(),
            };
            drop(permit);
            tracing::debug!(
                "a commit hint failed ({failure}); the node notices the commit at its next poll"
            );
        });
    }

    async fn post(&self, hint_secret: Option<Secret>, body: String) -> Result<(), String> {
        let (route, secret) = match hint_secret {
            Some(secret) => ("events", Some(secret)),
            None => ("refresh", self.token().await),
        };
        let mut request = Request::post(format!("{}/admin/catalog/{route}", self.url))
            .header(CONTENT_TYPE, "application/json");
        if let Some(secret) = secret {
            request = request.header("x-nilas-signature", self.signature(&secret, &body));
        }
        let request = request.body(body.into()).map_err(|error| error.to_string())?;
        let response = self.transport.clone().send(request).await;
        match response.map_err(|error| error.to_string())?.status() {
            status if status.is_success() => Ok(()),
            status => Err(format!("status {status}")),
        }
    }

    /// The node's response to `GET /admin/heat?{parameters}`, unless it fails or is slow. The request is signed like
    /// a hint, with its path and query in place of the body.
    pub async fn heat(&self, parameters: &str) -> Option<serde_json::Value> {
        let target = format!("/admin/heat?{parameters}");
        let mut request = Request::get(format!("{}{target}", self.url));
        if let Some(token) = tokio::time::timeout(HEAT_TIMEOUT, self.token()).await.ok()? {
            request = request.header("x-nilas-signature", self.signature(&token, &target));
        }
        let sending = self.transport.clone().send(request.body(String::new().into()).ok()?);
        let response = tokio::time::timeout(HEAT_TIMEOUT, sending).await.ok()?.ok()?;
        if !response.status().is_success() {
            return None;
        }
        serde_json::from_slice(&response.into_body().bytes().await.ok()?).ok()
    }

    async fn token(&self) -> Option<Secret> {
        node_token(self.admin_token.get()?, self.admin).await
    }

    fn signature(&self, secret: &Secret, body: &str) -> String {
        let seconds = self.clock.wall().0 / 1000;
        let mut mac = Hmac::<Sha256>::new_from_slice(secret.expose().as_bytes())
            .expect("a key may have any length");
        mac.update(format!("{seconds}.{body}").as_bytes());
        format!("t={seconds},v1={}", hex::encode(mac.finalize().into_bytes()))
    }
}
