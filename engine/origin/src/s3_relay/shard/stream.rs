//! The bytes of one connection to an origin. Plaintext waits in the input until it is consumed. Under at most one layer
//! of TLS, a receive can bypass the input: it goes straight into the caller's memory and is decrypted there.

use std::io;
use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::BytesMut;
use nilas_net::tls::{RECORD_BYTES_MAX, Session};
use nilas_shards::{Buffer, Reactor, Reading, Socket};

use crate::tls_socket::{Input, TlsSocket, unexpected_end};

/// The receive buffer outside large bodies: enough for a head and a metadata sector.
const SMALL_BUFFER_BYTES: usize = 8 << 10;
/// The size of that buffer with TLS, where a head is readable only once its whole record has
/// arrived. When the buffer follows the caller's buffers in a receive, it holds the records'
/// overhead and the end of the last record.
const SMALL_TLS_BUFFER_BYTES: usize = RECORD_BYTES_MAX + (1 << 10);
/// The receive buffer for a large body that must pass through the input.
const LARGE_BUFFER_BYTES: usize = 128 << 10;
/// The highest receive threshold. The kernel enlarges the socket's buffer to hold it.
const THRESHOLD_BYTES_MAX: usize = 384 << 10;

/// One connection. After an error other than a timeout, or a cancelled call, it must be dropped.
pub(super) struct Stream {
    socket: TlsSocket,
    input: Input,
    /// The receive that watches an idle connection, and then brings the next response.
    posted: Option<Reading>,
}

impl Stream {
    pub(super) fn new(socket: Socket) -> Stream {
        Stream {
            socket: TlsSocket::new(socket),
            input: Input::new(SMALL_BUFFER_BYTES),
            posted: None,
        }
    }

    /// Adds a layer of TLS and runs its handshake. The client's last message leaves with the first request.
    pub(super) async fn secure(&mut self, session: Session) -> io::Result<()> {
        self.input.buffer_bytes = SMALL_TLS_BUFFER_BYTES;
        self.socket.handshake(session, &mut self.input).await
    }

    pub(super) fn reactor(&self) -> &Reactor {
        self.socket.reactor()
    }

    /// Whether [`Stream::receive`] accepts the caller's buffers.
    pub(super) fn can_bypass_input(&self) -> bool {
        self.socket.layer_count() <= 1
    }

    /// Plaintext that has not been consumed.
    pub(super) fn input(&self) -> &[u8] {
        self.input.unread()
    }

    pub(super) fn consume(&mut self, count: usize) {
        self.input.consume(count);
    }

    /// Sends `plaintext`, after any output that the layers have pending.
    pub(super) async fn send(&mut self, plaintext: Vec<u8>) -> io::Result<()> {
        let mut parts = self.reactor().parts();
        parts.push_bytes(plaintext.into());
        self.socket.send(parts, &mut BytesMut::new()).await
    }

    /// Receives once, into the buffers `rooms` first and then into the input. Returns false at an
    /// orderly end of the stream, and `TimedOut` if nothing arrives within `limit`. The buffers are
    /// returned in every case, and only authenticated plaintext counts as filled in them.
    pub(super) async fn receive(
        &mut self,
        rooms: &mut Vec<Buffer>,
        limit: Option<Duration>,
    ) -> io::Result<bool> {
        assert!(
            rooms.is_empty()
                || (self.can_bypass_input() && self.posted.is_none() && self.input().is_empty()),
            "rooms get the next bytes of a body"
        );
        if self.socket.peer_has_closed() {
            return Ok(false);
        }
        let plaintext_bytes = filled(rooms);
        if let Some(session) = self.socket.session() {
            set_filled(rooms, plaintext_bytes + session.incomplete_bytes());
        }
        let mut reading = self.posted.take().unwrap_or_else(|| self.begin(std::mem::take(rooms)));
        let timely = match limit {
            Some(limit) => self.reactor().timeout(limit, &mut reading).await.ok(),
            None => Some((&mut reading).await),
        };
        let (count, buffers) = match timely {
            Some(outcome) => outcome,
            None => {
                reading.cancel();
                let (count, buffers) = reading.await;
                (count.map_err(cancelled_to_timed_out), buffers)
            }
        };
        *rooms = buffers;
        let buffer = rooms.pop().expect("the stream's own buffer is the last");
        if let Some(mut session) = self.socket.session() {
            decrypt_rooms(&mut session, rooms, plaintext_bytes)?;
        }
        self.input.append(&self.socket, buffer)?;
        match count? {
            // Without close_notify, anyone on the path may have cut the stream.
            0 if self.socket.is_secure() => Err(unexpected_end()),
            count => Ok(count > 0),
        }
    }

