//! Parses an origin's HTTP/1.1 responses, without I/O: the head, then the body in any framing (RFC
//! 9112 §6.3).
//!
//! Harmless deviations are accepted: bare line feeds, a missing reason phrase, a repeated length.
//! Anything that makes the content or the end of the body ambiguous is rejected.

mod body;
mod repair;
#[cfg(test)]
mod tests;

use std::mem::MaybeUninit;

pub use body::BodyReader;
use body::Framing;
pub use repair::repair_head;

use crate::chunked::ChunkedDecoder;
use crate::head::Method;
use crate::hop::tokens;

/// Bytes of a response head, including the interim (1xx) responses before it.
pub const RESPONSE_HEAD_BYTES_MAX: usize = 64 * 1024;
/// Headers of one response. S3's 2 KiB of user metadata can make several hundred.
pub const RESPONSE_HEADERS_MAX: usize = 512;

/// A response that cannot be read. The connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResponseError {
    #[error("the response does not begin with an HTTP/1.x status line")]
    BadStatusLine,
    /// A header with an invalid name or value, or folded over two lines.
    #[error("the response has a malformed header")]
    BadHeader,
    #[error("the response head is longer than {RESPONSE_HEAD_BYTES_MAX} bytes")]
    HeadTooLarge,
    #[error("the response has more than {RESPONSE_HEADERS_MAX} headers")]
    TooManyHeaders,
    /// Status 101, although no request asks for an upgrade.
    #[error("the response switches to a protocol that was not requested")]
    UnexpectedUpgrade,
    #[error("the Content-Length of the response is not a decimal number")]
    BadContentLength,
    #[error("the response has two different values of Content-Length")]
    DifferingContentLengths,
    /// A coding that would leave the body encoded, or any coding on HTTP/1.0.
    #[error("the Transfer-Encoding of the response is not supported; only HTTP/1.1's 'chunked' is")]
    BadTransferEncoding,
    /// A malformed chunk or trailer, or one over the limits in [`crate::chunked`].
    #[error("the response body has a malformed chunk or trailer")]
    BadChunk,
    #[error("the connection was closed before the end of the response body")]
    Truncated,
}

/// The head of a final response, borrowed from the buffer that it was received into.
#[derive(Debug)]
pub struct Response<'a> {
    /// From 200 to 999.
    pub status: u16,
    /// The length of the head and any interim responses. The body starts at this offset.
    pub head_bytes: usize,
    /// The reader of the bytes that follow.
    pub body: BodyReader,
    headers: Vec<httparse::Header<'a>>,
}

impl<'a> Response<'a> {
    /// Names and trimmed values, in order. `Content-Length` is omitted if the body is chunked.
    pub fn headers(&self) -> impl ExactSizeIterator<Item = (&'a str, &'a [u8])> + use<'a, '_> {
        self.headers.iter().map(|header| (header.name, header.value))
    }
}

/// Parses the head of the response to a `method` request at the start of `received`, skipping interim responses.
/// `None` means that the head is incomplete: receive more, and parse again from the start.
pub fn parse_response<'a>(
    received: &'a [u8],
    method: Method<'_>,
) -> Result<Option<Response<'a>>, ResponseError> {
    let window = &received[..received.len().min(RESPONSE_HEAD_BYTES_MAX)];
    let mut head_bytes = 0;
    loop {
        let mut storage = [const { MaybeUninit::uninit() }; RESPONSE_HEADERS_MAX];
        let mut parsed = httparse::Response::new(&mut []);
        let progress = httparse::ParserConfig::default()
            .parse_response_with_uninit_headers(&mut parsed, &window[head_bytes..], &mut storage)
            .map_err(diagnose)?;
        let httparse::Status::Complete(length) = progress else {
            let is_full = window.len() == RESPONSE_HEAD_BYTES_MAX;
            return if is_full { Err(ResponseError::HeadTooLarge) } else { Ok(None) };
        };
        head_bytes += length;
        match parsed.code {
            None | Some(..100) => return Err(ResponseError::BadStatusLine),
            Some(101) => return Err(ResponseError::UnexpectedUpgrade),
            Some(100..200) => {}
            Some(status) => {
                let mut headers = parsed.headers.to_vec();
                let has_body = method != Method::Head && !matches!(status, 204 | 304);
                let body = body_reader(&mut headers, parsed.version == Some(1), has_body)?;
                return Ok(Some(Response { status, head_bytes, body, headers }));
            }
        }
    }
}

fn diagnose(error: httparse::Error) -> ResponseError {
    match error {
        httparse::Error::TooManyHeaders => ResponseError::TooManyHeaders,
        httparse::Error::HeaderName | httparse::Error::HeaderValue => ResponseError::BadHeader,
        _ => ResponseError::BadStatusLine,
    }
}

fn body_reader(
    headers: &mut Vec<httparse::Header<'_>>,
    is_http_11: bool,
    has_body: bool,
) -> Result<BodyReader, ResponseError> {
    let connection_has = |option: &[u8]| {
        values(headers, "connection").flat_map(tokens).any(|it| it.eq_ignore_ascii_case(option))
    };
    let mut keep_alive = !connection_has(b"close") && (is_http_11 || connection_has(b"keep-alive"));
    let framing = if !has_body {
        Framing::Length(0)
    } else if is_chunked(headers, is_http_11)? {
        let count = headers.len();
        headers.retain(|header| !header.name.eq_ignore_ascii_case("content-length"));
        // An intermediate proxy may have used the length, so later bytes cannot be trusted.
        keep_alive &= headers.len() == count;
        Framing::Chunked(ChunkedDecoder::allowing_padding())
    } else {
        content_length(headers)?.map_or(Framing::UntilClose, Framing::Length)
    };
    Ok(BodyReader::new(framing, keep_alive))
}

fn values<'a>(headers: &[httparse::Header<'a>], name: &str) -> impl Iterator<Item = &'a [u8]> {
    headers.iter().filter(move |it| it.name.eq_ignore_ascii_case(name)).map(|it| it.value)
}

fn is_chunked(headers: &[httparse::Header<'_>], is_http_11: bool) -> Result<bool, ResponseError> {
    let mut codings = values(headers, "transfer-encoding")
        .flat_map(tokens)
        .filter(|coding| !coding.eq_ignore_ascii_case(b"identity"));
    let Some(first) = codings.next() else { return Ok(false) };
    // A proxy may repeat the header of the server behind it without chunking the body twice.
    let only_chunked = codings.chain([first]).all(|it| it.eq_ignore_ascii_case(b"chunked"));
    if only_chunked && is_http_11 { Ok(true) } else { Err(ResponseError::BadTransferEncoding) }
}

fn content_length(headers: &[httparse::Header<'_>]) -> Result<Option<u64>, ResponseError> {
    let mut found = None;
    for item in values(headers, "content-length").flat_map(|it| it.split(|&byte| byte == b',')) {
        let length = decimal(item.trim_ascii()).ok_or(ResponseError::BadContentLength)?;
        if found.replace(length).is_some_and(|other| other != length) {
            return Err(ResponseError::DifferingContentLengths);
        }
    }
    Ok(found)
}

/// Unlike `str::parse`, refuses a sign.
fn decimal(digits: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(digits).ok()?;
    if text.starts_with('+') { None } else { text.parse().ok() }
}
