//! Why a catalog was asked in vain, and whether that says something of the table or of the catalog. No
//! secret is in it.

use std::time::Duration;

use nilas_base::human_duration;
use nilas_iceberg::catalog::CatalogError;

/// How the text of [`Trouble::Proof`] begins. Operators search the log for it.
pub(super) const NO_CREDENTIALS: &str = "cannot obtain catalog credentials";

/// Whether `cause` is the text of a [`Trouble`] that means missing or rejected credentials.
pub fn is_login_failure(cause: &str) -> bool {
    cause.starts_with(NO_CREDENTIALS) || cause.starts_with("authentication failed")
}

/// Why there is no answer, or none of use.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Trouble {
    /// No connection.
    #[error("the server cannot be reached: {cause}")]
    Unreachable {
        /// Why.
        cause: String,
    },
    /// No answer in time.
    #[error("timed out after {} without a complete response", human_duration(*.waited))]
    Slow {
        /// How long was waited.
        waited: Duration,
    },
    /// An answer that broke off.
    #[error("the request was interrupted: {cause}")]
    Broken {
        /// How.
        cause: String,
    },
    /// More of an answer than is taken.
    #[error("the response is longer than {bytes_max} bytes; raise catalog.answer_bytes_max")]
    TooLong {
        /// How much is taken.
        bytes_max: usize,
    },
    /// Nothing to prove with who asks.
    #[error("{NO_CREDENTIALS}: {cause}")]
    Proof {
        /// Why.
        cause: String,
    },
    /// An answer, but not the one that was wanted.
    #[error(transparent)]
    Answered(#[from] CatalogError),
}

impl Trouble {
    /// Whether every other question would meet it too.
    pub fn is_of_catalog(&self) -> bool {
        match self {
            Trouble::Unreachable { .. } | Trouble::Proof { .. } => true,
            Trouble::Answered(error) => {
                matches!(error, CatalogError::Unauthorised { .. } | CatalogError::Busy { .. })
            }
            Trouble::Slow { .. } | Trouble::Broken { .. } | Trouble::TooLong { .. } => false,
        }
    }

    /// Whether it may pass by itself.
    pub fn may_pass(&self) -> bool {
        !matches!(
            self,
            Trouble::Answered(CatalogError::Refused { .. } | CatalogError::Missing { .. })
        )
    }

    /// Whether what was asked for is not there.
    pub fn is_missing(&self) -> bool {
        matches!(self, Trouble::Answered(CatalogError::Missing { .. }))
    }

    /// For how long the catalog asks to be left alone.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Trouble::Answered(CatalogError::Busy { retry_after, .. }) => *retry_after,
            _ => None,
        }
    }
}
