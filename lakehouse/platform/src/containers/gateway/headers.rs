//! What the gateway reads and changes in the heads of requests and responses (RFC 9110, section 7.6).

use http::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, EXPECT, HOST, PROXY_AUTHORIZATION,
    TRANSFER_ENCODING, UPGRADE,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, Version};

use crate::shared::credentials::TOKEN_PREFIX;
use crate::shared::error::{ErrorKind, Result};

/// The ID of a hibernating socket. Containers trust it, so no client can set it.
pub(super) const SOCKET: HeaderName = HeaderName::from_static("x-nilas-socket");
/// `open`, `message` or `close`. No client can set it either.
pub(super) const EVENT: HeaderName = HeaderName::from_static("x-nilas-event");
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub(super) const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// The first label of the host name. An absolute target replaces the `Host` header, and becomes a path.
pub(super) fn container_name(head: &mut Parts) -> Result<String> {
    if let Some(host) = head.uri.authority().and_then(|it| it.as_str().try_into().ok()) {
        head.headers.insert(HOST, host);
        head.uri = head.uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    }
    let mut hosts = head.headers.get_all(HOST).iter().map(HeaderValue::to_str);
    let (Some(Ok(host)), None) = (hosts.next(), hosts.next()) else {
        let message = "send one Host header, which starts with the container's name";
        return Err(ErrorKind::InvalidInput.error(message));
    };
    Ok(host.split(['.', ':']).next().unwrap_or_default().to_ascii_lowercase())
}

/// Such a token stays secret after it has expired, because that of a replica can be renewed.
pub(super) fn has_scoped_token(headers: &HeaderMap) -> bool {
    let mut words = tokens(headers, AUTHORIZATION).flat_map(str::split_whitespace);
    words.any(|word| word.starts_with(TOKEN_PREFIX))
}

/// Other upgrades are ignored. After one to HTTP/2, the gateway would no longer see the requests.
pub(super) fn asks_for_websocket(head: &Parts) -> bool {
    let has = |name, token| tokens(&head.headers, name).any(|it| it.eq_ignore_ascii_case(token));
    head.method == Method::GET && has(UPGRADE, "websocket") && has(CONNECTION, "upgrade")
}

/// Makes the headers those of a WebSocket's handshake, which has no body.
pub(super) fn add_upgrade(headers: &mut HeaderMap) {
    remove_where(headers, |name| name == CONTENT_LENGTH || name == TRANSFER_ENCODING);
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
}

/// Turns a client's head into the replica's. A proxy in front keeps its say on the scheme and on earlier addresses.
pub(super) fn prepare_request(head: &mut Parts, address: &HeaderValue, scheme: &'static str) {
    head.version = Version::HTTP_11;
    let headers = &mut head.headers;
    remove_hop_by_hop(headers);
    remove_where(headers, |name| {
        name == EXPECT || name == PROXY_AUTHORIZATION || is_reserved(name.as_str())
    });
    let mut chain = Vec::new();
    for earlier in headers.get_all(FORWARDED_FOR) {
        chain.extend_from_slice(earlier.as_bytes());
        chain.extend_from_slice(b", ");
    }
    let addresses = if chain.is_empty() {
        address.clone()
    } else {
        chain.extend_from_slice(address.as_bytes());
        chain.try_into().expect("its parts are header values")
    };
    headers.insert(FORWARDED_FOR, addresses);
    headers.entry(FORWARDED_PROTO).or_insert(HeaderValue::from_static(scheme));
}

/// CGI and WSGI servers do not tell `_` from `-`, and PHP not `.` either.
fn is_reserved(name: &str) -> bool {
    if !name.starts_with('x') {
        return false;
    }
    let plain = name.replace(['_', '.'], "-");
    SOCKET == *plain || EVENT == *plain || (plain != name && FORWARDED_FOR == *plain)
}

/// `Transfer-Encoding` stays, and hyper encodes the chunks again.
pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let is_chunked = headers.contains_key(TRANSFER_ENCODING);
    let listed = tokens(headers, CONNECTION).filter(|it| !it.eq_ignore_ascii_case("keep-alive"));
    let listed: Vec<String> = listed.map(str::to_ascii_lowercase).collect();
    remove_where(headers, |name| match name.as_str() {
        "connection" | "keep-alive" | "proxy-connection" | "upgrade" => true,
        "content-length" => is_chunked,
        "host" | "transfer-encoding" => false,
        other => listed.iter().any(|it| it == other),
    });
}

pub(super) fn remove_where(headers: &mut HeaderMap, is_unwanted: impl Fn(&HeaderName) -> bool) {
    while let Some(name) = headers.keys().find(|name| is_unwanted(name)).cloned() {
        headers.remove(name);
    }
}

fn tokens(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NAME: &str =
        "connection|upgrade|host|x[-_.]nilas[-_](socket|event)|x[-_]forwarded-for|a|b";
    const VALUE: &str = "((host|A|b|x-forwarded-for|[ -~é]{0,5}), ?){0,3}";

    proptest! {
        #[test]
        fn no_headers_forge_an_event_or_hide_the_client(
            pairs in prop::collection::vec((NAME, VALUE), 0..8),
        ) {
            let builder = pairs.iter().fold(http::Request::get("/"), |it, (name, value)| it.header(name, value));
            let (mut head, ()) = builder.body(()).unwrap().into_parts();
            let name = container_name(&mut head).ok();
            prepare_request(&mut head, &HeaderValue::from_static("10.0.0.1"), "http");
            prop_assert_eq!(container_name(&mut head).ok(), name);
            prop_assert!(head.headers[FORWARDED_FOR].as_bytes().ends_with(b"10.0.0.1"));
            let allowed = ["host", "a", "b", "x-forwarded-for", "x-forwarded-proto"];
            prop_assert!(head.headers.keys().all(|name| allowed.contains(&name.as_str())));
        }
    }
}
