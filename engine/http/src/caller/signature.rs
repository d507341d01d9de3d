//! Verifies Signature Version 4 with the node's verifier, so that any S3 signer works (service `s3`, any region).
//! The body's digest is left to the service, which checks it while the body is read.

use http::header::HOST;
use http::request::Parts;
use nilas_base::UnixMillis;
use nilas_net::error::{Code, S3Error};
use nilas_net::head::{Parsed, parse_head};
use nilas_net::sigv4::{Presented, Verifier};
use nilas_service::access::Roster;

use super::{NodeKey, Result, Unauthenticated};

/// With `body_sha256`, the signature must be for the service `s3vectors` and cover that digest.
pub(super) fn verify(
    request: &Parts,
    body_sha256: Option<&[u8; 32]>,
    roster: &Roster,
    now: UnixMillis,
) -> Result<NodeKey> {
    match authenticate(request, body_sha256, roster, now)? {
        Ok(Presented::V4(verified)) if !verified.payload.is_streaming() => {
            Ok(NodeKey::from(&**roster.grant(verified.credential)))
        }
        Ok(_) => Err(refused("set x-amz-content-sha256 to the body's SHA-256 or UNSIGNED-PAYLOAD")),
        Err(error) => Err(refused(&error.message)),
    }
}

/// Refuses a request of the S3 Vectors API that no body could make valid, such as one with an unknown access key.
pub(super) fn screen(request: &Parts, roster: &Roster, now: UnixMillis) -> Result<()> {
    match authenticate(request, Some(&[0; 32]), roster, now)? {
        Err(error) if error.code == Code::SignatureDoesNotMatch => Ok(()),
        Err(error) => Err(refused(&error.message)),
        Ok(_) => Err(refused("sign the request with one of the node's credentials")),
    }
}

fn authenticate(
    request: &Parts,
    body_sha256: Option<&[u8; 32]>,
    roster: &Roster,
    now: UnixMillis,
) -> Result<Result<Presented, S3Error>> {
    let bytes = as_http1(request);
    let Ok(Parsed::Whole(head, _)) = parse_head(&bytes) else {
        return Err(refused("the request's headers are malformed or too long for S3"));
    };
    Ok(match body_sha256 {
        Some(digest) => Verifier::new().authenticate_vectors(&head, digest, roster, now),
        None => Verifier::new().authenticate(&head, roster, now),
    })
}

fn refused(reason: &str) -> Unauthenticated {
    Unauthenticated::new(format!("the signature was refused: {reason}"))
}

/// The verifier reads a request head in HTTP/1.1's format. No part can contain a line break.
fn as_http1(request: &Parts) -> Vec<u8> {
    let target = request.uri.path_and_query().map_or("/", |target| target.as_str());
    let mut head = format!("{} {target} HTTP/1.1\r\n", request.method).into_bytes();
    let mut add = |name: &str, value: &[u8]| {
        head.extend([name.as_bytes(), b": ", value, b"\r\n"].concat());
    };
    // HTTP/2 carries the host in the URI.
    if let (false, Some(authority)) = (request.headers.contains_key(HOST), request.uri.authority())
    {
        add("host", authority.as_str().as_bytes());
    }
    request.headers.iter().for_each(|(name, value)| add(name.as_str(), value.as_bytes()));
    head.extend(b"\r\n");
    head
}
