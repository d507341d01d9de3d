//! The reasons for rejecting a request head, and the S3 errors that the client receives for them.

use super::{
    HEAD_BYTES_MAX, HEADER_BYTES_MAX, HEADERS_MAX, METHOD_BYTES_MAX, REQUEST_LINE_BYTES_MAX,
    USER_METADATA_BYTES_MAX,
};
use crate::{Code, S3Error};

/// Why a head was rejected. The connection cannot be reused afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeadError {
    #[error(
        "The request line is longer than {REQUEST_LINE_BYTES_MAX} bytes. Shorten the key or the query."
    )]
    RequestLineTooLong,
    #[error(
        "The request head is longer than {HEAD_BYTES_MAX} bytes. Send fewer or shorter headers."
    )]
    HeadTooLarge,
    #[error("The request has more than {HEADERS_MAX} headers. Send fewer.")]
    TooManyHeaders,
    #[error(
        "Your request header section exceeds the maximum allowed size of {HEADER_BYTES_MAX} bytes."
    )]
    HeadersTooLarge {
        /// Bytes of names and values.
        size_bytes: usize,
    },
    #[error(
        "Your metadata headers exceed the maximum allowed metadata size of {USER_METADATA_BYTES_MAX} bytes."
    )]
    MetadataTooLarge {
        /// Bytes of names and values.
        size_bytes: usize,
    },
    #[error("A line of the request head ends in a line feed alone. End each with CR LF.")]
    BareLineFeed,
    #[error("A header is folded over two lines. Send each on one line.")]
    FoldedHeader,
    #[error("A header has white space before its colon. Remove it.")]
    SpaceBeforeColon,
    #[error("A header name is empty or contains an invalid character.")]
    BadHeaderName,
    #[error("A header value contains a control character. Remove or encode it.")]
    BadHeaderValue,
    #[error(
        "The first line is not an HTTP request line (method, target and version, separated by \
         single spaces)."
    )]
    BadRequestLine,
    #[error("The method's name is longer than {METHOD_BYTES_MAX} bytes.")]
    MethodTooLong,
    #[error("The HTTP version of the request is not supported. Use HTTP/1.1.")]
    BadVersion,
    #[error("The request target must begin with '/' or be an http:// address.")]
    BadTarget,
    #[error(
        "The request target and the Host header name different hosts. Send the same host in both."
    )]
    HostMismatch,
    #[error("The Host header is missing or empty. HTTP/1.1 requires it.")]
    MissingHost,
    #[error("The Host header appears more than once. Send it once.")]
    RepeatedHost,
    #[error("The Host header must be a host name with an optional port.")]
    BadHost,
    #[error(
        "The Content-Length header must be one decimal number, without sign, spaces or commas."
    )]
    BadContentLength,
    #[error("There are two Content-Length headers and they differ. Send one.")]
    DifferingContentLengths,
    #[error("The request has both Content-Length and Transfer-Encoding. Send only one of them.")]
    TwoLengths,
    #[error("The only Transfer-Encoding supported is 'chunked', once.")]
    BadTransferEncoding,
    #[error("HTTP/1.0 has no Transfer-Encoding. Use HTTP/1.1 or send a Content-Length.")]
    TransferEncodingTooNew,
}

impl From<HeadError> for S3Error {
    fn from(error: HeadError) -> S3Error {
        let code = match error {
            HeadError::HeadTooLarge
            | HeadError::TooManyHeaders
            | HeadError::HeadersTooLarge { .. } => Code::RequestHeaderSectionTooLarge,
            HeadError::MetadataTooLarge { .. } => Code::MetadataTooLarge,
            HeadError::RequestLineTooLong | HeadError::BadTarget => Code::InvalidURI,
            HeadError::BadVersion => Code::UnsupportedHttpVersion,
            HeadError::BadTransferEncoding => Code::NotImplemented,
            _ => Code::BadRequest,
        };
        let response = S3Error::because(code, error.to_string());
        match error {
            HeadError::HeadersTooLarge { size_bytes } => response
                .with("Size", size_bytes.to_string())
                .with("MaxSizeAllowed", HEADER_BYTES_MAX.to_string()),
            HeadError::MetadataTooLarge { size_bytes } => response
                .with("Size", size_bytes.to_string())
                .with("MaxSizeAllowed", USER_METADATA_BYTES_MAX.to_string()),
            _ => response,
        }
    }
}
