//! Builds the origin request from the client's. Hop-by-hop headers are removed, and so is the client's signature unless
//! the origin is to verify it.

use http::{HeaderMap, HeaderName, HeaderValue};
use nilas_net::hop::{connection_names, is_body_framing, is_client_auth, is_hop_by_hop};
use nilas_origin::{OriginRequest, RequestBody};

use super::list_filter;
use super::page_start::{self, Parameters};
use crate::s3::request::Request;

/// The only headers that the node signs and forwards for an anonymous reader of a public bucket.
const PUBLIC_HEADERS: [&str; 8] = [
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
    "origin",
    "range",
    "x-amz-checksum-mode",
];

/// Unless it is empty, `start` replaces the position of a listing.
pub(super) fn origin_request(
    request: &Request<'_>,
    body: RequestBody,
    start: &Parameters,
) -> OriginRequest {
    let mut path = Vec::new();
    request.target.path_style(&mut path);
    let keeps_proof = request.sender.grant.signer.keeps_proof();
    let mut query = Vec::new();
    match keeps_proof {
        true => query.extend_from_slice(request.head.query_raw().as_bytes()),
        false => nilas_net::query::without_presign(request.head.query_raw(), &mut query),
    }
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("a request line is UTF-8");
    // Some origins treat `;` as `&`, and would find parameters that the node has not authorised.
    let mut query_raw = if keeps_proof { text(query) } else { text(query).replace(';', "%3B") };
    let mut headers = end_to_end_headers(request, keeps_proof);
    if !start.is_empty() {
        query_raw = page_start::moved(&query_raw, start);
    }
    if !keeps_proof && list_filter::hides_objects(request) {
        // The node cannot filter a compressed listing.
        headers.remove(http::header::ACCEPT_ENCODING);
    }
    OriginRequest {
        method: http::Method::from_bytes(request.head.method().name().as_bytes())
            .expect("the head's parser takes tokens only"),
        bucket: request.target.bucket.unwrap_or_default().to_owned(),
        key: request.target.key.map(str::to_owned),
        path_raw: text(path),
        query_raw,
        signer: request.sender.grant.signer.clone(),
        headers,
        body,
    }
}

fn end_to_end_headers(request: &Request<'_>, keeps_proof: bool) -> HeaderMap {
    let connection = request.head.header("connection").unwrap_or_default();
    let mut headers = HeaderMap::new();
    for (name, value) in request.head.headers() {
        let ends_here = is_hop_by_hop(name)
            || (!keeps_proof && is_client_auth(name))
            || (request.sender.is_public()
                && !PUBLIC_HEADERS.iter().any(|it| it.eq_ignore_ascii_case(name)))
            || is_body_framing(name)
            || connection_names(connection, name)
            || name.eq_ignore_ascii_case("host")
            || name.eq_ignore_ascii_case(OriginRequest::SIGNED_AT_HEADER)
            || (name.eq_ignore_ascii_case("expect") && !request.head.expects_otherwise())
            || name.eq_ignore_ascii_case("content-length");
        if ends_here {
            continue;
        }
        if let (Ok(name), Ok(value)) =
            (HeaderName::from_bytes(name.as_bytes()), HeaderValue::from_bytes(value))
        {
            headers.append(name, value);
        }
    }
    headers
}
