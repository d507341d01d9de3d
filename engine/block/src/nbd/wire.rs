//! The bytes of one connection, plain or after STARTTLS. Its [`Reader`] and [`Writer`] run at the same time. Small
//! messages are copied, so that many share one system call; large plain payloads are not.

use std::cell::RefCell;
use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use nilas_net::nbd::Violation;
use nilas_net::tls::{self, PeerCertificate};
use nilas_origin::tls_socket::{Input, TlsSocket, tls_error};
use nilas_service::tls::CurrentAcceptor;
use nilas_shards::{Buffer, Parts, Peer, Reactor, Socket};

/// What a connection holds besides its requests: the buffers below, and the state of TLS.
pub(super) const BUFFER_BYTES_MAX: usize = 512 << 10;

/// One receive, unless it goes directly into a payload.
const RECEIVE_BYTES: usize = 32 << 10;
/// Data up to this size is copied into the output.
const COPIED_BYTES_MAX: usize = 8 << 10;
/// The output is sent once it has this many copied bytes.
const BATCH_BYTES: usize = 64 << 10;
/// Large replies are sent and paced in pieces of this size.
const PIECE_BYTES: usize = 256 << 10;
/// For one flush, or one receive within a payload: a stalled client holds memory that others may need.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(60);
/// For the last TLS alert.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(2);

/// Why a connection ends early.
#[derive(Debug)]
pub(super) enum Closed {
    /// The client has gone, or the node is stopping.
    Quietly,
    /// With a cause for the log.
    Because(String),
}

impl Closed {
    pub(super) fn timeout(what: &str) -> Closed {
        Closed::Because(format!("{what} timed out"))
    }
}

impl From<Violation> for Closed {
    fn from(violation: Violation) -> Closed {
        Closed::Because(violation.to_string())
    }
}

/// A client's socket.
pub(super) struct Wire {
    socket: TlsSocket,
    /// Recorded at once, because a reset connection no longer has one.
    pub(super) peer: Option<Peer>,
    /// Present if TLS is required.
    acceptor: Option<RefCell<CurrentAcceptor>>,
    /// The setting with the clients' CAs, for messages.
    bundle: &'static str,
}

impl Wire {
    pub(super) fn new(
        socket: Socket,
        acceptor: Option<CurrentAcceptor>,
        bundle: &'static str,
    ) -> Wire {
        let (peer, acceptor) = (socket.peer().ok(), acceptor.map(RefCell::new));
        Wire { socket: TlsSocket::new(socket), peer, acceptor, bundle }
    }

    pub(super) fn reactor(&self) -> &Reactor {
        self.socket.reactor()
    }

    pub(super) fn peer(&self) -> String {
        self.peer.map(|peer| peer.to_string()).unwrap_or_default()
    }

    pub(super) fn certificate(&self) -> Option<PeerCertificate> {
        self.socket.session()?.peer_certificate()
    }

    /// Whether the client has reset the connection, as it does when a reply reaches a socket that it has closed. What it
    /// had sent can still be received.
    pub(super) fn is_reset(&self) -> bool {
        self.socket.raw().peer().is_err()
    }

    pub(super) fn requires_tls(&self) -> bool {
        self.acceptor.is_some()
    }

    pub(super) fn reader(&self) -> Reader<'_> {
        Reader { wire: self, input: Input::new(RECEIVE_BYTES) }
    }

    pub(super) fn writer(&self) -> Writer<'_> {
        let (copied, records) = Default::default();
        Writer { wire: self, parts: self.reactor().parts(), copied, records }
    }

    /// Sends `close_notify`, or the alert of a failure, if the client still takes it.
    pub(super) async fn close(&self) {
        match self.socket.session() {
            Some(mut session) => session.close(),
            None => return,
        }
        let _ = self.reactor().timeout(CLOSE_TIME_MAX, self.writer().flush()).await;
    }

    /// One receive of at least one byte, on a connection without TLS.
    async fn receive_plain(&self, buffer: Buffer) -> Result<Buffer, Closed> {
        match self.socket.raw().receive_into(buffer).await {
            (Ok(1..), buffer) => Ok(buffer),
            _ => Err(Closed::Quietly),
        }
    }

    /// NBD connections last for months, so a reloaded revocation list must apply to them too.
    fn verify_after_reload(&self) -> Result<(), Closed> {
        let Some((session, acceptor)) = self.socket.session().zip(self.acceptor.as_ref()) else {
            return Ok(());
        };
        let mut acceptor = acceptor.borrow_mut();
        if !acceptor.has_changed().unwrap_or(false) {
            return Ok(());
        }
        let verified = acceptor.borrow_and_update().verify_client(&session);
        verified.map_err(|error| Closed::Because(tls::explain(&error, self.bundle)))
    }

    /// Only a failure of TLS is worth a line in the log.
    fn explain(&self, error: &io::Error) -> Closed {
        tls_error(error)
            .map_or(Closed::Quietly, |it| Closed::Because(tls::explain(it, self.bundle)))
    }
}

