//! The admin token: how a request proves that it has it, and how a client gets the one that a node has generated.
//! Only metrics need no token where none is configured.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use http::{HeaderMap, Response, StatusCode, header};
use nilas_base::Secret;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

/// The length of a generated token, in hexadecimal digits.
pub const GENERATED_TOKEN_BYTES: usize = 64;
/// A node responds at once, unless it is frozen or its admin port has not started.
const TOKEN_WAIT_MAX: Duration = Duration::from_secs(60);

/// The abstract Unix socket on which the node with this admin port gives its owner the generated token.
pub fn token_socket_name(admin: SocketAddr) -> Option<String> {
    admin.ip().is_loopback().then(|| format!("nilas-admin-{admin}"))
}

/// The token that the node with this admin port has generated, if it runs here and gives the token to this process.
/// A restart changes the token, so ask for each request.
pub async fn generated_token(admin: SocketAddr) -> Option<Secret> {
    let mut stream = UnixStream::connect(format!("\0{}", token_socket_name(admin)?)).await.ok()?;
    let mut token = [0; GENERATED_TOKEN_BYTES];
    tokio::time::timeout(TOKEN_WAIT_MAX, stream.read_exact(&mut token)).await.ok()?.ok()?;
    token.iter().all(u8::is_ascii_hexdigit).then(|| Secret::new(String::from_utf8_lossy(&token)))
}

/// The response to a request that may not read the metrics. `token` is `server.admin_token`.
pub fn metrics_refusal(headers: &HeaderMap, token: Option<&Secret>) -> Option<Response<String>> {
    let response = Response::builder().header(header::CONTENT_TYPE, "text/plain; charset=utf-8");
    let (response, message) = match token {
        Some(token) if !bears(headers, token) => (
            response.status(StatusCode::UNAUTHORIZED).header(header::WWW_AUTHENTICATE, "Bearer"),
            "send Authorization: Bearer with the value of server.admin_token\n",
        ),
        None if is_for_a_domain(headers) => (
            response.status(StatusCode::FORBIDDEN),
            "a domain name in Host is refused without a token; use localhost or an IP address, or set server.admin_token\n",
        ),
        _ => return None,
    };
    Some(response.body(message.to_owned()).expect("the headers are constants"))
}

/// A web page can point its own domain at loopback (DNS rebinding); its requests then name that domain.
fn is_for_a_domain(headers: &HeaderMap) -> bool {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let name = host.split(':').next().unwrap_or_default();
    name.contains('.') && name.parse::<Ipv4Addr>().is_err()
}

/// Whether a request has the token. Digests are compared, in constant time, so that the length tells nothing either.
pub fn bears(headers: &HeaderMap, token: &Secret) -> bool {
    let sent = headers.get(header::AUTHORIZATION).and_then(|value| {
        let (scheme, sent) = value.as_bytes().split_at_checked("Bearer ".len())?;
        scheme.eq_ignore_ascii_case(b"Bearer ").then_some(sent)
    });
    sent.is_some_and(|sent| {
        let (sent, token) = (Sha256::digest(sent), Sha256::digest(token.expose()));
        bool::from(sent.ct_eq(&token))
    })
}
