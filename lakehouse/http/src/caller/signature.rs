//! Verifies Signature Version 4 with the node's verifier, so that any S3 signer works (service `s3`, any region).
//! The body's digest is left to the service, which checks it while the body is read.

use http::header::HOST;
use http::request::Parts;
use nilas_base::UnixMillis;
use nilas_net::error::{Code, S3Error};
use nilas_net::head::{Parsed, parse_head};
use nilas_net::sigv4::{Credentials, Presented, Verifier};
use nilas_service::access::is_scoped_token;

use super::{Keys, NodeKey, Result, Unauthenticated};

/// With `body_sha256`, the signature must be for the service `s3vectors` and cover that digest.
pub(super) fn verify(
    request: &Parts,
    body_sha256: Option<&[u8; 32]>,
    keys: &Keys,
    now: UnixMillis,
) -> Result<NodeKey> {
    match authenticate(request, body_sha256, keys, now)? {
        Ok(Some(key)) => Ok(key),
        Ok(None) => {
            Err(refused("set x-amz-content-sha256 to the body's SHA-256 or UNSIGNED-PAYLOAD"))
        }
        Err(error) => Err(refused(&error.message)),
    }
}

/// Refuses a request of the S3 Vectors API that no body could make valid, such as one with an unknown access key.
pub(super) fn screen(request: &Parts, keys: &Keys, now: UnixMillis) -> Result<()> {
    match authenticate(request, Some(&[0; 32]), keys, now)? {
        Err(error) if error.code == Code::SignatureDoesNotMatch => Ok(()),
        Err(error) => Err(refused(&error.message)),
        Ok(_) => Err(refused("sign the request with one of the node's credentials")),
    }
}

/// The inner result is the verifier's. It has no key if the request is unsigned or signed in an unsupported way.
fn authenticate(
    request: &Parts,
    body_sha256: Option<&[u8; 32]>,
    keys: &Keys,
    now: UnixMillis,
) -> Result<Result<Option<NodeKey>, S3Error>> {
    let bytes = as_http1(request);
    let Ok(Parsed::Whole(head, _)) = parse_head(&bytes) else {
        return Err(refused("the request's headers are malformed or too long for S3"));
    };
    let signer_among = |credentials: &dyn Credentials| {
        let presented = match body_sha256 {
            Some(digest) => Verifier::new().authenticate_vectors(&head, digest, credentials, now),
            None => Verifier::new().authenticate(&head, credentials, now),
        };
        presented.map(|presented| match presented {
            Presented::V4(verified) if !verified.payload.is_streaming() => {
                Some(verified.credential)
            }
            _ => None,
        })
    };
    let roster = keys.current.roster();
    let token = request.headers.get("x-amz-security-token").and_then(|value| value.to_str().ok());
    Ok(match (signer_among(&*roster), token.filter(|token| is_scoped_token(token))) {
        (Err(error), Some(token)) if error.code == Code::InvalidAccessKeyId => {
            let grant = keys.open_scoped(token, now)?;
            signer_among(&*grant).map(|index| index.map(|_| NodeKey::new(&grant, Some(token))))
        }
        (signer, _) => {
            signer.map(|index| index.map(|index| NodeKey::new(roster.grant(index), None)))
        }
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
