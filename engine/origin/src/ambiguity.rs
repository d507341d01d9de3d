//! Decides whether a write is ambiguous: it may have taken effect, or may still, although no
//! response confirms it. The cache holds such a key, and write-back delays the key's other
//! versions, so both must use the same rule.

use crate::{OriginError, OriginResult};

/// Error codes in the body of a 200 that leave the outcome of a write unknown.
const UNCERTAIN_CODES: [&[u8]; 3] =
    [b"<Code>InternalError<", b"<Code>ServiceUnavailable<", b"<Code>SlowDown<"];
/// One byte less than the longest of [`UNCERTAIN_CODES`], to find a code that spans two pieces.
const TAIL_BYTES: usize = 24;

/// Whether the response head, or the lack of a response, leaves a write ambiguous.
pub fn is_ambiguous(result: &OriginResult) -> bool {
    match result {
        // A throttling code means that the origin itself rejected the write. Any other 5xx but 501
        // may come from a proxy that timed out while the write continues behind it.
        Ok(response) => {
            response.status >= 500 && response.status != 501 && !response.is_throttled()
        }
        // The request was not sent, or the last bytes of its body were not.
        Err(
            OriginError::Unreachable { .. }
            | OriginError::Credentials { .. }
            | OriginError::Resting { .. }
            | OriginError::BodyAborted
            | OriginError::Busy,
        ) => false,
        Err(
            OriginError::TimedOut { .. }
            | OriginError::Broken { .. }
            | OriginError::Malformed { .. }
            | OriginError::Closed,
        ) => true,
    }
}

/// Scans the body of a 200 for an error, since S3 can send that status before the write is done.
#[derive(Debug, Default)]
pub struct AmbiguityScan {
    tail: Vec<u8>,
    is_ambiguous: bool,
}

impl AmbiguityScan {
    /// Reads the next piece of the body. Returns whether the body so far leaves the write ambiguous.
    pub fn pass(&mut self, piece: &[u8]) -> bool {
        self.tail.extend_from_slice(&piece[..piece.len().min(TAIL_BYTES)]);
        self.is_ambiguous |= holds_code(&self.tail) || holds_code(piece);
        if piece.len() >= TAIL_BYTES {
            self.tail.clear();
            self.tail.extend_from_slice(&piece[piece.len() - TAIL_BYTES..]);
        } else {
            let surplus = self.tail.len().saturating_sub(TAIL_BYTES);
            self.tail.drain(..surplus);
        }
        self.is_ambiguous
    }

    /// Whether the body so far leaves the write ambiguous.
    pub fn is_ambiguous(&self) -> bool {
        self.is_ambiguous
    }
}

fn holds_code(bytes: &[u8]) -> bool {
    UNCERTAIN_CODES.iter().any(|code| bytes.windows(code.len()).any(|window| window == *code))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OriginAnswer;

    fn scan(text: &str, piece_bytes: usize) -> bool {
        let mut scan = AmbiguityScan::default();
        for piece in text.as_bytes().chunks(piece_bytes) {
            scan.pass(piece);
        }
        scan.is_ambiguous()
    }

    #[test]
    fn a_code_is_found_however_the_body_is_split() {
        let padding = "x".repeat(100);
        for code in ["InternalError", "ServiceUnavailable", "SlowDown"] {
            let text = format!("{padding}<Error><Code>{code}</Code>{padding}</Error>");
            for piece_bytes in 1..text.len() {
                assert!(scan(&text, piece_bytes), "{code} {piece_bytes}");
            }
        }
        for piece_bytes in 1..50 {
            let refused = "<Error><Code>AccessDenied</Code><Message>InternalError</Message>";
            assert!(!scan(refused, piece_bytes));
        }
    }

    #[test]
    fn only_a_response_settles_a_write_that_was_sent() {
        let broken = OriginError::broken("cut");
        let silent = OriginError::TimedOut {
            origin: String::new(),
            step: "",
            waited: std::time::Duration::ZERO,
        };
        for error in [broken, silent, OriginError::Closed] {
            assert!(is_ambiguous(&Err(error.clone())), "{error}");
        }
        let unreachable = OriginError::Unreachable { origin: String::new(), cause: String::new() };
        for error in [unreachable, OriginError::Busy, OriginError::BodyAborted] {
            assert!(!is_ambiguous(&Err(error.clone())), "{error}");
        }
        let of_status = |status| is_ambiguous(&Ok(OriginAnswer::empty(status, Default::default())));
        for status in [200, 204, 304, 403, 404, 409, 412, 429, 501] {
            assert!(!of_status(status), "{status}");
        }
        for status in [500, 502, 503, 504] {
            assert!(of_status(status), "{status}");
        }
    }
}