/// The receiving side. After one of its futures is dropped, it cannot be used again.
pub(super) struct Reader<'a> {
    pub(super) wire: &'a Wire,
    input: Input,
}

impl Reader<'_> {
    /// Lets `parse` consume bytes from the front of what has been received.
    pub(super) fn parse<T>(&mut self, parse: impl FnOnce(&mut &[u8]) -> T) -> T {
        let mut rest = self.input.unread();
        let parsed = parse(&mut rest);
        let count = self.input.unread().len() - rest.len();
        self.input.consume(count);
        parsed
    }

    /// Receives once. With TLS, that may add no plaintext.
    pub(super) async fn receive(&mut self) -> Result<(), Closed> {
        match self.wire.socket.receive(&mut self.input).await {
            Ok(true) => self.wire.verify_after_reload(),
            Ok(false) => Err(Closed::Quietly),
            Err(error) => Err(self.wire.explain(&error)),
        }
    }

    /// The next `length` bytes.
    pub(super) async fn payload(&mut self, length: usize) -> Result<Bytes, Closed> {
        if let Some(whole) = self.parse(|it| it.split_off(..length).map(Bytes::copy_from_slice)) {
            return Ok(whole);
        }
        let (wire, mut payload) = (self.wire, Buffer::with_capacity(length));
        loop {
            self.parse(|input| {
                let (own, rest) = input.split_at(input.len().min(payload.room()));
                payload.extend_from_slice(own);
                *input = rest;
            });
            if payload.room() == 0 {
                return Ok(payload.into_bytes());
            }
            let receiving = async {
                match wire.socket.is_secure() {
                    false => wire.receive_plain(payload).await,
                    true => self.receive().await.map(|()| payload),
                }
            };
            let received = wire.reactor().timeout(TRANSFER_TIME_MAX, receiving).await;
            payload = received.map_err(|_| Closed::timeout("receiving a write"))??;
        }
    }

    /// Runs the TLS handshake, after the reply to STARTTLS has been sent.
    pub(super) async fn start_tls(&mut self, writer: &mut Writer<'_>) -> Result<(), Closed> {
        let acceptor = self.wire.acceptor.as_ref().expect("STARTTLS is refused without TLS");
        let session = acceptor.borrow_mut().borrow_and_update().accept();
        let done = self.wire.socket.handshake(session, &mut self.input).await;
        done.map_err(|error| self.wire.explain(&error))?;
        self.wire.verify_after_reload()?;
        writer.flush().await
    }
}

/// The sending side. It sends by itself whenever it has collected enough.
pub(super) struct Writer<'a> {
    wire: &'a Wire,
    parts: Parts,
    /// The output that follows `parts`. Callers append headers here, and then call [`Writer::write`].
    pub(super) copied: BytesMut,
    records: BytesMut,
}

impl Writer<'_> {
    /// Appends data to the output.
    pub(super) async fn write(&mut self, mut data: Bytes) -> Result<(), Closed> {
        while data.len() > COPIED_BYTES_MAX {
            self.end_copied();
            self.parts.push_bytes(data.split_to(data.len().min(PIECE_BYTES)));
            // The next round needs two parts, and the flush after it a third.
            if self.parts.room() < 3 || self.parts.len() >= PIECE_BYTES {
                self.flush().await?;
            }
        }
        self.copied.extend_from_slice(&data);
        if self.copied.len() >= BATCH_BYTES { self.flush().await } else { Ok(()) }
    }

    fn end_copied(&mut self) {
        if !self.copied.is_empty() {
            self.parts.push_bytes(self.copied.split().freeze());
        }
    }

    /// Sends all output, including that of TLS itself.
    pub(super) async fn flush(&mut self) -> Result<(), Closed> {
        self.end_copied();
        let reactor = self.wire.reactor();
        let parts = std::mem::replace(&mut self.parts, reactor.parts());
        // Encrypted output leaves in small batches, each in a turn of its own.
        if parts.len() >= BATCH_BYTES && !self.wire.socket.is_secure() {
            reactor.pace(parts.len() as u64).await;
        }
        let sending = self.wire.socket.send(parts, &mut self.records);
        let sent = reactor.timeout(TRANSFER_TIME_MAX, sending).await;
        sent.map_err(|_| Closed::timeout("sending a reply"))?.map_err(|_| Closed::Quietly)
    }
}
