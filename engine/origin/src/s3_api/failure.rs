//! The two ways in which an operation fails: with an S3 error response, or without a response.

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue};
use nilas_net::{Code, S3Error};

use crate::{AnswerBody, OriginAnswer, OriginError, OriginResult, Signer};

#[derive(Debug)]
pub(crate) enum Failure {
    /// The response is this S3 error.
    Refused(S3Error),
    /// There is no response.
    Broken(OriginError),
}

pub(crate) type Outcome<T> = Result<T, Failure>;

impl From<S3Error> for Failure {
    fn from(error: S3Error) -> Failure {
        Failure::Refused(error)
    }
}

impl From<OriginError> for Failure {
    fn from(error: OriginError) -> Failure {
        Failure::Broken(error)
    }
}

/// The `NotImplemented` error for a feature that this origin does not support.
pub(crate) fn not_implemented(what: &str) -> Failure {
    let message = format!("this bucket's origin does not implement {what}");
    Failure::Refused(S3Error::because(Code::NotImplemented, message))
}

/// An error with its default message.
pub(crate) fn refused(code: Code) -> Failure {
    Failure::Refused(S3Error::new(code))
}

/// An error that says what to change.
pub(crate) fn refused_because(code: Code, message: impl Into<String>) -> Failure {
    Failure::Refused(S3Error::because(code, message.into()))
}

/// Converts an S3 error into its response.
pub(crate) fn settle(
    outcome: Outcome<OriginAnswer>,
    resource: &str,
    is_head: bool,
) -> OriginResult {
    match outcome {
        Ok(response) => Ok(response),
        Err(Failure::Broken(error)) => Err(error),
        Err(Failure::Refused(error)) => Ok(error_response(&error, resource, is_head)),
    }
}

fn error_response(error: &S3Error, resource: &str, is_head: bool) -> OriginAnswer {
    if error.status() == 304 {
        return OriginAnswer::empty(304, HeaderMap::new());
    }
    let mut xml = Vec::new();
    error.write_xml(resource, "local", &mut xml);
    let mut response = xml_answer(error.status(), xml.into());
    if is_head {
        response.body = AnswerBody::empty();
    }
    response
}

/// A response with an XML body.
pub(crate) fn xml_answer(status: u16, xml: Bytes) -> OriginAnswer {
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    headers.insert(CONTENT_LENGTH, HeaderValue::from(xml.len()));
    let length = Some(xml.len() as u64);
    OriginAnswer { status, headers, body: AnswerBody::whole(xml), length }
}

/// The code in an XML error body of S3, Azure or GCS.
pub(crate) fn error_code(xml: &[u8]) -> Option<&str> {
    let (_, rest) = xml.utf8_chunks().next()?.valid().split_once("<Code>")?;
    let (code, _) = rest.split_once("</Code>")?;
    code.bytes().all(|byte| byte.is_ascii_alphanumeric()).then_some(code)
}

/// Rejects every signer but the node's, for an origin that cannot authorise S3 identities.
pub(crate) fn require_node_identity(signer: &Signer) -> Outcome<()> {
    let message = "This bucket's origin is not S3 and cannot authorise this request. Sign it with an access key \
        of this node that has no origin_access_key.";
    (*signer == Signer::Node)
        .then_some(())
        .ok_or_else(|| refused_because(Code::AccessDenied, message))
}
