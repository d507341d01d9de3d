//! Builds the requests that the node itself sends to the origin for an object.

use http::{HeaderMap, HeaderName, Method};
use nilas_origin::{OriginRequest, RequestBody, Signer};

use crate::object::identity::ObjectName;

/// Asks for the origin's checksums.
pub const CHECKSUM_MODE: HeaderName = HeaderName::from_static("x-amz-checksum-mode");

/// A request of the node's own for an object.
pub fn object_request(
    method: Method,
    name: &ObjectName,
    signer: Signer,
    mut headers: HeaderMap,
) -> OriginRequest {
    let signer = signer.apply_terms(&mut headers).clone();
    OriginRequest {
        method,
        bucket: name.bucket.to_string(),
        key: Some(name.key.to_string()),
        path_raw: path_of(name),
        query_raw: String::new(),
        signer,
        headers,
        body: RequestBody::Empty,
    }
}

fn path_of(name: &ObjectName) -> String {
    let mut path = b"/".to_vec();
    nilas_net::percent::encode_path(name.bucket.as_bytes(), &mut path);
    path.push(b'/');
    nilas_net::percent::encode_path(name.key.as_bytes(), &mut path);
    String::from_utf8(path).expect("what is percent-encoded is ASCII")
}
