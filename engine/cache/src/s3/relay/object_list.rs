//! A page of a listing of objects, versions or uploads, without its hidden entries. Pages can be joined, and the document
//! has the same form whether they were or not. A listing that cannot be parsed is not forwarded.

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
const START_TOKEN: &str = "ContinuationToken";
const TOKEN: Marker = Marker { element: "NextContinuationToken", parameter: "continuation-token" };
const KEY: Marker = Marker { element: "NextMarker", parameter: "marker" };
const VERSIONED_KEY: Marker = Marker { element: "NextKeyMarker", parameter: "key-marker" };
const MARKERS: [Marker; 5] = [
    TOKEN,
    KEY,
    VERSIONED_KEY,
    Marker { element: "NextVersionIdMarker", parameter: "version-id-marker" },
    Marker { element: "NextUploadIdMarker", parameter: "upload-id-marker" },
];

/// A child that says where the next page starts, and the parameter that takes its text.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Marker {
    element: &'static str,
    parameter: &'static str,
}

impl Marker {
    /// The others are never URL-encoded.
    fn is_name(self) -> bool {
        [KEY, VERSIONED_KEY].contains(&self)
    }
}

struct Element<'a> {
    name: Vec<u8>,
    content: &'a [u8],
    /// The place of the content in the parsed text.
    inner: Range<usize>,
    /// The same with the tags.
    outer: Range<usize>,
}

/// A page of a listing, as the client may see it.
#[derive(Default)]
pub(super) struct Page {
    /// The start of the document, with the fields that do not depend on the entries.
    head: Vec<u8>,
    objects: Vec<u8>,
    common_prefixes: Vec<u8>,
    /// The end tag of the root.
    tail: Vec<u8>,
    has_count: bool,
    /// The continuation token of the request, if the origin repeats it.
    start_token: Option<Vec<u8>>,
    /// How many entries the client may see.
    pub shown: usize,
    pub end: End,
}

/// What the origin's last response says about its end.
#[derive(Default)]
pub(super) struct End {
    pub is_truncated: bool,
    /// Each with its content. The last page has none.
    markers: Vec<(Marker, Vec<u8>)>,
    is_encoded: bool,
    /// How many of the response's entries are hidden.
    pub hidden: usize,
    /// If all are: the key after which the listing goes on without the rest of their folder.
    pub skip_to: Option<String>,
    /// Whether the origin has heeded a request to list only what follows a key.
    pub follows: bool,
}

impl Page {
    /// Leaves out the entries whose names pass `is_hidden`. `after` is the key after which the page should start.
    pub(super) fn parse(
        list: &[u8],
        after: Option<&str>,
        is_hidden: impl Fn(&str) -> bool,
    ) -> Option<Page> {
        let root = elements(list)?.into_iter().next().filter(|it| !it.content.is_empty())?;
        let children = elements(root.content)?;
        let field = |name: &[u8]| {
            let found = children.iter().find(|child| child.name == name);
            found.map(|it| it.content).filter(|it| !it.is_empty())
        };
        let is = |name: &[u8], value: &[u8]| field(name).is_some_and(|it| it.trim_ascii() == value);
        let has_start = STARTS.iter().any(|name| field(name).is_some());
        let mut page = Page {
            head: list[..root.inner.start].to_vec(),
            tail: list[root.inner.end..root.outer.end].to_vec(),
            has_count: field(b"KeyCount").is_some(),
            start_token: field(START_TOKEN.as_bytes()).map(<[u8]>::to_vec),
            ..Page::default()
        };
        page.end.is_truncated = is(b"IsTruncated", b"true");
        page.end.is_encoded = is(b"EncodingType", b"url");
        page.end.follows = true;
        let (mut keys, mut last_hidden) = (Vec::new(), None);
        for child in &children {
            let (kind, xml) = (child.name.as_slice(), &root.content[child.outer.clone()]);
            if !ENTRIES.contains(&kind) {
                let rewritten = [&b"IsTruncated"[..], b"KeyCount", START_TOKEN.as_bytes()];
                if !kind.starts_with(b"Next") && !rewritten.contains(&kind) {
                    page.head.extend_from_slice(xml);
                }
                continue;
            }
            let key = key_of(child)?;
            keys.push(key);
            let written = text(key);
            // The name may be URL-encoded, even if the page does not say so.
            let hides =
                is_hidden(&written) || query::decode(&written).is_ok_and(|it| is_hidden(&it));
            let name = page.end.decoded(written);
            page.end.follows &= after.is_none_or(|key| is_after(&name, key, has_start));
            if hides {
                page.end.hidden += 1;
                last_hidden = Some(name);
                continue;
            }
            page.shown += 1;
            let is_prefix = kind == b"CommonPrefixes";
            let entries = if is_prefix { &mut page.common_prefixes } else { &mut page.objects };
            entries.extend_from_slice(xml);
        }
        page.end.skip_to =
            last_hidden.filter(|_| page.shown == 0).map(|name| end_of_folder(&name, is_hidden));
        if page.end.is_truncated {
            let given = MARKERS.iter().filter_map(|it| Some((*it, field(it.element.as_bytes())?)));
            for (marker, xml) in given {
                let xml = if marker.is_name() { page.end.as_listed(xml, &keys) } else { xml };
                page.end.markers.push((marker, xml.to_vec()));
            }
            // Without a marker, ListObjects goes on after the last key.
            if page.end.markers.is_empty() {
                page.end.markers.extend(keys.last().map(|key| (KEY, key.to_vec())));
            }
        }
        Some(page)
    }

