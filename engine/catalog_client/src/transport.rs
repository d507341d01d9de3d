//! HTTP transport for catalog requests, with limits on time and response size. Redirects are not
//! followed. Requests are never logged, because they contain credentials.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{ACCEPT, CONTENT_TYPE, ETAG, HOST, RETRY_AFTER, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use nilas_base::{Clock, Monotonic, human_duration};
use nilas_iceberg::catalog::Answer;
use nilas_origin::{Connector, Endpoint, OriginError, SendError};

use super::trouble::Trouble;

/// The maximum number of pooled idle connections.
const IDLE_CONNECTIONS_MAX: usize = 16;
/// How long an idle connection stays in the pool. Many servers close theirs after 15 s or more.
const IDLE_TIME_MAX: Duration = Duration::from_secs(8);
/// The upper limit on a catalog's `Retry-After`.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);

const AWS_ERROR_TYPE: HeaderName = HeaderName::from_static("x-amzn-errortype");

/// Glue and S3 Tables name some errors in a header, and have only a message in the body. Returns such an error in the
/// form of the specification; `None` if the body has that already, or is no JSON object.
fn iceberg_error(kind: &str, body: &[u8]) -> Option<Bytes> {
    let body: serde_json::Map<_, _> = serde_json::from_slice(body).ok()?;
    if body.contains_key("error") {
        return None;
    }
    // A URL may follow the name.
    let kind = kind.split(':').next()?;
    let message = body.get("message").or(body.get("Message"));
    Some(serde_json::json!({"error": {"type": kind, "message": message}}).to_string().into())
}

/// An HTTP request.
#[derive(Clone)]
pub struct Call {
    pub method: Method,
    pub endpoint: Endpoint,
    /// The encoded path and query.
    pub target: String,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Call {
    /// Sets a header and marks it as sensitive.
    pub fn set(&mut self, name: HeaderName, value: &str) -> Result<(), Trouble> {
        let mut value = HeaderValue::from_str(value).map_err(|_| Trouble::Proof {
            cause: format!("the value for the {name} header contains invalid characters"),
        })?;
        value.set_sensitive(true);
        self.headers.insert(name, value);
        Ok(())
    }
}

/// Limits on the duration of a request and the size of its response.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub time_max: Duration,
    pub bytes_max: usize,
}

type Sender = nilas_origin::Sender<Full<Bytes>>;

/// Sends calls over pooled connections.
pub struct Transport {
    connector: Connector,
    bounds: Bounds,
    clock: Clock,
    idle: Mutex<Vec<(Endpoint, Sender, Monotonic)>>,
}

impl Transport {
    pub fn new(connector: Connector, bounds: Bounds, clock: Clock) -> Transport {
        Transport { connector, bounds, clock, idle: Mutex::default() }
    }

    /// Sends a call and reads the whole response.
    pub async fn send(&self, call: &Call) -> Result<Answer, Trouble> {
        let waited = self.bounds.time_max;
        match tokio::time::timeout(waited, self.exchange(call)).await {
            Ok(result) => result,
            Err(_) => Err(Trouble::Slow { waited }),
        }
    }

    async fn exchange(&self, call: &Call) -> Result<Answer, Trouble> {
        let (response, sender) = self.begin(call).await?;
        self.receive(call, response, sender).await
    }

    /// Sends a call and waits for the response head; the caller bounds the time. A mutation gets a new connection and
    /// is never repeated: a second commit would conflict with the first, and its client delete committed files.
    pub async fn begin(&self, call: &Call) -> Result<(Response<Incoming>, Sender), Trouble> {
        if call.method.is_safe()
            && let Some(mut sender) = self.take_idle(&call.endpoint)
            && let Ok(response) = sender.send_request(request(call)).await
        {
            return Ok((response, sender));
        }
        // The server may just have closed the idle connection, so only a failure on a new one is reported.
        let connecting = self.connector.open::<Full<Bytes>>(&call.endpoint).await;
        let mut sender = connecting.map_err(|error| not_connected(&call.endpoint, error))?;
        match sender.send_request(request(call)).await {
            Ok(response) => Ok((response, sender)),
            Err(SendError::Http(error)) => Err(broken(&error)),
            Err(SendError::Proxy(cause)) => Err(Trouble::Unreachable { cause }),
        }
    }

