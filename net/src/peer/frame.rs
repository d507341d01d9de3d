//! Framing. A frame is a header of nine bytes and a payload. The header holds the payload's length (u32), the stream
//! (u32) and the kind (u8: 0 for a message, 1 for object bytes, 2 for an opaque payload), in little-endian order.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rkyv::rancor;

use super::{Message, VERSION};

/// The longest frame of a message or of object bytes, with its header.
pub const FRAME_BYTES_MAX: usize = 256 << 10;
/// The length of a frame's header.
pub const HEADER_BYTES: usize = 9;
/// The longest payload.
pub const PAYLOAD_BYTES_MAX: usize = FRAME_BYTES_MAX - HEADER_BYTES;

/// The longest opaque payload.
pub(crate) const OPAQUE_BYTES_MAX: usize = 4 << 20;
/// The first bytes in each direction: a magic string and the version (u16). This layout is the same in all versions.
pub const PREAMBLE: [u8; 8] = {
    let [low, high] = VERSION.to_le_bytes();
    [b'N', b'I', b'L', b'A', b'S', b'P', low, high]
};
const MAGIC_BYTES: usize = 6;

const MESSAGE_KIND: u8 = 0;
const DATA_KIND: u8 = 1;
const OPAQUE_KIND: u8 = 2;

/// A decoded frame, with its stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// A whole message.
    Message(u32, Message),
    /// Object bytes, at least one. A frame is delivered in pieces as it arrives, so that it is never copied.
    Data(u32, Bytes),
    /// On a data connection, a request or response of a service that has its own format and
    /// version. In a handshake, additional information about the sending node.
    Opaque(u32, Bytes),
}

/// A protocol violation. The connection cannot be used afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The preamble is missing.
    #[error("it does not speak the peer protocol")]
    Magic,
    /// The preamble names this other version.
    #[error("it speaks version {0} of the peer protocol, and this node version {VERSION}")]
    Version(u16),
    /// A header has an unknown kind, or a length that is zero or above the limit.
    #[error("it sent a malformed frame header")]
    Header,
    /// A message failed validation.
    #[error("it sent a malformed message")]
    Message,
}

impl Message {
    /// The message as a frame of `stream`; `None` if it is too long for one.
    pub fn to_frame(&self, stream: u32) -> Option<Bytes> {
        let payload = rkyv::to_bytes::<rancor::Failure>(self).ok()?;
        if payload.len() > PAYLOAD_BYTES_MAX {
            return None;
        }
        let mut frame = BytesMut::with_capacity(HEADER_BYTES + payload.len());
        frame.put_slice(&header(payload.len(), stream, MESSAGE_KIND));
        frame.put_slice(&payload);
        Some(frame.freeze())
    }
}

/// The header for `length` object bytes of `stream`.
///
/// # Panics
/// If the length is zero or above [`PAYLOAD_BYTES_MAX`].
pub fn data_header(stream: u32, length: usize) -> [u8; HEADER_BYTES] {
    assert!((1..=PAYLOAD_BYTES_MAX).contains(&length), "a data frame of {length} bytes");
    header(length, stream, DATA_KIND)
}

/// The header for an opaque payload of `stream`; `None` if the length is zero or above [`OPAQUE_BYTES_MAX`].
pub fn opaque_header(stream: u32, length: usize) -> Option<[u8; HEADER_BYTES]> {
    (1..=OPAQUE_BYTES_MAX).contains(&length).then(|| header(length, stream, OPAQUE_KIND))
}

fn header(length: usize, stream: u32, kind: u8) -> [u8; HEADER_BYTES] {
    let mut header = [kind; HEADER_BYTES];
    header[..4].copy_from_slice(&(length as u32).to_le_bytes());
    header[4..8].copy_from_slice(&stream.to_le_bytes());
    header
}

/// Splits one direction of a connection into frames.
#[derive(Debug, Default)]
pub struct FrameDecoder {
    input: Bytes,
    /// An incomplete preamble, header or payload.
    partial: Vec<u8>,
    expects: Expects,
}