    /// Adds the entries of the following page, and ends as that does.
    pub(super) fn append(&mut self, next: Page) {
        self.objects.extend(next.objects);
        self.common_prefixes.extend(next.common_prefixes);
        self.shown += next.shown;
        self.end = next.end;
    }

    /// Replaces each continuation token. The new ones must need no escaping.
    pub(super) fn replace_tokens(&mut self, replace: impl Fn(&str) -> String) {
        let markers = self.end.markers.iter_mut();
        let next = markers.filter(|(marker, _)| *marker == TOKEN).map(|(_, token)| token);
        for token in next.chain(&mut self.start_token) {
            *token = replace(&text(token)).into_bytes();
        }
    }

    pub(super) fn into_document(self) -> Vec<u8> {
        let mut xml = self.head;
        let mut put = |name: &str, content: &[u8]| {
            xml.extend_from_slice(format!("<{name}>").as_bytes());
            xml.extend_from_slice(content);
            xml.extend_from_slice(format!("</{name}>").as_bytes());
        };
        if let Some(token) = &self.start_token {
            put(START_TOKEN, token);
        }
        if self.has_count {
            put("KeyCount", self.shown.to_string().as_bytes());
        }
        put("IsTruncated", self.end.is_truncated.to_string().as_bytes());
        for (marker, content) in &self.end.markers {
            put(marker.element, content);
        }
        xml.extend([self.objects, self.common_prefixes, self.tail].into_iter().flatten());
        xml
    }
}

impl End {
    /// The parameters of a request for the next page.
    pub(super) fn position(&self) -> Vec<(&'static str, String)> {
        let parameter = |(marker, content): &(Marker, Vec<u8>)| {
            let value = text(content);
            (marker.parameter, if marker.is_name() { self.decoded(value) } else { value })
        };
        self.markers.iter().map(parameter).collect()
    }

    /// Whether the listing goes on with a continuation token, instead of the name of the last entry.
    pub(super) fn has_token(&self) -> bool {
        self.markers.iter().any(|(marker, _)| *marker == TOKEN)
    }

