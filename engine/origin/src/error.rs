//! Why an origin gave no answer. An answer with an error status is an answer, not one of these.
//! Variants say what the caller can do; the text names the origin, the cause and the cure.

use std::borrow::Cow;
use std::time::Duration;

/// No answer, or half of one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OriginError {
    /// No connection was made; nothing was asked. Another try may help.
    #[error("origin {origin} cannot be reached: {cause}; check the endpoint and the network")]
    Unreachable {
        /// Who.
        origin: String,
        /// Why.
        cause: String,
    },
    /// The origin was silent for too long.
    #[error("origin {origin} timed out after {} while {step}", timeout_text(*waited))]
    TimedOut {
        /// Who.
        origin: String,
        /// What was waited for.
        step: &'static str,
        /// For how long.
        waited: Duration,
    },
    /// The exchange broke half-way: a reset, a short body, an answer that makes no sense.
    #[error("the origin request failed: {cause}")]
    Broken {
        /// Why.
        cause: Cow<'static, str>,
    },
    /// A request cannot be encoded, or a response's headers cannot be read. The fault lies in this one message, and so
    /// says nothing about the origin's health.
    #[error("the origin request failed: malformed message: {cause}")]
    Malformed { cause: String },
    /// The client's body broke off or failed a check: the upload was aborted.
    #[error("the request body was incomplete or invalid; nothing was written")]
    BodyAborted,
    /// Too many requests wait already. Later is better.
    #[error("too many requests are waiting for the origin; reduce the request rate")]
    Busy,
    /// It has failed for a while and is left alone; nothing was asked.
    #[error(
        "the origin circuit breaker is open after repeated failures; retry in {retry_after_s}s"
    )]
    Resting {
        /// When to come back.
        retry_after_s: u64,
    },
    /// There are no credentials to sign with.
    #[error("no credentials for origin {origin}: {cause}")]
    Credentials {
        /// Who.
        origin: String,
        /// What was tried and what to do.
        cause: String,
    },
    /// The port was shut.
    #[error("the node is stopping and sends no more origin requests")]
    Closed,
}

impl OriginError {
    /// Whether the origin is the one who gave no answer.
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

    /// Whether the node itself gave up this one request. It had no effect, and says nothing about later ones.
    pub fn is_declined(&self) -> bool {
        matches!(self, OriginError::BodyAborted | OriginError::Busy)
    }

    /// A [`OriginError::Broken`] for this cause.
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
