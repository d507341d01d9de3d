//! ListObjects in both versions, with delimiters, pages and URL encoding. Continuation tokens are opaque.

use nilas_net::percent::encode_path;

use super::{Bucket, Request, Response};
use crate::key::BUCKET;
use crate::write_back::xml::element;

const TOKEN_PREFIX: &str = "origin-token:";
const ENTRIES_MAX: usize = 1000;

impl Bucket {
    pub(super) fn list(&self, request: &Request) -> Result<Response, Response> {
        let parameter = |name| request.parameter(name).unwrap_or_default();
        let (prefix, delimiter) = (parameter("prefix"), parameter("delimiter"));
        let (is_v2, is_encoded) =
            (parameter("list-type") == "2", parameter("encoding-type") == "url");
        let after = match request.parameter("continuation-token") {
            Some(token) => (token.strip_prefix(TOKEN_PREFIX).map(str::to_owned))
                .ok_or_else(|| Response::error(400, "InvalidArgument"))?,
            None => parameter(if is_v2 { "start-after" } else { "marker" }),
        };
        let entries_max = parameter("max-keys").parse().unwrap_or(ENTRIES_MAX).min(ENTRIES_MAX);
        let mut entries = self.entries(&prefix, &delimiter);
        entries.retain(|(name, _)| *name > after.as_str());
        let is_truncated = entries.len() > entries_max;
        entries.truncate(entries_max);
        let name_element = |tag: &str, name: &str| {
            let mut encoded = Vec::new();
            encode_path(name.as_bytes(), &mut encoded);
            let encoded = String::from_utf8_lossy(&encoded);
            element(tag, if is_encoded { &encoded } else { name })
        };
        let mut xml = element("Name", BUCKET) + &name_element("Prefix", &prefix);
        xml += &element("MaxKeys", &entries_max.to_string());
        xml += &element("IsTruncated", &is_truncated.to_string());
        xml.extend(is_v2.then(|| element("KeyCount", &entries.len().to_string())));
        xml.extend(is_encoded.then(|| element("EncodingType", "url")));
        xml.extend((!delimiter.is_empty()).then(|| name_element("Delimiter", &delimiter)));
        match entries.last().filter(|_| is_truncated) {
            Some((last, _)) if is_v2 => {
                xml += &element("NextContinuationToken", &format!("{TOKEN_PREFIX}{last}"));
            }
            Some((last, _)) if !delimiter.is_empty() => xml += &name_element("NextMarker", last),
            _ => {}
        }
        for (key, _) in entries.iter().filter(|(_, is_prefix)| !is_prefix) {
            let object = &self.objects[*key];
            xml += &format!(
                "<Contents>{}<LastModified>2025-01-01T00:00:00.000Z</LastModified>{}\
                 <Size>{}</Size><StorageClass>STANDARD</StorageClass></Contents>",
                name_element("Key", key),
                element("ETag", &object.etag),
                object.bytes.len()
            );
        }
        for (prefix, _) in entries.iter().filter(|(_, is_prefix)| *is_prefix) {
            xml += &format!("<CommonPrefixes>{}</CommonPrefixes>", name_element("Prefix", prefix));
        }
        Ok(Response::xml(200, "ListBucketResult", &xml))
    }

    /// Names in order, each with whether it is a common prefix.
    fn entries(&self, prefix: &str, delimiter: &str) -> Vec<(&str, bool)> {
        let keys = self.objects.keys().filter(|key| key.starts_with(prefix));
        let mut entries: Vec<_> = keys.map(|key| entry_of(key, prefix, delimiter)).collect();
        entries.dedup();
        entries
    }
}

/// The name under which a key with this prefix is listed, and whether that is a common prefix.
pub(crate) fn entry_of<'a>(key: &'a str, prefix: &str, delimiter: &str) -> (&'a str, bool) {
    match key[prefix.len()..].find(delimiter).filter(|_| !delimiter.is_empty()) {
        Some(at) => (&key[..prefix.len() + at + delimiter.len()], true),
        None => (key, false),
    }
}
