//! The error that a client of `/v1` sees, in the same form as those of `nilas-query`: a kind, which selects the status,
//! and a message that says what to change.

use axum::Json;
use axum::response::{IntoResponse, Response};
use http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};
use serde::Serialize;

/// The result of everything that can fail a request.
pub(crate) type Result<T, E = ApiError> = std::result::Result<T, E>;

/// What went wrong, as the `kind` of an error response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ErrorKind {
    /// Credentials are missing or wrong.
    Unauthenticated,
    /// The credentials do not allow the request.
    Forbidden,
    /// A parameter, a record or a body is wrong.
    InvalidInput,
    /// A body is larger than its limit.
    TooLarge,
    /// No such path, deployment, run, queue or value.
    NotFound,
    /// The current state does not allow the request.
    Conflict,
    /// What the request starts from is no longer retained.
    Gone,
    /// `If-Match` or `If-None-Match` does not hold.
    PreconditionFailed,
    /// Too much work is waiting.
    QueueFull,
    /// Postgres, the node, the catalog or `nilas-query` did not respond.
    Unavailable,
    /// A container did not start, or gave no valid response.
    ContainerFailed,
    /// A fault in this process.
    Internal,
}

impl ErrorKind {
    fn status(self) -> StatusCode {
        match self {
            Self::Unauthenticated => StatusCode::UNAUTHORIZED,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::InvalidInput => StatusCode::BAD_REQUEST,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::Conflict => StatusCode::CONFLICT,
            Self::Gone => StatusCode::GONE,
            Self::PreconditionFailed => StatusCode::PRECONDITION_FAILED,
            Self::QueueFull => StatusCode::TOO_MANY_REQUESTS,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::ContainerFailed => StatusCode::BAD_GATEWAY,
            Self::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    /// An error of this kind.
    pub(crate) fn error(self, message: impl Into<String>) -> ApiError {
        ApiError { kind: self, message: message.into() }
    }
}

/// The body of an error response.
#[derive(Clone, Debug, Serialize, thiserror::Error)]
#[error("{message}")]
pub(crate) struct ApiError {
    /// What went wrong.
    pub kind: ErrorKind,
    /// What failed and what to do about it.
    pub message: String,
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let kind = self.kind;
        let mut response = (kind.status(), Json(&self)).into_response();
        let headers = response.headers_mut();
        match kind {
            // A Basic challenge would make a browser store the key and send it for any web page.
            ErrorKind::Unauthenticated => {
                headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            }
            ErrorKind::QueueFull | ErrorKind::Unavailable => {
                headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
            }
            ErrorKind::Internal => tracing::error!("a request failed: {self}"),
            _ => {}
        }
        response
    }
}
