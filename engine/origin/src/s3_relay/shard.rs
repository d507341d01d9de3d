//! The transport of reads on a shard: HTTP/1.1 over the shard's own sockets, without hyper or tokio's reactor.
//! `dial` opens a connection, `stream` moves its bytes, `body` reads a response on demand, and `pool` keeps the
//! connection for the next request. Only name lookups run on the control runtime.

mod body;
mod dial;
mod pool;
mod stream;

use std::io;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use nilas_net::head::Method as WireMethod;
use nilas_net::incoming::{BodyReader, ResponseError, parse_response, repair_head};

pub(crate) use self::pool::ShardPool;
use self::stream::Stream;
use super::S3Relay;
use super::download::response_of;
use super::endpoint::Endpoint;
use super::exchange::{Timeouts, Transport, read};
use super::head::Head;
use super::proxy::Proxy;
use crate::{OriginError, OriginResult, RequestBody};

/// Enough for a signed request without a session token.
const REQUEST_BYTES_USUAL: usize = 1024;

/// A connection to an endpoint, or to the proxy that forwards to it.
struct Connection {
    stream: Stream,
    endpoint: Endpoint,
    /// The proxy, unless the connection is direct or a tunnel.
    forwarder: Option<&'static Proxy>,
}

impl Transport for ShardPool {
    async fn exchange(&self, relay: &S3Relay, head: Head, body: RequestBody) -> OriginResult {
        assert!(matches!(body, RequestBody::Empty), "a shard sends only reads");
        let (reactor, endpoint) = (self.reactor(), &head.endpoint);
        let Timeouts { read_first_byte, body_idle, .. } = relay.time_limits;
        let (limit, body_idle) = self.timeouts().unwrap_or((read_first_byte, body_idle));
        let send = |mut connection: Connection| {
            let head = &head;
            async move {
                let response = reactor.timeout(limit, connection.send(head)).await;
                Ok((response.map_err(|_| endpoint.response_timed_out(limit))??, connection))
            }
        };
        let open = || dial::open(reactor, relay, endpoint);
        let (response, connection) = read(self.take(endpoint), open, send).await?;
        let (parts, reader) = response.into_parts();
        Ok(response_of(parts, body::start(self, connection, reader, body_idle)))
    }

    async fn sleep(&self, duration: Duration) {
        self.reactor().sleep(duration).await;
    }
}

impl Connection {
    async fn send(&mut self, head: &Head) -> Result<Response<BodyReader>, OriginError> {
        let Head { method, target, headers, .. } = head;
        let target = target.path_and_query().map_or("/", |target| target.as_str());
        let request = match self.forwarder {
            None => encode(method, target, headers),
            Some(proxy) => {
                let mut headers = headers.clone();
                proxy.add_headers(&mut headers, true);
                encode(method, &format!("{}{target}", self.endpoint), &headers)
            }
        };
        let response = round_trip(&mut self.stream, request, method == Method::GET).await;
        let response = response.map_err(|error| self.endpoint.no_usable_head(&error))?;
        match (self.forwarder, response.status()) {
            (Some(proxy), status @ StatusCode::PROXY_AUTHENTICATION_REQUIRED) => {
                Err(self.endpoint.unreachable(proxy.refusal(status)))
            }
            _ => Ok(response),
        }
    }
}

/// A request without a body. The types of its parts rule out line breaks.
fn encode(method: &Method, target: &str, headers: &HeaderMap) -> Vec<u8> {
    let mut request = Vec::with_capacity(REQUEST_BYTES_USUAL);
    let mut put = |parts: [&[u8]; 4]| parts.iter().for_each(|it| request.extend_from_slice(it));
    put([method.as_str().as_bytes(), b" ", target.as_bytes(), b" HTTP/1.1\r\n"]);
    for (name, value) in headers {
        put([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"]);
    }
    request.extend_from_slice(b"\r\n");
    request
}

/// Sends a request and receives the head of its response. Bytes of the body stay in the stream's input.
async fn round_trip(
    stream: &mut Stream,
    request: Vec<u8>,
    expects_body: bool,
) -> io::Result<Response<BodyReader>> {
    stream.send(request).await?;
    let method = if expects_body { WireMethod::Get } else { WireMethod::Head };
    loop {
        if let Some((response, head_bytes)) = parse_head(stream.input(), method)? {
            stream.consume(head_bytes);
            return Ok(response);
        }
        if !stream.receive(&mut Vec::new(), None).await? {
            return Err(io::Error::other("the connection was closed"));
        }
    }
}

/// The response at the start of `input` and the bytes of its head; `None` if that is incomplete.
fn parse_head(
    input: &[u8],
    method: WireMethod<'_>,
) -> io::Result<Option<(Response<BodyReader>, usize)>> {
    let repaired;
    let (parsed, original_bytes) = match parse_response(input, method) {
        Err(ResponseError::BadHeader) => {
            repaired = repair_head(input).map_err(io::Error::other)?;
            let Some((head, original_bytes)) = &repaired else { return Ok(None) };
            (parse_response(head, method), Some(*original_bytes))
        }
        parsed => (parsed, None),
    };
    let Some(parsed) = parsed.map_err(io::Error::other)? else { return Ok(None) };
    let mut headers = HeaderMap::with_capacity(parsed.headers().len());
    for (name, value) in parsed.headers() {
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(io::Error::other)?;
        headers.append(name, HeaderValue::from_bytes(value).map_err(io::Error::other)?);
    }
    let (status, head_bytes) = (parsed.status, original_bytes.unwrap_or(parsed.head_bytes));
    let mut response = Response::new(parsed.body);
    *response.status_mut() = StatusCode::from_u16(status).map_err(io::Error::other)?;
    *response.headers_mut() = headers;
    Ok(Some((response, head_bytes)))
}
