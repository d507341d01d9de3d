//! Parses a request head without allocating. `httparse` splits it into tokens; this module then
//! checks the line endings and interprets the headers that control framing and the connection.
//!
//! Any input that two parsers could frame differently is rejected, to prevent request smuggling.

use std::mem::MaybeUninit;

use super::known::{Known, KnownFields};
use super::{
    BodyLength, FieldSpan, HEAD_BYTES_MAX, HEADER_BYTES_MAX, HEADERS_MAX, HeadError,
    METHOD_BYTES_MAX, Method, Parsed, REQUEST_LINE_BYTES_MAX, RequestHead, USER_METADATA_BYTES_MAX,
    Version,
};
use crate::ascii::{all, split_once};
use crate::hop::tokens;
use crate::percent::is_unreserved;

const USER_METADATA_PREFIX: &str = "x-amz-meta-";
/// Any number with this many digits fits a `u64`.
const CONTENT_LENGTH_DIGITS_MAX: usize = 19;

/// Parses the head at the start of `received`. Later bytes (a body or the next request) are
/// ignored.
pub fn parse_head(received: &[u8]) -> Result<Parsed<'_>, HeadError> {
    let window = &received[..received.len().min(HEAD_BYTES_MAX)];
    let mut storage = [const { MaybeUninit::uninit() }; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut []);
    let length = match request.parse_with_uninit_headers(window, &mut storage) {
        Ok(httparse::Status::Complete(length)) => length,
        Ok(httparse::Status::Partial) => return partial(window),
        Err(error) => return Err(diagnose(error, window)),
    };
    let bytes = &window[..length];
    let method = request.method.ok_or(HeadError::BadRequestLine)?;
    let line_start = offset(bytes, method.as_bytes());
    refuse_bare_line_feeds(bytes, line_start, request.headers)?;
    if length > REQUEST_LINE_BYTES_MAX {
        refuse_long_line(&bytes[line_start..])?;
    }
    if method.len() > METHOD_BYTES_MAX {
        return Err(HeadError::MethodTooLong);
    }
    let version = if request.version == Some(0) { Version::Http10 } else { Version::Http11 };
    let target = split_target(request.path.ok_or(HeadError::BadRequestLine)?)?;
    let summary = HeaderSummary::gather(request.headers, version)?;
    let head = RequestHead {
        bytes,
        method: Method::of(method),
        target: target.whole,
        path_raw: target.path_raw,
        query_raw: target.query_raw,
        version,
        host: summary.host(target.authority, version)?,
        body: summary.body(version)?,
        keep_alive: summary.keep_alive(version),
        expect_continue: summary.expect_continue,
        expects_otherwise: summary.expects_otherwise,
        known: summary.known,
        field_count: request.headers.len(),
        fields: [FieldSpan::default(); HEADERS_MAX],
    };
    // Filled in place, because the spans are large to move.
    let mut parsed = Ok(Parsed::Whole(head, length));
    if let Ok(Parsed::Whole(head, _)) = &mut parsed {
        fill_spans(&mut head.fields, bytes, request.headers);
    }
    parsed
}

fn partial(window: &[u8]) -> Result<Parsed<'_>, HeadError> {
    let line_start = window.iter().position(|byte| !matches!(byte, b'\r' | b'\n'));
    refuse_long_line(&window[line_start.unwrap_or(window.len())..])?;
    if window.len() == HEAD_BYTES_MAX { Err(HeadError::HeadTooLarge) } else { Ok(Parsed::Partial) }
}

/// `from_line` starts with the request line. The line ending does not count towards the limit.
fn refuse_long_line(from_line: &[u8]) -> Result<(), HeadError> {
    let length = memchr::memchr(b'\r', from_line).unwrap_or(from_line.len());
    if length > REQUEST_LINE_BYTES_MAX { Err(HeadError::RequestLineTooLong) } else { Ok(()) }
}

