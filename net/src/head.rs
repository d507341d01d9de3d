//! The HTTP request head, parsed in one pass without allocating. Fields are spans of the receive
//! buffer.
//!
//! Ambiguous requests (two lengths, a folded header, a bare line feed and so on) are rejected here,
//! so later layers need not handle them. `parse` has the parser and `error` lists the rejections.

mod error;
mod known;
mod parse;
#[cfg(test)]
mod tests;

pub(crate) use error::HeadError;
pub(crate) use known::{Known, ORDERED_FIELDS_MAX};
pub use parse::parse_head;

use crate::ascii::same_name;
use known::KnownFields;

/// Enough for a fully escaped key of 1,024 bytes and a presigned query with a long session token.
pub(crate) const REQUEST_LINE_BYTES_MAX: usize = 8 * 1024;
/// S3's limit on all header names and values together.
pub const HEADER_BYTES_MAX: usize = 8 * 1024;
/// S3's limit on user metadata: names (without `x-amz-meta-`) and values together.
pub(crate) const USER_METADATA_BYTES_MAX: usize = 2 * 1024;
pub const HEADERS_MAX: usize = 100;
/// The request line and header limits, plus separators. Offsets into a head fit in 16 bits.
pub const HEAD_BYTES_MAX: usize = 17 * 1024;
pub(crate) const METHOD_BYTES_MAX: usize = 32;

