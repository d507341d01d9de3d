//! Translates the services' errors to S3 errors. Only the status and the code are passed on,
//! because a service's message may quote the request's signature.

use nilas_net::{Code, S3Error};

use crate::answer::is_throttling_code;
use crate::s3_api::failure::{Failure, Outcome, error_code};
use crate::{OriginAnswer, is_token_error};

/// Bytes of an error body that are read.
const ERROR_BYTES_MAX: usize = 64 << 10;

pub(super) async fn translate_error(answer: OriginAnswer) -> S3Error {
    let OriginAnswer { status, headers, body, .. } = answer;
    let body = body.collect(ERROR_BYTES_MAX).await.unwrap_or_default();
    let in_header = headers.get("x-ms-error-code").and_then(|code| code.to_str().ok());
    let theirs = in_header.or_else(|| error_code(&body)).unwrap_or("without an error code");
    let code = s3_code(status, theirs);
    let message = match code {
        Code::AccessDenied => "Check the node's origin credentials and their permissions.",
        code => code.message(),
    };
    S3Error::because(code, format!("The origin responded {status} {theirs}. {message}"))
}

fn s3_code(status: u16, code: &str) -> Code {
    match (status, code) {
        (304, _) => Code::NotModified,
        (_, "ContainerNotFound" | "NoSuchBucket") => Code::NoSuchBucket,
        (_, "NoSuchUpload") => Code::NoSuchUpload,
        (_, "InvalidPart" | "InvalidBlockList" | "InvalidBlockId") => Code::InvalidPart,
        (_, "InvalidBucketName") => Code::InvalidBucketName,
        (412, _) | (_, "BlobAlreadyExists") => Code::PreconditionFailed,
        (401 | 403, _) | (_, "PublicAccessNotPermitted" | "InvalidAuthenticationInfo") => {
            Code::AccessDenied
        }
        (400, code) if is_token_error(code) => Code::AccessDenied,
        (404, _) => Code::NoSuchKey,
        (408, _) => Code::RequestTimeout,
        (413, _) => Code::EntityTooLarge,
        (416, _) => Code::InvalidRange,
        (429, _) => Code::SlowDown,
        // SlowDown guarantees that a write had no effect. Other 503s do not.
        (503, code) if is_throttling_code(code) => Code::SlowDown,
        (503, _) => Code::ServiceUnavailable,
        (501, _) => Code::NotImplemented,
        (500.., _) => Code::InternalError,
        _ => Code::InvalidRequest,
    }
}

/// The S3 code of an operation that was refused.
pub(super) fn refusal_code<T>(outcome: &Outcome<T>) -> Option<Code> {
    match outcome {
        Err(Failure::Refused(error)) => Some(error.code),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttling_outages_and_expired_tokens_get_different_codes() {
        for (status, theirs, ours) in [
            (503, "ServerBusy", Code::SlowDown),
            (503, "SlowDown", Code::SlowDown),
            (429, "rateLimitExceeded", Code::SlowDown),
            (503, "ServiceUnavailable", Code::ServiceUnavailable),
            (503, "without an error code", Code::ServiceUnavailable),
            (500, "OperationTimedOut", Code::InternalError),
            (400, "ExpiredToken", Code::AccessDenied),
            (400, "InvalidArgument", Code::InvalidRequest),
        ] {
            assert_eq!(s3_code(status, theirs), ours, "{status} {theirs}");
        }
    }
}
