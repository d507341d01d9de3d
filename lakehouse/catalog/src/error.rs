//! Errors in the form and with the statuses of the REST specification.
//! After a 409, clients delete the files of their commit. So a commit that may have been applied never gets one.

use axum::Json;
use axum::response::{IntoResponse, Response};
use http::header::WWW_AUTHENTICATE;
use http::{HeaderValue, StatusCode};
use serde_json::json;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// Messages quote names and values from requests.
const MESSAGE_CHARACTERS_MAX: usize = 2000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    BadRequest,
    NotAuthorized,
    Forbidden,
    NoSuchRoute,
    NoSuchNamespace,
    NoSuchTable,
    NoSuchView,
    AlreadyExists,
    NamespaceNotEmpty,
    /// A requirement does not hold. The client loads the table and tries again.
    CommitFailed,
    /// Another commit came first. The catalog itself tries again.
    Overtaken,
    TooLarge,
    Unprocessable,
    CommitStateUnknown,
    /// A metadata file is missing, altered or malformed.
    DamagedTable,
    /// Nothing was changed.
    Unavailable,
}

#[derive(Clone, Debug)]
pub(crate) struct Error {
    pub(crate) kind: Kind,
    pub(crate) message: String,
}

impl Kind {
    pub(crate) fn error(self, message: impl Into<String>) -> Error {
        Error { kind: self, message: message.into() }
    }

    fn status_and_type(self) -> (StatusCode, &'static str) {
        use StatusCode as Status;
        match self {
            Self::BadRequest => (Status::BAD_REQUEST, "BadRequestException"),
            Self::NotAuthorized => (Status::UNAUTHORIZED, "NotAuthorizedException"),
            Self::Forbidden => (Status::FORBIDDEN, "ForbiddenException"),
            Self::NoSuchRoute => (Status::NOT_FOUND, "NotFoundException"),
            Self::NoSuchNamespace => (Status::NOT_FOUND, "NoSuchNamespaceException"),
            Self::NoSuchTable => (Status::NOT_FOUND, "NoSuchTableException"),
            Self::NoSuchView => (Status::NOT_FOUND, "NoSuchViewException"),
            Self::AlreadyExists => (Status::CONFLICT, "AlreadyExistsException"),
            Self::NamespaceNotEmpty => (Status::CONFLICT, "NamespaceNotEmptyException"),
            Self::CommitFailed | Self::Overtaken => (Status::CONFLICT, "CommitFailedException"),
            Self::TooLarge => (Status::PAYLOAD_TOO_LARGE, "BadRequestException"),
            Self::Unprocessable => (Status::UNPROCESSABLE_ENTITY, "UnprocessableEntityException"),
            Self::CommitStateUnknown => {
                (Status::INTERNAL_SERVER_ERROR, "CommitStateUnknownException")
            }
            Self::DamagedTable => (Status::INTERNAL_SERVER_ERROR, "ServiceFailureException"),
            Self::Unavailable => (Status::SERVICE_UNAVAILABLE, "ServiceUnavailableException"),
        }
    }
}

pub(crate) fn bad_request(message: impl Into<String>) -> Error {
    Kind::BadRequest.error(message)
}

/// A request to the node has failed. `action` completes "cannot".
pub(crate) fn storage_failure(action: &str, error: &object_store::Error) -> Error {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |&it| it.source());
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    if cause.contains("<Code>NoSuchBucket</Code>") {
        let message = format!("cannot {action}: the bucket does not exist; create it");
        return Kind::Unavailable.error(message);
    }
    Kind::Unavailable.error(format!("cannot {action} through the node (query.node): {cause}"))
}

impl Error {
    pub(crate) fn may_have_applied(&self) -> bool {
        self.kind == Kind::CommitStateUnknown
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let (status, name) = self.kind.status_and_type();
        let message: String = self.message.chars().take(MESSAGE_CHARACTERS_MAX).collect();
        let body = json!({"error": {"message": message, "type": name, "code": status.as_u16()}});
        let mut response = (status, Json(body)).into_response();
        if self.kind == Kind::NotAuthorized {
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}
