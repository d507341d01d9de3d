//! Writes response heads directly into a sink, without allocating or using `std::fmt`. Line breaks
//! and NULs in header values become spaces, which prevents header injection.

use nilas_base::ByteRange;

use crate::Sink;
use crate::ascii::all;
use crate::date::{UnixSeconds, http_date};
use crate::query::Pair;
use crate::sink::put_decimal;

/// The interim response to `Expect: 100-continue`.
pub const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// Writes one response head. The head is incomplete until [`ResponseHead::finish`] is called.
#[derive(Debug)]
pub struct ResponseHead<'s, S: Sink + ?Sized> {
    sink: &'s mut S,
}

impl<'s, S: Sink + ?Sized> ResponseHead<'s, S> {
    /// Writes the status line.
    #[inline]
    pub fn new(sink: &'s mut S, status: u16) -> Self {
        // The most common status.
        if status == 206 {
            sink.put(b"HTTP/1.1 206 Partial Content\r\n");
            return ResponseHead { sink };
        }
        sink.put(b"HTTP/1.1 ");
        put_decimal(sink, u64::from(status));
        sink.put(b" ");
        sink.put(reason(status).as_bytes());
        sink.put(b"\r\n");
        ResponseHead { sink }
    }

    #[inline]
    pub fn header(self, name: &str, value: &[u8]) -> Self {
        self.sink.put(name.as_bytes());
        self.sink.put(b": ");
        put_value(self.sink, value);
        self.sink.put(b"\r\n");
        self
    }

    /// Writes a header whose value is a query parameter, decoded up to its first bad escape.
    pub fn header_of(self, name: &str, parameter: Pair<'_>) -> Self {
        self.sink.put(name.as_bytes());
        self.sink.put(b": ");
        let _ = parameter.decode_pieces(|piece| put_value(self.sink, piece));
        self.sink.put(b"\r\n");
        self
    }

    /// Writes a header whose value is a number.
    #[inline]
    pub fn number(self, name: &str, value: u64) -> Self {
        self.sink.put(name.as_bytes());
        self.sink.put(b": ");
        put_decimal(self.sink, value);
        self.sink.put(b"\r\n");
        self
    }

    /// Writes a header whose value is a date.
    pub fn date(self, name: &str, value: UnixSeconds) -> Self {
        self.header(name, &http_date(value))
    }

    /// `Content-Range` of a 206: `range` is not empty and lies within `length`.
    pub fn content_range(self, range: ByteRange, length: u64) -> Self {
        assert!(!range.is_empty() && range.end <= length, "a 206 carries at least one byte");
        self.sink.put(b"Content-Range: bytes ");
        put_decimal(self.sink, range.start);
        self.sink.put(b"-");
        put_decimal(self.sink, range.end - 1);
        self.sink.put(b"/");
        put_decimal(self.sink, length);
        self.sink.put(b"\r\n");
        self
    }

    /// Writes preformatted header lines, each with its line ending.
    #[inline]
    pub fn lines(self, lines: &[u8]) -> Self {
        self.sink.put(lines);
        self
    }

    /// Ends the head.
    pub fn finish(self) {
        self.sink.put(b"\r\n");
    }
}

#[inline]
fn put_value<S: Sink + ?Sized>(sink: &mut S, value: &[u8]) {
    if all(value, |byte| byte >= b' ') { sink.put(value) } else { put_sanitised_value(sink, value) }
}

#[cold]
fn put_sanitised_value<S: Sink + ?Sized>(sink: &mut S, value: &[u8]) {
    let mut rest = value;
    while let Some(at) = memchr::memchr3(b'\r', b'\n', 0, rest) {
        sink.put(&rest[..at]);
        sink.put(b" ");
        rest = &rest[at + 1..];
    }
    sink.put(rest);
}

/// The reason phrase of a status, or an empty string if the status is unknown.
pub(crate) fn reason(status: u16) -> &'static str {
    match status {
        100 => "Continue",
        200 => "OK",
        201 => "Created",
        202 => "Accepted",
        204 => "No Content",
        206 => "Partial Content",
        301 => "Moved Permanently",
        302 => "Found",
        303 => "See Other",
        304 => "Not Modified",
        307 => "Temporary Redirect",
        308 => "Permanent Redirect",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        408 => "Request Timeout",
        409 => "Conflict",
        411 => "Length Required",
        412 => "Precondition Failed",
        413 => "Content Too Large",
        414 => "URI Too Long",
        416 => "Range Not Satisfiable",
        417 => "Expectation Failed",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        500 => "Internal Server Error",
        501 => "Not Implemented",
        502 => "Bad Gateway",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        505 => "HTTP Version Not Supported",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_is_valid_http() {
        let mut head = Vec::new();
        ResponseHead::new(&mut head, 206)
            .number("Content-Length", 10)
            .content_range(ByteRange::new(5, 15), 100)
            .date("Last-Modified", UnixSeconds(784_111_777))
            .header("ETag", b"\"a\"")
            .finish();
        assert_eq!(
            std::str::from_utf8(&head).expect("ASCII"),
            "HTTP/1.1 206 Partial Content\r\nContent-Length: 10\r\nContent-Range: bytes 5-14/100\r\n\
             Last-Modified: Sun, 06 Nov 1994 08:49:37 GMT\r\nETag: \"a\"\r\n\r\n"
        );
    }

    #[test]
    fn a_value_cannot_open_a_new_line() {
        let mut head = Vec::new();
        ResponseHead::new(&mut head, 200).header("a", b"x\r\nb: y\0\n").finish();
        assert_eq!(head, b"HTTP/1.1 200 OK\r\na: x  b: y  \r\n\r\n");
    }
}
