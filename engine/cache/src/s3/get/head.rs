//! Builds the heads of responses that are served from the cache, from the mapping's headers and the request.

use std::rc::Rc;

use nilas_base::ByteRange;
use nilas_net::operation::overrides;
use nilas_net::response::ResponseHead;
use nilas_origin::Signer;

use super::Served;
use crate::metrics::Tier;
use crate::object::mapping::{Mapping, Part};
use crate::s3::answer::{self, HeadSink};
use crate::s3::client::Client;
use crate::s3::request::{Next, Request};
use crate::shard::Shard;

/// The portion of an object that a response covers.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape<'a> {
    /// The whole object: 200.
    Whole,
    /// A requested range: 206.
    Slice(ByteRange),
    /// One part of a multipart object: 206.
    Part(&'a Part),
}

impl Shape<'_> {
    pub(super) fn status(self) -> u16 {
        match self {
            Shape::Whole => 200,
            Shape::Slice(_) | Shape::Part(_) => 206,
        }
    }

    /// The byte range that the response covers in an object of `length` bytes.
    pub(super) fn bytes(self, length: u64) -> ByteRange {
        match self {
            Shape::Whole => ByteRange::new(0, length),
            Shape::Slice(slice) => slice,
            Shape::Part(part) => part.range,
        }
    }
}

/// Writes the head of a 200 or 206.
pub(super) fn write(
    shard: &Shard,
    request: &Request<'_>,
    (mapping, signer): (&Mapping, &Signer),
    shape: Shape<'_>,
) -> HeadSink {
    let mut sink = HeadSink::new(shard);
    let next = request.next(shard);
    let head = answer::begin(&mut sink, shard, request.id, shape.status(), next);
    let mut head = put_lines(head, mapping.headers_for(signer), request);
    let bytes = shape.bytes(mapping.length);
    head = match (shape, &mapping.checksums) {
        (Shape::Whole, Some(checksums)) if request.classified.checksum_mode => {
            head.lines(checksums)
        }
        (Shape::Whole, _) => head,
        (Shape::Slice(_), _) => head.content_range(bytes, mapping.length),
        (Shape::Part(part), _) => head.lines(&part.lines).content_range(bytes, mapping.length),
    };
    head.number("Content-Length", bytes.len()).finish();
    sink
}

/// Writes the mapping's header lines, and applies the query's `response-*` overrides.
fn put_lines<'s>(
    mut head: ResponseHead<'s, HeadSink>,
    lines: &[u8],
    request: &Request<'_>,
) -> ResponseHead<'s, HeadSink> {
    let query = request.head.query_raw();
    if query.is_empty() || overrides(query).next().is_none() {
        return head.lines(lines);
    }
    let is_overridden = |line: &[u8]| overrides(query).any(|(name, _)| is_named(line, name));
    for line in lines.split_inclusive(|&byte| byte == b'\n') {
        if !is_overridden(line) {
            head = head.lines(line);
        }
    }
    overrides(query).fold(head, |head, (name, pair)| head.header_of(name, pair))
}

/// Whether a header line has this name, ignoring case.
fn is_named(line: &[u8], name: &str) -> bool {
    line.get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name.as_bytes()))
        && line.get(name.len()) == Some(&b':')
}

/// Responds to a HEAD request.
pub(super) async fn alone(
    shard: &Rc<Shard>,
    client: &Client,
    request: &Request<'_>,
    read: (&Mapping, &Signer),
    shape: Shape<'_>,
) -> Served {
    send(shard, client, request, write(shard, request, read, shape), shape.status()).await
}

/// The object's headers that a 304 response includes (RFC 9110 §15.4.5).
const NOT_MODIFIED_HEADERS: [&str; 6] =
    ["etag", "last-modified", "accept-ranges", "cache-control", "expires", "vary"];

/// Responds with 304.
pub(super) async fn not_modified(
    shard: &Rc<Shard>,
    client: &Client,
    request: &Request<'_>,
    mapping: &Mapping,
) -> Served {
    let mut sink = HeadSink::new(shard);
    let mut head = answer::begin(&mut sink, shard, request.id, 304, request.next(shard));
    for line in mapping.headers.split_inclusive(|&byte| byte == b'\n') {
        if NOT_MODIFIED_HEADERS.iter().any(|name| is_named(line, name)) {
            head = head.lines(line);
        }
    }
    head.finish();
    send(shard, client, request, sink, 304).await
}

async fn send(
    shard: &Rc<Shard>,
    client: &Client,
    request: &Request<'_>,
    sink: HeadSink,
    status: u16,
) -> Served {
    let mut parts = client.parts();
    sink.push_to(&mut parts);
    let sent = client.send(parts).await;
    request.count(shard, status, Tier::Mapping);
    Served::Done(if sent.is_ok() { request.next(shard) } else { Next::Close })
}
