//! Checks S3 requests against scoped credentials.
//!
//! A relayed request reaches the origin as it was sent, under the node's signature. It is admitted only if every origin
//! must read it as the node does: operations and their parameters come from a fixed list, since an origin may take
//! `?list-type=2&policy` for a request of the bucket's policy, or use the second of two prefixes.

use nilas_net::copy_source::parse_copy_source;
use nilas_net::form::FormHead;
use nilas_net::head::RequestHead;
use nilas_net::operation::{Classified, Kind, Operation};
use nilas_net::target::Target;
use nilas_net::{S3Error, query};

use super::{ScopedSession, may_escape};
use crate::access::acl::gives_access;
use crate::access::scope::{UNREADABLE_LIST, climbs, refusal};
use crate::access::{KeysInBody, Mode};

const LISTING_PARAMETERS: [&str; 16] = [
    "allow-unordered",
    "continuation-token",
    "delimiter",
    "encoding-type",
    "fetch-owner",
    "key-marker",
    "list-type",
    "marker",
    "max-keys",
    "max-uploads",
    "prefix",
    "start-after",
    "upload-id-marker",
    "uploads",
    "version-id-marker",
    "versions",
];

/// Parts of the names of headers that lock or rename an object.
const REFUSED_OPTIONS: [&str; 3] = ["bypass-governance", "object-lock", "rename-source"];

const COPY_SOURCE: &str = "x-amz-copy-source";

const NOT_COVERED: &str = "These scoped credentials do not cover this bucket and key.";
const READ_ONLY: &str = "These scoped credentials may only read this key.";
const AMBIGUOUS_KEY: &str =
    "With scoped credentials, a key cannot begin with a slash or have a segment of dots.";
const LITERAL_PLUS: &str =
    "With scoped credentials, a plus sign in the prefix must be sent as %2B.";
const BAD_SOURCE: &str = "With scoped credentials, the source of a copy must be bucket/key, \
    percent-encoded and without a segment of dots.";
const WIDE_LISTING: &str = "With scoped credentials, a listing must have one prefix that begins \
    with a granted prefix, including its final slash.";
const NOT_AN_OBJECT_OPERATION: &str = "Scoped credentials only read, list, write and delete \
    objects. Use an access key for buckets, ACLs, object locks and extensions of the origin.";

impl ScopedSession {
    /// Checks all of a request except for the keys in its body.
    pub(in crate::access) fn admits(
        &self,
        head: &RequestHead<'_>,
        target: &Target<'_>,
        classified: Classified,
    ) -> Result<(), S3Error> {
        let (Some(bucket), Some((mode, parameters))) = (target.bucket, rule(classified.operation))
        else {
            return Err(refusal(NOT_AN_OBJECT_OPERATION));
        };
        match target.key {
            Some(key) => self.admits_encoded_key(bucket, key, target.key_raw, mode)?,
            None if parameters.contains(&"prefix") => self.admits_listing(bucket, head)?,
            None if self.grants_in(bucket, mode).next().is_some() => {}
            None => return Err(refusal(NOT_COVERED)),
        }
        // The classification has already limited the parameters of a plain read.
        if classified.kind != Kind::Relayed {
            return Ok(());
        }
        // Without `location`, this would be a listing.
        if classified.operation == Operation::GetBucketSubresource
            && query::find(head.query_raw(), "location").is_none()
        {
            return Err(refusal(NOT_AN_OBJECT_OPERATION));
        }
        query::pairs(head.query_raw()).try_for_each(|pair| check_parameter(pair, parameters))?;
        head.headers().try_for_each(|(name, value)| {
            if name.eq_ignore_ascii_case(COPY_SOURCE) {
                self.admits_source(value)
            } else {
                check_option(name, value)
            }
        })
    }

    /// Checks the keys of a DeleteObjects request.
    pub(in crate::access) fn admits_touched(
        &self,
        bucket: &str,
        touched: &dyn KeysInBody,
    ) -> Result<(), S3Error> {
        let keys = touched.keys_in_body().ok_or_else(|| refusal(UNREADABLE_LIST))?;
        keys.iter().try_for_each(|key| self.admits_key(bucket, key, Mode::ReadWrite))
    }

    /// Checks the key that a POST form writes.
    pub(in crate::access) fn admits_form(
        &self,
        bucket: &str,
        head: &RequestHead<'_>,
        form: &FormHead,
    ) -> Result<(), S3Error> {
        self.admits_key(bucket, &form.key().unwrap_or_default(), Mode::ReadWrite)?;
        head.headers().try_for_each(|(name, value)| check_option(name, value))?;
        form.fields().try_for_each(|(name, value)| check_option(name, value.as_bytes()))
    }

    fn admits_key(&self, bucket: &str, key: &str, mode: Mode) -> Result<(), S3Error> {
        if self.allows(bucket, key, mode) {
            Ok(())
        } else if may_escape(key) {
            Err(refusal(AMBIGUOUS_KEY))
        } else if self.allows(bucket, key, Mode::ReadOnly) {
            Err(refusal(READ_ONLY))
        } else {
            Err(refusal(NOT_COVERED))
        }
    }

