//! The Postgres port. It ends TLS, reads the startup message, and hands the connection to its database's server.
//! It checks only that the user exists, so that strangers wake nothing. Postgres checks the password.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use nilas_service::tls::CurrentAcceptor;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;

use super::activity::Session;
use super::relay::{self, Renewal};
use super::server::Server;
use super::slot::{Awake, Slot};
use super::startup::{self, Message, Refusal, code};
use crate::databases::Databases;
use crate::shared::record::Record;
use crate::shared::{logins, services};

/// Further connections wait in the kernel's backlog.
const CONNECTIONS_MAX: usize = 4096;
/// The process may be out of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// Until the startup message is complete, including the TLS handshake.
const STARTUP_TIME_MAX: Duration = Duration::from_secs(10);
/// A request for GSSAPI, one for TLS, and the startup message.
const STARTUP_MESSAGES_MAX: usize = 3;
/// A start continues after its clients have given up.
const WAKE_TIME_MAX: Duration = Duration::from_secs(60);
/// How long the end of a server can take to become known. That of a Pod takes seconds.
const EXIT_WAIT_MAX: Duration = Duration::from_secs(15);
/// A slower server is left to the time limit of the login.
const FIRST_RESPONSE_WAIT_MAX: Duration = Duration::from_secs(2);
/// How the SQLSTATE field begins in the errors and notices of a server that shuts down or has crashed.
const SHUTDOWN_CODES: &[u8] = b"\0C57P0";
const CANCEL_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a refused client has to read the reason.
const LINGER_MAX: Duration = Duration::from_secs(1);
/// The first byte of a TLS handshake. No valid length begins with it.
const TLS_HANDSHAKE: u8 = 0x16;
const ALPN: &[u8] = b"postgresql";

/// A connection with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Serves connections, which end when the future is dropped.
pub(crate) async fn accept(databases: &Arc<Databases>, listener: TcpListener) -> Infallible {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((socket, _)) => drop(connections.spawn(serve(Arc::clone(databases), socket))),
                Err(_) => sleep(ACCEPT_RETRY).await,
            },
        }
    }
}

/// An error means that the client has left, or that it cannot be sent a reason.
async fn serve(databases: Arc<Databases>, socket: TcpStream) -> io::Result<()> {
    services::keep_alive(&socket);
    let tls = databases.platform.acceptor.as_ref();
    let mut client = Client::open(socket, tls).await?;
    let mut outcome = Err(Refusal::malformed());
    for _ in 0..STARTUP_MESSAGES_MAX {
        let missing_tls = tls.filter(|_| !client.is_encrypted);
        outcome = match (client.next_message().await, missing_tls) {
            (Ok(Message::TlsRequest), Some(tls)) => {
                client.stream.write_all(b"S").await?;
                client = client.encrypt(tls).await?;
                continue;
            }
            (Ok(Message::TlsRequest | Message::GssRequest), _) => {
                relay::send(&mut client.stream, b"N").await?;
                continue;
            }
            // Most clients send this without TLS, whatever their session uses.
            (Ok(Message::Cancel), _) => {
                cancel(&databases, &client.message).await;
                Ok(())
            }
            (Ok(Message::Startup { .. }), Some(_)) => Err(Refusal::new(
                code::INVALID_AUTHORIZATION,
                "this port needs TLS; connect with sslmode=require or verify-full",
            )),
            (Ok(Message::Startup { user, database }), None) => match replicated_id(&user) {
                Some(id) => client.replicate(&databases, &user, id).await,
                None => client.use_database(&databases, &user, &database).await,
            },
            (Err(refusal), _) => Err(refusal),
        };
        break;
    }
    timeout(LINGER_MAX, client.close(outcome.err())).await?
}

/// The node streams a database's WAL as the user `wal_ID_ARCHIVE`.
fn replicated_id(user: &str) -> Option<&str> {
    user.strip_prefix("wal_")?.split('_').next()
}

