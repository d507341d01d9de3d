//! The HTTP client for the node, with one connection pool for all callers.
//! It reads each response to its end, so that a paused query does not hold the node's memory, and so that
//! `object_store` retries a response that breaks off.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use http::Request;
use http_body::Body;
use http_body_util::BodyExt;
use hyper::client::conn::http1::SendRequest;
use nilas_origin::{Connector, Endpoint, OriginError};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use tokio::task::JoinSet;

const IDLE_CONNECTIONS_MAX: usize = 64;
/// How long the node may be silent. It gives up on its origin sooner.
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// The largest response, which is a whole metadata file or some column chunks of one row group.
const RESPONSE_BYTES_MAX: usize = 2 << 30;

type Sender = SendRequest<HttpRequestBody>;

/// Clones share their connections.
#[derive(Clone, Debug)]
pub struct Transport {
    connector: Connector,
    idle: Arc<Mutex<Vec<(Endpoint, Sender)>>>,
    silence_max: Duration,
    /// Whether a large upload has failed without a checksum.
    pub(crate) needs_checksums: Arc<AtomicBool>,
}

impl Transport {
    /// Trusts the public roots, the system's store and `AWS_CA_BUNDLE`.
    pub fn new() -> Result<Transport, String> {
        let connector = Connector::new(None)?;
        Ok(Transport {
            connector,
            idle: Arc::default(),
            silence_max: SILENCE_MAX,
            needs_checksums: Arc::default(),
        })
    }

    /// For a caller that decides itself how long to wait for a response.
    pub fn without_time_limit(self) -> Transport {
        Transport { silence_max: Duration::MAX, ..self }
    }

    /// Sends a request with an absolute URI.
    pub async fn send(self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut parts, body) = request.into_parts();
        let endpoint = Endpoint::take_from(&mut parts);
        let endpoint = endpoint.map_err(|cause| failure(HttpErrorKind::Unknown, cause))?;
        let mut sender = self.sender(&endpoint).await?;
        let response =
            self.within_limit(sender.send_request(Request::from_parts(parts, body))).await?;
        let response = response.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
        let (parts, mut body) = response.into_parts();
        let too_long = || {
            let cause = format!("the response is longer than {RESPONSE_BYTES_MAX} bytes");
            failure(HttpErrorKind::Unknown, cause)
        };
        let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        if announced > RESPONSE_BYTES_MAX {
            return Err(too_long());
        }
        let mut bytes = Vec::with_capacity(announced);
        while let Some(frame) = self.within_limit(body.frame()).await? {
            let frame = frame.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error))?;
            bytes.extend_from_slice(frame.data_ref().map_or(&[][..], |data| &data[..]));
            if bytes.len() > RESPONSE_BYTES_MAX {
                return Err(too_long());
            }
        }
        let mut idle = self.idle();
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push((endpoint, sender));
        }
        Ok(HttpResponse::from_parts(parts, bytes.into()))
    }

    async fn sender(&self, endpoint: &Endpoint) -> Result<Sender, HttpError> {
        while let Some(mut sender) = self.take_idle(endpoint) {
            if self.within_limit(sender.ready()).await.is_ok_and(|ready| ready.is_ok()) {
                return Ok(sender);
            }
        }
        self.connector.connect(endpoint).await.map_err(|error| match error {
            // The error's own text would call the node an origin.
            OriginError::Unreachable { cause, .. } => failure(HttpErrorKind::Connect, cause),
            _ => failure(HttpErrorKind::Connect, "connecting timed out".to_owned()),
        })
    }

    fn take_idle(&self, endpoint: &Endpoint) -> Option<Sender> {
        let mut idle = self.idle();
        idle.retain(|(_, sender)| !sender.is_closed());
        let index = idle.iter().rposition(|(other, _)| other == endpoint)?;
        Some(idle.remove(index).1)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<(Endpoint, Sender)>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn within_limit<T>(&self, step: impl Future<Output = T>) -> Result<T, HttpError> {
        let result = tokio::time::timeout(self.silence_max, step).await;
        result.map_err(|error| HttpError::new(HttpErrorKind::Timeout, error))
    }
}

fn failure(kind: HttpErrorKind, cause: String) -> HttpError {
    HttpError::new(kind, std::io::Error::other(cause))
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // The task proceeds while the query is not polled, and the set aborts it when the query is dropped.
        let mut task = JoinSet::new();
        task.spawn(self.clone().send_to_s3(request));
        let ended = task.join_next().await.expect("the set has a task");
        ended.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?
    }
}
