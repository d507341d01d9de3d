//! Writes response heads into pooled memory, and sends the node's own errors in S3's format. `relay` forwards the
//! origin's responses, and `get` builds responses from the cache.

use std::borrow::Cow;
use std::cell::Cell;

use bytes::Bytes;
use nilas_base::Monotonic;
use nilas_net::date::{UnixSeconds, http_date};
use nilas_net::response::ResponseHead;
use nilas_net::{Code, S3Error, Sink};
use nilas_origin::OriginError;
use nilas_shards::{HeadBuffer, Parts};

use crate::metrics::{self, Operation, Tier};
use crate::s3::client::Client;
use crate::s3::request::{Next, Request};
use crate::shard::Shard;
use crate::telemetry::RequestId;

thread_local! {
    /// The last second that this shard wrote in a `Date` header, and its text.
    static LAST_DATE: Cell<Option<(UnixSeconds, [u8; 29])>> = const { Cell::new(None) };
}

/// A response head in pooled memory; one that is too large for it continues on the heap.
pub(crate) struct HeadSink {
    buffer: HeadBuffer,
    overflow: Vec<u8>,
}

impl HeadSink {
    pub(crate) fn new(shard: &Shard) -> HeadSink {
        HeadSink { buffer: shard.reactor.head_buffer(), overflow: Vec::new() }
    }

    #[cold]
    fn put_overflow(&mut self, bytes: &[u8]) {
        self.overflow.extend_from_slice(bytes);
    }

    /// Appends the head to a send.
    pub(crate) fn push_to(self, parts: &mut Parts) {
        parts.push_head(self.buffer);
        if !self.overflow.is_empty() {
            parts.push_bytes(Bytes::from(self.overflow));
        }
    }
}

impl Sink for HeadSink {
    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        if !self.overflow.is_empty() || self.buffer.write(bytes).is_err() {
            self.put_overflow(bytes);
        }
    }
}

/// Starts a response head with the headers that every response has.
pub(crate) fn begin<'s>(
    sink: &'s mut HeadSink,
    shard: &Shard,
    id: RequestId,
    status: u16,
    next: Next,
) -> ResponseHead<'s, HeadSink> {
    let head = ResponseHead::new(sink, status).lines(b"x-amz-request-id: ").lines(&id.digits());
    let head = head.lines(b"\r\n");
    begun(head, shard, next)
}

/// Like [`begin`], for a response that carries the origin's request ID.
pub(crate) fn begin_relayed<'s>(
    sink: &'s mut HeadSink,
    shard: &Shard,
    status: u16,
    next: Next,
) -> ResponseHead<'s, HeadSink> {
    begun(ResponseHead::new(sink, status), shard, next)
}

fn begun<'s>(
    head: ResponseHead<'s, HeadSink>,
    shard: &Shard,
    next: Next,
) -> ResponseHead<'s, HeadSink> {
    let now = UnixSeconds::from(shard.reactor.clock().wall());
    let date = match LAST_DATE.get() {
        Some((second, date)) if second == now => date,
        _ => {
            let date = http_date(now);
            LAST_DATE.set(Some((now, date)));
            date
        }
    };
    let head = head.lines(b"Date: ").lines(&date);
    match next {
        Next::KeepAlive => head.lines(b"\r\nServer: Nilas\r\nConnection: keep-alive\r\n"),
        Next::Close | Next::Linger => head.lines(b"\r\nServer: Nilas\r\nConnection: close\r\n"),
    }
}

/// Sends an error for a request whose head was not parsed.
pub(crate) async fn refuse_unread(shard: &Shard, client: &Client, error: &S3Error) -> Next {
    let id = RequestId(shard.next_request_id());
    refuse(shard, client, error, ("/", false, id), shard.reactor.clock().now()).await
}

/// Sends an error for a request that was not admitted.
pub(crate) async fn refuse(
    shard: &Shard,
    client: &Client,
    error: &S3Error,
    (resource, is_head, id): (&str, bool, RequestId),
    started: Monotonic,
) -> Next {
    let latency = shard.reactor.clock().now().since(started).as_nanos() as u64;
    shard.counters.request(Operation::Other, error.status(), Tier::Node, latency);
    send_error(shard, client, (error, resource, id), is_head, Next::Linger).await
}

/// Sends an error for an admitted request. `next` says what happens to the connection afterwards.
pub(crate) async fn fail(
    shard: &Shard,
    client: &Client,
    request: &Request<'_>,
    error: &S3Error,
    next: Next,
) -> Next {
    request.count(shard, error.status(), Tier::Node);
    request.notes.code(error);
    let is_head = request.head.method() == nilas_net::head::Method::Head;
    let about = (error, request.head.path_raw(), request.id);
    send_error(shard, client, about, is_head, next).await
}

async fn send_error(
    shard: &Shard,
    client: &Client,
    (error, resource, id): (&S3Error, &str, RequestId),
    is_head: bool,
    next: Next,
) -> Next {
    let digits = id.digits();
    let mut xml = Vec::new();
    let id_text = std::str::from_utf8(&digits).expect("hexadecimal digits are ASCII");
    error.write_xml(resource, id_text, &mut xml);
    let mut sink = HeadSink::new(shard);
    let mut head = begin(&mut sink, shard, id, error.status(), next)
        .header("Content-Type", b"application/xml")
        .number("Content-Length", xml.len() as u64);
    if error.status() == 503 {
        head = head.number("Retry-After", RETRY_AFTER_SECONDS);
    }
    head.finish();
    let mut parts = client.parts();
    sink.push_to(&mut parts);
    if !is_head {
        shard.counters.sent(Tier::Node, xml.len() as u64);
        parts.push_bytes(Bytes::from(xml));
    }
    match client.send(parts).await {
        Ok(_) => next,
        Err(_) => Next::Close,
    }
}

const RETRY_AFTER_SECONDS: u64 = 1;

/// Maps a failed origin request to the client's error and the failure metric.
pub(crate) fn origin_failure(error: &OriginError) -> (S3Error, metrics::Failure) {
    let because =
        |code, message: String| S3Error::because(code, Cow::<'static, str>::Owned(message));
    match error {
        OriginError::Unreachable { .. }
        | OriginError::Credentials { .. }
        | OriginError::Resting { .. } => (
            because(Code::ServiceUnavailable, format!("The origin is unavailable: {error}")),
            metrics::Failure::OriginUnreachable,
        ),
        OriginError::TimedOut { .. } => (
            because(Code::ServiceUnavailable, format!("The origin was too slow: {error}")),
            metrics::Failure::OriginTimeout,
        ),
        OriginError::Broken { .. } | OriginError::Malformed { .. } => (
            because(
                Code::ServiceUnavailable,
                format!("The origin's response was incomplete or invalid: {error}"),
            ),
            metrics::Failure::OriginBroken,
        ),
        OriginError::BodyAborted => {
            (because(Code::IncompleteBody, error.to_string()), metrics::Failure::ClientGone)
        }
        OriginError::Busy => (S3Error::new(Code::SlowDown), metrics::Failure::Overloaded),
        OriginError::Closed => {
            (because(Code::ServiceUnavailable, error.to_string()), metrics::Failure::Internal)
        }
    }
}
