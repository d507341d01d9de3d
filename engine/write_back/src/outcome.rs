//! What the end of a write at the origin says about its effect.

use nilas_origin::{OriginError, OriginResult};

/// Codes by which the origin, within a 200, says that it does not know either.
const UNCERTAIN_CODES: [&[u8]; 3] =
    [b"<Code>InternalError<", b"<Code>ServiceUnavailable<", b"<Code>SlowDown<"];
/// The length of the longest of them.
pub(crate) const CODE_BYTES_MAX: usize = 25;

/// Whether a write may have taken effect, or may yet, although its response does not say so.
pub(crate) fn is_ambiguous(result: &OriginResult) -> bool {
    match result {
        Ok(answer) => answer.status >= 500 && answer.status != 501 && !answer.is_throttled(),
        Err(error) => matches!(
            error,
            OriginError::TimedOut { .. } | OriginError::Broken { .. } | OriginError::Closed
        ),
    }
}

/// The same for a part of the body of a 200.
pub(crate) fn has_uncertain_code(body: &[u8]) -> bool {
    UNCERTAIN_CODES.iter().any(|code| body.windows(code.len()).any(|window| window == *code))
}
