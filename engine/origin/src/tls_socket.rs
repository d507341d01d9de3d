//! TLS over a shard's socket, for the connections to origins, to Postgres and from NBD clients: the handshake, and
//! encryption and decryption in the caller's buffers. Time limits and the meaning of the bytes are the caller's.
//! The cache's S3 and peer connections encrypt into pooled slabs instead, and have drivers of their own.

use std::cell::{RefCell, RefMut};
use std::io;

use bytes::BytesMut;
use nilas_net::tls::{self, RECORD_BYTES_MAX, RECORD_PLAINTEXT_BYTES_MAX, Session};
use nilas_shards::{Buffer, Parts, Reactor, Socket};

/// The most that is encrypted for one send.
const BATCH_BYTES: usize = 64 << 10;

/// A socket under zero, one or two layers of TLS. Two layers occur for an HTTPS origin behind an
/// HTTPS proxy. One send and one receive may run at the same time.
pub struct TlsSocket {
    socket: Socket,
    /// The one next to the socket comes first. No borrow lasts across an `await`.
    layers: RefCell<Vec<Session>>,
}

/// Plaintext that has been received, and waits until it is consumed.
pub struct Input {
    plaintext: Vec<u8>,
    consumed_bytes: usize,
    /// `None` while a receive has it, and until one needs it.
    buffer: Option<Buffer>,
    /// The size of a new buffer.
    pub(crate) buffer_bytes: usize,
}

impl TlsSocket {
    /// It carries plaintext until the first [`TlsSocket::handshake`].
    pub fn new(socket: Socket) -> TlsSocket {
        TlsSocket { socket, layers: RefCell::default() }
    }

    /// The socket itself. Bytes that are received from it must pass through [`TlsSocket::decrypt`].
    pub fn raw(&self) -> &Socket {
        &self.socket
    }

    pub fn reactor(&self) -> &Reactor {
        self.socket.reactor()
    }

    /// Whether it has a layer of TLS.
    pub fn is_secure(&self) -> bool {
        self.layer_count() > 0
    }

    pub(crate) fn layer_count(&self) -> usize {
        self.layers.borrow().len()
    }