    /// A marker that names one of the `keys`, written as that is. SeaweedFS does not URL-encode its markers.
    fn as_listed<'a>(&self, marker: &'a [u8], keys: &[&'a [u8]]) -> &'a [u8] {
        let is_named = |key: &&[u8]| self.decoded(text(key)) == text(marker);
        keys.iter().copied().rfind(|key| *key == marker || is_named(key)).unwrap_or(marker)
    }

    fn decoded(&self, name: String) -> String {
        let decoded = query::decode(&name).ok().filter(|_| self.is_encoded).map(Cow::into_owned);
        decoded.unwrap_or(name)
    }
}

/// Whether a parameter says where a listing starts.
pub(super) fn is_position(pair: &query::Pair<'_>) -> bool {
    pair.is("start-after") || MARKERS.iter().any(|marker| pair.is(marker.parameter))
}

/// The last key of the outermost hidden folder of a hidden name. A name that is in none is its own end.
pub(super) fn end_of_folder(name: &str, is_hidden: impl Fn(&str) -> bool) -> String {
    let mut folders = name.match_indices('/').map(|(slash, _)| &name[..=slash]);
    let folder = folders.find(|it| is_hidden(it));
    folder.map_or_else(|| name.to_owned(), |folder| format!("{folder}{}", char::MAX))
}

/// SeaweedFS lists folder by folder, so `a/b` before `a-b`. That order is trusted only if the page states its start.
fn is_after(name: &str, key: &str, has_start: bool) -> bool {
    name > key || (has_start && name.split('/').gt(key.split('/')))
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

    const MORE: &str = "<IsTruncated>true</IsTruncated>";
    const LAST: &str = "<IsTruncated>false</IsTruncated>";

    fn shown(content: &str) -> Option<String> {
        let list = format!("<?xml version=\"1.0\"?>\n<R xmlns=\"x\">{content}</R>");
        let page = Page::parse(list.as_bytes(), None, |key| key.starts_with("s&/"))?;
        let shown = String::from_utf8(page.into_document()).ok()?;
        Some(shown.split_once("\"x\">")?.1.strip_suffix("</R>")?.to_owned())
    }

    #[test]
    fn hidden_entries_are_removed_and_not_counted() {
        let open = "<Contents><Owner><ID>o</ID></Owner><Key>a</Key></Contents>";
        for hidden in [
            "<Contents><Size>1</Size><Key>s&amp;/a</Key></Contents>",
            "<Contents><Key>s%26%2Fa</Key></Contents>",
            "<CommonPrefixes><Prefix>s&#38;/</Prefix></CommonPrefixes>",
            "<Version><Key><![CDATA[s&/a]]></Key></Version>",
            "<DeleteMarker><Key>s&amp;/a</Key></DeleteMarker>",
            "<Upload><Key>s&amp;/a</Key></Upload><NextKeyMarker>s&amp;/a</NextKeyMarker>",
        ] {
            let list = format!("{hidden}<KeyCount>3</KeyCount><Prefix/>{open}{hidden}");
            let expected = format!("<Prefix/><KeyCount>1</KeyCount>{LAST}{open}");
            assert_eq!(shown(&list), Some(expected), "{hidden}");
        }
    }

    fn page(head: &str, keys: &[&str], after: Option<&str>) -> Page {
        let entries = keys.iter().map(|key| format!("<Contents><Key>{key}</Key></Contents>"));
        let list = format!("<R>{head}{}</R>", entries.collect::<Vec<_>>().concat());
        Page::parse(list.as_bytes(), after, |key| key.starts_with("a/s") && key != "a/sun").unwrap()
    }

    #[test]
    fn joined_pages_look_like_one() {
        let token = |text: &str| format!("<NextContinuationToken>{text}</NextContinuationToken>");
        let first = |text: &str| format!("<MaxKeys>2</MaxKeys>{}{MORE}", token(text));
        let mut joined = page(&first("1"), &["a/a", "a/s/b"], None);
        joined.append(page(&format!("<MaxKeys>1</MaxKeys>{MORE}{}", token("2")), &["b"], None));
        assert_eq!(joined.into_document(), page(&first("2"), &["a/a", "b"], None).into_document());
    }

    #[test]
    fn a_page_says_where_the_next_starts() {
        let position = |head: &str| {
            let head = format!("{MORE}<EncodingType>url</EncodingType>{head}");
            let position = page(&head, &["a/s+%26"], None).end.position();
            position.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>()
        };
        assert_eq!(position("<NextMarker/>"), ["marker=a/s &"]);
        let head = format!("{MORE}<EncodingType>url</EncodingType><NextMarker>a+</NextMarker>");
        assert_eq!(page(&head, &["a%2B"], None).end.position(), [("marker", "a+".to_owned())]);
        let token = "<NextContinuationToken>a+&amp;</NextContinuationToken>";
        assert_eq!(position(token), ["continuation-token=a+&"]);
        let pair = "<NextKeyMarker>a+b</NextKeyMarker><NextUploadIdMarker>1+</NextUploadIdMarker>";
        assert_eq!(position(pair), ["key-marker=a b", "upload-id-marker=1+"]);
    }

    #[test]
    fn a_page_of_hidden_entries_says_where_their_folder_ends() {
        let skip_to = |head: &str, keys: &[&str]| page(head, keys, None).end.skip_to;
        let encoded = "<EncodingType>url</EncodingType>";
        assert_eq!(skip_to(MORE, &["a/s/b/c"]).unwrap(), "a/s/\u{10ffff}");
        assert_eq!(skip_to(encoded, &["a/s+%26/b"]).unwrap(), "a/s &/\u{10ffff}");
        assert_eq!(skip_to(MORE, &["a/s.json"]).unwrap(), "a/s.json");
        assert_eq!(skip_to(MORE, &["a/sun", "a/sz/c"]).or(skip_to(MORE, &[])), None);
    }

    #[test]
    fn a_page_follows_a_key_in_the_order_of_bytes_or_of_folders() {
        let follows = |head: &str, keys: &[&str]| page(head, keys, Some("b/z")).end.follows;
        let start = "<StartAfter>b/z</StartAfter>";
        assert!(follows("", &["b0", "c"]) && follows(start, &["b-old/a", "c"]));
        assert!(!follows("", &["b-old/a", "c"]) && !follows(start, &["a", "c"]));
    }

    #[test]
    fn a_listing_that_cannot_be_read_shows_nothing() {
        for list in ["", "compressed", "<R/>", "<R><Contents><Key>a</Key>", "<R><Contents/></R>"] {
            assert!(Page::parse(list.as_bytes(), None, |_| false).is_none(), "{list}");
        }
    }

    proptest! {
        #[test]
        fn any_markup_is_filtered_or_refused(
            list in "\u{feff}?<R>(\u{feff}|<Contents><Key>[sa]</Key></Contents>|</?Contents>|</?Key>|<KeyCount>[0-2]</KeyCount>|<NextMarker/>|<IsTruncated>true</IsTruncated>|[<>&a]){0,6}</R>",
        ) {
            if let Some(page) = Page::parse(list.as_bytes(), None, |key| key == "s") {
                let (shown, document) = (page.shown, page.into_document());
                let again = Page::parse(&document, None, |key| key == "s");
                prop_assert_eq!(again.map(|it| (it.shown, it.end.hidden)), Some((shown, 0)));
            }
        }
    }
}
