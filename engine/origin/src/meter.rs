//! A hook that counts the bytes of a body as they are read.

use std::fmt;

/// Observes the bytes of a body as they are read, and its failure. It is dropped when the body
/// ends.
pub(super) trait BodyMeter: fmt::Debug + Send {
    /// Records that `bytes` bytes were read.
    fn passed(&mut self, bytes: usize);
    /// Records that the body failed before its end.
    fn failed(&mut self);
}