    /// The innermost layer. It must be dropped before any other method is called.
    pub fn session(&self) -> Option<RefMut<'_, Session>> {
        RefMut::filter_map(self.layers.borrow_mut(), |layers| layers.last_mut()).ok()
    }

    /// Whether the peer has sent `close_notify`.
    pub(crate) fn peer_has_closed(&self) -> bool {
        self.layers.borrow().last().is_some_and(Session::peer_has_closed)
    }

    /// Adds a layer, as a client or a server, and runs its handshake. The last message of this side leaves with the
    /// next send.
    ///
    /// # Errors
    /// See [`tls_error`].
    pub async fn handshake(&self, session: Session, input: &mut Input) -> io::Result<()> {
        self.layers.borrow_mut().push(session);
        let mut records = BytesMut::new();
        while self.session().is_some_and(|session| session.is_handshaking()) {
            self.send(self.reactor().parts(), &mut records).await?;
            match self.receive(input).await {
                Ok(true) => {}
                Ok(false) => return Err(unexpected_end()),
                Err(error) => {
                    // The alert tells the peer why; the connection ends either way.
                    let _ = self.send(self.reactor().parts(), &mut records).await;
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Sends `parts`, after any output that the layers have pending. Without TLS, nothing is copied. With it, they are
    /// encrypted in `records`, whose memory a caller may keep for the next send.
    pub async fn send(&self, parts: Parts, records: &mut BytesMut) -> io::Result<()> {
        if !self.is_secure() {
            return self.socket.send(parts).await.map(drop);
        }
        let parts = self.encrypt_for_tunnel(parts)?;
        let batch_bytes =
            if parts.len() < RECORD_PLAINTEXT_BYTES_MAX { RECORD_BYTES_MAX } else { BATCH_BYTES };
        let (mut plaintext, mut following) = (&[][..], parts.slices());
        loop {
            if !records.try_reclaim(batch_bytes) {
                *records = BytesMut::with_capacity(batch_bytes);
            }
            let encrypted = self.layers.borrow_mut()[0].encrypt_chained(
                &mut plaintext,
                &mut following,
                records,
            );
            // Also after a failure, since the records may end with its alert.
            let mut batch = self.reactor().parts();
            batch.push_bytes(records.split().freeze());
            self.socket.send(batch).await?;
            encrypted?;
            if plaintext.is_empty() && !self.layers.borrow()[0].has_output() {
                return Ok(());
            }
        }
    }

    /// Passes `parts` through all layers but the one next to the socket.
    fn encrypt_for_tunnel(&self, mut parts: Parts) -> io::Result<Parts> {
        for session in self.layers.borrow_mut().iter_mut().skip(1).rev() {
            let records = encrypt(session, &parts)?;
            parts = self.reactor().parts();
            parts.push_bytes(records.freeze());
        }
        Ok(parts)
    }

    /// Receives once, which under TLS may add nothing to `input`. Returns false at the end of the stream.
    ///
    /// # Errors
    /// See [`tls_error`].
    pub async fn receive(&self, input: &mut Input) -> io::Result<bool> {
        if self.peer_has_closed() {
            return Ok(false);
        }
        let (count, buffer) = self.socket.receive_into(input.take_buffer()).await;
        input.append(self, buffer)?;
        Ok(count? > 0)
    }

    /// Passes received bytes through the layers, and appends the result to `plaintext`.
    ///
    /// # Errors
    /// See [`tls_error`].
    pub fn decrypt(&self, received: &[u8], plaintext: &mut Vec<u8>) -> io::Result<()> {
        decrypt(&mut self.layers.borrow_mut(), received, plaintext).map_err(io::Error::other)
    }
}

impl Input {
    /// Each receive takes up to `buffer_bytes`.
    pub fn new(buffer_bytes: usize) -> Input {
        Input { plaintext: Vec::new(), consumed_bytes: 0, buffer: None, buffer_bytes }
    }

    /// What has not been consumed.
    pub fn unread(&self) -> &[u8] {
        &self.plaintext[self.consumed_bytes..]
    }

    /// Drops `count` bytes from the front.
    pub fn consume(&mut self, count: usize) {
        self.consumed_bytes += count;
    }

    /// The buffer for a receive. [`Input::append`] takes it back.
    pub(crate) fn take_buffer(&mut self) -> Buffer {
        self.buffer.take().unwrap_or_else(|| Buffer::with_capacity(self.buffer_bytes))
    }

    /// Adds the plaintext of what `buffer` has received from `socket`.
    pub(crate) fn append(&mut self, socket: &TlsSocket, mut buffer: Buffer) -> io::Result<()> {
        self.plaintext.drain(..std::mem::take(&mut self.consumed_bytes));
        let decrypted = socket.decrypt(buffer.filled(), &mut self.plaintext);
        buffer.clear();
        self.buffer = Some(buffer);
        decrypted
    }

    /// Enlarges the buffer to `bytes`, if that at least doubles it.
    pub(crate) fn grow(&mut self, bytes: usize) {
        if self.buffer.as_ref().is_some_and(|buffer| 2 * buffer.room() <= bytes) {
            self.buffer = Some(Buffer::with_capacity(bytes));
            self.plaintext.reserve_exact(bytes + RECORD_PLAINTEXT_BYTES_MAX);
        }
    }

    /// Drops the plaintext, and all memory but a buffer of the usual size.
    pub(crate) fn release(&mut self) {
        (self.plaintext, self.consumed_bytes) = (Vec::new(), 0);
        self.buffer.take_if(|buffer| buffer.room() != self.buffer_bytes);
    }
}

/// The cause of a failed handshake or receive, if it lies with TLS and not with the socket.
pub fn tls_error(error: &io::Error) -> Option<&tls::Error> {
    error.get_ref()?.downcast_ref()
}

pub(crate) fn unexpected_end() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed in the middle of TLS")
}

fn encrypt(session: &mut Session, parts: &Parts) -> io::Result<BytesMut> {
    let (mut plaintext, mut following) = (&[][..], parts.slices());
    let mut records = BytesMut::new();
    loop {
        records.reserve(RECORD_BYTES_MAX);
        session.encrypt_chained(&mut plaintext, &mut following, &mut records)?;
        if plaintext.is_empty() && !session.has_output() {
            return Ok(records);
        }
    }
}

fn decrypt(
    layers: &mut [Session],
    received: &[u8],
    plaintext: &mut Vec<u8>,
) -> Result<(), tls::Error> {
    match layers {
        [] => {
            plaintext.extend_from_slice(received);
            Ok(())
        }
        [session] => session.decrypt(received, plaintext),
        [outer, inner @ ..] => {
            let mut tunnelled = Vec::with_capacity(received.len());
            outer.decrypt(received, &mut tunnelled)?;
            decrypt(inner, &tunnelled, plaintext)
        }
    }
}
