//! Responses that write-back gives in the origin's place.

use http::HeaderMap;
use nilas_net::{Code, S3Error};
use nilas_origin::{AnswerBody, OriginAnswer, OriginRequest};

use crate::Error;
use crate::request::{header, set_header};

/// Marks the errors that are made here. The listener replaces this header with its own.
const SERVER: &str = "nilas-write-back";

/// A response without a body.
pub(crate) fn empty(status: u16, mut headers: HeaderMap) -> OriginAnswer {
    set_header(&mut headers, "content-length", "0");
    OriginAnswer::empty(status, headers)
}

/// A 200 response with the origin's headers and an edited body.
pub(crate) fn edited(mut headers: HeaderMap, body: Vec<u8>) -> OriginAnswer {
    let length = body.len() as u64;
    set_header(&mut headers, "content-length", &length.to_string());
    let body = AnswerBody::whole(body.into());
    OriginAnswer { status: 200, headers, body, length: Some(length) }
}

/// A 200 with an XML document.
pub(crate) fn xml(body: Vec<u8>) -> OriginAnswer {
    let mut headers = HeaderMap::new();
    set_header(&mut headers, "content-type", "application/xml");
    set_header(&mut headers, "content-length", &body.len().to_string());
    OriginAnswer {
        status: 200,
        headers,
        length: Some(body.len() as u64),
        body: AnswerBody::whole(body.into()),
    }
}

pub(crate) fn error(error: &S3Error, request: &OriginRequest) -> OriginAnswer {
    error_at(error, &request.path_raw)
}

pub(crate) fn error_at(error: &S3Error, path: &str) -> OriginAnswer {
    let mut body = Vec::new();
    error.write_xml(path, "", &mut body);
    let mut answer = OriginAnswer { status: error.status(), ..xml(body) };
    set_header(&mut answer.headers, "server", SERVER);
    answer
}

/// Whether a response comes from [`error`], so that its code has yet to be read.
pub(crate) fn is_own_error(answer: &OriginAnswer) -> bool {
    header(&answer.headers, "server") == Some(SERVER)
}

/// A 503 for a request that has had no effect.
pub(crate) fn unavailable(error: &Error, request: &OriginRequest) -> OriginAnswer {
    slow_down(error, &request.path_raw)
}

/// A 503 without a throttling code, so that the cache holds the key as after any ambiguous write.
pub(crate) fn ambiguous(path: &str) -> OriginAnswer {
    let message = "The node that owns the key's write-back partition did not confirm the write, which may still \
        take effect. Try again, and see nilas write-back status.";
    error_at(&S3Error::because(Code::ServiceUnavailable, message), path)
}

pub(crate) fn slow_down(error: &Error, path: &str) -> OriginAnswer {
    let mut answer = error_at(
        &S3Error::because(Code::SlowDown, format!("Write-back is delayed: {error}.")),
        path,
    );
    set_header(&mut answer.headers, "retry-after", "1");
    answer
}
