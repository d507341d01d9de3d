//! Whether a bucket exists for this node, so that a mistyped name in a purge or in `buckets.read_only` is reported.

use std::sync::Arc;
use std::time::Duration;

use axum::http::Method;
use nilas_base::Glob;
use nilas_config::Config;
use nilas_origin::{Origin, OriginRequest};
use nilas_shards::{Finding, Severity};

/// A purge or a check must not wait long for an origin that is down.
const ORIGIN_TIME_MAX: Duration = Duration::from_secs(2);
/// Each name costs one request to the origin.
const NAMES_CHECKED_MAX: usize = 32;

/// Why the bucket is certainly unknown. `None` if it exists or the origin does not say.
pub(crate) async fn why_unknown(
    bucket: &str,
    allowed: &[Glob],
    origin: &Arc<dyn Origin>,
) -> Option<String> {
    if !allowed.iter().any(|glob| glob.matches(bucket)) {
        return Some(format!("buckets.allow does not include the bucket {bucket:?}"));
    }
    let request = OriginRequest::for_bucket(Method::HEAD, bucket);
    let response = tokio::time::timeout(ORIGIN_TIME_MAX, Arc::clone(origin).handle(request));
    (response.await.ok()?.ok()?.status == 404)
        .then(|| format!("the origin has no bucket {bucket:?}"))
}

/// A warning for each name in `buckets.read_only` that is not a bucket. Patterns with wildcards are not checked.
pub async fn unknown_read_only(config: &Config, origin: &Arc<dyn Origin>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for name in config.buckets.read_only.iter().filter_map(Glob::literal).take(NAMES_CHECKED_MAX) {
        let cause = why_unknown(&name, &config.buckets.allow, origin).await;
        findings.extend(cause.map(|cause| Finding {
            cause: format!("buckets.read_only names {name:?}, but {cause}."),
            consequence: "That entry protects nothing.".to_owned(),
            cure: "Check its spelling and letter case.".to_owned(),
            severity: Severity::Warning,
        }));
    }
    findings
}
