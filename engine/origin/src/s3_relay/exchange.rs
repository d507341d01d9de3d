//! Sends one request and receives its response head, with timeouts and at most one retry.
//!
//! A GET or HEAD without a body is retried once if a reused connection turns out to be closed
//! before a response arrives. No other request is sent twice.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use http::header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use hyper::body::Incoming;

use super::S3Relay;
use super::download::answer;
use super::head::{Framing, Head};
use super::pool::{Connection, Pool};
use super::sender::SendError;
use super::upload::{Progress, Upload};
use crate::{OriginError, OriginResult, RequestBody};

/// The timeouts of an exchange. Each results in an [`OriginError::TimedOut`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// The wait for the response head of a read.
    pub(crate) read_first_byte: Duration,
    /// The wait for the response head of any other request, from the last byte that the origin
    /// accepted. A copy or the completion of an upload can take the origin a long time.
    pub(crate) write_first_byte: Duration,
    /// The wait between two pieces of a response body.
    pub(crate) body_idle: Duration,
}

impl Default for Timeouts {
    fn default() -> Timeouts {
        Timeouts {
            read_first_byte: Duration::from_secs(30),
            write_first_byte: Duration::from_secs(300),
            body_idle: Duration::from_secs(30),
        }
    }
}

/// The connections and timers of the thread that sends a request.
pub(super) trait Transport {
    /// Sends a signed request and waits for the head of the response.
    async fn exchange(&self, relay: &S3Relay, head: Head, body: RequestBody) -> OriginResult;

    async fn sleep(&self, duration: Duration);
}

/// hyper, on a tokio runtime.
pub(super) struct ControlTransport;

impl Transport for ControlTransport {
    async fn exchange(&self, relay: &S3Relay, head: Head, body: RequestBody) -> OriginResult {
        Exchange { pool: &relay.pool, time_limits: relay.time_limits }.run(head, body).await
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}

/// The pool and the timeouts for an exchange through hyper.
#[derive(Clone, Copy, Debug)]
pub(super) struct Exchange<'a> {
    pub(super) pool: &'a Arc<Pool>,
    pub(super) time_limits: Timeouts,
}

impl Exchange<'_> {
    /// Sends the request and waits for the response head.
    pub(super) async fn run(self, head: Head, body: RequestBody) -> OriginResult {
        let Head { endpoint, method, target, mut headers, framing, awaited } = head;
        let has_body = !matches!(framing, Framing::None);
        let (mut upload, progress) = Upload::new(body, framing);
        let (response, connection) = if !has_body && matches!(method, Method::GET | Method::HEAD) {
            let send = |connection| {
                self.send(connection, build(&method, &target, &headers, Upload::none()), &progress)
            };
            let idle = self.pool.take_idle(&endpoint, true);
            read(idle, || self.pool.open(&endpoint), send).await?
        } else {
            if has_body {
                set_length(&mut headers, upload.length());
                if awaited.is_none() {
                    upload.begin().await.map_err(|_| OriginError::BodyAborted)?;
                }
            }
            let connection = match self.pool.take_idle(&endpoint, false) {
                Some(connection) => connection,
                None => self.pool.open(&endpoint).await?,
            };
            let mut request = build(&method, &target, &headers, upload);
            if let Some(awaited) = awaited {
                hyper::ext::on_informational(&mut request, move |answer| {
                    if answer.status() == StatusCode::CONTINUE {
                        awaited.notify_one();
                    }
                });
            }
            self.send(connection, request, &progress).await?
        };
        Ok(answer(response, connection, self.pool, self.time_limits.body_idle))
    }

    async fn send(
        self,
        mut connection: Connection,
        request: Request<Upload>,
        progress: &Progress,
    ) -> Result<(Response<Incoming>, Connection), OriginError> {
        let limit = match *request.method() {
            Method::GET | Method::HEAD => self.time_limits.read_first_byte,
            _ => self.time_limits.write_first_byte,
        };
        let answer =
            wait_for_response(connection.sender.send_request(request), progress, limit).await;
        match answer {
            Some(Ok(response)) => Ok((response, connection)),
            Some(Err(SendError::Proxy(cause))) => Err(connection.endpoint.unreachable(cause)),
            Some(Err(_)) if progress.is_aborted() => Err(OriginError::BodyAborted),
            Some(Err(error)) => Err(connection.endpoint.no_response(&error)),
            None => Err(connection.endpoint.response_timed_out(limit)),
        }
    }
}

/// Sends a read on the `idle` connection, and on a new one if there is none or it turns out to be dead.
pub(super) async fn read<C, B, Opening, Sending>(
    idle: Option<C>,
    open: impl FnOnce() -> Opening,
    send: impl Fn(C) -> Sending,
) -> Result<(Response<B>, C), OriginError>
where
    Opening: Future<Output = Result<C, OriginError>>,
    Sending: Future<Output = Result<(Response<B>, C), OriginError>>,
{
    if let Some(connection) = idle {
        let error = match send(connection).await {
            Ok((response, _)) if is_about_connection(&response) => {
                OriginError::broken("the origin closed an idle connection")
            }
            // After a timeout, another attempt would only double the wait.
            outcome @ (Ok(_) | Err(OriginError::TimedOut { .. })) => return outcome,
            Err(error) => error,
        };
        tracing::debug!(%error, "a reused origin connection failed; retrying on a new connection");
    }
    send(Box::pin(open()).await?).await
}

/// Whether the response may report an idle timeout of the connection, rather than the result of the
/// request. Some servers send such a response before they close the connection.
fn is_about_connection<B>(response: &Response<B>) -> bool {
    let closes = response
        .headers()
        .get(CONNECTION)
        .is_some_and(|connection| connection.as_bytes().eq_ignore_ascii_case(b"close"));
    match response.status() {
        StatusCode::REQUEST_TIMEOUT => true,
        StatusCode::BAD_REQUEST => closes,
        _ => false,
    }
}

/// Waits for the response. Returns `None` after a period of `limit` in which the upload made no
/// progress, unless the upload is waiting for the client.
async fn wait_for_response<T>(
    answer: impl Future<Output = T>,
    progress: &Progress,
    limit: Duration,
) -> Option<T> {
    let mut answer = std::pin::pin!(answer);
    loop {
        let seen = progress.seen();
        if let Ok(answer) = tokio::time::timeout(limit, &mut answer).await {
            return Some(answer);
        }
        if progress.seen() == seen && !progress.waits_for_client() {
            return None;
        }
    }
}

fn set_length(headers: &mut HeaderMap, length: Option<u64>) {
    match length {
        Some(length) => headers.insert(CONTENT_LENGTH, HeaderValue::from(length)),
        None => headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked")),
    };
}

fn build(method: &Method, target: &Uri, headers: &HeaderMap, upload: Upload) -> Request<Upload> {
    let mut request = Request::new(upload);
    *request.method_mut() = method.clone();
    *request.uri_mut() = target.clone();
    *request.version_mut() = Version::HTTP_11;
    *request.headers_mut() = headers.clone();
    request
}
