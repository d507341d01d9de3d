//! Errors of catalog requests, and whether they affect one table or the whole catalog. They never
//! contain secrets.

use std::time::Duration;

use nilas_base::human_duration;
use nilas_iceberg::catalog::CatalogError;

/// How the text of [`Trouble::Proof`] begins. Operators search the log for it.
pub(super) const NO_CREDENTIALS: &str = "cannot obtain catalog credentials";

/// Whether `cause` is the text of a [`Trouble`] that means missing or rejected credentials.
pub fn is_login_failure(cause: &str) -> bool {
    cause.starts_with(NO_CREDENTIALS) || cause.starts_with("authentication failed")
}

/// Why a catalog request failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Trouble {
    /// No connection could be established.
    #[error("the server cannot be reached: {cause}")]
    Unreachable {
        /// The connection error.
        cause: String,
    },
    /// The request timed out.
    #[error("timed out after {} without a complete response", human_duration(*.waited))]
    Slow {
        /// The timeout that elapsed.
        waited: Duration,
    },
    /// The request or its response was interrupted.
    #[error("the request was interrupted: {cause}")]
    Broken { cause: String },
    /// The response exceeds the size limit.
    #[error("the response is longer than {bytes_max} bytes; raise catalog.answer_bytes_max")]
    TooLong { bytes_max: usize },
    /// No credentials could be obtained.
    #[error("{NO_CREDENTIALS}: {cause}")]
    Proof { cause: String },
    /// The catalog returned an error or an unusable response.
    #[error(transparent)]
    Answered(#[from] CatalogError),
}

impl Trouble {
    /// Whether the error affects the whole catalog, so that other requests would fail too.
    pub fn is_of_catalog(&self) -> bool {
        match self {
            Trouble::Unreachable { .. } | Trouble::Proof { .. } => true,
            Trouble::Answered(error) => {
                matches!(error, CatalogError::Unauthorised { .. } | CatalogError::Busy { .. })
            }
            Trouble::Slow { .. } | Trouble::Broken { .. } | Trouble::TooLong { .. } => false,
        }
    }

    /// Whether the error may be transient.
    pub fn may_pass(&self) -> bool {
        !matches!(
            self,
            Trouble::Answered(CatalogError::Refused { .. } | CatalogError::Missing { .. })
        )
    }

    /// Whether the requested resource does not exist.
    pub fn is_missing(&self) -> bool {
        matches!(self, Trouble::Answered(CatalogError::Missing { .. }))
    }

    /// The delay that the catalog requested with `Retry-After`.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Trouble::Answered(CatalogError::Busy { retry_after, .. }) => *retry_after,
            _ => None,
        }
    }
}