#[derive(Clone, Copy, Debug, Default)]
enum Expects {
    #[default]
    Preamble,
    Header,
    Message {
        stream: u32,
        length: usize,
    },
    Data {
        stream: u32,
        remaining: usize,
    },
    Opaque {
        stream: u32,
        length: usize,
    },
}

impl FrameDecoder {
    /// Adds received bytes.
    ///
    /// # Panics
    /// If [`FrameDecoder::decode`] has not returned `None` since the last call.
    pub fn push(&mut self, bytes: Bytes) {
        assert!(self.input.is_empty(), "earlier input has not been decoded");
        self.input = bytes;
    }

    /// Whether a frame has started and not ended.
    pub fn is_within_frame(&self) -> bool {
        !matches!(self.expects, Expects::Preamble | Expects::Header)
    }

    /// The next frame; `None` if it needs more bytes.
    pub fn decode(&mut self) -> Result<Option<Frame>, DecodeError> {
        loop {
            match self.expects {
                Expects::Preamble => {
                    let Some(preamble) = self.take(PREAMBLE.len()) else { return Ok(None) };
                    check_preamble(preamble)?;
                    self.expects = Expects::Header;
                }
                Expects::Header => {
                    let Some(header) = self.take(HEADER_BYTES) else { return Ok(None) };
                    self.expects = parse_header(header)?;
                }
                Expects::Message { stream, length } => {
                    let Some(payload) = self.take(length) else { return Ok(None) };
                    self.expects = Expects::Header;
                    let message = rkyv::from_bytes::<Message, rancor::Failure>(&payload);
                    let message = message.map_err(|_| DecodeError::Message)?;
                    return Ok(Some(Frame::Message(stream, message)));
                }
                Expects::Opaque { stream, length } => {
                    let Some(payload) = self.take(length) else { return Ok(None) };
                    self.expects = Expects::Header;
                    return Ok(Some(Frame::Opaque(stream, payload)));
                }
                Expects::Data { .. } if self.input.is_empty() => {
                    self.input = Bytes::new();
                    return Ok(None);
                }
                Expects::Data { stream, remaining } => {
                    let bytes = self.input.split_to(remaining.min(self.input.len()));
                    self.expects = match remaining - bytes.len() {
                        0 => Expects::Header,
                        remaining => Expects::Data { stream, remaining },
                    };
                    return Ok(Some(Frame::Data(stream, bytes)));
                }
            }
        }
    }

    /// The next `count` bytes, once all of them have arrived.
    fn take(&mut self, count: usize) -> Option<Bytes> {
        if self.partial.is_empty() && self.input.len() >= count {
            return Some(self.input.split_to(count));
        }
        let available = (count - self.partial.len()).min(self.input.len());
        self.partial.reserve_exact(count - self.partial.len());
        self.partial.extend_from_slice(&self.input.split_to(available));
        if self.partial.len() < count {
            // Releases the allocation that the empty remainder refers to.
            self.input = Bytes::new();
            return None;
        }
        Some(std::mem::take(&mut self.partial).into())
    }
}

fn check_preamble(mut preamble: Bytes) -> Result<(), DecodeError> {
    if preamble.split_to(MAGIC_BYTES) != PREAMBLE[..MAGIC_BYTES] {
        return Err(DecodeError::Magic);
    }
    match preamble.get_u16_le() {
        VERSION => Ok(()),
        other => Err(DecodeError::Version(other)),
    }
}

fn parse_header(mut header: Bytes) -> Result<Expects, DecodeError> {
    let (length, stream) = (header.get_u32_le() as usize, header.get_u32_le());
    match (length, header.get_u8()) {
        (1..=PAYLOAD_BYTES_MAX, MESSAGE_KIND) => Ok(Expects::Message { stream, length }),
        (1..=PAYLOAD_BYTES_MAX, DATA_KIND) => Ok(Expects::Data { stream, remaining: length }),
        (1..=OPAQUE_BYTES_MAX, OPAQUE_KIND) => Ok(Expects::Opaque { stream, length }),
        _ => Err(DecodeError::Header),
    }
}
