//! Parses one page of a ListObjectsV2 response. Origins differ in the fields that they send, so most are optional
//! here, and each caller requires those that it needs.

use quick_xml::escape::unescape;
use quick_xml::events::Event;

/// One page of a listing.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ListPage {
    /// Whether the root element is `ListBucketResult`. An origin may send an error document with a 200.
    pub is_listing: bool,
    pub objects: Vec<ListEntry>,
    /// The common prefixes, which have only a name.
    pub prefixes: Vec<ListEntry>,
    pub is_truncated: Option<bool>,
    pub next_token: Option<String>,
    /// Whether the names are URL-encoded. The parser does not decode them.
    pub is_url_encoded: bool,
}

/// An object or a common prefix.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ListEntry {
    pub name: String,
    pub size: Option<u64>,
    pub last_modified: Option<String>,
    pub etag: Option<String>,
}

type Cause = Box<dyn std::error::Error + Send + Sync>;

impl ListPage {
    /// Fails if the document is cut off, because the missing part may hold the keys that the caller looks for.
    pub fn parse(xml: &[u8]) -> Result<ListPage, Cause> {
        let mut reader = quick_xml::Reader::from_reader(xml);
        reader.config_mut().expand_empty_elements = true;
        let mut parser = Parser::default();
        let mut depth = 0_usize;
        let mut text = String::new();
        loop {
            match reader.read_event()? {
                Event::Start(_) => {
                    depth += 1;
                    text.clear();
                }
                Event::End(tag) => {
                    let (name, text) = (tag.local_name(), std::mem::take(&mut text));
                    match depth {
                        0 | 1 => {
                            let is_listing = name.as_ref() == b"ListBucketResult";
                            return Ok(ListPage { is_listing, ..parser.page });
                        }
                        2 => parser.end_page_field(name.as_ref(), text)?,
                        3 => parser.end_entry_field(name.as_ref(), text)?,
                        _ => {}
                    }
                    depth -= 1;
                }
                Event::Text(more) => text.push_str(&more.decode()?),
                Event::CData(more) => text.push_str(&more.decode()?),
                Event::GeneralRef(entity) => {
                    text.push_str(&unescape(&format!("&{};", entity.decode()?))?);
                }
                Event::Eof => return Err("the document is incomplete".into()),
                _ => {}
            }
        }
    }
}

#[derive(Default)]
struct Parser {
    page: ListPage,
    /// The fields of the child of the root that is open.
    entry: ListEntry,
    entry_has_name: bool,
}

impl Parser {
    fn end_page_field(&mut self, tag: &[u8], text: String) -> Result<(), Cause> {
        let entry = std::mem::take(&mut self.entry);
        let has_name = std::mem::take(&mut self.entry_has_name);
        match (tag, text.trim()) {
            (b"Contents" | b"CommonPrefixes", _) if !has_name => {
                return Err("an entry has no name".into());
            }
            (b"Contents", _) => self.page.objects.push(entry),
            (b"CommonPrefixes", _) => self.page.prefixes.push(entry),
            (b"IsTruncated", "true" | "1") => self.page.is_truncated = Some(true),
            (b"IsTruncated", "false" | "0") => self.page.is_truncated = Some(false),
            (b"EncodingType", "url") => self.page.is_url_encoded = true,
            (b"NextContinuationToken", _) => self.page.next_token = Some(text),
            _ => {}
        }
        Ok(())
    }

    fn end_entry_field(&mut self, tag: &[u8], text: String) -> Result<(), Cause> {
        match tag {
            b"Key" | b"Prefix" => {
                self.entry.name = text;
                self.entry_has_name = true;
            }
            b"Size" => self.entry.size = Some(text.trim().parse()?),
            b"LastModified" => self.entry.last_modified = Some(text),
            b"ETag" => self.entry.etag = Some(text),
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &[u8] = b"<?xml version=\"1.0\"?><ListBucketResult><Prefix>t/</Prefix>\
        <IsTruncated>true</IsTruncated><NextContinuationToken>n</NextContinuationToken>\
        <Contents><Key>t/a&amp;b </Key><Size>1</Size><ETag>&quot;e&quot;</ETag>\
        <LastModified>2025</LastModified><Owner><ID>o</ID></Owner></Contents>\
        <CommonPrefixes><Prefix>t/c/</Prefix></CommonPrefixes>\
        <Contents><Key>t/&#233;</Key></Contents><EncodingType>url</EncodingType></ListBucketResult>";

    #[test]
    fn objects_and_prefixes_may_alternate_and_hold_entities() {
        let named = |name: &str| ListEntry { name: name.to_owned(), ..ListEntry::default() };
        let first = ListEntry {
            size: Some(1),
            last_modified: Some("2025".to_owned()),
            etag: Some("\"e\"".to_owned()),
            ..named("t/a&b ")
        };
        let expected = ListPage {
            is_listing: true,
            objects: vec![first, named("t/é")],
            prefixes: vec![named("t/c/")],
            is_truncated: Some(true),
            next_token: Some("n".to_owned()),
            is_url_encoded: true,
        };
        assert_eq!(ListPage::parse(PAGE).unwrap(), expected);
    }

    #[test]
    fn missing_fields_and_another_root_are_reported() {
        let empty = ListPage { is_listing: true, ..ListPage::default() };
        assert_eq!(ListPage::parse(b"<ListBucketResult/>").unwrap(), empty);
        assert_eq!(ListPage::parse(b"<Error><Code>X</Code></Error>").unwrap(), ListPage::default());
    }

    #[test]
    fn a_malformed_or_incomplete_page_is_an_error() {
        let no_size = "<a><Contents><Key>k</Key><Size>x</Size></Contents></a>";
        for xml in ["<a><Key>x</b>", "</a>", "no XML", "<a><Contents/></a>", no_size] {
            assert!(ListPage::parse(xml.as_bytes()).is_err(), "{xml}");
        }
        for length in 0..PAGE.len() {
            assert!(ListPage::parse(&PAGE[..length]).is_err(), "{length}");
        }
    }
}
