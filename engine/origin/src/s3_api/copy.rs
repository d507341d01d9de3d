//! CopyObject requests and responses. The source is percent-decoded exactly once, before it is split.

use nilas_net::Code;
use nilas_net::copy_source::parse_copy_source;

use super::call::{Call, check_key};
use super::checksums::write_checksums;
use super::described::{ObjectMetadata, WRITE_HEADERS};
use super::failure::{Outcome, not_implemented, refused_because, xml_answer};
use super::list::iso;
use super::xml::XmlWriter;
use crate::OriginAnswer;

/// The header that makes a PUT a copy.
pub(crate) const COPY_SOURCE: &str = "x-amz-copy-source";

/// A decoded CopyObject.
pub(crate) struct CopyRequest {
    pub source_bucket: String,
    pub source_key: String,
    /// Whether the metadata comes from the request instead of the source.
    pub replaces: bool,
}

impl CopyRequest {
    pub(crate) fn of(call: &Call) -> Outcome<CopyRequest> {
        check_key(&call.key)?;
        call.allow_parameters(&[])?;
        let mut allowed = WRITE_HEADERS.to_vec();
        allowed.extend([
            COPY_SOURCE,
            "x-amz-copy-source-if-match",
            "x-amz-copy-source-if-modified-since",
            "x-amz-copy-source-if-none-match",
            "x-amz-copy-source-if-unmodified-since",
            "x-amz-metadata-directive",
        ]);
        call.allow_headers(&allowed)?;
        let (source_bucket, source_key) =
            parse_source(call.header(COPY_SOURCE)?.unwrap_or_default())?;
        let replaces = replaces_metadata(call)?;
        if !replaces && source_bucket == call.bucket_name && source_key == call.key {
            let message = "This copy request is illegal because it is trying to copy an object to itself \
                       without changing the object's metadata, storage class, website redirect \
                       location or encryption attributes.";
            return Err(refused_because(Code::InvalidRequest, message));
        }
        Ok(CopyRequest { source_bucket, source_key, replaces })
    }
}

pub(crate) fn copied(call: &Call, object: &ObjectMetadata) -> OriginAnswer {
    let xml = XmlWriter::document("CopyObjectResult", |xml| {
        xml.text("LastModified", &iso(call.clock.wall()));
        xml.text("ETag", &format!("\"{}\"", object.etag));
        write_checksums(xml, &object.checksums);
    });
    xml_answer(200, xml.into())
}

fn replaces_metadata(call: &Call) -> Outcome<bool> {
    match call.header("x-amz-metadata-directive")? {
        None | Some("COPY") => Ok(false),
        Some("REPLACE") => Ok(true),
        Some(other) => Err(refused_because(
            Code::InvalidArgument,
            format!("Unknown metadata directive: {other}"),
        )),
    }
}

/// Bucket and key of a copy's source.
pub(crate) fn parse_source(source: &str) -> Outcome<(String, String)> {
    let source = parse_copy_source(source.as_bytes())
        .map_err(|error| refused_because(Code::InvalidArgument, error.to_string()))?;
    match source.version_id {
        Some(_) => Err(not_implemented("copies of an object's earlier version")),
        None => Ok((source.bucket, source.key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_source_is_decoded_exactly_once() {
        for (source, key) in [
            ("b/a b", "a b"),
            ("/b/a%20b", "a b"),
            ("/b/a%2Bb", "a+b"),
            ("/b/a+b", "a+b"),
            ("/b/a%252Fb", "a%2Fb"),
            ("b%2Fdir%2Fk", "dir/k"),
            ("b//k", "/k"),
        ] {
            let found = parse_source(source).expect("well formed");
            assert_eq!(found, ("b".to_owned(), key.to_owned()), "{source}");
        }
    }

    #[test]
    fn a_source_without_bucket_and_key_is_refused() {
        for source in ["", "/", "b", "b/", "/b/%zz", "/b/k?versionId=1", "/b/%ff"] {
            assert!(parse_source(source).is_err(), "{source}");
        }
    }
}
