//! The bucket settings that apply to every sender: `buckets.allow`, `buckets.read_only` and `buckets.public`.

use nilas_base::Glob;
use nilas_net::copy_source::parse_copy_source;
use nilas_net::head::{BodyLength, Method, RequestHead};
use nilas_net::query;
use nilas_net::target::Target;

use crate::settings::NodeSettings;

/// The query parameters that an unsigned request may have: no old versions, sub-resources or response overrides.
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

/// Whether `buckets.allow` covers a request's bucket, and those that it copies from.
pub(super) fn is_served(settings: &NodeSettings, head: &RequestHead<'_>, bucket: &str) -> bool {
    let allows_source = |source| match parse_copy_source(source) {
        Ok(source) if !has_parent_segment(&source.key) => settings.allows_bucket(&source.bucket),
        // The source could be in any bucket. Only a pattern that allows all buckets matches the empty name.
        _ => settings.allows_bucket(""),
    };
    settings.allows_bucket(bucket)
        && (is_read(head) || head.headers_named("x-amz-copy-source").all(allows_source))
}

/// Whether a request could change a read-only bucket.
pub(super) fn is_refused_write(
    settings: &NodeSettings,
    head: &RequestHead<'_>,
    target: &Target<'_>,
) -> bool {
    let reaches = |glob: &Glob| {
        target.bucket.is_some_and(|it| glob.matches(it))
            || target.key.is_some_and(has_parent_segment)
    };
    !is_read(head)
        && head.method() != Method::Options
        && settings.read_only_globs.iter().any(reaches)
}

/// Whether a request only reads or lists a public bucket, and so needs no signature.
pub(super) fn is_public_read(
    settings: &NodeSettings,
    head: &RequestHead<'_>,
    target: &Target<'_>,
) -> bool {
    let Some(bucket) = target.bucket else { return false };
    // Some origins respond to a control character with 500, which would count against their circuit breaker.
    let is_plain = |text: &str| !text.contains(char::is_control);
    settings.public_globs.iter().any(|glob| glob.matches(bucket))
        && is_read(head)
        // A body would hold buffers that signed requests need.
        && matches!(head.body(), BodyLength::None | BodyLength::Bytes(0))
        && query::pairs(head.query_raw()).all(|pair| {
            PUBLIC_PARAMETERS.contains(&pair.name) && pair.decoded().is_ok_and(|it| is_plain(&it))
        })
        && target.key.is_none_or(|key| is_plain(key) && !has_parent_segment(key))
}

fn is_read(head: &RequestHead<'_>) -> bool {
    matches!(head.method(), Method::Get | Method::Head)
}

/// Whether an origin that normalises paths could leave the bucket by this key.
fn has_parent_segment(key: &str) -> bool {
    key.split(['/', '\\']).any(|segment| segment == "..")
}
