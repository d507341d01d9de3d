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

/// For each direction. It fills one TLS record.
const BUFFER_BYTES: usize = 16 << 10;
/// This bounds how long a client without the password keeps a server awake.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(10);
const READY_FOR_QUERY: u8 = b'Z';

/// `is_allowed` is asked once Postgres has accepted the login. Returns when the client last sent anything, or `None` if
/// it never logged in.
pub async fn run(
    client: &mut dyn Stream,
    mut server: TcpStream,
    is_allowed: impl FnOnce() -> bool,
) -> Option<Instant> {
    let (from_client, mut to_client) = tokio::io::split(client);
    let (from_server, to_server) = server.split();
    let mut from_server = BufReader::with_capacity(BUFFER_BYTES, from_server);
    let mut used_at = Instant::now();
    let responses = async {
        let login = timeout(LOGIN_TIME_MAX, copy_login(&mut from_server, &mut to_client)).await;
        let is_logged_in = matches!(login, Ok(Ok(()))) && is_allowed();
        while is_logged_in
            && let Ok(bytes @ [_, ..]) = from_server.fill_buf().await
            && send(&mut to_client, bytes).await.is_ok()
        {
            let count = bytes.len();
            from_server.consume(count);
        }
        is_logged_in
    };
    let is_logged_in = tokio::select! {
        is_logged_in = responses => is_logged_in,
        never = copy_requests(from_client, to_server, &mut used_at) => match never {},
    };
    is_logged_in.then_some(used_at)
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

/// Copies the server's messages up to the first `ReadyForQuery`. Those that arrive together are sent together.
async fn copy_login(
    server: &mut BufReader<impl AsyncRead + Unpin>,
    client: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let mut client = tokio::io::BufWriter::new(client);
    loop {
        let (kind, length) = (server.read_u8().await?, server.read_u32().await?);
        client.write_u8(kind).await?;
        client.write_u32(length).await?;
        let mut body = Vec::new();
        (&mut *server).take(length.saturating_sub(4).into()).read_to_end(&mut body).await?;
        client.write_all(&body).await?;
        if kind == READY_FOR_QUERY {
            return client.flush().await;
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
