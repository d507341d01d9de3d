//! Lists the `metadata/` folder under a root, to find out whether it holds table metadata.
//! The listing is the node's own request: it is not hedged, and its failures do not open the circuit breaker.

use std::time::Duration;

use http::{HeaderMap, Method};
use nilas_origin::{OriginRequest, RequestBody, Signer, is_token_error};
use quick_xml::events::Event;

use crate::object::identity::NameRef;
use crate::object::naming::{metadata_prefix, table_root_of_metadata};
use crate::shard::Shard;

/// Keys that one listing may bring: a page of S3's.
const LISTING_KEYS_MAX: usize = 1000;
/// Pages read of one `metadata/` before it is taken for no table's.
const LISTING_PAGES_MAX: usize = 20;
/// The largest page that is read.
const LISTING_BYTES_MAX: usize = 4 << 20;
/// How long the body of a page may take. Other folders wait behind it.
const PAGE_TIME_MAX: Duration = Duration::from_secs(60);

/// `None` where the origin gave no answer. One that refuses the listing is believed to say no.
pub(super) async fn holds_table_metadata(shard: &Shard, bucket: &str, root: &str) -> Option<bool> {
    let prefix = metadata_prefix(root);
    let mut after = String::new();
    for _ in 0..LISTING_PAGES_MAX {
        let start = NameRef { bucket, key: &after };
        let page = match list_page(shard, start, &prefix, LISTING_KEYS_MAX, &Signer::Node).await {
            Ok(page) => page,
            Err(NoPage::Refused) => return Some(false),
            Err(NoPage::Unavailable) => return None,
        };
        if page.keys.iter().any(|key| table_root_of_metadata(key) == Some(root)) {
            return Some(true);
        }
        // A page may be shorter than was asked for and still not be the last.
        if !page.is_truncated && page.keys.len() < LISTING_KEYS_MAX {
            return Some(false);
        }
        after = page.keys.last()?.clone();
    }
    Some(false)
}

/// Why a listing failed.
pub(crate) enum NoPage {
    Refused,
    Unavailable,
}

/// Lists the keys under `prefix` that follow `after`.
pub(crate) async fn list_page(
    shard: &Shard,
    after: NameRef<'_>,
    prefix: &str,
    keys_max: usize,
    signer: &Signer,
) -> Result<Page, NoPage> {
    let request = listing(after.bucket, prefix, after.key, keys_max, signer);
    let answer = shard.origin.of(after.bucket).ask_for(request, true).await;
    let answer = answer.map_err(|_| NoPage::Unavailable)?;
    match answer.status {
        200 => {}
        429 | 500.. => return Err(NoPage::Unavailable),
        _ if answer.error_code().is_some_and(is_token_error) => return Err(NoPage::Unavailable),
        _ => return Err(NoPage::Refused),
    }
    match shard.reactor.timeout(PAGE_TIME_MAX, answer.body.collect(LISTING_BYTES_MAX)).await {
        Ok(Ok(xml)) => Page::read(&xml).ok_or(NoPage::Unavailable),
        _ => Err(NoPage::Unavailable),
    }
}

pub(crate) fn listing(
    bucket: &str,
    prefix: &str,
    after: &str,
    keys_max: usize,
    signer: &Signer,
) -> OriginRequest {
    let mut query = format!("list-type=2&max-keys={keys_max}&prefix=").into_bytes();
    nilas_net::percent::encode_query(prefix.as_bytes(), &mut query);
    if !after.is_empty() {
        query.extend_from_slice(b"&start-after=");
        nilas_net::percent::encode_query(after.as_bytes(), &mut query);
    }
    OriginRequest {
        method: Method::GET,
        bucket: bucket.to_owned(),
        key: None,
        path_raw: format!("/{bucket}"),
        query_raw: String::from_utf8(query).expect("what is percent-encoded is ASCII"),
        signer: signer.clone(),
        headers: HeaderMap::new(),
        body: RequestBody::Empty,
    }
}

/// What one page of a listing says.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Page {
    pub(crate) keys: Vec<String>,
    is_truncated: bool,
}

impl Page {
    /// Reads a ListBucketResult; nothing where it is not whole: what it lacks may be what it was asked for.
    fn read(xml: &[u8]) -> Option<Page> {
        let mut reader = quick_xml::Reader::from_reader(xml);
        let (mut page, mut open, mut text) = (Page::default(), 0_usize, String::new());
        loop {
            match reader.read_event().ok()? {
                Event::Start(_) => {
                    open += 1;
                    text.clear();
                }
                Event::End(tag) => {
                    open -= 1;
                    page.note(tag.local_name().as_ref(), std::mem::take(&mut text));
                    if open == 0 {
                        return Some(page);
                    }
                }
                Event::Text(more) => text.push_str(&more.decode().ok()?),
                Event::GeneralRef(entity) => text.push(entity_char(&entity)?),
                Event::Empty(_) if open == 0 => return Some(page),
                Event::Eof => return None,
                _ => {}
            }
        }
    }

    fn note(&mut self, tag: &[u8], text: String) {
        match tag {
            b"Key" => self.keys.push(text),
            b"IsTruncated" => self.is_truncated = text.trim() == "true",
            _ => {}
        }
    }
}

fn entity_char(entity: &quick_xml::events::BytesRef<'_>) -> Option<char> {
    if let Some(character) = entity.resolve_char_ref().ok()? {
        return Some(character);
    }
    match entity.decode().ok()?.as_ref() {
        "amp" => Some('&'),
        "lt" => Some('<'),
        "gt" => Some('>'),
        "quot" => Some('"'),
        "apos" => Some('\''),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_out_of_a_listing_with_their_entities() {
        let xml = b"<?xml version=\"1.0\"?><ListBucketResult><Name>b</Name>\
            <IsTruncated>false</IsTruncated>\
            <Contents><Key>t/metadata/a&amp;b.metadata.json</Key><Size>1</Size></Contents>\
            <Contents><Key>t/metadata/&#233;</Key></Contents></ListBucketResult>";
        let keys = ["t/metadata/a&b.metadata.json", "t/metadata/é"].map(str::to_owned).to_vec();
        assert_eq!(Page::read(xml), Some(Page { keys, is_truncated: false }));
        assert_eq!(Page::read(b"<ListBucketResult/>"), Some(Page::default()));
        for not_one in ["<a><Key>x</b>", "</a>", "", "no XML"] {
            assert_eq!(Page::read(not_one.as_bytes()), None, "{not_one}");
        }
    }

    #[test]
    fn a_listing_that_was_cut_off_tells_nothing_and_a_short_page_need_not_be_the_last() {
        let xml = b"<ListBucketResult><IsTruncated>true</IsTruncated>\
            <Contents><Key>t/metadata/a.avro</Key></Contents></ListBucketResult>";
        let keys = vec!["t/metadata/a.avro".to_owned()];
        assert_eq!(Page::read(xml), Some(Page { keys, is_truncated: true }));
        for length in 0..xml.len() {
            assert_eq!(Page::read(&xml[..length]), None, "{length}");
        }
    }
}
