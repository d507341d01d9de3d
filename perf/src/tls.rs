//! TLS for measurements: the node serves the tree's test certificate, and the load verifies it.
//! Handshakes end before a burst's measured window, so only records are measured.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};

use bytes::BytesMut;
use nilas_net::tls::{RECORD_BYTES_MAX, Session, Trust};

use crate::error::{Doing, Error, Result};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../net/tests/tls");

/// The flags that turn TLS on in a node.
pub(crate) fn node_flags() -> Vec<String> {
    vec![
        format!("--tls.certificate={FOLDER}/certificate.pem"),
        format!("--tls.private_key={FOLDER}/key.pem"),
    ]
}

/// The load's side of a TLS connection.
#[derive(Debug)]
pub(crate) struct TlsClient {
    session: Session,
    records: BytesMut,
    plaintext: Vec<u8>,
    consumed: usize,
}

impl TlsClient {
    /// Does the handshake on a blocking socket; its last message travels with the first request.
    pub(crate) fn connect(mut stream: &TcpStream) -> Result<TlsClient> {
        let bundle = std::fs::read(format!("{FOLDER}/authority.pem")).doing("reading the CA")?;
        let config = Trust::from_pem(&bundle).and_then(Trust::client_config).map_err(failed)?;
        let session = Session::connect(config, Ipv4Addr::LOCALHOST.into()).map_err(failed)?;
        let records = BytesMut::with_capacity(RECORD_BYTES_MAX);
        let mut client = TlsClient { session, records, plaintext: Vec::new(), consumed: 0 };
        let mut received = [0; RECORD_BYTES_MAX];
        while client.session.is_handshaking() {
            stream.write_all(client.encrypt(b"")?).doing("sending a handshake")?;
            match stream.read(&mut received).doing("receiving a handshake")? {
                0 => return Err(failed("the server closed the connection")),
                count => client.decrypt(&received[..count])?,
            }
        }
        Ok(client)
    }

    /// The records of a request.
    pub(crate) fn encrypt(&mut self, mut request: &[u8]) -> Result<&[u8]> {
        self.records.clear();
        self.session.encrypt(&mut request, &mut self.records).map_err(failed)?;
        assert!(request.is_empty(), "a request fits into one record");
        Ok(&self.records)
    }

    pub(crate) fn decrypt(&mut self, received: &[u8]) -> Result<()> {
        self.plaintext.drain(..std::mem::take(&mut self.consumed));
        self.session.decrypt(received, &mut self.plaintext).map_err(failed)
    }

    pub(crate) fn has_plaintext(&self) -> bool {
        self.consumed < self.plaintext.len()
    }

    /// Moves decrypted bytes to `buffer`; `None` when there are none.
    pub(crate) fn read(&mut self, buffer: &mut [u8]) -> Option<usize> {
        let count = (&self.plaintext[self.consumed..]).read(buffer).ok()?;
        self.consumed += count;
        (count > 0).then_some(count)
    }
}

fn failed(cause: impl std::fmt::Display) -> Error {
    Error::Answer(format!("TLS failed: {cause}"))
}
