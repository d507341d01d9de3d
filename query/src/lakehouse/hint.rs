//! Commit hints: tells the node's admin port that a table has changed, so that it warms the new files at once.
//! No statement waits for a hint. One that is lost only delays the node until its next poll.

use std::sync::Arc;
use std::time::Duration;

use hmac::{Hmac, Mac};
use http::Request;
use http::header::CONTENT_TYPE;
use nilas_base::Clock;
use nilas_config::Config;
use nilas_tables::catalog::CatalogSettings;
use serde_json::json;
use sha2::Sha256;
use tokio::sync::Semaphore;

use super::TableName;
use super::transport::Transport;

/// Further hints are dropped.
const HINTS_IN_FLIGHT_MAX: usize = 64;
const HINT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct Hints {
    url: String,
    transport: Transport,
    in_flight: Arc<Semaphore>,
    clock: Clock,
}

impl Hints {
    pub(super) fn new(config: &Config, transport: Transport, clock: Clock) -> Hints {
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
        let url = format!("{scheme}://{authority}/admin/catalog/events");
        Hints { url, transport, in_flight: Arc::new(Semaphore::new(HINTS_IN_FLIGHT_MAX)), clock }
    }

    /// Starts to send a hint, if the catalog has a `hint_secret`.
    pub(super) fn send(&self, catalog: &CatalogSettings, name: &TableName) {
        let Some(secret) = &catalog.hint_secret else { return };
        let Ok(permit) = Arc::clone(&self.in_flight).try_acquire_owned() else { return };
        let body =
            json!({"catalog": name.catalog, "namespace": name.namespace, "table": name.table});
        let (body, seconds) = (body.to_string(), self.clock.wall().0 / 1000);
        let mut mac = Hmac::<Sha256>::new_from_slice(secret.expose().as_bytes())
            .expect("a key may have any length");
        mac.update(format!("{seconds}.{body}").as_bytes());
        let signature = format!("t={seconds},v1={}", hex::encode(mac.finalize().into_bytes()));
        let request = Request::post(&self.url)
            .header(CONTENT_TYPE, "application/json")
            .header("x-nilas-signature", signature)
            .body(body.into());
        let Ok(request) = request else { return };
        let sending = tokio::time::timeout(HINT_TIMEOUT, self.transport.clone().send(request));
        tokio::spawn(async move {
            let failure = match sending.await {
                Ok(Ok(response)) if response.status().is_success() => return,
                Ok(Ok(response)) => format!("status {}", response.status()),
                Ok(Err(error)) => error.to_string(),
                Err(error) => error.to_string(),
            };
            drop(permit);
            tracing::debug!(
                "a commit hint failed ({failure}); the node notices the commit at its next poll"
            );
        });
    }
}
