//! Content headers and user metadata, between S3's form and `object_store`'s. What a service cannot
//! store is refused, never dropped.

use http::HeaderMap;
use object_store::{Attribute, Attributes};

use crate::s3_api::described::ObjectMetadata;
use crate::s3_api::failure::{Outcome, not_implemented};
use crate::s3_api::read::{name_of, value_of};

const CONTENT_HEADERS: [(&str, Attribute); 5] = [
    ("cache-control", Attribute::CacheControl),
    ("content-disposition", Attribute::ContentDisposition),
    ("content-encoding", Attribute::ContentEncoding),
    ("content-language", Attribute::ContentLanguage),
    ("content-type", Attribute::ContentType),
];

pub(super) fn to_attributes(object: &ObjectMetadata, is_azure: bool) -> Outcome<Attributes> {
    let is_printable = |value: &String| value.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    if !object.headers.values().chain(object.metadata.values()).all(is_printable) {
        return Err(not_implemented("metadata values that are not ASCII; encode them"));
    }
    let mut attributes = Attributes::new();
    for (name, value) in &object.headers {
        let known = CONTENT_HEADERS.into_iter().find(|(known, _)| known == name);
        let (_, attribute) = known.ok_or_else(|| not_implemented(&format!("the header {name}")))?;
        attributes.insert(attribute, value.clone().into());
    }
    for (name, value) in &object.metadata {
        if is_azure && !is_identifier(name) {
            return Err(not_implemented(&format!(
                "the metadata name {name:?}; use letters, digits and _, and no digit first"
            )));
        }
        attributes.insert(Attribute::Metadata(name.clone().into()), value.clone().into());
    }
    Ok(attributes)
}

/// Azure's metadata names are C# identifiers.
fn is_identifier(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

pub(super) fn from_attributes(etag: String, attributes: &Attributes) -> ObjectMetadata {
    let mut object = ObjectMetadata { etag, ..ObjectMetadata::default() };
    for (name, attribute) in CONTENT_HEADERS {
        object
            .headers
            .extend(attributes.get(&attribute).map(|value| (name.to_owned(), value.to_string())));
    }
    for (attribute, value) in attributes {
        if let Attribute::Metadata(name) = attribute {
            object.metadata.insert(name.to_string(), value.to_string());
        }
    }
    object
}

/// The headers of Azure's Put Block List, to which the library passes no attributes.
pub(super) fn block_list_headers(object: &ObjectMetadata) -> Outcome<HeaderMap> {
    to_attributes(object, true)?;
    let mut headers = HeaderMap::new();
    for (prefix, values) in [("x-ms-blob-", &object.headers), ("x-ms-meta-", &object.metadata)] {
        for (name, value) in values {
            headers.insert(name_of(&format!("{prefix}{name}"))?, value_of(value)?);
        }
    }
    Ok(headers)
}
