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
        let fields = elements(entry.content)?;
        let key = fields.iter().find(|it| it.name == b"Key" || it.name == b"Prefix")?.content;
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
