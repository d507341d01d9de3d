//! What holds for a bucket whoever asks: `buckets.read_only` and `buckets.public`.

use nilas_net::head::{Method, RequestHead};
use nilas_net::query;
use nilas_net::target::Target;

use crate::settings::NodeSettings;

/// All that an unsigned request may have in its query: no old versions, sub-resources or response overrides.
const PUBLIC_PARAMETERS: [&str; 11] = [
    "continuation-token",
    "delimiter",
    "encoding-type",
    "list-type",
    "location",
    "marker",
    "max-keys",
    "partNumber",
    "prefix",
    "start-after",
    "x-id",
];

/// Whether a request could change a read-only bucket.
pub(super) fn is_refused_write(
    settings: &NodeSettings,
    head: &RequestHead<'_>,
    bucket: &str,
) -> bool {
    !matches!(head.method(), Method::Get | Method::Head | Method::Options)
        && settings.read_only_globs.iter().any(|glob| glob.matches(bucket))
}

/// Whether a request only reads or lists a public bucket, and so needs no signature.
pub(super) fn is_public_read(
    settings: &NodeSettings,
    head: &RequestHead<'_>,
    target: &Target<'_>,
) -> bool {
    let Some(bucket) = target.bucket else { return false };
    // An origin that normalises paths would leave the bucket.
    let climbs = |name: &str| name.split(['/', '\\']).any(|segment| segment == "..");
    settings.public_globs.iter().any(|glob| glob.matches(bucket))
        && matches!(head.method(), Method::Get | Method::Head)
        && query::pairs(head.query_raw()).all(|pair| PUBLIC_PARAMETERS.contains(&pair.name))
        && !target.key.is_some_and(climbs)
}
