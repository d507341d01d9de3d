//! The error that a client sees: a kind, which selects the status, and a message that says what to change.
//! A [`QueryError`] keeps its kind when it travels through DataFusion, Arrow, `iceberg` or `object_store`.

use std::any::Any;
use std::error::Error;

use datafusion::arrow::error::ArrowError;
use datafusion::error::DataFusionError;
use http::StatusCode;
use nilas_http::caller::Unauthenticated;
use serde::Serialize;

/// The result of everything that can fail a request.
pub(crate) type Result<T, E = QueryError> = std::result::Result<T, E>;

/// Parts of DataFusion's messages that do not say what to change, and the advice that they get.
const ADVICE: [(&str, &str); 8] = [
    ("Conflicting ordering requirements", "move one of the aggregates to a subquery"),
    ("No field named \"outer_ref(", "give the outer column an alias in the select list"),
    ("wildcard, column \"outer_ref(", "give the outer column an alias in the select list"),
    (
        "Cannot access field at argument",
        "if a table has the name of a column, give the table another alias",
    ),
    ("Invalid window frame: start bound", "swap the bounds, since this frame has no rows"),
    (
        "must match initial ORDER BY",
        "list the keys of DISTINCT ON first in ORDER BY, in the same order",
    ),
    ("which would be ambiguous", "give the select item an alias that is not a column's name"),
    ("single expression required", "use EXISTS instead of this IN, ANY or ALL"),
];

/// What went wrong, as the `kind` of an error response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    /// Credentials are missing or wrong.
    Unauthenticated,
    /// The credentials or the process's role do not allow the request.
    Forbidden,
    /// The statement cannot be parsed or planned.
    InvalidSql,
    /// A parameter, a row or a value is wrong.
    InvalidInput,
    /// The table or statement needs a feature that is not implemented.
    Unsupported,
    /// A setting limits the request.
    LimitExceeded,
    /// No such catalog, namespace, table, snapshot or query.
    NotFound,
    /// The object exists, commits kept conflicting, or an idempotency key was reused.
    Conflict,
    /// A snapshot that the request starts from has expired or is not an ancestor.
    Gone,
    /// The caller has too many queries waiting.
    QueueFull,
    /// The caller cancelled the query.
    Cancelled,
    /// The node or the catalog did not respond.
    Unavailable,
    /// A damaged table, or a fault in this process.
    Internal,
}

impl ErrorKind {
    /// The HTTP status of such an error.
    pub fn status(self) -> StatusCode {
        match self {
            Self::Unauthenticated => StatusCode::UNAUTHORIZED,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::InvalidSql | Self::InvalidInput | Self::Unsupported | Self::LimitExceeded => {
                StatusCode::BAD_REQUEST
            }
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::Conflict | Self::Cancelled => StatusCode::CONFLICT,
            Self::Gone => StatusCode::GONE,
            Self::QueueFull => StatusCode::TOO_MANY_REQUESTS,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    /// An error of this kind.
    pub fn error(self, message: impl Into<String>) -> QueryError {
        QueryError { kind: self, message: message.into(), position: None, snapshot_id: None }
    }
}

/// A place in a statement or a file. Both numbers start at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Position {
    /// The line.
    pub line: u64,
    /// The character in a statement's line, or the field in a file's row.
    pub column: u64,
}

/// The body of an error response.
#[derive(Clone, Debug, Serialize, thiserror::Error)]
#[error("{message}")]
pub struct QueryError {
    /// What went wrong.
    pub kind: ErrorKind,
    /// What failed and what to do about it.
    pub message: String,
    /// Where in the statement or file, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<Position>,
    /// For an idempotency key that another request has used, the snapshot that this other request committed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_id: Option<Box<str>>,
}

impl QueryError {
    /// Adds the place of the error.
    pub fn at(self, line: u64, column: u64) -> Self {
        Self { position: Some(Position { line, column }), ..self }
    }

    /// The error for a request whose code panicked. The panic hook has logged the details.
    pub fn panicked() -> Self {
        ErrorKind::Internal.error("the request hit a bug in nilas-query; its log has the details")
    }

