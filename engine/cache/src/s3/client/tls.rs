//! TLS on one client connection: the handshake, then records in both directions. It uses the same socket operations as
//! a plain connection, so it runs on every I/O backend.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use bytes::Bytes;
use nilas_net::tls::{self, RECORD_PLAINTEXT_BYTES_MAX, Session};
use nilas_service::tls::CurrentAcceptor;
use nilas_shards::{Parts, Socket, Transport};

use super::{Client, LINGER_MAX};
use crate::metrics::Failure;
use crate::s3::tls::{ShardTls, Slab};

/// Why a connection did not become a TLS connection.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HandshakeError {
    /// The client went away or took too long.
    Gone,
    /// The client sent plain HTTP, so it can read a plain error response.
    PlainHttp,
    /// TLS failed; closing the connection sends the alert.
    Refused,
}

/// The TLS state of a connection.
pub(super) struct TlsLayer {
    session: RefCell<Session>,
    acceptor: RefCell<CurrentAcceptor>,
    shared: Rc<ShardTls>,
}

impl TlsLayer {
    fn new(shared: Rc<ShardTls>) -> TlsLayer {
        let mut acceptor = shared.acceptor.clone();
        let session = acceptor.borrow_and_update().accept();
        TlsLayer { session: session.into(), acceptor: acceptor.into(), shared }
    }

    pub(super) fn peer_has_closed(&self) -> bool {
        self.session.borrow().peer_has_closed()
    }

    fn decrypt(&self, received: &[u8], plaintext: &mut Vec<u8>) -> Result<(), tls::Error> {
        let (mut session, mut acceptor) = (self.session.borrow_mut(), self.acceptor.borrow_mut());
        session.decrypt(received, plaintext)?;
        // A client must not escape revocation by keeping its connection open.
        if !session.is_handshaking() && acceptor.has_changed().unwrap_or(false) {
            let reloaded = acceptor.borrow_and_update().clone();
            reloaded.verify_client(&session).inspect_err(|_| acceptor.mark_changed())?;
        }
        Ok(())
    }

    /// Encrypts the parts into a slab, with one send each time that it is full and one at the end.
    pub(super) async fn send(&self, socket: &Socket, parts: Parts) -> io::Result<()> {
        let mut done_bytes = 0;
        while done_bytes < parts.len() {
            let mut slab = self.shared.slabs.take_for(socket, parts.len() - done_bytes);
            let encrypted = self.encrypt(&parts, &mut done_bytes, &mut slab);
            // Also after a failure: the alert is of no use to the client if a record before it is missing.
            let sent_bytes = socket.send(slab.take_records(socket.reactor())).await?;
            encrypted?;
            // Connections that wait without a slab take turns with the same few, which stay in the processor's cache.
            drop(slab);
            if done_bytes < parts.len() {
                socket.reactor().pace(sent_bytes as u64).await;
            }
        }
        self.flush(socket).await
    }

    /// Encrypts the head and as much more as one slab takes, and drops the parts before it sends that. Returns the length
    /// of the plaintext.
    pub(super) async fn send_some(&self, socket: &Socket, parts: Parts) -> io::Result<usize> {
        let mut done_bytes = 0;
        let (mut slab, encrypted) = loop {
            let mut slab = self.shared.slabs.take_for(socket, parts.len() - done_bytes);
            let encrypted = self.encrypt(&parts, &mut done_bytes, &mut slab);
            if done_bytes >= parts.head_bytes() || encrypted.is_err() {
                break (slab, encrypted);
            }
            // Only a head of more than one record gets here.
            socket.send(slab.take_records(socket.reactor())).await?;
        };
        drop(parts);
        socket.send(slab.take_records(socket.reactor())).await?;
        encrypted?;
        drop(slab);
        self.flush(socket).await?;
        Ok(done_bytes)
    }

    /// Fills a slab with the bytes of `parts` from `done_bytes` on, and advances that offset.
    fn encrypt(&self, parts: &Parts, done_bytes: &mut usize, slab: &mut Slab) -> io::Result<()> {
        let (mut plaintext, mut following) = (&[][..], parts.slices_from(*done_bytes));
        let encrypted = self.session.borrow_mut().encrypt_chained(
            &mut plaintext,
            &mut following,
            slab.records(),
        );
        *done_bytes = parts.len() - plaintext.len() - following.map(<[u8]>::len).sum::<usize>();
        encrypted
    }

    /// Sends pending handshake messages and alerts.
    async fn flush(&self, socket: &Socket) -> io::Result<()> {
        while self.session.borrow().has_output() {
            let mut slab = Slab::of_one_record();
            self.session.borrow_mut().take_output(slab.records());
            socket.send(slab.take_records(socket.reactor())).await?;
        }
        Ok(())
    }
}

