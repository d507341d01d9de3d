//! A string that never appears in `Debug` or `Display` output, and so never in an error or a log.

use std::fmt;

/// The placeholder that is printed for a secret.
pub const HIDDEN: &str = "(hidden)";

/// A secret string that cannot be printed by accident. [`Secret::expose`] is the only way to read
/// it.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(text.into())
    }

    /// The secret value, for signing or comparison. Never log it.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(HIDDEN)
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(HIDDEN)
    }
}
