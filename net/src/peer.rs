//! The protocol between the nodes of a cluster. Inside TLS, each side sends [`PREAMBLE`] and then frames (`frame`).
//! A connection starts with a `handshake`. After that it carries either gossip and invalidations in one direction
//! (`control`), or multiplexed reads (`read`). Messages are encoded with rkyv and validated before use.

mod control;
mod frame;
mod handshake;
mod read;
#[cfg(test)]
mod tests;

pub use control::{Control, Event, Hint, LayoutUse, Progress, PurgeTarget, Scope};
pub use frame::{
    DecodeError, FRAME_BYTES_MAX, Frame, FrameDecoder, HEADER_BYTES, PAYLOAD_BYTES_MAX, PREAMBLE,
    data_header, opaque_header,
};
pub use handshake::{Handshake, Hello, Member, MemberState, NAME_BYTES_MAX, Purpose, Rejection};
pub use read::{
    Body, Credential, Description, Fill, Identity, Lifetime, Open, Operation, OriginKey, Request,
    Response, Span,
};

/// The protocol's version. Any change to a message needs a new one, because rkyv layouts are not extensible.
pub(crate) const VERSION: u16 = 2;

/// Everything that is sent except object bytes.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum Message {
    /// At the start of a connection.
    Handshake(Handshake),
    /// On a control connection.
    Control(Control),
    /// On a data connection, from the dialer. Starts the stream that the frame names.
    Request(Request),
    /// The requester no longer needs the rest of the stream.
    Cancel,
    /// On a data connection, from the acceptor.
    Response(Response),
    /// The responder is still working on a request.
    KeepAlive,
}
