//! The reasons why an origin returned no response. A response with an error status is not an
//! `OriginError`. The variant says what the caller can do, and the message names the origin, the
//! cause and the fix.

use std::borrow::Cow;
use std::time::Duration;

/// A missing or incomplete response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OriginError {
    /// No connection was made, so nothing was sent. A retry may succeed.
    #[error("origin {origin} cannot be reached: {cause}; check the endpoint and the network")]
    Unreachable { origin: String, cause: String },
    /// The origin sent nothing within a time limit.
    #[error("origin {origin} timed out after {} while {step}", timeout_text(*waited))]
    TimedOut {
        origin: String,
        /// The step that timed out.
        step: &'static str,
        waited: Duration,
    },
    /// The exchange failed partway: a reset, a truncated body or an invalid response.
    #[error("the origin request failed: {cause}")]
    Broken { cause: Cow<'static, str> },
    /// A request cannot be encoded, or a response's headers cannot be read. The fault lies in this one message, and so
    /// says nothing about the origin's health.
    #[error("the origin request failed: malformed message: {cause}")]
    Malformed { cause: String },
    /// The client's body was truncated or failed a check, so the upload was aborted.
    #[error("the request body was incomplete or invalid; nothing was written")]
    BodyAborted,
    /// Too many requests are queued. The caller should retry later.
    #[error("too many requests are waiting for the origin; reduce the request rate")]
    Busy,
    /// The circuit breaker is open after repeated failures, so nothing was sent.
    #[error(
        "the origin circuit breaker is open after repeated failures; retry in {retry_after_s}s"
    )]
    Resting {
        /// Seconds until a retry may succeed.
        retry_after_s: u64,
    },
    /// There are no credentials to sign with.
    #[error("no credentials for origin {origin}: {cause}")]
    Credentials {
        origin: String,
        /// The source that was tried, and how to fix it.
        cause: String,
    },
    /// The port is closed.
    #[error("the node is stopping and sends no more origin requests")]
    Closed,
}

impl OriginError {
    /// Whether the failure is attributed to the origin, rather than to this node or its client.
    pub fn is_the_origins(&self) -> bool {
        match self {
            OriginError::Unreachable { .. }
            | OriginError::TimedOut { .. }
            | OriginError::Broken { .. }
            | OriginError::Malformed { .. }
            | OriginError::Resting { .. }
            | OriginError::Credentials { .. } => true,
            OriginError::BodyAborted | OriginError::Busy | OriginError::Closed => false,
        }
    }

    /// Whether the node itself abandoned this request. The request had no effect, and its failure
    /// says nothing about later requests.
    pub fn is_declined(&self) -> bool {
        matches!(self, OriginError::BodyAborted | OriginError::Busy)
    }

    pub fn broken(cause: impl Into<Cow<'static, str>>) -> OriginError {
        OriginError::Broken { cause: cause.into() }
    }

    pub(crate) fn malformed(cause: impl std::fmt::Display) -> OriginError {
        OriginError::Malformed { cause: cause.to_string() }
    }

    /// Whether no connection to the origin could be made.
    pub fn is_connect_failure(&self) -> bool {
        match self {
            OriginError::Unreachable { .. } => true,
            OriginError::TimedOut { step, .. } => step.starts_with("connecting"),
            _ => false,
        }
    }
}

/// A time limit as it would be written in the configuration: `5m`, not `300s`.
fn timeout_text(limit: Duration) -> String {
    match limit.as_millis() {
        0 => format!("{limit:?}"),
        millis if millis.is_multiple_of(3_600_000) => format!("{}h", millis / 3_600_000),
        millis if millis.is_multiple_of(60_000) => format!("{}m", millis / 60_000),
        _ => format!("{limit:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_shown_in_its_largest_whole_unit() {
        for (millis, text) in [(250, "250ms"), (90_000, "90s"), (300_000, "5m"), (21_600_000, "6h")]
        {
            assert_eq!(timeout_text(Duration::from_millis(millis)), text);
        }
    }
}
