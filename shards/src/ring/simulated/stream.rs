//! One end of a simulated connection: the bytes that have arrived, and the operations that wait for
//! data or for the peer's window. `network` moves the bytes.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::rc::Rc;

use nilas_base::Monotonic;

use crate::io::buffer::Buffer;
use crate::io::endpoint::EndpointKey;
use crate::io::parts::Parts;
use crate::io::received::Received;
use crate::ring::{Outcome, Token};
use crate::sys::provided::BufferPool;

pub(super) struct Stream {
    pub(super) ring: usize,
    pub(super) local: SocketAddr,
    pub(super) peer: SocketAddr,
    pub(super) other: EndpointKey,
    pub(super) arrived: VecDeque<u8>,
    /// Bytes that the peer has sent and that have not arrived yet.
    pub(super) in_flight_bytes: usize,
    /// The arrival time of the last packet to this end. Later packets must not overtake it.
    pub(super) last_arrival: Monotonic,
    /// The peer has finished sending.
    pub(super) ended: bool,
    /// This end has finished sending.
    pub(super) shut: bool,
    pub(super) reset: bool,
    pub(super) resets_on_close: bool,
    /// The peer's host lost power, so nothing that it sent will arrive.
    pub(super) is_orphaned: bool,
    /// Bytes sent from this end that the peer's window accepted.
    pub(super) taken_bytes: u64,
    pub(super) reader: Option<Reader>,
    pub(super) writer: Option<Writer>,
}

pub(super) enum Reader {
    Heads { token: Token, repeats: bool },
    Once(Token, Buffer),
    Vectored(Token, Vec<Buffer>),
}

pub(super) struct Writer {
    pub(super) token: Token,
    pub(super) parts: Parts,
    pub(super) sent_bytes: usize,
}

/// A token, its outcome, and whether more completions follow.
pub(super) type StreamCompletion = (Token, Outcome, bool);

impl Stream {
    pub(super) fn new(ring: usize, addresses: [SocketAddr; 2], other: EndpointKey) -> Stream {
        let [local, peer] = addresses;
        Stream {
            ring,
            local,
            peer,
            other,
            arrived: VecDeque::new(),
            in_flight_bytes: 0,
            last_arrival: Monotonic(0),
            ended: false,
            shut: false,
            reset: false,
            resets_on_close: false,
            is_orphaned: false,
            taken_bytes: 0,
            reader: None,
            writer: None,
        }
    }

    /// The free part of this end's receive window, whose size is `window_bytes`.
    pub(super) fn window_bytes(&self, window_bytes: usize) -> usize {
        window_bytes.saturating_sub(self.arrived.len() + self.in_flight_bytes)
    }

    /// Completes one receive, if there is data, an end of stream or a reset.
    pub(super) fn read(&mut self, heads: &Rc<BufferPool>) -> Option<StreamCompletion> {
        if self.arrived.is_empty() && !self.ended && !self.reset {
            return None;
        }
        match self.reader.take()? {
            Reader::Heads { token, repeats } => {
                let (outcome, is_open) = self.read_head(heads);
                let more = repeats && is_open;
                if more {
                    self.reader = Some(Reader::Heads { token, repeats });
                }
                Some((token, outcome, more))
            }
            Reader::Once(token, mut buffer) => {
                if self.reset {
                    return Some((token, Outcome::Received(Err(reset()), buffer), false));
                }
                let count = copy_out(&mut self.arrived, buffer.unfilled_mut());
                buffer.advance(count);
                Some((token, Outcome::Received(Ok(count), buffer), false))
            }
            Reader::Vectored(token, mut buffers) => {
                if self.reset {
                    return Some((token, Outcome::Read(Err(reset()), buffers), false));
                }
                let arrived_bytes = self.arrived.len();
                for buffer in &mut buffers {
                    let count = copy_out(&mut self.arrived, buffer.unfilled_mut());
                    buffer.advance(count);
                }
                let count = arrived_bytes - self.arrived.len();
                Some((token, Outcome::Read(Ok(count), buffers), false))
            }
        }
    }

    fn read_head(&mut self, heads: &Rc<BufferPool>) -> (Outcome, bool) {
        if self.reset {
            return (Outcome::Head(Err(reset())), false);
        }
        if self.arrived.is_empty() {
            return (Outcome::Head(Ok(Received::end())), false);
        }
        match heads.take() {
            None => (Outcome::Head(Err(io::Error::from_raw_os_error(libc::ENOBUFS))), false),
            Some(mut buffer) => {
                let count = copy_out(&mut self.arrived, buffer.bytes_mut());
                buffer.truncate(count);
                (Outcome::Head(Ok(Received::new(buffer))), true)
            }
        }
    }

    /// Fails the pending send with `ECONNRESET`.
    pub(super) fn fail_writer(&mut self) -> Option<StreamCompletion> {
        let writer = self.writer.take()?;
        Some((writer.token, Outcome::Sent(Err(reset()), writer.parts), false))
    }

    /// Cancels the operation with this token.
    pub(super) fn cancel(&mut self, token: Token) -> Option<Outcome> {
        let cancelled = || io::Error::from_raw_os_error(libc::ECANCELED);
        let reads = match &self.reader {
            Some(
                Reader::Heads { token: known, .. }
                | Reader::Once(known, _)
                | Reader::Vectored(known, _),
            ) => *known == token,
            None => false,
        };
        if reads {
            return self.reader.take().map(|reader| match reader {
                Reader::Heads { .. } => Outcome::Head(Err(cancelled())),
                Reader::Once(_, buffer) => Outcome::Received(Err(cancelled()), buffer),
                Reader::Vectored(_, buffers) => Outcome::Read(Err(cancelled()), buffers),
            });
        }
        let writer = self.writer.take_if(|writer| writer.token == token)?;
        Some(Outcome::Sent(Err(cancelled()), writer.parts))
    }
}

impl Writer {
    /// The next bytes to send, at most `bytes_max`.
    pub(super) fn take(&mut self, bytes_max: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        for slice in self.parts.slices_from(self.sent_bytes) {
            bytes.extend_from_slice(&slice[..slice.len().min(bytes_max - bytes.len())]);
        }
        self.sent_bytes += bytes.len();
        bytes
    }

    pub(super) fn is_done(&self) -> bool {
        self.sent_bytes == self.parts.len() || !self.parts.waits()
    }
}

fn copy_out(from: &mut VecDeque<u8>, into: &mut [u8]) -> usize {
    let count = from.len().min(into.len());
    from.read_exact(&mut into[..count]).expect("that many have arrived");
    count
}

fn reset() -> io::Error {
    io::Error::from_raw_os_error(libc::ECONNRESET)
}