    /// The error behind a panic that is no bug: one that was thrown as such, or Arrow's for an array of over 2 GiB.
    pub fn behind_panic(payload: &(dyn Any + Send)) -> Option<Self> {
        if let Some(error) = payload.downcast_ref::<Self>() {
            return Some(error.clone());
        }
        let text = payload.downcast_ref::<String>().map(String::as_str);
        Self::of_large_array(text.or_else(|| payload.downcast_ref::<&str>().copied())?)
    }

    fn of_large_array(message: &str) -> Option<Self> {
        let message = message.to_lowercase();
        let marks = ["offset overflow", "offsetoverflow", "capacity overflow"];
        marks.iter().any(|mark| message.contains(mark)).then(|| {
            ErrorKind::LimitExceeded.error(
                "a column needs more than the 2GiB of memory that one batch of rows can have; \
                 use shorter values",
            )
        })
    }

    /// The first `QueryError` among `error` and its causes.
    pub fn find(error: &(dyn Error + 'static)) -> Option<Self> {
        std::iter::successors(Some(error), |&error| error.source())
            .find_map(|error| error.downcast_ref::<Self>().cloned())
    }
}

impl From<Unauthenticated> for QueryError {
    fn from(error: Unauthenticated) -> Self {
        ErrorKind::Unauthenticated.error(error.to_string())
    }
}

impl From<QueryError> for DataFusionError {
    fn from(error: QueryError) -> Self {
        Self::External(Box::new(error))
    }
}

impl From<DataFusionError> for QueryError {
    fn from(error: DataFusionError) -> Self {
        if let Some(found) = Self::find(&error) {
            return found;
        }
        let root = error.find_root();
        let kind = match root {
            DataFusionError::SQL(..) | DataFusionError::Plan(_) => ErrorKind::InvalidSql,
            DataFusionError::SchemaError(..) => ErrorKind::InvalidSql,
            DataFusionError::NotImplemented(_) => ErrorKind::Unsupported,
            DataFusionError::ResourcesExhausted(_) => ErrorKind::LimitExceeded,
            DataFusionError::Execution(_) => ErrorKind::InvalidInput,
            DataFusionError::ArrowError(error, _) => arrow_kind(error),
            _ => ErrorKind::Internal,
        };
        if kind != ErrorKind::InvalidSql
            && let Some(error) = Self::of_large_array(&root.message())
        {
            return error;
        }
        let message = root.message();
        let converted = match ADVICE.iter().find(|(part, _)| message.contains(part)) {
            Some((_, advice)) => kind.error(format!("{message}; {advice}")),
            None => kind.error(message),
        };
        match error.diagnostic().and_then(|diagnostic| diagnostic.span) {
            Some(span) => converted.at(span.start.line, span.start.column),
            None => converted,
        }
    }
}

impl From<ArrowError> for QueryError {
    fn from(error: ArrowError) -> Self {
        Self::find(&error).unwrap_or_else(|| arrow_kind(&error).error(error.to_string()))
    }
}

fn arrow_kind(error: &ArrowError) -> ErrorKind {
    match error {
        ArrowError::CastError(_)
        | ArrowError::ParseError(_)
        | ArrowError::DivideByZero
        | ArrowError::ArithmeticOverflow(_)
        | ArrowError::ComputeError(_)
        | ArrowError::InvalidArgumentError(_) => ErrorKind::InvalidInput,
        ArrowError::OffsetOverflowError(_) | ArrowError::MemoryError(_) => ErrorKind::LimitExceeded,
        ArrowError::NotYetImplemented(_) => ErrorKind::Unsupported,
        _ => ErrorKind::Internal,
    }
}

impl From<iceberg::Error> for QueryError {
    fn from(error: iceberg::Error) -> Self {
        let kind = match error.kind() {
            iceberg::ErrorKind::FeatureUnsupported => ErrorKind::Unsupported,
            _ => ErrorKind::Internal,
        };
        Self::find(&error).unwrap_or_else(|| kind.error(error.to_string()))
    }
}

impl From<object_store::Error> for QueryError {
    fn from(error: object_store::Error) -> Self {
        Self::find(&error).unwrap_or_else(|| ErrorKind::Internal.error(error.to_string()))
    }
}
