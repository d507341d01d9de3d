//! Whether a bucket exists for this node, so that `nilas purge` can report a mistyped name.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, Method};
use nilas_base::Glob;
use nilas_origin::{Origin, OriginRequest, RequestBody, Signer};

/// A purge must not wait long for an origin that is down.
const ORIGIN_TIME_MAX: Duration = Duration::from_secs(2);

/// Why the bucket is certainly unknown. `None` if it exists or the origin does not say.
pub(super) async fn why_unknown(
    bucket: &str,
    allowed: &[Glob],
    origin: &Arc<dyn Origin>,
) -> Option<String> {
    if !allowed.iter().any(|glob| glob.matches(bucket)) {
        return Some(format!("buckets.allow does not include the bucket {bucket:?}"));
    }
    let mut path = b"/".to_vec();
    nilas_net::percent::encode_path(bucket.as_bytes(), &mut path);
    let request = OriginRequest {
        method: Method::HEAD,
        bucket: bucket.to_owned(),
        key: None,
        path_raw: String::from_utf8(path).ok()?,
        query_raw: String::new(),
        signer: Signer::Node,
        headers: HeaderMap::new(),
        body: RequestBody::Empty,
    };
    let response = tokio::time::timeout(ORIGIN_TIME_MAX, Arc::clone(origin).handle(request));
    (response.await.ok()?.ok()?.status == 404)
        .then(|| format!("the origin has no bucket {bucket:?}"))
}