/// Rejects a line feed without a carriage return. The tokeniser ends a line at every line feed, so
/// it is enough to check three places: before the request line, before each header name, and at the
/// ends of the last two lines.
fn refuse_bare_line_feeds(
    bytes: &[u8],
    line_start: usize,
    headers: &[httparse::Header<'_>],
) -> Result<(), HeadError> {
    let follows_crlf = |at: usize| bytes[..at].ends_with(b"\r\n");
    let is_valid = bytes.ends_with(b"\r\n\r\n")
        && (2..=line_start).step_by(2).all(follows_crlf)
        && line_start.is_multiple_of(2)
        && headers.iter().all(|header| follows_crlf(offset(bytes, header.name.as_bytes())));
    if is_valid { Ok(()) } else { Err(HeadError::BareLineFeed) }
}

/// Converts a tokeniser error to the most specific [`HeadError`].
fn diagnose(error: httparse::Error, window: &[u8]) -> HeadError {
    match error {
        httparse::Error::TooManyHeaders => HeadError::TooManyHeaders,
        httparse::Error::Version => HeadError::BadVersion,
        httparse::Error::HeaderName => bad_name(window),
        httparse::Error::HeaderValue => HeadError::BadHeaderValue,
        _ if refuse_long_line(window).is_err() => HeadError::RequestLineTooLong,
        _ => HeadError::BadRequestLine,
    }
}

fn bad_name(window: &[u8]) -> HeadError {
    for line in window.split(|&byte| byte == b'\n').skip(1) {
        if matches!(line.first(), Some(b' ' | b'\t')) {
            return HeadError::FoldedHeader;
        }
        let name = line.split(|&byte| byte == b':').next().unwrap_or(line);
        if name.len() < line.len() && name.trim_ascii_end().len() < name.len() {
            return HeadError::SpaceBeforeColon;
        }
    }
    HeadError::BadHeaderName
}

struct TargetParts<'a> {
    whole: &'a str,
    authority: Option<&'a str>,
    path_raw: &'a str,
    query_raw: &'a str,
}

fn split_target(whole: &str) -> Result<TargetParts<'_>, HeadError> {
    let (authority, rest) = if whole.starts_with('/') {
        (None, whole)
    } else {
        let scheme = whole.get(..7).filter(|scheme| scheme.eq_ignore_ascii_case("http://"));
        let after = &whole[scheme.ok_or(HeadError::BadTarget)?.len()..];
        let end = after.find(['/', '?']).unwrap_or(after.len());
        (Some(&after[..end]), &after[end..])
    };
    if authority.is_some_and(|authority| !is_host(authority)) {
        return Err(HeadError::BadTarget);
    }
    let (path_raw, query_raw) = split_once(rest, b'?').unwrap_or((rest, ""));
    let path_raw = if path_raw.is_empty() { "/" } else { path_raw };
    Ok(TargetParts { whole, authority, path_raw, query_raw })
}

/// Whether `text` has only the characters of a host name or address with an optional port. User
/// information and paths are not allowed.
fn is_host(text: &str) -> bool {
    !text.is_empty()
        && all(text.as_bytes(), |byte| {
            is_unreserved(byte) | (byte == b':') | (byte == b'[') | (byte == b']')
        })
}

fn offset(bytes: &[u8], part: &[u8]) -> usize {
    part.as_ptr().addr() - bytes.as_ptr().addr()
}

fn fill_spans(fields: &mut [FieldSpan], bytes: &[u8], headers: &[httparse::Header<'_>]) {
    const { assert!(HEAD_BYTES_MAX <= u16::MAX as usize) };
    let to_u16 = |number: usize| number as u16;
    for (field, header) in fields.iter_mut().zip(headers) {
        *field = FieldSpan {
            name_start: to_u16(offset(bytes, header.name.as_bytes())),
            name_length: to_u16(header.name.len()),
            // An empty value may point outside the buffer.
            value_start: if header.value.is_empty() {
                0
            } else {
                to_u16(offset(bytes, header.value))
            },
            value_length: to_u16(header.value.len()),
        };
    }
}

/// The validated values of the headers that apply to this connection.
#[derive(Default)]
struct HeaderSummary<'a> {
    host: Option<&'a str>,
    content_length: Option<u64>,
    chunked: bool,
    expect_continue: bool,
    expects_otherwise: bool,
    has_close: bool,
    has_keep_alive: bool,
    header_bytes: usize,
    metadata_bytes: usize,
    known: KnownFields,
}

