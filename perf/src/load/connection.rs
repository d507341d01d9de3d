//! One HTTP/1.1 client connection on a reactor, plain or TLS, with one request at a time.

use bytes::{Bytes, BytesMut};
use nilas_net::tls::{RECORD_BYTES_MAX, Session};
use nilas_shards::{Buffer, Reactor, Socket};

use super::Destination;
use super::response::{Reading, Response};
use crate::answer::HEAD_BYTES_MAX;
use crate::error::{Doing, Error, Result};
use crate::request::Target;
use crate::tls::failed;

/// Bytes of one receive, and of one send of TLS records.
const PIECE_BYTES_MAX: usize = 256 << 10;

pub(super) struct Connection {
    socket: Socket,
    tls: Option<Box<Session>>,
    plaintext: Vec<u8>,
    /// `None` while the kernel has it.
    buffer: Option<Buffer>,
    is_reusable: bool,
}

impl Connection {
    pub(super) async fn open(reactor: &Reactor, to: &Destination) -> Result<Connection> {
        let connected = reactor.connect(to.address).await;
        let mut connection = Connection {
            socket: connected.doing(format!("connecting to {}", to.address))?,
            tls: to.tls.as_ref().map(|peer| peer.session().map(Box::new)).transpose()?,
            plaintext: Vec::new(),
            buffer: Some(Buffer::with_capacity(PIECE_BYTES_MAX)),
            is_reusable: true,
        };
        connection.send_encrypted(b"").await?;
        while connection.tls.as_ref().is_some_and(|session| session.is_handshaking()) {
            connection.receive(PIECE_BYTES_MAX, false).await?;
            connection.send_encrypted(b"").await?;
        }
        Ok(connection)
    }

    /// Whether the last response was read to its end and left the connection open.
    pub(super) fn is_reusable(&self) -> bool {
        self.is_reusable
    }

    /// Sends a request and receives its whole response.
    pub(super) async fn exchange<'a>(
        &mut self,
        target: &'a Target,
        reading: Reading,
    ) -> Result<Response<'a>> {
        self.is_reusable = false;
        if self.tls.is_some() {
            self.send_encrypted(&target.request).await?;
            self.send_encrypted(&target.upload).await?;
        } else {
            send(&self.socket, &[&target.request, &target.upload]).await?;
        }
        let mut response = Response::new(target, reading);
        let may_discard = reading == Reading::Discard && self.tls.is_none();
        while !response.is_complete() {
            let discards = may_discard && response.only_counts();
            let limit = if may_discard && !discards { HEAD_BYTES_MAX } else { PIECE_BYTES_MAX };
            response.feed(self.receive(limit, discards).await?)?;
        }
        self.is_reusable = !response.closes;
        response.check()?;
        Ok(response)
    }

    async fn send_encrypted(&mut self, mut plaintext: &[u8]) -> Result<()> {
        let Some(session) = &mut self.tls else { return Ok(()) };
        while !plaintext.is_empty() || session.has_output() {
            let capacity = plaintext.len().min(PIECE_BYTES_MAX) + RECORD_BYTES_MAX;
            let mut records = BytesMut::with_capacity(capacity);
            session.encrypt(&mut plaintext, &mut records).map_err(failed)?;
            send(&self.socket, &[&records.freeze()]).await?;
        }
        Ok(())
    }

    /// The next plaintext; with `discards`, only its length means something.
    async fn receive(&mut self, limit_bytes: usize, discards: bool) -> Result<&[u8]> {
        let mut buffer = self.buffer.take().expect("an interrupted connection is not used again");
        buffer.clear();
        buffer.set_limit(limit_bytes);
        buffer.set_discarding(discards);
        let (count, buffer) = self.socket.receive_into(buffer).await;
        let received = self.buffer.insert(buffer).filled();
        if count.doing("receiving a response")? == 0 {
            return Err(Error::Answer("the server closed the connection".to_owned()));
        }
        let Some(session) = &mut self.tls else { return Ok(received) };
        self.plaintext.clear();
        let decrypted = session.decrypt(received, &mut self.plaintext);
        decrypted.map_err(|error| failed(nilas_net::tls::explain(&error, "--ca-bundle")))?;
        Ok(&self.plaintext)
    }
}

async fn send(socket: &Socket, pieces: &[&Bytes]) -> Result<()> {
    let mut parts = socket.reactor().parts();
    for piece in pieces.iter().filter(|piece| !piece.is_empty()) {
        parts.push_bytes(Bytes::clone(piece));
    }
    socket.send(parts).await.map(drop).doing("sending a request")
}