    async fn receive(
        &self,
        call: &Call,
        response: Response<Incoming>,
        sender: Sender,
    ) -> Result<Answer, Trouble> {
        let (head, body) = response.into_parts();
        let text = |name: HeaderName| {
            head.headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned)
        };
        let mut body = self.read(body).await?;
        self.keep(call, sender);
        if let Some(kind) = text(AWS_ERROR_TYPE).filter(|_| !head.status.is_success()) {
            body = iceberg_error(&kind, &body).unwrap_or(body);
        }
        Ok(Answer {
            status: head.status.as_u16(),
            etag: text(ETAG),
            retry_after: text(RETRY_AFTER).and_then(|after| self.retry_after(&after)),
            content_type: text(CONTENT_TYPE),
            body,
        })
    }

    async fn read(&self, mut body: Incoming) -> Result<Bytes, Trouble> {
        let bytes_max = self.bounds.bytes_max;
        let is_too_long = |bytes: u64| bytes > bytes_max as u64;
        if is_too_long(body.size_hint().lower()) {
            return Err(Trouble::TooLong { bytes_max });
        }
        let mut whole = BytesMut::new();
        while let Some(frame) = body.frame().await {
            let Ok(data) = frame.map_err(|error| broken(&error))?.into_data() else { continue };
            if is_too_long((whole.len() + data.len()) as u64) {
                return Err(Trouble::TooLong { bytes_max });
            }
            whole.extend_from_slice(&data);
        }
        Ok(whole.freeze())
    }

    /// Parses `Retry-After`, which is a number of seconds or an HTTP date.
    fn retry_after(&self, text: &str) -> Option<Duration> {
        let seconds = text.trim().parse().ok().or_else(|| {
            let date = nilas_net::date::parse_http_date(text.trim().as_bytes())?;
            Some(date.0.saturating_sub(self.clock.wall().0 / 1000))
        });
        seconds.map(|seconds| Duration::from_secs(seconds).min(RETRY_AFTER_MAX))
    }

    fn take_idle(&self, endpoint: &Endpoint) -> Option<Sender> {
        let now = self.clock.now();
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|(_, sender, since)| !sender.is_closed() && now.since(*since) < IDLE_TIME_MAX);
        let fits = |(other, sender, _): &(Endpoint, Sender, Monotonic)| {
            other == endpoint && sender.is_ready()
        };
        let at = idle.iter().rposition(fits)?;
        Some(idle.remove(at).1)
    }

    /// Returns a connection to the pool. Its response must have been read to the end.
    pub fn keep(&self, call: &Call, sender: Sender) {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push((call.endpoint.clone(), sender, self.clock.now()));
        }
    }
}

/// Rewords a connection error, because the connector's message would call the catalog an origin.
fn not_connected(endpoint: &Endpoint, error: OriginError) -> Trouble {
    let cause = match error {
        OriginError::Unreachable { cause, .. } => cause,
        OriginError::TimedOut { step, waited, .. } => {
            format!("timed out after {} while {step}", human_duration(waited))
        }
        other => other.to_string(),
    };
    Trouble::Unreachable { cause: format!("{endpoint}: {cause}") }
}

fn broken(error: &hyper::Error) -> Trouble {
    Trouble::Broken { cause: error.to_string() }
}

fn request(call: &Call) -> Request<Full<Bytes>> {
    let mut request = Request::new(Full::new(call.body.clone()));
    *request.method_mut() = call.method.clone();
    *request.uri_mut() = call.target.parse().expect("checked where calls are made");
    let headers = request.headers_mut();
    *headers = call.headers.clone();
    let host = HeaderValue::from_str(&call.endpoint.host_header());
    headers.insert(HOST, host.expect("an endpoint's host is a name or an address"));
    headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
    headers
        .insert(USER_AGENT, HeaderValue::from_static(concat!("nilas/", env!("CARGO_PKG_VERSION"))));
    request
}
