//! The Network Block Device protocol without I/O, as defined by `doc/proto.md` of the NBD project. A connection goes
//! through `negotiation`, which ends with the [`Terms`] of its `transmission` phase. All integers are big-endian.
//! `client` has the few messages that a simulated client needs.

pub mod client;
mod negotiation;
#[cfg(test)]
mod tests;
mod transmission;

pub(crate) use negotiation::OPTION_BYTES_MAX;
pub use negotiation::{GREETING, Negotiation, Refusal, Step};
pub(crate) use transmission::REQUEST_BYTES;
pub use transmission::{Command, Errno, Extent, Failure, PAYLOAD_BYTES_MAX, Request, Terms};

/// What a client needs to know about an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Export {
    pub size_bytes: u64,
    pub is_read_only: bool,
}

/// Input after which the connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// A message does not begin with its magic number.
    #[error("it sent a message with a wrong magic number; check that it is an NBD client")]
    Magic,
    /// The client's flags are unknown, or lack fixed newstyle.
    #[error("it does not use fixed newstyle negotiation; update the client")]
    ClientFlags,
    /// An option is longer than [`OPTION_BYTES_MAX`].
    #[error("it sent an option of {0} bytes, but the limit is {OPTION_BYTES_MAX}")]
    OptionTooLarge(u32),
    /// A read or write is longer than [`PAYLOAD_BYTES_MAX`].
    #[error("it sent a request for {0} bytes; limit its requests to 32 MiB")]
    RequestTooLarge(u32),
    /// `EXPORT_NAME`, which has no error reply, came before the required `STARTTLS`.
    #[error("it did not start TLS; use an nbds:// address")]
    TlsRequired,
    /// Plaintext followed `STARTTLS`. It must not be mistaken for authenticated input.
    #[error("it sent data before the reply to STARTTLS")]
    DataBeforeTls,
}
