//! Runs the TLS handshake in rustls. rustls receives one record at a time, so the handshake ends
//! exactly at a record boundary and consumes no later bytes. Its keys then pass to `traffic`.

use std::sync::Arc;

use bytes::BytesMut;
use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::kernel::KernelConnection;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{ConnectionState, EncodeError, UnbufferedStatus};
use rustls::{ClientConfig, CommonState, Error, ExtractedSecrets, InvalidMessage, ServerConfig};

use super::record::{HEADER_BYTES, payload_bytes};

/// The largest handshake message, with the records that carry it. A peer's chain is kept twice, by rustls and by
/// the session, and both copies must fit the memory of a connection.
pub(super) const MESSAGE_BYTES_MAX: usize = 60 << 10;

/// A value that has one type in a client and another in a server.
pub(super) enum Side<Client, Server> {
    Client(Client),
    Server(Server),
}

/// What remains of rustls after the handshake: it derives later keys and stores session tickets.
pub(super) type KeySchedule =
    Side<KernelConnection<ClientConnectionData>, KernelConnection<ServerConnectionData>>;

/// A handshake in progress.
pub(super) struct Handshake {
    connection: Side<UnbufferedClientConnection, UnbufferedServerConnection>,
    /// The records of an incomplete message.
    incoming: Vec<u8>,
    /// How many bytes at the end of `incoming` belong to an incomplete record.
    partial_bytes: usize,
}

impl Handshake {
    /// Appends the ClientHello to `output`.
    pub(super) fn connect(
        mut config: Arc<ClientConfig>,
        server: ServerName<'static>,
        output: &mut BytesMut,
    ) -> Result<Handshake, Error> {
        // The copy shares the original's session store.
        Arc::make_mut(&mut config).enable_secret_extraction = true;
        let connection = Side::Client(UnbufferedClientConnection::new(config, server)?);
        let mut handshake = Handshake { connection, incoming: Vec::new(), partial_bytes: 0 };
        handshake.process(output)?;
        Ok(handshake)
    }

    /// `config` must enable secret extraction.
    pub(super) fn accept(config: Arc<ServerConfig>) -> Handshake {
        let connection = UnbufferedServerConnection::new(config);
        let connection = Side::Server(connection.expect("the fragment size is the default"));
        Handshake { connection, incoming: Vec::new(), partial_bytes: 0 }
    }

    fn common(&self) -> &CommonState {
        match &self.connection {
            Side::Client(client) => client,
            Side::Server(server) => server,
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        !self.common().is_handshaking()
    }

    pub(super) fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        self.common().peer_certificates().unwrap_or_default()
    }

    /// Consumes `received` until it is empty or the handshake is complete, and appends the replies to `output`.
    pub(super) fn receive(
        &mut self,
        received: &mut &[u8],
        output: &mut BytesMut,
    ) -> Result<(), Error> {
        while !received.is_empty() && !self.is_complete() {
            let (piece, rest) = received.split_at(self.missing_bytes().min(received.len()));
            if self.incoming.len() + piece.len() > MESSAGE_BYTES_MAX {
                return Err(InvalidMessage::HandshakePayloadTooLarge.into());
            }
            self.incoming.reserve_exact(piece.len());
            self.incoming.extend_from_slice(piece);
            self.partial_bytes += piece.len();
            if self.missing_bytes() == 0 {
                self.partial_bytes = 0;
            }
            *received = rest;
            // Process even a bare header, which shows whether the peer speaks TLS at all.
            self.process(output)?;
        }
        Ok(())
    }

    /// The bytes missing from the last record: first from its header, then from its payload.
    fn missing_bytes(&self) -> usize {
        let partial = &self.incoming[self.incoming.len() - self.partial_bytes..];
        HEADER_BYTES + partial.first_chunk().map_or(0, payload_bytes) - partial.len()
    }

    fn process(&mut self, output: &mut BytesMut) -> Result<(), Error> {
        let error = loop {
            match self.step(output) {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(error) => break error,
            }
        };
        // rustls returns its queued output, which ends with the alert, before it reads any more
        // input.
        while self.common().wants_write() {
            self.step(output)?;
        }
        Err(error)
    }

    /// Whether rustls may have more to do without further input.
    fn step(&mut self, output: &mut BytesMut) -> Result<bool, Error> {
        let incoming = &mut self.incoming;
        let (discard, result) = match &mut self.connection {
            Side::Client(client) => follow(client.process_tls_records(incoming), output),
            Side::Server(server) => follow(server.process_tls_records(incoming), output),
        };
        incoming.drain(..discard);
        result
    }

    /// The keys of a complete handshake.
    pub(super) fn into_keys(self) -> Result<(ExtractedSecrets, KeySchedule), Error> {
        if !self.incoming.is_empty() {
            return Err(InvalidMessage::TrailingData("Finished").into());
        }
        match self.connection {
            Side::Client(client) => (client.dangerous_into_kernel_connection())
                .map(|(secrets, schedule)| (secrets, Side::Client(schedule))),
            Side::Server(server) => (server.dangerous_into_kernel_connection())
                .map(|(secrets, schedule)| (secrets, Side::Server(schedule))),
        }
    }
}

/// Handles one rustls state. Returns the bytes of input consumed, and the result of
/// [`Handshake::step`].
fn follow<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    output: &mut BytesMut,
) -> (usize, Result<bool, Error>) {
    let result = status.state.and_then(|state| match state {
        ConnectionState::EncodeTlsData(mut record) => {
            if let Err(EncodeError::InsufficientSize(size)) = record.encode(&mut []) {
                let start = output.len();
                output.resize(start + size.required_size, 0);
                record.encode(&mut output[start..]).expect("the room that it asked for");
            }
            Ok(true)
        }
        ConnectionState::TransmitTlsData(transmit) => {
            transmit.done();
            Ok(true)
        }
        ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_) => Ok(false),
        // Data and closure need a record after the handshake's last one, and early data is not
        // enabled.
        _ => Err(Error::HandshakeNotComplete),
    });
    (status.discard, result)
}