/// Only the server that issued the key acts on it. A client takes the end of this connection to mean that its next
/// query cannot be hit, so this waits until the servers have closed theirs.
async fn cancel(databases: &Databases, request: &[u8]) {
    let instances = databases.slots().into_iter().filter_map(|slot| slot.instance());
    let deliveries = instances.map(|instance| {
        timeout(CANCEL_TIME_MAX, async move {
            forward(&instance.server, request).await.ok()?.read_u8().await.ok()
        })
    });
    join_all(deliveries).await;
}

/// Wakes a database and sends it the startup message. If its server turns out to have just ended, this waits for the
/// next one.
async fn connect(
    databases: &Arc<Databases>,
    slot: &Arc<Slot>,
    record: &Record,
    user: &str,
    message: &[u8],
) -> Result<(Awake, TcpStream), Refusal> {
    loop {
        let awake = slot.wake(databases, record, Some(user)).await?;
        let error = match begin_login(awake.server(), message).await {
            Ok(stream) => return Ok((awake, stream)),
            Err(error) => error,
        };
        timeout(EXIT_WAIT_MAX, slot.until_stopping(&awake))
            .await
            .map_err(|_| unreachable(error))?;
    }
}

/// Fails if the server is ending. After a crash, it still accepts connections until all its processes have exited.
async fn begin_login(server: &Server, message: &[u8]) -> io::Result<TcpStream> {
    let (stream, mut response) = (forward(server, message).await?, [0; 128]);
    let Ok(peeked) = timeout(FIRST_RESPONSE_WAIT_MAX, stream.peek(&mut response)).await else {
        return Ok(stream);
    };
    if peeked? == 0 || response.windows(SHUTDOWN_CODES.len()).any(|it| it == SHUTDOWN_CODES) {
        return Err(io::Error::other("it is shutting down"));
    }
    Ok(stream)
}

/// A new connection to a server, which has been sent its first message.
async fn forward(server: &Server, message: &[u8]) -> io::Result<TcpStream> {
    let mut stream = server.connect().await?;
    services::keep_alive(&stream);
    stream.write_all(message).await?;
    Ok(stream)
}

fn unreachable(error: io::Error) -> Refusal {
    let message = format!("the database's server cannot be reached ({error}); connect again");
    Refusal::new(code::CANNOT_CONNECT_NOW, message)
}

struct Client {
    /// It has no read buffer, so bytes from before a TLS handshake can never pass for encrypted ones.
    stream: Box<dyn Stream>,
    is_encrypted: bool,
    startup_deadline: Instant,
    /// The last message that was read, with its length. During a wake, what has followed the startup message.
    message: Vec<u8>,
}

impl Client {
    /// With `sslnegotiation=direct`, a client begins the handshake without asking.
    async fn open(socket: TcpStream, tls: Option<&CurrentAcceptor>) -> io::Result<Client> {
        let startup_deadline = Instant::now() + STARTUP_TIME_MAX;
        let mut first = [0];
        timeout_at(startup_deadline, socket.peek(&mut first)).await??;
        let stream = Box::new(socket);
        let client = Client { stream, is_encrypted: false, startup_deadline, message: Vec::new() };
        match tls {
            Some(tls) if first == [TLS_HANDSHAKE] => client.encrypt(tls).await,
            _ => Ok(client),
        }
    }

    async fn encrypt(self, tls: &CurrentAcceptor) -> io::Result<Client> {
        let mut config = tls.borrow().without_client_auth();
        Arc::make_mut(&mut config).alpn_protocols = vec![ALPN.to_vec()];
        let handshake = Box::pin(TlsAcceptor::from(config).accept(self.stream));
        let stream = Box::new(timeout_at(self.startup_deadline, handshake).await??);
        Ok(Client { stream, is_encrypted: true, ..self })
    }

