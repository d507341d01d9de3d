//! Filters a ListBuckets response down to the buckets that both the node and the client's credential allow. The rest of
//! the document is unchanged. A list that cannot be parsed is not forwarded.

use quick_xml::Reader;
use quick_xml::events::Event;

/// Copies the list byte for byte, without the `Bucket` elements whose `Name` fails `is_shown`.
pub(super) fn without(list: &[u8], is_shown: impl Fn(&str) -> bool) -> Option<Vec<u8>> {
    let mut reader = Reader::from_reader(list);
    let mut walk = Walk::default();
    loop {
        let start = usize::try_from(reader.buffer_position()).ok()?;
        let event = reader.read_event().ok()?;
        let end = usize::try_from(reader.buffer_position()).ok()?;
        match event {
            Event::Start(tag) if tag.local_name().as_ref() == b"Bucket" => {
                walk.bucket = Some((start, String::new()));
            }
            Event::Start(tag) => walk.is_in_name = tag.local_name().as_ref() == b"Name",
            Event::Text(text) if walk.is_in_name => walk.name(&text.decode().ok()?),
            Event::End(tag) if tag.local_name().as_ref() == b"Bucket" => {
                let (start, name) = walk.bucket.take()?;
                if !is_shown(name.trim()) {
                    walk.shown.extend_from_slice(&list[walk.copied..start]);
                    walk.copied = end;
                }
            }
            Event::End(_) => walk.is_in_name = false,
            Event::Eof if walk.bucket.is_none() => {
                walk.shown.extend_from_slice(&list[walk.copied..]);
                return Some(walk.shown);
            }
            Event::Eof => return None,
            _ => {}
        }
    }
}

#[derive(Default)]
struct Walk {
    shown: Vec<u8>,
    /// The input before this offset has been copied to `shown` or skipped.
    copied: usize,
    /// The offset of the current `Bucket` element, and its name so far.
    bucket: Option<(usize, String)>,
    is_in_name: bool,
}

impl Walk {
    fn name(&mut self, text: &str) {
        if let Some((_, name)) = &mut self.bucket {
            name.push_str(text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIST: &str = "<?xml version=\"1.0\"?>\n<ListAllMyBucketsResult><Owner><ID>o</ID></Owner>\
        <Buckets><Bucket><Name>lake</Name><CreationDate>c</CreationDate></Bucket>\n\
        <Bucket><CreationDate>c</CreationDate><Name>sea</Name></Bucket></Buckets>\
        </ListAllMyBucketsResult>";

    fn shown(names: &[&str]) -> String {
        let shown = without(LIST.as_bytes(), |bucket| names.contains(&bucket));
        String::from_utf8(shown.expect("well formed")).expect("text")
    }

    #[test]
    fn only_allowed_buckets_remain() {
        assert_eq!(shown(&["lake", "sea"]), LIST);
        let lake = shown(&["lake"]);
        assert!(lake.contains("<Name>lake</Name>") && !lake.contains("sea"), "{lake}");
        let sea = shown(&["sea"]);
        assert!(sea.contains("<Name>sea</Name>") && !sea.contains("lake"), "{sea}");
        let none = shown(&[]);
        assert!(none.contains("<Buckets>\n</Buckets>") && none.contains("<ID>o</ID>"), "{none}");
    }

    #[test]
    fn a_list_that_cannot_be_read_shows_nothing() {
        assert_eq!(without(b"<Buckets><Bucket><Name>lake</Name>", |_| true), None);
        assert_eq!(without(b"<Buckets><Bucket></Name></Buckets>", |_| true), None);
    }
}
