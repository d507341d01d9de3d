//! Who may see the pages of an admin port: the holder of `server.admin_token`,
//! or without one, anybody who does not come by a domain name.

use std::net::Ipv4Addr;

use http::{HeaderMap, Response, StatusCode, header};
use nilas_base::Secret;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// The response to a request that may not see a page which `server.admin_token` protects.
pub fn refusal(headers: &HeaderMap, token: Option<&Secret>) -> Option<Response<String>> {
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
