//! Removes hidden keys from a listing of objects, versions or uploads. The page keeps its markers, so the client goes on
//! after it even if it has become empty. A listing that cannot be parsed is not forwarded.

use std::borrow::Cow;
use std::ops::Range;

use nilas_net::query;
use quick_xml::Reader;
use quick_xml::escape::unescape;
use quick_xml::events::Event;

/// The children of a listing that name a key or a common prefix.
const ENTRIES: [&[u8]; 5] =
    [b"Contents", b"CommonPrefixes", b"Version", b"DeleteMarker", b"Upload"];

struct Element<'a> {
    name: Vec<u8>,
    content: &'a [u8],
    /// The place of the content in the parsed text.
    inner: Range<usize>,
    /// The same with the tags.
    outer: Range<usize>,
}

/// Copies the listing, without the entries whose names pass `is_hidden`.
pub(super) fn without(list: &[u8], is_hidden: impl Fn(&str) -> bool) -> Option<Vec<u8>> {
    let root = elements(list)?.into_iter().next()?;
    let children = elements(root.content)?;
    let field = |name: &[u8]| children.iter().find(|child| child.name == name);
    // The replacement for each range of the root's content that changes.
    let mut edits: Vec<(Range<usize>, Vec<u8>)> = Vec::new();
    let mut hidden_last_key = None;
    for entry in children.iter().filter(|child| ENTRIES.contains(&child.name.as_slice())) {
        let key = key_of(entry)?;
        let name = text(key);
        // The name may be URL-encoded.
        hidden_last_key = (is_hidden(&name) || query::decode(&name).is_ok_and(|it| is_hidden(&it)))
            .then_some(key);
        if hidden_last_key.is_some() {
            edits.push((entry.outer.clone(), Vec::new()));
        }
    }
    if let Some(count) = field(b"KeyCount") {
        let left = text(count.content).trim().parse::<usize>().ok()?.saturating_sub(edits.len());
        edits.push((count.inner.clone(), left.to_string().into_bytes()));
    }
    // Without a marker, a client of ListObjects goes on after the last key that it sees.
    let is_truncated = field(b"IsTruncated").is_some_and(|it| it.content.trim_ascii() == b"true");
    let has_marker =
        children.iter().any(|it| it.name.starts_with(b"Next") && !it.content.is_empty());
    if let Some(key) = hidden_last_key.filter(|_| is_truncated && !has_marker) {
        let end = root.content.len();
        let place = field(b"NextMarker").map_or(end..end, |empty| empty.outer.clone());
        edits.push((place, [&b"<NextMarker>"[..], key, &b"</NextMarker>"[..]].concat()));
    }
    edits.sort_by_key(|(range, _)| range.start);
    let (mut shown, mut copied) = (Vec::with_capacity(list.len()), 0);
    for (range, replacement) in edits {
        shown.extend_from_slice(&list[copied..root.inner.start + range.start]);
        shown.extend_from_slice(&replacement);
        copied = root.inner.start + range.end;
    }
    shown.extend_from_slice(&list[copied..]);
    Some(shown)
}

/// If a page is not the last and has only hidden entries, a key after which the listing can go on. It skips the rest of
/// the hidden folder in which the page ends.
pub(super) fn end_of_hidden(list: &[u8], is_hidden: impl Fn(&str) -> bool) -> Option<String> {
    let (names, is_truncated) = names(list)?;
    let last = names.last().filter(|_| is_truncated && names.iter().all(|it| is_hidden(it)))?;
    let mut folders = last.match_indices('/').map(|(slash, _)| &last[..=slash]);
    let folder = folders.find(|it| is_hidden(it));
    Some(folder.map_or_else(|| last.clone(), |folder| format!("{folder}{}", char::MAX)))
}

/// Whether the origin has heeded a request to list only what follows `key`.
pub(super) fn follows(list: &[u8], key: &str) -> bool {
    names(list).is_some_and(|(names, _)| names.iter().all(|name| name.as_str() > key))
}

/// The decoded and sorted names of a page's entries, and whether another page follows.
fn names(list: &[u8]) -> Option<(Vec<String>, bool)> {
    let children = elements(elements(list)?.first()?.content)?;
    let has = |name: &[u8], value: &[u8]| {
        children.iter().any(|child| child.name == name && child.content.trim_ascii() == value)
    };
    let is_encoded = has(b"EncodingType", b"url");
    let mut names = Vec::new();
    for entry in children.iter().filter(|child| ENTRIES.contains(&child.name.as_slice())) {
        let name = text(key_of(entry)?);
        names.push(if is_encoded { query::decode(&name).ok()?.into_owned() } else { name });
    }
    names.sort();
    Some((names, has(b"IsTruncated", b"true")))
}

fn key_of<'a>(entry: &Element<'a>) -> Option<&'a [u8]> {
    let fields = elements(entry.content)?;
    Some(fields.iter().find(|it| it.name == b"Key" || it.name == b"Prefix")?.content)
}

