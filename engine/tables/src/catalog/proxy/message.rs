//! The proxy's HTTP rules: which headers pass, ETags and conditions, and its own errors in the catalog's format.
//! No error quotes a request or a response.

use bytes::Bytes;
use http::header::{AUTHORIZATION, CACHE_CONTROL, CONNECTION, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use nilas_iceberg::catalog::CatalogError;
use nilas_net::{hop, query};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::ProxyOutcome;
use super::budget::BodyError;
use crate::catalog::trouble::Trouble;

/// Name prefixes of the request headers that the proxy sets or evaluates itself, and of those that a catalog might
/// trust because they come from this node.
const NOT_FORWARDED: [&str; 10] = [
    "accept",
    "content-length",
    "expect",
    "host",
    "if-modified-since",
    "if-none-match",
    "user-agent",
    "forwarded",
    "x-forwarded-",
    "x-real-ip",
];

pub(super) type Reply = Response<Bytes>;

#[derive(Debug, thiserror::Error)]
pub(super) enum ProxyError {
    #[error(
        "only the Iceberg REST API under /v1 is served; use this address, without a path, as the catalog's URI"
    )]
    UnknownPath,
    #[error(
        "a SigV4 signature covers the host and cannot be forwarded; use OAuth2, or the catalog's own address"
    )]
    SigV4,
    #[error("the request body {0}")]
    Request(BodyError),
    #[error("the catalog's response {0}")]
    Response(BodyError),
    #[error("the catalog did not respond within catalog.request_timeout")]
    Timeout,
    #[error("catalog error: {0}")]
    Transport(#[from] Trouble),
    #[error("catalog error: {0}")]
    Malformed(#[from] CatalogError),
    #[error(
        "cannot rewrite the table's credentials: loading the table returned {0} and no location"
    )]
    NoLocation(StatusCode),
    #[error(
        "the commit was not forwarded, because earlier writes may not have reached the object store; retry it, and if it fails again run `nilas write-back status` on this node"
    )]
    Barrier,
}

impl ProxyError {
    /// After a request has been forwarded, the status is 502 or 504, which Iceberg clients treat as "commit state
    /// unknown".
    pub(super) fn reply(&self) -> (Reply, ProxyOutcome) {
        use ProxyOutcome::{Failed, Rejected};
        let (status, outcome) = match self {
            ProxyError::Request(BodyError::TooLong(_)) => (StatusCode::PAYLOAD_TOO_LARGE, Rejected),
            ProxyError::Request(BodyError::NoMemory) => (StatusCode::SERVICE_UNAVAILABLE, Rejected),
            ProxyError::UnknownPath | ProxyError::SigV4 | ProxyError::Request(_) => {
                (StatusCode::BAD_REQUEST, Rejected)
            }
            ProxyError::Barrier => (StatusCode::CONFLICT, Rejected),
            ProxyError::Timeout => (StatusCode::GATEWAY_TIMEOUT, Failed),
            _ => (StatusCode::BAD_GATEWAY, Failed),
        };
        let message = format!("Nilas catalog proxy: {self}");
        let kind = match self {
            ProxyError::Barrier => "CommitFailedException",
            _ => "CatalogProxyException",
        };
        let error = json!({"message": message, "type": kind, "code": status.as_u16()});
        let headers =
            HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        (reply(status, &headers, json!({"error": error}).to_string().into()), outcome)
    }
}

pub(super) fn upstream_headers(received: &HeaderMap) -> Result<HeaderMap, ProxyError> {
    match received.get(AUTHORIZATION) {
        Some(value) if value.as_bytes().starts_with(b"AWS4-") => Err(ProxyError::SigV4),
        _ => Ok(end_to_end(received, &NOT_FORWARDED)),
    }
}

pub(super) fn reply(status: StatusCode, headers: &HeaderMap, body: Bytes) -> Reply {
    let mut reply = Response::new(body);
    *reply.status_mut() = status;
    *reply.headers_mut() = end_to_end(headers, &["content-length", "date"]);
    reply
}

/// Values are copied: a cached slice would keep its connection's whole read buffer alive.
fn end_to_end(headers: &HeaderMap, dropped: &[&str]) -> HeaderMap {
    let is_dropped = |name: &str| {
        hop::is_hop_by_hop(name)
            || dropped.iter().any(|start| name.starts_with(start))
            || headers
                .get_all(CONNECTION)
                .iter()
                .any(|it| hop::connection_names(it.as_bytes(), name))
    };
    let kept = headers.iter().filter(|(name, _)| !is_dropped(name.as_str()));
    kept.filter_map(|(name, value)| {
        Some((name.clone(), HeaderValue::from_bytes(value.as_bytes()).ok()?))
    })
    .collect()
}

pub(super) fn has_directive(headers: &HeaderMap, directive: &str) -> bool {
    let mut directives =
        headers.get_all(CACHE_CONTROL).iter().flat_map(|it| hop::tokens(it.as_bytes()));
    directives.any(|it| it.eq_ignore_ascii_case(directive.as_bytes()))
}

/// Sets an ETag that covers the whole body, because a table's configuration and restrictions change without a commit.
/// `snapshots=refs` is a different representation, and gets a different ETag. The hash is cryptographic, since the body
/// may hold secrets.
pub(super) fn set_table_etag(reply: &mut Reply, target: &str) {
    let snapshots =
        target.split_once('?').and_then(|(_, text)| query::find(text, "snapshots")?.value);
    let is_partial = snapshots.is_some_and(|mode| !mode.eq_ignore_ascii_case("all"));
    let digest = Sha256::new_with_prefix([u8::from(is_partial)]).chain_update(reply.body());
    let etag = format!("\"{}\"", hex::encode(&digest.finalize()[..16]));
    reply.headers_mut().insert(ETAG, etag.try_into().expect("hexadecimal digits"));
}

/// Turns a successful reply into a 304 if the client has it already.
pub(super) fn apply_condition(request: &HeaderMap, reply: &mut Reply) {
    fn opaque(etag: &[u8]) -> &[u8] {
        etag.strip_prefix(b"W/").unwrap_or(etag)
    }
    let Some(etag) = reply.headers().get(ETAG) else { return };
    let mut known = request.get_all(IF_NONE_MATCH).iter().flat_map(|it| hop::tokens(it.as_bytes()));
    if known.any(|known| opaque(known) == opaque(etag.as_bytes())) {
        *reply.status_mut() = StatusCode::NOT_MODIFIED;
        *reply.body_mut() = Bytes::new();
    }
}
