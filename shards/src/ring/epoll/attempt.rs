//! Attempts an operation on a nonblocking socket. The operation finishes, would block, or has more
//! to do. An attempt never waits: the ring uses epoll to decide when to retry.

use std::io;
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::rc::Rc;

use crate::io::buffer::{Buffer, advance_all};
use crate::io::endpoint::{Endpoint, EndpointKey, Transport};
use crate::io::parts::Parts;
use crate::io::received::Received;
use crate::ring::Outcome;
use crate::sys::provided::BufferPool;
use crate::sys::socket;

/// Rounds of a repeating operation per attempt, so that it cannot starve other operations.
const ROUNDS_MAX: usize = 16;

/// A socket operation and its progress.
pub(super) enum Attempt {
    Accept { listener: EndpointKey, transport: Transport },
    Connect { stream: TcpStream },
    Heads { socket: EndpointKey, repeats: bool },
    Receive { socket: EndpointKey, buffer: Buffer },
    ReceiveVectored { socket: EndpointKey, buffers: Vec<Buffer> },
    Send { socket: EndpointKey, parts: Parts, sent_bytes: usize },
}

/// The result of an attempt.
pub(super) enum Attempted {
    Ended,
    /// Retry when the socket is ready.
    Blocked(Attempt),
    /// Continue in the next turn.
    HasMore(Attempt),
}

impl Attempt {
    /// The socket, and whether the operation waits for writability rather than readability.
    pub(super) fn waits_for(&self) -> (EndpointKey, bool) {
        match self {
            Attempt::Accept { listener, .. } => (*listener, false),
            Attempt::Connect { stream } => (EndpointKey(stream.as_raw_fd()), true),
            Attempt::Heads { socket, .. }
            | Attempt::Receive { socket, .. }
            | Attempt::ReceiveVectored { socket, .. } => (*socket, false),
            Attempt::Send { socket, .. } => (*socket, true),
        }
    }

    /// The outcome of an operation that ends with this error.
    pub(super) fn fail(self, error: io::Error) -> Outcome {
        match self {
            Attempt::Accept { .. } => Outcome::Accepted(Err(error)),
            Attempt::Connect { .. } => Outcome::Connected(Err(error)),
            Attempt::Heads { .. } => Outcome::Head(Err(error)),
            Attempt::Receive { buffer, .. } => Outcome::Received(Err(error), buffer),
            Attempt::ReceiveVectored { buffers, .. } => Outcome::Read(Err(error), buffers),
            Attempt::Send { parts, .. } => Outcome::Sent(Err(error), parts),
        }
    }

    /// Attempts the operation, and passes each outcome to `give` with whether more follow. A
    /// `hung_up` socket produces no more events, so it is read until it is drained.
    pub(super) fn run(
        self,
        heads: &Rc<BufferPool>,
        hung_up: bool,
        mut give: impl FnMut(Outcome, bool),
    ) -> Attempted {
        match self {
            Attempt::Accept { listener, transport } => accept(listener, transport, give),
            Attempt::Heads { socket, repeats } => {
                receive_heads(socket, repeats, heads, hung_up, give)
            }
            Attempt::Connect { stream } => {
                let connected = stream.take_error().and_then(|error| error.map_or(Ok(()), Err));
                give(Outcome::Connected(connected.map(|()| Endpoint::stream(stream))), false);
                Attempted::Ended
            }
            Attempt::Receive { socket, mut buffer } => {
                match retried(|| socket::receive(socket.0, buffer.unfilled_mut())) {
                    Err(error) if is_blocked(&error) => {
                        Attempted::Blocked(Attempt::Receive { socket, buffer })
                    }
                    result => {
                        buffer.advance(*result.as_ref().unwrap_or(&0));
                        give(Outcome::Received(result, buffer), false);
                        Attempted::Ended
                    }
                }
            }
            Attempt::ReceiveVectored { socket, mut buffers } => {
                match retried(|| socket::receive_vectored(socket.0, &mut buffers)) {
                    Err(error) if is_blocked(&error) => {
                        Attempted::Blocked(Attempt::ReceiveVectored { socket, buffers })
                    }
                    result => {
                        advance_all(&mut buffers, *result.as_ref().unwrap_or(&0));
                        give(Outcome::Read(result, buffers), false);
                        Attempted::Ended
                    }
                }
            }
            Attempt::Send { socket, parts, sent_bytes } => send(socket, parts, sent_bytes, give),
        }
    }
}

fn accept(
    listener: EndpointKey,
    transport: Transport,
    mut give: impl FnMut(Outcome, bool),
) -> Attempted {
    for _ in 0..ROUNDS_MAX {
        match retried(|| socket::accept_nonblocking(listener.0)) {
            Ok(socket) => give(Outcome::Accepted(Ok(Endpoint::accepted(socket, transport))), true),
            Err(error) if is_blocked(&error) => {
                return Attempted::Blocked(Attempt::Accept { listener, transport });
            }
            Err(error) => {
                give(Outcome::Accepted(Err(error)), false);
                return Attempted::Ended;
            }
        }
    }
    Attempted::HasMore(Attempt::Accept { listener, transport })
}

fn receive_heads(
    socket: EndpointKey,
    repeats: bool,
    heads: &Rc<BufferPool>,
    hung_up: bool,
    mut give: impl FnMut(Outcome, bool),
) -> Attempted {
    for _ in 0..ROUNDS_MAX {
        let Some(mut buffer) = heads.take() else {
            give(Outcome::Head(Err(io::Error::from_raw_os_error(libc::ENOBUFS))), false);
            return Attempted::Ended;
        };
        let room = buffer.bytes_mut().len();
        match retried(|| socket::receive(socket.0, buffer.bytes_mut())) {
            Ok(0) => {
                give(Outcome::Head(Ok(Received::end())), false);
                return Attempted::Ended;
            }
            Ok(count) => {
                buffer.truncate(count);
                give(Outcome::Head(Ok(Received::new(buffer))), repeats);
                if !repeats {
                    return Attempted::Ended;
                }
                if count < room && !hung_up {
                    return Attempted::Blocked(Attempt::Heads { socket, repeats });
                }
            }
            Err(error) if is_blocked(&error) => {
                return Attempted::Blocked(Attempt::Heads { socket, repeats });
            }
            Err(error) => {
                give(Outcome::Head(Err(error)), false);
                return Attempted::Ended;
            }
        }
    }
    Attempted::HasMore(Attempt::Heads { socket, repeats })
}

fn send(
    socket: EndpointKey,
    mut parts: Parts,
    mut sent_bytes: usize,
    mut give: impl FnMut(Outcome, bool),
) -> Attempted {
    let all = parts.len();
    let result = loop {
        match retried(|| socket::send(socket.0, parts.message(sent_bytes))) {
            Ok(count) => sent_bytes += count,
            Err(error) if is_blocked(&error) && !parts.waits() => break Ok(sent_bytes),
            Err(error) if is_blocked(&error) => {
                return Attempted::Blocked(Attempt::Send { socket, parts, sent_bytes });
            }
            Err(error) => break Err(error),
        }
        if sent_bytes == all {
            break Ok(all);
        }
    };
    give(Outcome::Sent(result, parts), false);
    Attempted::Ended
}

fn is_blocked(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}

fn retried<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}