impl<'a> HeaderSummary<'a> {
    fn gather(
        headers: &[httparse::Header<'a>],
        version: Version,
    ) -> Result<HeaderSummary<'a>, HeadError> {
        let mut summary = HeaderSummary::default();
        for (position, header) in headers.iter().enumerate() {
            let known = Known::of(header.name.as_bytes());
            summary.known.add(known, position);
            summary.header_bytes += header.name.len() + header.value.len();
            match known {
                Known::Host => summary.note_host(header.value)?,
                Known::Expect => summary.note_expect(header.value, version),
                Known::Connection => summary.note_connection(header.value),
                Known::ContentLength => summary.note_content_length(header.value)?,
                Known::TransferEncoding => summary.note_transfer_encoding(header.value)?,
                Known::OtherAmz => summary.note_metadata(header),
                _ => {}
            }
        }
        if summary.header_bytes > HEADER_BYTES_MAX {
            return Err(HeadError::HeadersTooLarge { size_bytes: summary.header_bytes });
        }
        if summary.metadata_bytes > USER_METADATA_BYTES_MAX {
            return Err(HeadError::MetadataTooLarge { size_bytes: summary.metadata_bytes });
        }
        Ok(summary)
    }

    fn note_metadata(&mut self, header: &httparse::Header<'_>) {
        let size_bytes = header.name.len() + header.value.len();
        let prefix = header.name.get(..USER_METADATA_PREFIX.len());
        if prefix.is_some_and(|prefix| prefix.eq_ignore_ascii_case(USER_METADATA_PREFIX)) {
            self.metadata_bytes += size_bytes - USER_METADATA_PREFIX.len();
        }
    }

    fn note_host(&mut self, value: &'a [u8]) -> Result<(), HeadError> {
        let host = std::str::from_utf8(value).map_err(|_| HeadError::BadHost)?;
        if !host.is_empty() && !is_host(host) {
            return Err(HeadError::BadHost);
        }
        if self.host.replace(host).is_some() { Err(HeadError::RepeatedHost) } else { Ok(()) }
    }

    fn note_expect(&mut self, value: &[u8], version: Version) {
        // An empty list states no expectation (RFC 9110 §10.1.1).
        if value.is_empty() {
            return;
        }
        if !value.eq_ignore_ascii_case(b"100-continue") {
            self.expects_otherwise = true;
            return;
        }
        // An HTTP/1.0 client would not understand the interim response (RFC 9110 §10.1.1).
        self.expect_continue = version == Version::Http11;
    }

    fn note_connection(&mut self, value: &[u8]) {
        for token in tokens(value) {
            self.has_close |= token.eq_ignore_ascii_case(b"close");
            self.has_keep_alive |= token.eq_ignore_ascii_case(b"keep-alive");
        }
    }

    fn note_content_length(&mut self, value: &[u8]) -> Result<(), HeadError> {
        let digits = !value.is_empty() && value.iter().all(u8::is_ascii_digit);
        if !digits || value.len() > CONTENT_LENGTH_DIGITS_MAX {
            return Err(HeadError::BadContentLength);
        }
        let length = value.iter().fold(0, |sum, &digit| sum * 10 + u64::from(digit - b'0'));
        match self.content_length.replace(length) {
            Some(other) if other != length => Err(HeadError::DifferingContentLengths),
            _ => Ok(()),
        }
    }

    fn note_transfer_encoding(&mut self, value: &[u8]) -> Result<(), HeadError> {
        if self.chunked || !value.eq_ignore_ascii_case(b"chunked") {
            return Err(HeadError::BadTransferEncoding);
        }
        self.chunked = true;
        Ok(())
    }

    fn host(&self, authority: Option<&'a str>, version: Version) -> Result<&'a str, HeadError> {
        let host = match (authority, self.host) {
            (Some(authority), Some(host)) if !authority.eq_ignore_ascii_case(host) => {
                return Err(HeadError::HostMismatch);
            }
            (_, Some(host)) => host,
            (Some(authority), None) if version == Version::Http10 => authority,
            (_, None) => "",
        };
        if host.is_empty() && version == Version::Http11 {
            return Err(HeadError::MissingHost);
        }
        Ok(host)
    }

    fn body(&self, version: Version) -> Result<BodyLength, HeadError> {
        match (self.chunked, self.content_length) {
            (true, Some(_)) => Err(HeadError::TwoLengths),
            (true, None) if version == Version::Http10 => Err(HeadError::TransferEncodingTooNew),
            (true, None) => Ok(BodyLength::Chunked),
            (false, Some(length)) => Ok(BodyLength::Bytes(length)),
            (false, None) => Ok(BodyLength::None),
        }
    }

    fn keep_alive(&self, version: Version) -> bool {
        !self.has_close && (version == Version::Http11 || self.has_keep_alive)
    }
}
