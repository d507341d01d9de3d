//! A connection to Postgres on a shard's ring, with or without TLS, that receives whole messages.
//! The receiver runs on the shard of its log, so a commit is acknowledged without waking another thread.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use nilas_net::tls::{self, ClientConfig, RECORD_BYTES_MAX};
use nilas_origin::tls_socket::{Input, TlsSocket, tls_error};
use nilas_shards::{Buffer, Reactor, Reading, Socket};
use postgres_protocol::message::frontend;

use crate::protocol::{self, Reply, invalid};

/// The most that one receive takes, and so about the most that one sync covers.
const RECEIVE_BYTES: usize = 512 << 10;
/// How long each step of connecting, and each send, may take.
const STEP_TIME_MAX: Duration = Duration::from_secs(10);

/// After an error, it can only be dropped.
pub(crate) struct Connection {
    socket: TlsSocket,
    /// Plaintext that is not parsed yet.
    input: BytesMut,
    decrypted: Vec<u8>,
    encrypted: BytesMut,
    /// Empty while a receive has the buffer.
    buffers: Vec<Buffer>,
    posted: Option<Reading>,
}

impl Connection {
    pub(crate) fn new(socket: Socket) -> Connection {
        Connection {
            socket: TlsSocket::new(socket),
            input: BytesMut::new(),
            decrypted: Vec::new(),
            encrypted: BytesMut::new(),
            buffers: vec![Buffer::with_capacity(RECEIVE_BYTES)],
            posted: None,
        }
    }

    /// Connects over TCP.
    pub(crate) async fn open(reactor: &Reactor, address: SocketAddr) -> io::Result<Connection> {
        match reactor.timeout(STEP_TIME_MAX, reactor.connect(address)).await {
            Ok(socket) => socket.map(Connection::new),
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Returns whether the server agrees to TLS. If not, the connection can be used without it.
    pub(crate) async fn request_tls(&mut self) -> io::Result<bool> {
        let mut request = BytesMut::new();
        frontend::ssl_request(&mut request);
        self.send(request).await?;
        self.receive_in_time().await?;
        // Further plaintext would be taken for part of the encrypted session.
        match self.input.split()[..] {
            [b'S'] => Ok(true),
            [b'N'] => Ok(false),
            _ => Err(invalid("it does not respond as Postgres does; check the port, and its log")),
        }
    }

    /// Runs the TLS handshake with `host`.
    pub(crate) async fn secure(
        &mut self,
        config: &Arc<ClientConfig>,
        host: &str,
    ) -> io::Result<()> {
        let session = tls::Session::connect_to_host(Arc::clone(config), host);
        let session = session.map_err(|error| explain(io::Error::other(error)))?;
        let mut input = Input::new(RECORD_BYTES_MAX);
        let handshake = self.socket.handshake(session, &mut input);
        let done = self.socket.reactor().timeout(STEP_TIME_MAX, handshake).await;
        done.map_err(|_| io::ErrorKind::TimedOut)?.map_err(explain)?;
        self.input.extend_from_slice(input.unread());
        Ok(())
    }

    pub(crate) fn is_secure(&self) -> bool {
        self.socket.is_secure()
    }

    /// What binds a SCRAM exchange to this TLS session.
    pub(crate) fn end_point(&self) -> Option<Vec<u8>> {
        tls::libpq::server_end_point(&*self.socket.session()?)
    }

    pub(crate) async fn send(&mut self, bytes: BytesMut) -> io::Result<()> {
        // The next receive goes to the kernel in the same system call.
        self.post();
        let reactor = self.socket.reactor();
        let mut parts = reactor.parts();
        parts.push_bytes(bytes.freeze());
        let sending = self.socket.send(parts, &mut self.encrypted);
        reactor.timeout(STEP_TIME_MAX, sending).await.map_err(|_| io::ErrorKind::TimedOut)?
    }

    /// The next message among those that have been received.
    pub(crate) fn take(&mut self) -> io::Result<Option<Reply>> {
        protocol::parse(&mut self.input)
    }

    /// Waits for the next message.
    pub(crate) async fn next(&mut self) -> io::Result<Reply> {
        loop {
            if let Some(reply) = self.take()? {
                return Ok(reply);
            }
            self.receive_in_time().await?;
        }
    }

    /// Receives once. Returns false, and loses nothing, if no bytes arrive within `limit`.
    pub(crate) async fn receive(&mut self, limit: Duration) -> io::Result<bool> {
        self.post();
        let posted = self.posted.as_mut().expect("a receive is posted");
        let Ok((count, buffers)) = self.socket.reactor().timeout(limit, posted).await else {
            return Ok(false);
        };
        (self.posted, self.buffers) = (None, buffers);
        if count? == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed it"));
        }
        let mut received = self.buffers[0].filled();
        if self.socket.is_secure() {
            self.decrypted.clear();
            self.socket.decrypt(received, &mut self.decrypted).map_err(explain)?;
            received = &self.decrypted;
        }
        self.input.extend_from_slice(received);
        self.buffers[0].clear();
        Ok(true)
    }

    async fn receive_in_time(&mut self) -> io::Result<()> {
        self.receive(STEP_TIME_MAX).await?.then_some(()).ok_or(io::ErrorKind::TimedOut.into())
    }

    fn post(&mut self) {
        if self.posted.is_none() {
            self.posted =
                Some(self.socket.raw().receive_vectored(std::mem::take(&mut self.buffers)));
        }
    }
}

impl Drop for Connection {
    /// Frees the replication slot at once, even while the kernel still has a receive for the socket.
    fn drop(&mut self) {
        let _ = self.socket.raw().shutdown(std::net::Shutdown::Both);
    }
}

fn explain(error: io::Error) -> io::Error {
    let Some(cause) = tls_error(&error) else { return error };
    io::Error::other(format!("TLS failed: {}", tls::explain(cause, "sslrootcert")))
}
