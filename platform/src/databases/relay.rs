//! Copies the bytes of a session between a client and its server.
//!
//! A session ends when the server closes it, so a client that never closes its half holds nothing. A client that closes
//! its half first still gets the remaining results.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::port::Stream;
use super::startup::{Refusal, code};

/// For each direction. It fills one TLS record.
const BUFFER_BYTES: usize = 16 << 10;
/// This bounds how long a client without the password keeps a server awake.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(10);
const ERROR_RESPONSE: u8 = b'E';
const READY_FOR_QUERY: u8 = b'Z';

/// `is_allowed` is asked once Postgres has accepted the login. Returns when the client last sent anything, or `None` if
/// Postgres has refused the login.
pub async fn run(
    client: &mut dyn Stream,
    mut server: TcpStream,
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
        while is_logged_in
            && let Ok(bytes @ [_, ..]) = from_server.fill_buf().await
            && send(&mut to_client, bytes).await.is_ok()
        {
            let count = bytes.len();
            from_server.consume(count);
        }
        Ok(is_logged_in)
    };
    let is_logged_in = tokio::select! {
        is_logged_in = responses => is_logged_in?,
        never = copy_requests(from_client, to_server, &mut used_at) => match never {},
    };
    Ok(is_logged_in.then_some(used_at))
}

async fn copy_requests(
    mut client: impl AsyncRead + Unpin,
    mut server: impl AsyncWrite + Unpin,
    used_at: &mut Instant,
) -> Infallible {
    let mut buffer = vec![0; BUFFER_BYTES];
    while let Ok(count @ 1..) = client.read(&mut buffer).await {
        *used_at = Instant::now();
        if server.write_all(&buffer[..count]).await.is_err() {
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
pub async fn send(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}
