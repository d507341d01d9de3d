//! Asks the servers whether they are ready, for `nilas up`, `nilas env` and `nilas doctor`.
//! It uses the routes that clients use, so a server that is ready here is ready for them.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http_body_util::Empty;
use hyper::header::{AUTHORIZATION, HOST};
use hyper::{Method, Request};
use nilas_base::{Clock, human_duration};
use nilas_config::Config;
use nilas_origin::{Connector, Endpoint, FetchError, OriginError};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::running::Running;
use crate::exit::{Exit, Failure};
use crate::output;

const RESPONSE_TIME_MAX: Duration = Duration::from_secs(15);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// After this long, the command prints what it is waiting for.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// How the platform begins a message about a lake for which waiting does not help.
const REFUSAL: &str = "cannot open the lake";

/// One of the node's credentials.
#[derive(Deserialize, Serialize)]
pub(crate) struct Key {
    pub(crate) access_key: String,
    pub(crate) secret_key: String,
}

impl Key {
    /// The one that `platform.access_key` names.
    pub(crate) fn of_platform(config: &Config) -> Option<Key> {
        let access_key = config.platform.access_key.clone()?;
        let credential = config.credentials.iter().find(|it| it.access_key == access_key)?;
        Some(Key { access_key, secret_key: credential.secret_key.expose().to_owned() })
    }
}

/// The JSON of a successful response, or null if it has none. The error is the server's message, if it sent one.
pub(crate) async fn get(url: &str, path: &str, key: Option<&Key>) -> Result<Value, String> {
    exchange(Method::GET, url, path, key, RESPONSE_TIME_MAX).await
}

/// A POST without a body, with the result of [`get`].
pub(crate) async fn post(
    url: &str,
    path: &str,
    key: &Key,
    timeout: Duration,
) -> Result<Value, String> {
    exchange(Method::POST, url, path, Some(key), timeout).await
}

async fn exchange(
    method: Method,
    url: &str,
    path: &str,
    key: Option<&Key>,
    timeout: Duration,
) -> Result<Value, String> {
    let endpoint = Endpoint::parse(url)?;
    let mut request =
        Request::builder().method(method).uri(path).header(HOST, endpoint.host_header());
    if let Some(Key { access_key, secret_key }) = key {
        let pair = BASE64_STANDARD.encode(format!("{access_key}:{secret_key}"));
        request = request.header(AUTHORIZATION, format!("Basic {pair}"));
    }
    let request = request.body(Empty::<Bytes>::new()).map_err(|error| error.to_string())?;
    let connector = Connector::new(None)?.without_proxy();
    let response = connector.fetch(&endpoint, request, RESPONSE_BYTES_MAX, Some(timeout)).await;
    let response = response.map_err(|error| match error {
        FetchError::Connect(OriginError::Unreachable { cause, .. }) => format!("{url}: {cause}"),
        FetchError::Connect(_) | FetchError::TimedOut(_) => format!("{url} does not respond"),
        FetchError::Exchange(cause) => cause.to_string(),
    })?;
    let document: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    if response.status().is_success() {
        return Ok(document);
    }
    match document["error"]["message"].as_str().or(document["message"].as_str()) {
        Some(message) => Err(message.into()),
        None => Err(format!("{url}{path} returned {}", response.status())),
    }
}

/// Says which server is not ready, and why.
pub(super) async fn check_ready(running: &Running) -> Result<(), String> {
    let Running { urls, key, .. } = running;
    let platform = match urls.catalog {
        Some(_) => ("the catalog", &urls.platform, "/catalog/v1/config", Some(key)),
        None => ("nilas-platform", &urls.platform, "/healthz", None),
    };
    let node = ("nilas-server", &urls.admin, "/readyz", None);
    for (name, url, path, key) in [node, platform, ("nilas-query", &urls.sql, "/healthz", None)] {
        get(url, path, key).await.map_err(|cause| format!("{name} is not ready: {cause}"))?;
    }
    Ok(())
}

/// What came of one attempt of [`poll`].
pub(super) enum Attempt<T> {
    Done(T),
    /// With the reason.
    Pending(String),
}

/// Repeats `attempt` until it is done or fails. The pauses add at most a tenth to the time.
pub(super) async fn poll<T>(
    timeout: Duration,
    mut attempt: impl AsyncFnMut() -> Result<Attempt<T>, Failure>,
) -> Result<T, Failure> {
    let clock = Clock::system();
    let started = clock.now();
    let mut reason = "a server does not respond".to_owned();
    let mut reported = String::new();
    let attempts = async {
        loop {
            match attempt().await? {
                Attempt::Done(value) => return Ok(value),
                Attempt::Pending(text) => reason = text,
            }
            let waited = clock.now().since(started);
            if waited > SILENCE_MAX && reason != reported {
                output::warn(&format!("nilas: waiting, because {reason}"));
                reported.clone_from(&reason);
            }
            tokio::time::sleep((waited / 10).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        }
    };
    let outcome = tokio::time::timeout(timeout, attempts).await;
    outcome.unwrap_or_else(|_| {
        Err(Exit::Unreachable.because(format!("after {}, {reason}", human_duration(timeout))))
    })
}

pub(super) async fn wait_until_ready(running: &Running, timeout: Duration) -> Result<(), Failure> {
    let attempt = async || {
        let Err(reason) = check_ready(running).await else { return Ok(Attempt::Done(())) };
        match reason.find(REFUSAL) {
            Some(start) => Err(Exit::InvalidInput.because(reason[start..].to_owned())),
            None => Ok(Attempt::Pending(reason)),
        }
    };
    poll(timeout, attempt).await
}

/// Waits for the start of Postgres, and returns the reason if workers cannot run.
pub(super) async fn wait_for_workers(running: &Running, timeout: Duration) -> Option<String> {
    let problem = async {
        loop {
            // The route is absent if workers are not configured.
            let workers =
                get(&running.urls.platform, "/v1/workers", Some(&running.key)).await.ok()?;
            match workers["state"].as_str()? {
                "starting" => tokio::time::sleep(PAUSE_MAX).await,
                "ready" => return None,
                _ => return workers["message"].as_str().map(str::to_owned),
            }
        }
    };
    tokio::time::timeout(timeout, problem).await.ok()?
}

/// Waits until the ports of containers and databases are open. It cannot fail, since tables work without them.
pub(super) async fn wait_for_services(running: &Running, timeout: Duration) {
    let opened = async {
        if wait_for_workers(running, timeout).await.is_none() {
            // This route waits for a leader, which has opened both ports.
            let _ = get(&running.urls.platform, "/v1/containers", Some(&running.key)).await;
        }
    };
    let _ = tokio::time::timeout(timeout, opened).await;
}