/// The outermost elements of a document, or of an element's content.
fn elements(xml: &[u8]) -> Option<Vec<Element<'_>>> {
    let offset = |position: u64| usize::try_from(position).ok();
    let mut reader = Reader::from_reader(xml);
    // The reader skips a byte order mark without counting it.
    let skipped = if xml.starts_with("\u{feff}".as_bytes()) { 3 } else { 0 };
    let mut found = Vec::new();
    loop {
        let start = reader.buffer_position();
        let (tag, inner) = match reader.read_event().ok()? {
            Event::Start(tag) => {
                let inner = reader.read_to_end(tag.name()).ok()?;
                (tag, inner)
            }
            Event::Empty(tag) => (tag, start..start),
            Event::Eof => return Some(found),
            _ => continue,
        };
        let inner = skipped + offset(inner.start)?..skipped + offset(inner.end)?;
        let outer = skipped + offset(start)?..skipped + offset(reader.buffer_position())?;
        let name = tag.local_name().as_ref().to_vec();
        found.push(Element { name, content: xml.get(inner.clone())?, inner, outer });
    }
}

fn text(content: &[u8]) -> String {
    let raw = String::from_utf8_lossy(content);
    match raw.strip_prefix("<![CDATA[").and_then(|rest| rest.strip_suffix("]]>")) {
        Some(literal) => literal.to_owned(),
        None => unescape(&raw).map_or_else(|_| raw.to_string(), Cow::into_owned),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn shown(content: &str) -> Option<String> {
        let list = format!("<?xml version=\"1.0\"?>\n<R xmlns=\"x\">{content}</R>");
        let shown =
            String::from_utf8(without(list.as_bytes(), |key| key.starts_with("s&/"))?).ok()?;
        Some(shown.split_once("\"x\">")?.1.strip_suffix("</R>")?.to_owned())
    }

    #[test]
    fn hidden_entries_are_removed_and_not_counted() {
        let open = "<Prefix/><Contents><Owner><ID>o</ID></Owner><Key>a</Key></Contents>";
        for hidden in [
            "<Contents><Size>1</Size><Key>s&amp;/a</Key></Contents>",
            "<Contents><Key>s%26%2Fa</Key></Contents>",
            "<CommonPrefixes><Prefix>s&#38;/</Prefix></CommonPrefixes>",
            "<Version><Key><![CDATA[s&/a]]></Key></Version>",
            "<DeleteMarker><Key>s&amp;/a</Key></DeleteMarker>",
            "<Upload><Key>s&amp;/a</Key></Upload>",
        ] {
            let list = format!("{hidden}<KeyCount>3</KeyCount>{open}{hidden}");
            assert_eq!(shown(&list), Some(format!("<KeyCount>1</KeyCount>{open}")), "{hidden}");
        }
    }

    #[test]
    fn a_page_that_loses_its_last_key_still_leads_to_the_next() {
        let (more, last) =
            ("<IsTruncated>true</IsTruncated>", "<Contents><Key>s%26/z</Key></Contents>");
        let expected = Some(format!("{more}<NextMarker>s%26/z</NextMarker>"));
        assert_eq!(shown(&format!("{more}{last}")), expected);
        assert_eq!(shown(&format!("{more}<NextMarker/>{last}")), expected);
        let token = format!("{more}<NextContinuationToken>t</NextContinuationToken>");
        assert_eq!(shown(&format!("{token}{last}")), Some(token));
    }

    #[test]
    fn a_page_of_only_hidden_entries_is_continued_after_their_folder() {
        let page = |head: &str, keys: &[&str]| {
            let entries = keys.iter().map(|key| format!("<Contents><Key>{key}</Key></Contents>"));
            format!("<R>{head}{}</R>", entries.collect::<Vec<_>>().concat()).into_bytes()
        };
        let end =
            |list: Vec<u8>| end_of_hidden(&list, |key| key.starts_with("a/s") && key != "a/sun");
        let more = "<IsTruncated>true</IsTruncated>";
        let encoded = format!("{more}<EncodingType>url</EncodingType>");
        assert_eq!(end(page(more, &["a/s/b/c"])).as_deref(), Some("a/s/\u{10ffff}"));
        assert_eq!(end(page(&encoded, &["a/s+%26/b"])).as_deref(), Some("a/s &/\u{10ffff}"));
        assert_eq!(end(page(more, &["a/s.json"])).as_deref(), Some("a/s.json"));
        for list in [page(more, &["a/s/b", "a/sun"]), page("", &["a/s/b"]), page(more, &[])] {
            assert_eq!(end(list), None);
        }
        assert!(follows(&page("", &["b", "c"]), "a") && !follows(&page("", &["a", "c"]), "a"));
    }

    #[test]
    fn a_listing_that_cannot_be_read_shows_nothing() {
        for list in ["", "compressed", "<R><Contents><Key>a</Key>", "<R><Contents/></R>"] {
            assert_eq!(without(list.as_bytes(), |_| false), None, "{list}");
        }
    }

    proptest! {
        #[test]
        fn any_markup_is_filtered_or_refused(
            list in "\u{feff}?<R>(\u{feff}|<Contents><Key>[sa]</Key></Contents>|</?Contents>|</?Key>|<KeyCount>[0-2]</KeyCount>|<NextMarker/>|<IsTruncated>true</IsTruncated>|[<>&a]){0,6}</R>",
        ) {
            if let Some(shown) = without(list.as_bytes(), |key| key == "s") {
                prop_assert!(without(&shown, |key| key == "s").is_some_and(|again| again == shown));
            }
        }
    }
}
