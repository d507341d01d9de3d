//! The XML of a listing: reads the origin's page and writes the merged one.
//! The origin's entries, and the fields that do not depend on paging, are copied as they were written.

use http::HeaderMap;
use nilas_base::UnixMillis;
use nilas_durable::decode_name;
use nilas_durable::document::{Element, document};
use nilas_net::date::iso_date;
use nilas_net::error::put_element;
use nilas_net::percent::encode_path;
use nilas_origin::OriginAnswer;

use super::merge::{Entry, Page};
use super::query::Query;
use crate::response;

/// Everything in the origin's response but its entries.
#[derive(Debug, Default)]
pub(super) struct Envelope {
    headers: HeaderMap,
    /// The XML of the fields that are passed on.
    fields: String,
    /// Whether names are URL-encoded. An origin may ignore the request for that.
    is_encoded: bool,
    /// The `Owner` element, if all objects on the page have the same. Dirty objects are listed with it.
    owner: Option<String>,
    pub next_token: Option<String>,
}

/// Returns `None` if the body is not a listing.
pub(super) fn parse(headers: HeaderMap, body: &[u8]) -> Option<(Page, Envelope)> {
    let root = Element::root(body).filter(|root| root.name() == "ListBucketResult")?;
    let children = root.children()?;
    let is_encoded = children.iter().any(|child| {
        child.name() == "EncodingType" && child.text().is_some_and(|text| text == "url")
    });
    let entry = |element: Element<'_>, is_prefix| {
        let text = element.child(if is_prefix { "Prefix" } else { "Key" })?.text()?;
        let name = if is_encoded { decode_name(&text)? } else { text.into_owned() };
        Some(Entry { name, is_prefix, xml: Some(element.raw.to_owned()), object: None })
    };
    let mut page = Page::default();
    let mut envelope = Envelope { headers, is_encoded, ..Envelope::default() };
    let mut owners = Vec::new();
    for child in children {
        match child.name() {
            "Contents" => {
                page.entries.push(entry(child, false)?);
                owners.push(child.child("Owner").map(|owner| owner.raw));
            }
            "CommonPrefixes" => page.entries.push(entry(child, true)?),
            "IsTruncated" => page.is_truncated = child.text()?.trim().parse().ok()?,
            "NextContinuationToken" => envelope.next_token = Some(child.text()?.into_owned()),
            "ContinuationToken" | "KeyCount" | "Marker" | "MaxKeys" | "NextMarker"
            | "StartAfter" => {}
            _ => envelope.fields.push_str(child.raw),
        }
    }
    owners.dedup();
    if let [Some(owner)] = owners[..] {
        envelope.owner = Some(owner.to_owned());
    }
    Some((page, envelope))
}

/// Whether a name has a character that origins write in different ways in unencoded XML.
pub(super) fn is_odd(name: &str) -> bool {
    name.contains(|character| matches!(character, '\0'..='\x1f' | '\u{fffe}' | '\u{ffff}'))
}

impl Envelope {
    /// Whether the response would be complete and exact. Odd names cannot be matched in unencoded XML, and only the
    /// origin knows owners.
    pub(crate) fn can_describe(
        &self,
        query: &Query,
        page: &Page,
        has_odd_dirty_name: bool,
    ) -> bool {
        let has_exact_names = self.is_encoded || !has_odd_dirty_name;
        let lacks_owner = query.wants_owner
            && self.owner.is_none()
            && page.entries.iter().any(|entry| entry.xml.is_none() && !entry.is_prefix);
        has_exact_names && !lacks_owner
    }

    /// The response for a page. `next_token` is used only by ListObjectsV2.
    pub(crate) fn respond(
        self,
        query: &Query,
        page: &Page,
        next_token: Option<String>,
    ) -> OriginAnswer {
        let mut xml = self.fields.clone().into_bytes();
        if query.is_v2 {
            if let Some(start) = &query.start {
                self.put_name(&mut xml, "StartAfter", start);
            }
            if let Some(token) = &query.token {
                put_element(&mut xml, "ContinuationToken", token);
            }
            if let Some(token) = next_token.filter(|_| page.is_truncated) {
                put_element(&mut xml, "NextContinuationToken", &token);
            }
            put_element(&mut xml, "KeyCount", &page.entries.len().to_string());
        } else {
            self.put_name(&mut xml, "Marker", query.start.as_deref().unwrap_or_default());
            if let Some(last) = page.entries.last().filter(|_| page.is_truncated) {
                self.put_name(&mut xml, "NextMarker", &last.name);
            }
        }
        put_element(&mut xml, "MaxKeys", &query.max_keys.to_string());
        put_element(&mut xml, "IsTruncated", &page.is_truncated.to_string());
        let objects = page.entries.iter().filter(|entry| !entry.is_prefix);
        for entry in objects.chain(page.entries.iter().filter(|entry| entry.is_prefix)) {
            self.put_entry(&mut xml, entry);
        }
        response::edited(self.headers, document("ListBucketResult", &xml))
    }

    fn put_entry(&self, xml: &mut Vec<u8>, entry: &Entry) {
        if let Some(written) = &entry.xml {
            return xml.extend_from_slice(written.as_bytes());
        }
        let Some(object) = &entry.object else {
            xml.extend_from_slice(b"<CommonPrefixes>");
            self.put_name(xml, "Prefix", &entry.name);
            return xml.extend_from_slice(b"</CommonPrefixes>");
        };
        let modified = iso_date(UnixMillis(object.modified_ms));
        xml.extend_from_slice(b"<Contents>");
        self.put_name(xml, "Key", &entry.name);
        put_element(xml, "LastModified", &String::from_utf8_lossy(&modified));
        put_element(xml, "ETag", &object.etag);
        put_element(xml, "Size", &object.length.to_string());
        xml.extend_from_slice(self.owner.as_deref().unwrap_or_default().as_bytes());
        xml.extend_from_slice(b"<StorageClass>STANDARD</StorageClass></Contents>");
    }

    fn put_name(&self, xml: &mut Vec<u8>, element: &str, name: &str) {
        if !self.is_encoded {
            return put_element(xml, element, name);
        }
        let mut encoded = Vec::new();
        encode_path(name.as_bytes(), &mut encoded);
        put_element(xml, element, &String::from_utf8_lossy(&encoded));
    }
}