    /// Receives until `rooms` are full, but for no longer than `limit`, and without waking for each
    /// packet. The response must have at least that many bytes left. Does nothing on a socket that
    /// has no receive threshold.
    pub(super) async fn top_up(
        &mut self,
        rooms: &mut Vec<Buffer>,
        limit: Duration,
    ) -> io::Result<()> {
        let deadline = self.reactor().clock().now().after(limit);
        let mut is_raised = false;
        while self.input().is_empty() {
            // Records are longer than their plaintext, so at least this much is still to come.
            let held_bytes = self.socket.session().map_or(0, |it| it.incomplete_bytes());
            let missing_bytes = unfilled(rooms).saturating_sub(held_bytes);
            let now = self.reactor().clock().now();
            if missing_bytes == 0
                || now >= deadline
                || self
                    .socket
                    .raw()
                    .set_receive_threshold(missing_bytes.min(THRESHOLD_BYTES_MAX))
                    .is_err()
            {
                break;
            }
            is_raised = true;
            match self.receive(rooms, Some(deadline.since(now))).await {
                Ok(true) => {}
                Err(error) if !is_receive_timeout(&error) => return Err(error),
                // The next receive finds the end of the stream again.
                Ok(false) | Err(_) => break,
            }
        }
        if is_raised {
            self.socket.raw().set_receive_threshold(1)?;
        }
        Ok(())
    }

    /// Enlarges the buffer to about `bytes`, for a body that must pass through the input.
    pub(super) fn grow_buffer(&mut self, bytes: usize) {
        self.input.grow(bytes.min(LARGE_BUFFER_BYTES));
    }

    /// Whether an idle connection is still open and has received nothing, which would be taken for the next response.
    /// `waker` is woken when that changes.
    pub(super) fn is_quiet(&mut self, waker: &Waker) -> bool {
        if self.socket.peer_has_closed() || !self.input().is_empty() {
            return false;
        }
        let mut posted = self.posted.take().unwrap_or_else(|| {
            // An idle connection keeps only a small buffer.
            self.input.release();
            self.begin(Vec::new())
        });
        let is_quiet = Pin::new(&mut posted).poll(&mut Context::from_waker(waker)).is_pending();
        self.posted = is_quiet.then_some(posted);
        is_quiet
    }

    /// The stream's own buffer follows the caller's, so that bytes beyond the end of a body are
    /// detected.
    fn begin(&mut self, mut rooms: Vec<Buffer>) -> Reading {
        rooms.push(self.input.take_buffer());
        self.socket.raw().receive_vectored(rooms)
    }
}

pub(super) fn filled(rooms: &[Buffer]) -> usize {
    rooms.iter().map(Buffer::len).sum()
}

pub(super) fn unfilled(rooms: &[Buffer]) -> usize {
    rooms.iter().map(Buffer::room).sum()
}

/// Marks the first `bytes` of the buffers as filled, up to their capacity.
fn set_filled(rooms: &mut [Buffer], mut bytes: usize) {
    for room in rooms {
        room.clear();
        room.advance(bytes.min(room.room()));
        bytes -= room.len();
    }
}

/// Decrypts buffers that hold `plaintext_bytes`, a gap for the session's incomplete record, and
/// then received bytes.
fn decrypt_rooms(
    session: &mut Session,
    rooms: &mut [Buffer],
    plaintext_bytes: usize,
) -> io::Result<()> {
    let received = plaintext_bytes + session.incomplete_bytes()..filled(rooms);
    let mut end = Ok(plaintext_bytes);
    if !received.is_empty() {
        set_filled(rooms, 0);
        let mut buffers: Vec<_> = rooms.iter_mut().map(Buffer::unfilled_mut).collect();
        end = session.decrypt_in_place(&mut buffers, received);
    }
    set_filled(rooms, *end.as_ref().unwrap_or(&plaintext_bytes));
    end.map(drop).map_err(io::Error::other)
}

/// Whether a receive reached its own time limit, as opposed to the kernel timing out the
/// connection.
pub(super) fn is_receive_timeout(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::TimedOut && error.raw_os_error().is_none()
}

fn cancelled_to_timed_out(error: io::Error) -> io::Error {
    match rustix::io::Errno::from_io_error(&error) {
        Some(rustix::io::Errno::CANCELED | rustix::io::Errno::INTR) => {
            io::ErrorKind::TimedOut.into()
        }
        _ => error,
    }
}