/// The result of parsing the bytes received so far.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would be an allocation a request")]
pub enum Parsed<'a> {
    /// The head is incomplete. Read more, then parse again from the start.
    Partial,
    /// A complete head and its length in bytes.
    Whole(RequestHead<'a>, usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method<'a> {
    Get,
    Head,
    Put,
    Post,
    Delete,
    Options,
    /// Any other token, as sent.
    Other(&'a str),
}

impl<'a> Method<'a> {
    /// Method names are case-sensitive.
    pub fn of(name: &'a str) -> Method<'a> {
        match name {
            "GET" => Method::Get,
            "HEAD" => Method::Head,
            "PUT" => Method::Put,
            "POST" => Method::Post,
            "DELETE" => Method::Delete,
            "OPTIONS" => Method::Options,
            other => Method::Other(other),
        }
    }

    pub fn name(self) -> &'a str {
        match self {
            Method::Get => "GET",
            Method::Head => "HEAD",
            Method::Put => "PUT",
            Method::Post => "POST",
            Method::Delete => "DELETE",
            Method::Options => "OPTIONS",
            Method::Other(name) => name,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    Http10,
    Http11,
}

/// How the body that follows a head is delimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyLength {
    None,
    /// A `Content-Length`, which may be zero.
    Bytes(u64),
    /// In HTTP chunks; see [`crate::chunked`].
    Chunked,
}

/// A name and a value as offsets into the head.
#[derive(Clone, Copy, Debug, Default)]
struct FieldSpan {
    name_start: u16,
    name_length: u16,
    value_start: u16,
    value_length: u16,
}

/// One request head, borrowed from the buffer it was received into.
#[derive(Debug)]
pub struct RequestHead<'a> {
    bytes: &'a [u8],
    method: Method<'a>,
    target: &'a str,
    path_raw: &'a str,
    query_raw: &'a str,
    version: Version,
    host: &'a str,
    body: BodyLength,
    keep_alive: bool,
    expect_continue: bool,
    expects_otherwise: bool,
    known: KnownFields,
    field_count: usize,
    fields: [FieldSpan; HEADERS_MAX],
}

impl<'a> RequestHead<'a> {
    pub fn method(&self) -> Method<'a> {
        self.method
    }

    /// The request target, as sent.
    pub fn target(&self) -> &'a str {
        self.target
    }

    /// The path, as sent; begins with `/`.
    pub fn path_raw(&self) -> &'a str {
        self.path_raw
    }

    /// The query, as sent, without its `?`; empty when there is none.
    pub fn query_raw(&self) -> &'a str {
        self.query_raw
    }

    pub fn version(&self) -> Version {
        self.version
    }

    /// The host as sent, port included; empty only on HTTP/1.0.
    pub fn host(&self) -> &'a str {
        self.host
    }

    /// How the body is delimited.
    pub fn body(&self) -> BodyLength {
        self.body
    }

    /// The `Content-Length`, if one was sent.
    pub fn content_length(&self) -> Option<u64> {
        match self.body {
            BodyLength::Bytes(length) => Some(length),
            BodyLength::None | BodyLength::Chunked => None,
        }
    }

    /// Whether the body comes in HTTP chunks.
    pub fn is_chunked(&self) -> bool {
        self.body == BodyLength::Chunked
    }

    /// Whether the client keeps the connection open after this request.
    pub fn keep_alive(&self) -> bool {
        self.keep_alive
    }

    /// Whether the client waits for `100 Continue` before it sends a body.
    pub fn expect_continue(&self) -> bool {
        self.expect_continue
    }

    /// Whether `Expect` has a value other than `100-continue`. The server may reject or ignore it.
    pub fn expects_otherwise(&self) -> bool {
        self.expects_otherwise
    }

    /// Whether the request has `Cache-Control: max-age=0`. `no-cache` does not count, because some clients send it with
    /// every request.
    #[inline]
    pub fn demands_revalidation(&self) -> bool {
        self.only(Known::CacheControl).is_some_and(|it| it.eq_ignore_ascii_case(b"max-age=0"))
    }

    /// The headers in request order. Values are trimmed of surrounding whitespace.
    pub fn headers(
        &self,
    ) -> impl ExactSizeIterator<Item = (&'a str, &'a [u8])> + Clone + use<'a, '_> {
        self.fields().map(|(name, value)| {
            (std::str::from_utf8(name).expect("a header name is a token, hence ASCII"), value)
        })
    }

    /// As `headers`, but with names as bytes, which avoids UTF-8 validation.
    pub(crate) fn fields(
        &self,
    ) -> impl ExactSizeIterator<Item = (&'a [u8], &'a [u8])> + Clone + use<'a, '_> {
        let bytes = self.bytes;
        self.fields[..self.field_count].iter().map(move |field| field.read(bytes))
    }

    /// The name and value at a position of [`RequestHead::fields`].
    #[inline]
    pub(crate) fn field(&self, position: usize) -> (&'a [u8], &'a [u8]) {
        self.fields[position].read(self.bytes)
    }

    /// A fingerprint of the header order. Two heads with at most [`ORDERED_FIELDS_MAX`] fields have
    /// the same fingerprint only if they have the same sequence of [`Known`] values.
    #[inline]
    pub(crate) fn order(&self) -> u128 {
        self.known.order
    }

    /// How often a known header occurs.
    #[inline]
    pub(crate) fn count(&self, known: Known) -> usize {
        self.known.count(known)
    }

    /// The value of a known header that occurs exactly once.
    #[inline]
    pub(crate) fn only(&self, known: Known) -> Option<&'a [u8]> {
        self.known.only(known).map(|position| self.field(position).1)
    }

    /// The value of the first header with this name, compared case-insensitively.
    pub fn header(&self, name: &str) -> Option<&'a [u8]> {
        self.headers_named(name).next()
    }

    /// As `header`, but `None` if the value is not UTF-8.
    pub fn header_text(&self, name: &str) -> Option<&'a str> {
        self.header(name).and_then(|value| std::str::from_utf8(value).ok())
    }

    /// Every value of this name, in order.
    pub fn headers_named<'n>(
        &self,
        name: &'n str,
    ) -> impl Iterator<Item = &'a [u8]> + Clone + use<'a, 'n, '_> {
        let (bytes, fields) = (self.bytes, self.fields[..self.field_count].iter());
        fields
            .filter(move |field| usize::from(field.name_length) == name.len())
            .map(move |field| field.read(bytes))
            .filter_map(move |(found, value)| same_name(found, name.as_bytes()).then_some(value))
    }
}

impl FieldSpan {
    #[inline]
    fn read(self, bytes: &[u8]) -> (&[u8], &[u8]) {
        let name = &bytes[usize::from(self.name_start)..][..usize::from(self.name_length)];
        let value = &bytes[usize::from(self.value_start)..][..usize::from(self.value_length)];
        (name, value)
    }
}
