//! Bytes received into the ring's own buffers: read in place, given back when dropped. When most
//! buffers are in use the bytes are copied out, so that slow readers cannot take the last ones.

use std::ops::Deref;

use crate::io::parts::HeadBuffer;
use crate::sys::provided::HeldBuffer;

/// Bytes of one receive; none when the peer has closed its side.
#[derive(Debug)]
pub struct Received(Kind);

#[derive(Debug)]
enum Kind {
    End,
    Held(HeldBuffer),
    Copied(HeadBuffer),
}

impl Received {
    pub(crate) fn new(buffer: HeldBuffer) -> Received {
        Received(Kind::Held(buffer))
    }

    pub(crate) fn end() -> Received {
        Received(Kind::End)
    }

    /// The same bytes in `copy`, with the buffer given back.
    pub(crate) fn detach(self, mut copy: HeadBuffer) -> Received {
        match self.0 {
            Kind::Held(buffer) if copy.write(buffer.bytes()).is_ok() => {
                Received(Kind::Copied(copy))
            }
            kind => Received(kind),
        }
    }
}

impl Deref for Received {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.0 {
            Kind::End => &[],
            Kind::Held(buffer) => buffer.bytes(),
            Kind::Copied(copy) => copy.filled(),
        }
    }
}
