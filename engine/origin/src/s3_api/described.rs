//! The metadata that a write gives an object: content headers, user metadata and checksums.

use std::collections::BTreeMap;

use nilas_base::UnixMillis;
use nilas_net::{Code, hop};
use serde::{Deserialize, Serialize};

use super::call::{Call, text_of};
use super::failure::{Outcome, not_implemented, refused};

/// The content headers that are stored with an object and returned with it.
pub const KEPT_HEADERS: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];
/// S3's limit on user metadata, names and values together.
pub const METADATA_BYTES_MAX: usize = 2048;

/// `x-amz-` headers of every write.
pub(crate) const WRITE_HEADERS: [&str; 4] =
    ["x-amz-acl", "x-amz-checksum-", "x-amz-meta-", "x-amz-storage-class"];

/// The metadata that is stored with an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ObjectMetadata {
    /// The ETag without quotes.
    pub etag: String,
    /// System headers of the object by lower-case name: content type, cache control, and so on.
    pub headers: BTreeMap<String, String>,
    /// User metadata by lower-case name, without `x-amz-meta-`.
    pub metadata: BTreeMap<String, String>,
    /// Checksums by header name, as base64.
    pub checksums: BTreeMap<String, String>,
    /// `FULL_OBJECT` or `COMPOSITE`, where there are checksums.
    pub checksum_type: Option<String>,
}

/// One version of an object, as a HEAD describes it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObjectHead<'a> {
    pub metadata: &'a ObjectMetadata,
    pub bytes: u64,
    pub modified: UnixMillis,
}

/// Reads the object's metadata from the request. The ETag and the checksums are filled in later.
pub(crate) fn describe(call: &Call) -> Outcome<ObjectMetadata> {
    check_only_value(call, "x-amz-acl", &["private", "bucket-owner-full-control"])?;
    check_only_value(call, "x-amz-storage-class", &["STANDARD"])?;
    let mut described = ObjectMetadata { metadata: metadata(call)?, ..ObjectMetadata::default() };
    for name in KEPT_HEADERS {
        let Some(value) = call.header(name)? else { continue };
        let kept = match name {
            "content-encoding" => hop::content_encoding_at_rest(value),
            _ => Some(value.to_owned()),
        };
        described.headers.extend(kept.map(|value| (name.to_owned(), value)));
    }
    Ok(described)
}

fn check_only_value(call: &Call, name: &str, known: &[&str]) -> Outcome<()> {
    match call.header(name)? {
        Some(value) if !known.contains(&value) => Err(not_implemented(&format!("{name}: {value}"))),
        _ => Ok(()),
    }
}

fn metadata(call: &Call) -> Outcome<BTreeMap<String, String>> {
    let mut metadata = BTreeMap::<String, String>::new();
    for (name, value) in &call.headers {
        let Some(short) = name.as_str().strip_prefix("x-amz-meta-") else { continue };
        let value = text_of(name.as_str(), value.as_bytes())?;
        metadata
            .entry(short.to_owned())
            .and_modify(|known| {
                known.push(',');
                known.push_str(value);
            })
            .or_insert_with(|| value.to_owned());
    }
    let bytes: usize = metadata.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > METADATA_BYTES_MAX {
        return Err(refused(Code::MetadataTooLarge));
    }
    Ok(metadata)
}
