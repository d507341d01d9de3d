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
/// The children that repeat where the request has asked the listing to start.
const STARTS: [&[u8]; 3] = [b"StartAfter", b"Marker", b"KeyMarker"];

struct Element<'a> {
    name: Vec<u8>,
    content: &'a [u8],
    /// The place of the content in the parsed text.
    inner: Range<usize>,
    /// The same with the tags.
    outer: Range<usize>,
}

/// A page of a listing, as the client may see it.
pub(super) struct Page {
    pub shown: Vec<u8>,
    pub end: End,
    /// Whether the origin has heeded a request to list only what follows a key.
    pub follows: bool,
}

/// How a page ends. The marker for the next page names its last entry.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum End {
    /// It is the last page, or its last entry is shown.
    Shown,
    /// Only hidden entries follow this many others.
    HiddenAfter(usize),
    /// All entries are hidden. After this key, the listing goes on without the rest of their folder.
    OnlyHidden(String),
}

struct Entry<'a> {
    /// One of [`ENTRIES`].
    kind: &'a [u8],
    /// Decoded.
    name: String,
    is_hidden: bool,
}

/// Copies the listing, without the entries whose names pass `is_hidden`. `after` is the key after which it should start.
pub(super) fn without(
    list: &[u8],
    after: Option<&str>,
    is_hidden: impl Fn(&str) -> bool,
) -> Option<Page> {
    let root = elements(list)?.into_iter().next()?;
    let children = elements(root.content)?;
    let field = |name: &[u8]| children.iter().find(|child| child.name == name);
    let is_encoded = field(b"EncodingType").is_some_and(|it| it.content.trim_ascii() == b"url");
    // The replacement for each range of the root's content that changes.
    let mut edits: Vec<(Range<usize>, Vec<u8>)> = Vec::new();
    let (mut entries, mut hidden_last_key) = (Vec::new(), None);
    for entry in children.iter().filter(|child| ENTRIES.contains(&child.name.as_slice())) {
        let key = key_of(entry)?;
        let name = text(key);
        // The name may be URL-encoded, even if the page does not say so.
        let decoded = query::decode(&name).ok().map(Cow::into_owned);
        hidden_last_key =
            (is_hidden(&name) || decoded.as_deref().is_some_and(&is_hidden)).then_some(key);
        if hidden_last_key.is_some() {
            edits.push((entry.outer.clone(), Vec::new()));
        }
        let name = decoded.filter(|_| is_encoded).unwrap_or(name);
        entries.push(Entry { kind: &entry.name, name, is_hidden: hidden_last_key.is_some() });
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
    let has_start = STARTS.iter().any(|name| field(name).is_some_and(|it| !it.content.is_empty()));
    let follows =
        after.is_none_or(|key| entries.iter().all(|it| is_after(&it.name, key, has_start)));
    let end = if is_truncated { end_of(entries, is_hidden) } else { End::Shown };
    Some(Page { shown, end, follows })
}

/// SeaweedFS lists folder by folder, so `a/b` before `a-b`. That order is believed only if the page states its start.
fn is_after(name: &str, key: &str, has_start: bool) -> bool {
    name > key || (has_start && name.split('/').gt(key.split('/')))
}

fn end_of(mut entries: Vec<Entry<'_>>, is_hidden: impl Fn(&str) -> bool) -> End {
    // A document has the origin's order only among entries of one kind.
    if entries.windows(2).any(|pair| pair[0].kind != pair[1].kind) {
        entries.sort_by(|left, right| left.name.cmp(&right.name));
    }
    let Some(last) = entries.last().filter(|it| it.is_hidden).map(|it| &it.name) else {
        return End::Shown;
    };
    if let Some(last_shown) = entries.iter().rposition(|it| !it.is_hidden) {
        return End::HiddenAfter(last_shown + 1);
    }
    let mut folders = last.match_indices('/').map(|(slash, _)| &last[..=slash]);
    let folder = folders.find(|it| is_hidden(it));
    End::OnlyHidden(folder.map_or_else(|| last.clone(), |folder| format!("{folder}{}", char::MAX)))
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
        let page = without(list.as_bytes(), None, |key| key.starts_with("s&/"))?;
        let shown = String::from_utf8(page.shown).ok()?;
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

    fn page(head: &str, keys: &[&str], after: Option<&str>) -> Page {
        let entries = keys.iter().map(|key| format!("<Contents><Key>{key}</Key></Contents>"));
        let list = format!("<R>{head}{}</R>", entries.collect::<Vec<_>>().concat());
        without(list.as_bytes(), after, |key| key.starts_with("a/s") && key != "a/sun").unwrap()
    }

    #[test]
    fn a_page_that_ends_with_hidden_entries_says_what_to_request_instead() {
        let end = |head: &str, keys: &[&str]| page(head, keys, None).end;
        let only_hidden = |key: &str| End::OnlyHidden(key.to_owned());
        let more = "<IsTruncated>true</IsTruncated>";
        let encoded = format!("{more}<EncodingType>url</EncodingType>");
        let folder = format!("{more}<CommonPrefixes><Prefix>a/s/</Prefix></CommonPrefixes>");
        assert_eq!(end(more, &["a/s/b/c"]), only_hidden("a/s/\u{10ffff}"));
        assert_eq!(end(&encoded, &["a/s+%26/b"]), only_hidden("a/s &/\u{10ffff}"));
        assert_eq!(end(more, &["a/s.json"]), only_hidden("a/s.json"));
        assert_eq!(end(more, &["a/s/b", "a/sun", "a/sz/c"]), End::HiddenAfter(2));
        assert_eq!(end(&folder, &["a/a"]), End::HiddenAfter(1));
        for found in [end(more, &["a/s/b", "a/sun"]), end("", &["a/s/b"]), end(more, &[])] {
            assert_eq!(found, End::Shown);
        }
    }

    #[test]
    fn a_page_follows_a_key_in_the_order_of_bytes_or_of_folders() {
        let follows = |head: &str, keys: &[&str]| page(head, keys, Some("b/z")).follows;
        let start = "<StartAfter>b/z</StartAfter>";
        assert!(follows("", &["b0", "c"]) && follows(start, &["b-old/a", "c"]));
        assert!(!follows("", &["b-old/a", "c"]) && !follows(start, &["a", "c"]));
    }

    #[test]
    fn a_listing_that_cannot_be_read_shows_nothing() {
        for list in ["", "compressed", "<R><Contents><Key>a</Key>", "<R><Contents/></R>"] {
            assert!(without(list.as_bytes(), None, |_| false).is_none(), "{list}");
        }
    }

    proptest! {
        #[test]
        fn any_markup_is_filtered_or_refused(
            list in "\u{feff}?<R>(\u{feff}|<Contents><Key>[sa]</Key></Contents>|</?Contents>|</?Key>|<KeyCount>[0-2]</KeyCount>|<NextMarker/>|<IsTruncated>true</IsTruncated>|[<>&a]){0,6}</R>",
        ) {
            if let Some(Page { shown, .. }) = without(list.as_bytes(), None, |key| key == "s") {
                prop_assert!(without(&shown, None, |key| key == "s").is_some_and(|again| again.shown == shown));
            }
        }
    }
}
