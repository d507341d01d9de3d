//! Copies the bytes of a session between a client and its server.
//!
//! A session ends when the server closes it, so a client that never closes its half holds nothing. A client that closes
//! its half first still gets the remaining results.

use std::convert::Infallible;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::activity::{SYNC, Session};
use super::port::Stream;
use super::startup::{Refusal, code};

/// For each direction. It fills one TLS record.
const BUFFER_BYTES: usize = 16 << 10;
/// This bounds how long a client without the password keeps a server awake.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(10);
const ERROR_RESPONSE: u8 = b'E';
const READY_FOR_QUERY: u8 = b'Z';
/// A session is closed at most this fraction of the idle time late.
const RENEWALS_PER_IDLE_TIME: u32 = 8;

/// Keeps a session open while the database is busy. Both directions use it, within one task.
pub(super) struct Renewal<'a> {
    session: Mutex<Session<'a>>,
    interval: Duration,
}

impl<'a> Renewal<'a> {
    pub(super) fn new(session: Session<'a>, idle: Duration) -> Self {
        Renewal { session: Mutex::new(session), interval: idle / RENEWALS_PER_IDLE_TIME }
    }

    fn session(&self) -> MutexGuard<'_, Session<'a>> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// `is_allowed` is asked once Postgres has accepted the login. Returns when the client last sent anything, or `None` if
/// Postgres has refused the login.
pub(super) async fn run(
    client: &mut dyn Stream,
    mut server: TcpStream,
    renewal: Option<Renewal<'_>>,
    is_allowed: impl FnOnce() -> bool,
) -> Result<Option<Instant>, Refusal> {
    let (from_client, mut to_client) = tokio::io::split(client);
    let (from_server, to_server) = server.split();
    let mut from_server = BufReader::with_capacity(BUFFER_BYTES, from_server);
    let mut used_at = Instant::now();
    let responses = async {
        let is_logged_in = log_in(&mut from_server, &mut to_client).await?;
        if is_logged_in && !is_allowed() {
            return Err(Refusal::new(code::INVALID_AUTHORIZATION, "the login has lost its grant"));
        }
        if is_logged_in {
            copy_responses(&mut from_server, &mut to_client, renewal.as_ref()).await;
        }
        Ok(is_logged_in)
    };
    let is_logged_in = tokio::select! {
        is_logged_in = responses => is_logged_in?,
        never = copy_requests(from_client, to_server, renewal.as_ref(), &mut used_at) => match never {},
    };
    Ok(is_logged_in.then_some(used_at))
}

async fn copy_responses(
    server: &mut BufReader<impl AsyncRead + Unpin>,
    client: &mut (impl AsyncWrite + Unpin),
    renewal: Option<&Renewal<'_>>,
) {
    if let Some(renewal) = renewal {
        renewal.session().log_in();
    }
    while let Ok(bytes @ [_, ..]) = server.fill_buf().await {
        let (visible, taken) =
            renewal.map_or((bytes, bytes.len()), |it| it.session().filter_responses(bytes));
        if send(client, visible).await.is_err() {
            return;
        }
        server.consume(taken);
    }
}

async fn copy_requests(
    mut client: impl AsyncRead + Unpin,
    mut server: impl AsyncWrite + Unpin,
    renewal: Option<&Renewal<'_>>,
    used_at: &mut Instant,
) -> Infallible {
    let mut buffer = vec![0; BUFFER_BYTES];
    let interval = renewal.map(|it| it.interval).unwrap_or_default();
    let mut timer = std::pin::pin!(sleep(interval));
    loop {
        let read = tokio::select! {
            biased;
            read = client.read(&mut buffer) => Some(read),
            () = &mut timer, if renewal.is_some() => None,
        };
        let bytes = match read {
            Some(Ok(0) | Err(_)) => break,
            Some(Ok(count)) => {
                *used_at = Instant::now();
                if let Some(renewal) = renewal {
                    renewal.session().note_requests(&buffer[..count]);
                }
                &buffer[..count]
            }
            None => {
                timer.set(sleep(interval));
                if !renewal.is_some_and(|it| it.session().begin_renewal()) {
                    continue;
                }
                SYNC
            }
        };
        if server.write_all(bytes).await.is_err() {
            break;
        }
    }
    let _ = server.shutdown().await;
    std::future::pending().await
}

/// Returns whether Postgres has accepted the login.
async fn log_in(
    server: &mut BufReader<impl AsyncRead + Unpin>,
    client: &mut (impl AsyncWrite + Unpin),
) -> Result<bool, Refusal> {
    let cause = match timeout(LOGIN_TIME_MAX, copy_login(server, client)).await {
        Ok(Ok(is_accepted)) => return Ok(is_accepted),
        Ok(Err(error)) => format!("the database's server ended the login ({error})"),
        Err(_) => format!("the login took more than {LOGIN_TIME_MAX:?}"),
    };
    Err(Refusal::new(code::CANNOT_CONNECT_NOW, format!("{cause}; connect again")))
}

/// Copies the server's messages up to the first `ReadyForQuery` or error. Those that arrive together are sent together.
async fn copy_login(
    server: &mut BufReader<impl AsyncRead + Unpin>,
    client: &mut (impl AsyncWrite + Unpin),
) -> io::Result<bool> {
    let mut client = tokio::io::BufWriter::new(client);
    loop {
        let (kind, length) = (server.read_u8().await?, server.read_u32().await?);
        client.write_u8(kind).await?;
        client.write_u32(length).await?;
        let mut body = Vec::new();
        (&mut *server).take(length.saturating_sub(4).into()).read_to_end(&mut body).await?;
        client.write_all(&body).await?;
        if matches!(kind, READY_FOR_QUERY | ERROR_RESPONSE) {
            return client.flush().await.map(|()| kind == READY_FOR_QUERY);
        }
        if server.buffer().is_empty() {
            client.flush().await?;
        }
    }
}

/// TLS keeps what the socket does not take at once, until it is flushed.
pub(crate) async fn send(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}