impl Client {
    /// Whether this connection must use TLS. The Unix socket never does.
    pub fn is_tls(&self) -> bool {
        self.shard.s3.tls.is_some() && self.link.socket.transport() == Transport::Tcp
    }

    /// Completes the TLS handshake, if this connection needs one.
    pub(crate) async fn accept_tls(&mut self) -> Result<(), HandshakeError> {
        let Some(shared) = self.shard.s3.tls.clone().filter(|_| self.is_tls()) else {
            return Ok(());
        };
        let reactor = self.shard.reactor.clone();
        let limited = reactor.timeout(shared.handshake_timeout, self.handshake(shared)).await;
        limited.unwrap_or_else(|_| {
            self.shard.counters.failure(Failure::ClientTimeout);
            Err(HandshakeError::Gone)
        })
    }

    async fn handshake(&mut self, shared: Rc<ShardTls>) -> Result<(), HandshakeError> {
        // No request has begun, so a draining node may close it.
        self.link.is_idle.set(true);
        // What arrived together with a PROXY header.
        let mut received = std::mem::take(&mut self.ahead);
        if received.is_empty() {
            received = self.receive_handshake().await?;
        }
        // A record begins with a content type below 32, a request with its method.
        if received[0].is_ascii_uppercase() {
            self.note_failure(&shared, "it sent plain HTTP; change its endpoint to https://");
            return Err(HandshakeError::PlainHttp);
        }
        let tls = self.link.tls.get_or_init(|| Box::new(TlsLayer::new(shared)));
        let mut plaintext = Vec::new();
        loop {
            self.decrypt(tls, &std::mem::take(&mut received), &mut plaintext)
                .ok_or(HandshakeError::Refused)?;
            tls.flush(&self.link.socket).await.map_err(|_| HandshakeError::Gone)?;
            if !tls.session.borrow().is_handshaking() {
                break;
            }
            received = self.receive_handshake().await?;
        }
        self.ahead = plaintext;
        self.link.is_idle.set(false);
        Ok(())
    }

    async fn receive_handshake(&self) -> Result<Vec<u8>, HandshakeError> {
        match self.link.socket.receive_head().await {
            Ok(received) if !received.is_empty() => Ok(received.to_vec()),
            _ => Err(HandshakeError::Gone),
        }
    }

    /// Receives until some plaintext has been appended. Returns false if the connection ends first.
    pub(super) async fn receive_plaintext(&self, tls: &TlsLayer, bytes: &mut Vec<u8>) -> bool {
        let before = bytes.len();
        while bytes.len() == before && !tls.peer_has_closed() {
            let Ok(received) = self.link.socket.receive_head().await else { return false };
            if received.is_empty() || self.decrypt(tls, &received, bytes).is_none() {
                return false;
            }
        }
        bytes.len() > before
    }

    /// The plaintext of received body bytes: empty if they complete no record, `None` if TLS failed.
    pub(super) fn plaintext_of(&self, received: Bytes) -> Option<Bytes> {
        let Some(tls) = self.link.tls.get() else { return Some(received) };
        let mut plaintext = Vec::with_capacity(received.len() + RECORD_PLAINTEXT_BYTES_MAX);
        self.decrypt(tls, &received, &mut plaintext)?;
        plaintext.shrink_to_fit();
        Some(plaintext.into())
    }

    /// `None` after a failure, which has been counted and logged.
    fn decrypt(&self, tls: &TlsLayer, received: &[u8], plaintext: &mut Vec<u8>) -> Option<()> {
        let explain = |error| tls::explain(&error, "tls.client_ca_bundle");
        let decrypted = tls.decrypt(received, plaintext);
        decrypted.map_err(|error| self.note_failure(&tls.shared, &explain(error))).ok()
    }

    fn note_failure(&self, shared: &ShardTls, cause: &str) {
        self.shard.counters.failure(Failure::Tls);
        shared.log_failure(&self.peer_text(), cause, self.shard.reactor.clock().now());
    }

    /// Sends `close_notify`, or the alert of a failure. Does nothing on a plain connection, or before a reset.
    pub(crate) async fn close_tls(&self) {
        let Some(tls) = self.link.tls.get().filter(|_| !self.link.is_reset.get()) else { return };
        tls.session.borrow_mut().close();
        // The connection ends whether or not the client takes this.
        let _ = self.shard.reactor.timeout(LINGER_MAX, tls.flush(&self.link.socket)).await;
    }
}