    /// Some origins decode a literal `+` as a space, so the key must be covered in both readings.
    fn admits_encoded_key(
        &self,
        bucket: &str,
        key: &str,
        encoded: &str,
        mode: Mode,
    ) -> Result<(), S3Error> {
        self.admits_key(bucket, key, mode)?;
        if encoded.contains('+') && !self.allows(bucket, &key.replace('+', " "), mode) {
            return Err(refusal(LITERAL_PLUS));
        }
        Ok(())
    }

    fn admits_listing(&self, bucket: &str, head: &RequestHead<'_>) -> Result<(), S3Error> {
        let mut prefixes = query::pairs(head.query_raw()).filter(|pair| pair.is("prefix"));
        let prefix = prefixes.next().map_or(Ok("".into()), |pair| pair.decoded());
        let is_covered = prefix.is_ok_and(|prefix| self.allows(bucket, &prefix, Mode::ReadOnly));
        if !is_covered || prefixes.next().is_some() {
            return Err(refusal(WIDE_LISTING));
        }
        Ok(())
    }

    fn admits_source(&self, header: &[u8]) -> Result<(), S3Error> {
        let source = parse_copy_source(header).map_err(|_| refusal(BAD_SOURCE))?;
        let text = String::from_utf8_lossy(header);
        let (path, version) = text.split_once("?versionId=").unwrap_or((&text, ""));
        // An origin may parse the header as a URL, decode it twice, or use the version in a file name.
        let climbs_if_decoded = |text| query::decode(text).is_ok_and(|decoded| climbs(&decoded));
        if path.contains(['?', '#']) || climbs_if_decoded(&source.key) || climbs_if_decoded(version)
        {
            return Err(refusal(BAD_SOURCE));
        }
        self.admits_encoded_key(&source.bucket, &source.key, path, Mode::ReadOnly)
    }
}

/// The mode that an operation needs and the parameters that it may have, or `None` if it is never allowed.
fn rule(operation: Operation) -> Option<(Mode, &'static [&'static str])> {
    use Mode::{ReadOnly, ReadWrite};
    use Operation as S3;
    Some(match operation {
        S3::GetObject | S3::HeadObject => (ReadOnly, &["partNumber", "versionId"]),
        S3::GetObjectAttributes => (ReadOnly, &["attributes", "versionId"]),
        S3::GetObjectTagging => (ReadOnly, &["tagging", "versionId"]),
        S3::ListParts => {
            (ReadOnly, &["encoding-type", "max-parts", "part-number-marker", "uploadId"])
        }
        S3::ListObjects | S3::ListObjectsV2 | S3::ListObjectVersions | S3::ListMultipartUploads => {
            (ReadOnly, &LISTING_PARAMETERS)
        }
        // Clients look up a bucket's region with these two.
        S3::HeadBucket => (ReadOnly, &[]),
        S3::GetBucketSubresource => (ReadOnly, &["location"]),
        S3::PutObject | S3::CopyObject => (ReadWrite, &[]),
        S3::DeleteObject => (ReadWrite, &["versionId"]),
        S3::DeleteObjects => (ReadWrite, &["delete"]),
        S3::PutObjectTagging | S3::DeleteObjectTagging => (ReadWrite, &["tagging", "versionId"]),
        S3::CreateMultipartUpload => (ReadWrite, &["uploads"]),
        S3::UploadPart | S3::UploadPartCopy => (ReadWrite, &["partNumber", "uploadId"]),
        S3::CompleteMultipartUpload | S3::AbortMultipartUpload => (ReadWrite, &["uploadId"]),
        _ => return None,
    })
}

fn check_parameter(pair: query::Pair<'_>, allowed: &[&str]) -> Result<(), S3Error> {
    let (Ok(name), Ok(value)) = (query::decode(pair.name), pair.decoded()) else {
        return Err(refusal(NOT_AN_OBJECT_OPERATION));
    };
    if allowed.contains(&&*name) {
        // Origins that keep objects in files build paths from markers, versions and upload IDs.
        return if climbs(&value) { Err(refusal(AMBIGUOUS_KEY)) } else { Ok(()) };
    }
    if name == "x-id" || name.starts_with("response-") {
        return Ok(());
    }
    // A presigned URL carries headers as parameters.
    if name.to_ascii_lowercase().starts_with("x-amz-") {
        return check_option(&name, value.as_bytes());
    }
    Err(refusal(NOT_AN_OBJECT_OPERATION))
}

/// Checks a header, or a parameter or form field that stands for one.
fn check_option(name: &str, value: &[u8]) -> Result<(), S3Error> {
    let name = name.to_ascii_lowercase();
    let is_refused = gives_access(&name, value)
        || name.ends_with("copy-source")
        || REFUSED_OPTIONS.iter().any(|part| name.contains(part));
    let is_allowed = !is_refused || name.starts_with("x-amz-meta-");
    if is_allowed { Ok(()) } else { Err(refusal(NOT_AN_OBJECT_OPERATION)) }
}
