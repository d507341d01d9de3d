//! One TLS connection as a state machine. Between calls it holds no plaintext: only an incomplete
//! incoming record or handshake message, and output that the caller has not taken yet.

use std::io::{self, BufRead, Write};
use std::net::IpAddr;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, ClientConnection, Connection, Error};

/// Plaintext in one record (RFC 8446, section 5.1).
pub const RECORD_PLAINTEXT_BYTES_MAX: usize = 16 << 10;
/// An outgoing record with its header, explicit nonce (TLS 1.2) and tag.
pub const RECORD_BYTES_MAX: usize = RECORD_PLAINTEXT_BYTES_MAX + 5 + 8 + 16;

/// One side of a connection.
#[derive(Debug)]
pub struct Session {
    connection: Connection,
    peer_has_closed: bool,
}

impl Session {
    pub(super) fn new(connection: Connection) -> Session {
        Session { connection, peer_has_closed: false }
    }

    /// A client's side; its ClientHello is the first output.
    pub fn connect(config: Arc<ClientConfig>, server: IpAddr) -> Result<Session, Error> {
        Ok(Session::new(ClientConnection::new(config, server.into())?.into()))
    }

    /// The same for a server that is given as text: a DNS name or an IP address.
    pub fn connect_to_host(config: Arc<ClientConfig>, host: &str) -> Result<Session, Error> {
        let name = host.to_owned().try_into().map_err(|_| Error::UnsupportedNameType)?;
        Ok(Session::new(ClientConnection::new(config, name)?.into()))
    }

    /// Whether the handshake is still in progress.
    pub fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Whether the peer has sent `close_notify`.
    pub fn peer_has_closed(&self) -> bool {
        self.peer_has_closed
    }

    /// Whether records wait for [`Session::take_output`].
    pub fn has_output(&self) -> bool {
        self.connection.wants_write()
    }

    /// Consumes received bytes and appends the plaintext of the records that they complete.
    /// An error is final; the output may then hold an alert for the peer.
    pub fn decrypt(&mut self, mut received: &[u8], plaintext: &mut Vec<u8>) -> Result<(), Error> {
        while !received.is_empty() && !self.peer_has_closed {
            let read = self.connection.read_tls(&mut received);
            read.map_err(|error| Error::General(error.to_string()))?;
            self.peer_has_closed = self.connection.process_new_packets()?.peer_has_closed();
            let mut reader = self.connection.reader();
            while let Ok(chunk @ [_, ..]) = reader.fill_buf() {
                plaintext.extend_from_slice(chunk);
                let count = chunk.len();
                reader.consume(count);
            }
        }
        Ok(())
    }

    /// Encrypts from the front of `plaintext` until it is empty or `slab` is full; `slab` never
    /// grows. One record at a time, so that rustls's copy of it stays in the processor's cache.
    pub fn encrypt(&mut self, plaintext: &mut &[u8], slab: &mut BytesMut) -> io::Result<()> {
        self.take_output(slab);
        while !plaintext.is_empty() && !self.has_output() {
            let (record, rest) =
                plaintext.split_at(plaintext.len().min(RECORD_PLAINTEXT_BYTES_MAX));
            let record_bytes = record.len() + RECORD_BYTES_MAX - RECORD_PLAINTEXT_BYTES_MAX;
            if slab.capacity() - slab.len() < record_bytes {
                break;
            }
            self.connection.writer().write_all(record)?;
            *plaintext = rest;
            self.take_output(slab);
        }
        Ok(())
    }

    /// Moves as much pending output to `slab` as fits into its capacity.
    pub fn take_output(&mut self, slab: &mut BytesMut) {
        while self.has_output() && slab.len() < slab.capacity() {
            let room = slab.capacity() - slab.len();
            let written = self.connection.write_tls(&mut (&mut *slab).limit(room).writer());
            written.expect("writing to memory cannot fail");
        }
    }

    /// Adds `close_notify` to the output, unless a fatal alert was sent.
    pub fn close(&mut self) {
        self.connection.send_close_notify();
    }

    pub(super) fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        self.connection.peer_certificates().unwrap_or_default()
    }
}