    async fn next_message(&mut self) -> Result<Message, Refusal> {
        let read = async {
            let mut header = [0; 4];
            self.stream.read_exact(&mut header).await.map_err(|_| Refusal::malformed())?;
            self.message = header.to_vec();
            self.message.resize(startup::length(header)?, 0);
            let body = &mut self.message[header.len()..];
            self.stream.read_exact(body).await.map_err(|_| Refusal::malformed())?;
            startup::parse(body)
        };
        timeout_at(self.startup_deadline, read).await.map_err(|_| {
            let message = format!("the startup message took more than {STARTUP_TIME_MAX:?}");
            Refusal::new(code::PROTOCOL_VIOLATION, message)
        })?
    }

    async fn use_database(
        &mut self,
        databases: &Arc<Databases>,
        user: &str,
        name: &str,
    ) -> Result<(), Refusal> {
        let revision = super::find(databases, name)
            .map_err(|error| Refusal::new(code::UNKNOWN_DATABASE, error.message))?;
        let record = &revision.record;
        if !logins::exists_soon(databases, record, user).await {
            let message = format!(
                "{user:?} has no login to the database {name}; use `nilas db url {name}`, or add \
                 it to grants.databases of the deployment"
            );
            return Err(Refusal::new(code::INVALID_AUTHORIZATION, message));
        }
        let slot = databases.slot(record);
        let _place = slot.admit()?;
        let (ending, startup) =
            (databases.services.sessions.begin(user), std::mem::take(&mut self.message));
        let woken = tokio::select! {
            biased;
            woken = timeout(WAKE_TIME_MAX, connect(databases, &slot, record, user, &startup)) => woken,
            () = self.until_closed() => return Ok(()),
        };
        let (mut awake, mut server) = woken.map_err(|_| {
            let message = format!(
                "the database {name} was not ready within {WAKE_TIME_MAX:?}; see \
                 `nilas logs {name}`, and connect again"
            );
            Refusal::new(code::CANNOT_CONNECT_NOW, message)
        })??;
        server.write_all(&self.message).await.map_err(unreachable)?;
        // A revocation ends the sessions that Postgres lists, which a login in progress is not among.
        let is_allowed = || logins::exists(databases, record, user);
        let mut session = Session::new(awake.activity());
        session.note_requests(&self.message);
        let renewal = Renewal::new(session, awake.server().record().database().idle());
        let relaying = relay::run(&mut *self.stream, server, Some(renewal), is_allowed);
        let relayed = ending.run_until_cancelled(relaying).await;
        awake.used_at = relayed.unwrap_or_else(|| Ok(Some(Instant::now())))?;
        Ok(())
    }

    /// Clients that time out and retry must not pile up. If one sends more instead, that goes to the server too.
    async fn until_closed(&mut self) {
        if let Ok(byte) = self.stream.read_u8().await {
            self.message.push(byte);
            std::future::pending().await
        }
    }

    /// The node neither wakes a database nor keeps it awake. A server needs it while it starts and stops.
    async fn replicate(
        &mut self,
        databases: &Databases,
        user: &str,
        id: &str,
    ) -> Result<(), Refusal> {
        let asleep = || Refusal::new(code::CANNOT_CONNECT_NOW, "the database is not running");
        let slot = databases.existing_slot(id).ok_or_else(asleep)?;
        let started = timeout(WAKE_TIME_MAX, slot.started_instance()).await;
        let instance = started.ok().flatten().ok_or_else(asleep)?;
        let admitted = instance.server.admit_stream(user).await;
        admitted.map_err(|error| Refusal::new(code::CANNOT_CONNECT_NOW, error.message))?;
        let server = forward(&instance.server, &self.message).await.map_err(unreachable)?;
        relay::run(&mut *self.stream, server, None, || true).await.map(drop)
    }

    async fn close(mut self, refusal: Option<Refusal>) -> io::Result<()> {
        let Some(refusal) = refusal else { return self.stream.shutdown().await };
        self.stream.write_all(&refusal.encode()).await?;
        self.stream.shutdown().await?;
        // Closing with unread input resets the connection, which can discard the reason.
        tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await.map(drop)
    }
}
