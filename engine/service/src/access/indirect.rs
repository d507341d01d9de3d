//! The parts of a request by which an origin may reach other objects than the one in its path: the source of a copy, IDs
//! from which it builds paths, and its own extensions. They matter for a credential that may not reach everything.

use std::borrow::Cow;

use nilas_net::copy_source::{CopySource, parse_copy_source};
use nilas_net::form::FormHead;
use nilas_net::head::RequestHead;
use nilas_net::{S3Error, query};

use super::scope::{climbs, refusal};

/// Parts of the names of options that, at some origin, name another object or change the operation.
const EXTENSIONS: [&str; 4] = ["copy-from", "method-override", "seaweed", "symlink"];
/// With this, MinIO unpacks an upload into the keys that the archive names.
const EXTRACTION: &str = "x-amz-meta-snowball-auto-extract";
const METADATA: &str = "x-amz-meta-";

const EXTENSION: &str = "This request uses an extension of the origin that can reach other objects, \
    such as a link or the extraction of an archive. Use an access key with the mode admin and \
    without buckets or prefixes.";
const CLIMBING_ID: &str =
    "The ID of a version or an upload cannot have the segment `..`. Send it as the origin gave it.";
const BAD_SOURCE: &str = "The source of a copy must be bucket/key, percent-encoded once.";

/// Refuses the extensions, and IDs that lead out of their object.
pub(super) fn check_request(head: &RequestHead<'_>) -> Result<(), S3Error> {
    each_option(head, check_option)
}

/// The same for a POST form.
pub(super) fn check_form(head: &RequestHead<'_>, form: &FormHead) -> Result<(), S3Error> {
    for (name, value) in form.fields() {
        check_option(&name.to_ascii_lowercase(), value.as_bytes())?;
    }
    check_request(head)
}

/// Origins that keep objects in files build paths from the IDs of versions and uploads.
pub(super) fn check_id(id: &str) -> Result<(), S3Error> {
    if may_climb(id) { Err(refusal(CLIMBING_ID)) } else { Ok(()) }
}

/// Applies `check` to every source of a copy.
pub(super) fn check_sources(
    head: &RequestHead<'_>,
    check: impl Fn(&CopySource) -> Result<(), S3Error>,
) -> Result<(), S3Error> {
    each_option(head, |name, value| {
        if !name.ends_with("-copy-source") || name.starts_with(METADATA) {
            return Ok(());
        }
        let source = parse_copy_source(value).map_err(|_| refusal(BAD_SOURCE))?;
        // An origin may parse the value as a URL, or decode it twice, and so resolve the dots to another place.
        if source.key.contains(['?', '#', '%']) && may_climb(&source.key) {
            let path = source.key.split(['?', '#']).next().unwrap_or_default();
            for key in [path.into(), decoded(path), decoded(&source.key)] {
                check(&CopySource { key: key.into_owned(), ..source.clone() })?;
            }
        }
        check_id(source.version_id.as_deref().unwrap_or_default())?;
        check(&source)
    })
}

/// Applies `check` to each header and parameter, with its name in lower case. A presigned URL carries headers as
/// parameters.
fn each_option(
    head: &RequestHead<'_>,
    check: impl Fn(&str, &[u8]) -> Result<(), S3Error>,
) -> Result<(), S3Error> {
    for pair in query::pairs(head.query_raw()) {
        let value = decoded(pair.value.unwrap_or_default());
        check(&decoded(pair.name).to_ascii_lowercase(), value.as_bytes())?;
    }
    head.headers().try_for_each(|(name, value)| check(&name.to_ascii_lowercase(), value))
}

fn check_option(name: &str, value: &[u8]) -> Result<(), S3Error> {
    if matches!(name, "uploadid" | "versionid") {
        return check_id(&String::from_utf8_lossy(value));
    }
    let is_extension = if name.starts_with(METADATA) {
        name == EXTRACTION
    } else {
        EXTENSIONS.iter().any(|part| name.contains(part))
    };
    if is_extension { Err(refusal(EXTENSION)) } else { Ok(()) }
}

fn may_climb(text: &str) -> bool {
    climbs(text) || climbs(&decoded(text))
}

fn decoded(text: &str) -> Cow<'_, str> {
    query::decode(text).unwrap_or(Cow::Borrowed(text))
}

#[cfg(test)]
mod tests {
    use nilas_origin::Signer;

    use crate::access::scoped::tests::admits;
    use crate::access::{Grant, Scope, SystemFolders};

    #[test]
    fn only_a_key_that_reaches_everything_may_name_objects_indirectly() {
        let free = Grant::left_to_origin(Signer::Node).as_ref().clone();
        let scope = Scope { prefixes: vec!["t/".to_owned()], ..Scope::default() };
        let protected = SystemFolders::new("s3://b/", Vec::new());
        let confined = [Grant { scope, ..free.clone() }, Grant { protected, ..free.clone() }];
        for (request, is_admitted) in [
            ("GET /b/t/k?versionId=a/b..c", true),
            ("GET /b/t/k?versionId=/../../_nilas/k", false),
            ("DELETE /b/t/k?uploadId=..%2F..%2F_nilas", false),
            ("PUT /b/t/k?X-Amz-Copy-Source=b/t/100%2525", true),
            ("PUT /b/t/k?X-Amz-Copy-Source=b/_nilas/k", false),
            ("PUT /b/t/k | x-goog-copy-source: b/_nilas/k", false),
            ("PUT /b/t/k | x-amz-copy-source: b/t/%252E%252E/_nilas/k", false),
            ("PUT /b/t/k | x-amz-copy-source: b/t/path=a%252F..%252Fb/k", true),
            ("PUT /b/t/k | x-amz-copy-source: b/t/k?versionId=%2F..%2F..%2F_nilas", false),
            ("PUT /b/t/k | x-amz-meta-symlink: b/_nilas/k", true),
            ("PUT /b/t/k | X-Amz-Meta-Snowball-Auto-Extract: true", false),
            ("PUT /b/t/k | Seaweed-X-Amz-Version-Id: /../../_nilas/k", false),
            ("GET /b?prefix=t/&prefix=_nilas/", false),
            ("GET /b?versioning", true),
            ("GET /b?unknown", false),
            ("GET /b/t/..", false),
        ] {
            assert!(admits(&free, request), "{request}");
            for grant in &confined {
                assert_eq!(admits(grant, request), is_admitted, "{request}");
            }
        }
    }
}
