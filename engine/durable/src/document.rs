//! Splits XML into elements without interpreting them, so that a document can be edited and
//! everything that Nilas does not know is passed on unchanged.

use std::borrow::Cow;

use quick_xml::Reader;
use quick_xml::events::Event;

/// One element of a document.
#[derive(Clone, Copy, Debug)]
pub struct Element<'a> {
    /// The element as it was written, with its tags.
    pub raw: &'a str,
    /// The name and attributes in its start tag.
    tag: &'a str,
    content: &'a str,
}

impl<'a> Element<'a> {
    /// The root of a document, or `None` if it is not well formed.
    pub fn root(document: &'a [u8]) -> Option<Element<'a>> {
        let text = std::str::from_utf8(document).ok()?;
        match split(text.trim_start_matches('\u{feff}'))?[..] {
            [root] => Some(root),
            _ => None,
        }
    }

    /// Its name, without a namespace prefix.
    pub fn name(&self) -> &'a str {
        let name = self.qualified_name();
        name.split_once(':').map_or(name, |(_, local)| local)
    }

    fn qualified_name(&self) -> &'a str {
        self.tag.split_ascii_whitespace().next().unwrap_or_default()
    }

    /// The elements directly inside it, or `None` if they are not well formed.
    pub fn children(&self) -> Option<Vec<Element<'a>>> {
        split(self.content)
    }

    /// The first child of this name.
    pub fn child(&self, name: &str) -> Option<Element<'a>> {
        self.children()?.into_iter().find(|child| child.name() == name)
    }

    /// Its unescaped text, or `None` if it holds anything else.
    pub fn text(&self) -> Option<Cow<'a, str>> {
        if self.content.contains('<') {
            return None;
        }
        quick_xml::escape::unescape(self.content).ok()
    }

    /// What is between its tags, as it was written.
    pub fn content(&self) -> &'a str {
        self.content
    }

    /// A document with this element as its root, and other content.
    pub fn with_content(&self, content: &[u8]) -> Vec<u8> {
        let (tag, name) = (self.tag.as_bytes(), self.qualified_name().as_bytes());
        [DECLARATION.as_bytes(), b"<", tag, b">", content, b"</", name, b">"].concat()
    }
}

const DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";

/// A document in S3's namespace.
pub fn document(root: &str, content: &[u8]) -> Vec<u8> {
    let tag = format!("{root} xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"");
    Element { raw: "", tag: &tag, content: "" }.with_content(content)
}

/// The outermost elements of a text.
fn split(text: &str) -> Option<Vec<Element<'_>>> {
    let mut reader = Reader::from_str(text);
    let mut elements = Vec::new();
    loop {
        let event = reader.read_event().ok()?;
        let after_tag = reader.buffer_position() as usize;
        let (tag_end, tag_bytes, content) = match event {
            Event::Start(start) => {
                let span = reader.read_to_end(start.name()).ok()?;
                (after_tag - ">".len(), start.len(), text.get(after_tag..span.end as usize)?)
            }
            Event::Empty(start) => (after_tag - "/>".len(), start.len(), ""),
            Event::Eof => return Some(elements),
            _ => continue,
        };
        let tag_start = tag_end.checked_sub(tag_bytes)?;
        let raw = text.get(tag_start.checked_sub(1)?..reader.buffer_position() as usize)?;
        elements.push(Element { raw, tag: text.get(tag_start..tag_end)?, content });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_keep_their_text_as_written() {
        let xml = "\u{feff}<?xml version=\"1.0\"?>\n<s:A x=\"1\"> <B/>\n<C><D> é&amp;&#13; </D></C ></s:A>\n";
        let root = Element::root(xml.as_bytes()).unwrap();
        assert_eq!(root.name(), "A");
        let raw: Vec<_> = root.children().unwrap().iter().map(|child| child.raw).collect();
        assert_eq!(raw, ["<B/>", "<C><D> é&amp;&#13; </D></C >"]);
        assert_eq!(root.child("C").unwrap().text(), None);
        assert_eq!(root.child("C").unwrap().child("D").unwrap().text().unwrap(), " é&\r ");
        assert!(root.with_content(b"<E/>").ends_with(b"\n<s:A x=\"1\"><E/></s:A>"));
    }

    #[test]
    fn malformed_documents_have_no_root() {
        for xml in ["", "text", "<A>", "<A></B>", "<A/><B/>", "<A><B></A>", "</A>"] {
            assert!(Element::root(xml.as_bytes()).is_none(), "{xml}");
        }
    }
}
