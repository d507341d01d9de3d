//! Builds the requests that the node itself sends to the origin for an object.

use http::{HeaderMap, HeaderName, Method};
use nilas_origin::{OriginRequest, Signer};

use crate::object::identity::ObjectName;

/// The header that requests the origin's checksums.
pub(crate) const CHECKSUM_MODE: HeaderName = HeaderName::from_static("x-amz-checksum-mode");

pub fn object_request(
    method: Method,
    name: &ObjectName,
    signer: Signer,
    mut headers: HeaderMap,
) -> OriginRequest {
    let signer = signer.apply_terms(&mut headers).clone();
    OriginRequest { signer, headers, ..OriginRequest::for_object(method, &name.bucket, &name.key) }
}
