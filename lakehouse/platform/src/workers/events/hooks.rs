//! `POST /v1/hooks/NAME`: turns any request that proves the deployment's secret into an event.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Request, State};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use http::request::Parts;
use serde::Serialize;
use serde_json::value::RawValue;

use super::binding;
use super::proof::{self, CREDENTIALS};
use crate::shared::cloud_event::CloudEvent;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::postgres::in_time;
use crate::shared::request;
use crate::workers::Workers;
use crate::workers::jobs::{Enqueued, Trigger};

/// The event's data.
#[derive(Serialize)]
struct Delivery<'a> {
    method: &'a str,
    query: String,
    headers: BTreeMap<&'a str, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
}

pub(super) async fn receive(
    State(workers): State<Arc<Workers>>,
    Path(name): Path<String>,
    request: Request,
) -> Result<(StatusCode, Json<Enqueued>)> {
    let (parts, body) = request.into_parts();
    let body = request::bytes(body, request::BODY_BYTES_MAX).await?;
    let secret = in_time(secret_of(&workers, &name)).await.map_err(|error| {
        // The sender is not authenticated yet, and the cause can name files and servers.
        if error.kind != ErrorKind::Unavailable {
            tracing::warn!("the webhook of {name:?} cannot be served: {error}");
        }
        ErrorKind::Unavailable.error("Postgres or the webhook's secret is unavailable; try again, and see the platform's log")
    })?;
    let secret = secret.ok_or_else(|| {
        ErrorKind::NotFound
            .error(format!("{name:?} is not deployed with a webhook trigger; check the URL"))
    })?;
    proof::verify(&parts.headers, &body, &secret, workers.platform.clock.wall().0 / 1000)
        .map_err(|message| ErrorKind::Unauthenticated.error(message))?;
    let id =
        proof::identity(&parts.headers, &body).unwrap_or_else(|| uuid::Uuid::new_v4().to_string());
    let event = CloudEvent::new("nilas.webhook", &format!("/hooks/{name}"), &id)
        .with_data(&delivery(&parts, &body, &secret));
    super::accept(&workers, &name, Trigger::Webhook, event).await
}

async fn secret_of(workers: &Workers, deployment: &str) -> Result<Option<String>> {
    crate::shared::registry::require_restored(workers).await?;
    if deployment.contains('\0') {
        return Ok(None);
    }
    let select =
        "SELECT webhook_secret FROM deployments WHERE name = $1 AND webhook_secret IS NOT NULL";
    let row = workers.database.client().await?.query_opt(select, &[&deployment]).await?;
    let Some(row) = row else { return Ok(None) };
    workers.secret(row.get(0)).await.map(Some)
}

fn delivery<'a>(parts: &'a Parts, body: &[u8], secret: &str) -> Delivery<'a> {
    let mut headers = BTreeMap::new();
    for name in parts.headers.keys().filter(|name| !CREDENTIALS.contains(&name.as_str())) {
        let values = parts.headers.get_all(name).iter();
        let values: Vec<_> =
            values.map(|value| String::from_utf8_lossy(value.as_bytes())).collect();
        headers.insert(name.as_str(), values.join(", ").replace(secret, "***"));
    }
    let readable = binding::json_or_text(body);
    Delivery {
        method: parts.method.as_str(),
        query: parts.uri.query().unwrap_or_default().replace(secret, "***"),
        headers,
        body_base64: readable.is_none().then(|| STANDARD.encode(body)),
        body: readable,
    }
}
