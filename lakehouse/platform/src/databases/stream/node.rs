//! The client for the WAL routes of the node's admin port.
//! `query.node` may be a load balancer, since each member of a cluster accepts these requests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request, Response, StatusCode};
use nilas_base::{Clock, Monotonic};
use nilas_http::{AdminToken, Transport, node_token};
use nilas_origin::{Endpoint, rules};
use nilas_service::plain_http;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use tokio::sync::{Mutex, Semaphore};

use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::platform::Platform;

/// Each one makes the node copy and upload a segment.
const DETACHES_AT_ONCE_MAX: usize = 8;
/// The node reports the status from memory. Other requests have only the transport's limit.
const STATUS_TIME_MAX: Duration = Duration::from_secs(30);

pub(super) struct Node {
    /// Of the admin port, without a path.
    url: String,
    /// `server.admin`.
    admin: SocketAddr,
    admin_token: AdminToken,
    transport: Transport,
    clock: Clock,
    /// The result of the latest status request, and when it arrived.
    page: Mutex<Option<(Monotonic, Result<Arc<Page>>)>>,
    detaches: Semaphore,
}

/// The body of `GET /admin/wal`.
#[derive(Deserialize)]
pub(super) struct Page {
    pub(super) streams: Vec<Status>,
    /// The locations that have a log on any member.
    #[serde(default)]
    pub(super) logs: Vec<String>,
}

#[derive(Clone, Deserialize)]
pub(super) struct Status {
    pub(super) name: String,
    pub(super) state: State,
    error: Option<String>,
    upload_error: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    /// Its log is not open, or it is being detached.
    Waiting,
    Streaming,
    Stopped,
    #[serde(other)]
    Other,
}

impl Status {
    pub(super) fn problem(&self) -> Option<String> {
        match (&self.error, &self.upload_error) {
            (Some(cause), _) => Some(format!("the node receives no WAL: {cause}")),
            (None, Some(cause)) => Some(format!("the node cannot upload WAL: {cause}")),
            (None, None) => None,
        }
    }
}

impl Node {
    pub(super) fn new(platform: &Platform, admin_token: AdminToken) -> Self {
        Self {
            url: platform.node_admin_url(),
            admin: platform.config.server.admin,
            admin_token,
            transport: platform.transport.clone(),
            clock: platform.clock.clone(),
            page: Mutex::default(),
            detaches: Semaphore::new(DETACHES_AT_ONCE_MAX),
        }
    }

    pub(super) async fn page(&self, age_max: Duration) -> Result<Arc<Page>> {
        let mut latest = self.page.lock().await;
        if let Some((at, result)) = &*latest
            && self.clock.now().since(*at) < age_max
        {
            return result.clone();
        }
        let result =
            match tokio::time::timeout(STATUS_TIME_MAX, self.send(Method::GET, "", None)).await {
                Ok(response) => {
                    response.and_then(|it| read(&it, "report its WAL streams")).map(Arc::new)
                }
                Err(elapsed) => Err(self.unreachable(&elapsed)),
            };
        *latest = Some((self.clock.now(), result.clone()));
        result
    }

    pub(super) async fn attach(&self, name: &str, settings: Value) -> Result<Status> {
        let response =
            self.change(Method::PUT, &format!("/streams/{name}"), Some(settings)).await?;
        read(&response, "receive the database's WAL")
    }

    /// Returns false if no member runs the stream.
    pub(super) async fn flush(&self, location: &str) -> Result<bool> {
        let response =
            self.change(Method::POST, "/flush", Some(json!({"location": location}))).await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(false);
        }
        read::<IgnoredAny>(&response, "upload the database's WAL").map(|_| true)
    }

    pub(super) async fn detach(&self, name: &str, location: &str) -> Result<()> {
        let _permit = self.detaches.acquire().await;
        let location = utf8_percent_encode(location, NON_ALPHANUMERIC);
        let path = format!("/streams/{name}?location={location}");
        let response = self.change(Method::DELETE, &path, None).await?;
        read::<IgnoredAny>(&response, "upload the database's WAL").map(drop)
    }

    /// Sends an idempotent request, and repeats it if the bucket has throttled or failed one of the node's.
    async fn change(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Response<Bytes>> {
        for pause in rules::RETRY_PAUSES {
            let response = self.send(method.clone(), path, body.clone()).await?;
            if response.status() != StatusCode::SERVICE_UNAVAILABLE
                || !rules::quotes_passing_error(&String::from_utf8_lossy(response.body()))
            {
                return Ok(response);
            }
            tokio::time::sleep(pause).await;
        }
        self.send(method, path, body).await
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Response<Bytes>> {
        Endpoint::parse(&self.url).and_then(|it| plain_http::check(&it)).map_err(|cause| {
            ErrorKind::Unavailable.error(format!(
                "nilas-platform cannot use the node's admin port without tls.admin: {cause}"
            ))
        })?;
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}/admin/wal{path}", self.url))
            .header(CONTENT_TYPE, "application/json");
        if let Some(token) = node_token(&self.admin_token, self.admin).await {
            request = request.header(AUTHORIZATION, format!("Bearer {}", token.expose()));
        }
        let body = body.map(|it| it.to_string()).unwrap_or_default();
        let request = request.body(body.into()).map_err(|it| self.unreachable(&it))?;
        let response = self.transport.clone().send(request).await;
        let (head, body) = response.map_err(|it| self.unreachable(&it))?.into_parts();
        Ok(Response::from_parts(head, body.bytes().await.map_err(|it| self.unreachable(&it))?))
    }

    fn unreachable(&self, cause: &impl std::fmt::Display) -> ApiError {
        ErrorKind::Unavailable.error(format!(
            "the node's admin port at {} does not respond ({cause}); start the node, or correct \
             server.admin",
            self.url
        ))
    }
}

/// `action` completes "the node cannot …".
fn read<T: DeserializeOwned>(response: &Response<Bytes>, action: &str) -> Result<T> {
    let (status, body) = (response.status(), response.body());
    let refusal =
        || Some(serde_json::from_slice::<Value>(body).ok()?["error"].as_str()?.to_owned());
    let cause = match status {
        StatusCode::OK => match serde_json::from_slice(body) {
            Ok(value) => return Ok(value),
            Err(_) => "its response is malformed; check server.admin".to_owned(),
        },
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            "give nilas-platform the node's server.admin_token; set one if it has none".to_owned()
        }
        StatusCode::NOT_FOUND => "it runs an older release; upgrade it".to_owned(),
        _ => refusal().unwrap_or_else(|| format!("it responded with {status}")),
    };
    Err(ErrorKind::Unavailable.error(format!("the node cannot {action}: {cause}")))
}
