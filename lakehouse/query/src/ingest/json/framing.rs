//! How the objects of a JSON file follow each other: one to a line, indented one after another, or in an array.
//! A file is cut between objects, so an array of any size is read in parallel blocks like JSON Lines.

use memchr::memchr2;

use super::Place;
use super::value::{self, Entries};
use crate::error::Result;
use crate::ingest::blocks::{Start, line_breaks, line_ends};
use crate::ingest::spool::Spool;
use crate::ingest::{invalid, shown};

/// Bytes at each end of a file in which its framing must show.
const SAMPLE_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Framing {
    Lines,
    /// Objects that may span lines, as `jq` prints them.
    Sequence,
    /// The elements of one array.
    Array,
}

impl Framing {
    /// The framing, the file without the end of an array, and where its first row starts.
    pub(crate) fn detect(mut file: Spool) -> Result<(Self, Spool, Start)> {
        let sample = file.read(file.offset, SAMPLE_BYTES)?;
        let content = sample.trim_ascii_start();
        if !content.starts_with(b"[") {
            let line = line_ends(content).next().map(|end| &content[..end]);
            let is_open = |line| Self::Sequence.rows_end(line, 1).is_none();
            let spans_lines = content.starts_with(b"{") && line.is_some_and(is_open);
            let first = Start { offset: file.offset, line: 1 };
            return Ok((if spans_lines { Self::Sequence } else { Self::Lines }, file, first));
        }
        let before = &sample[..sample.len() - content.len()];
        let first =
            Start { offset: file.offset + before.len() as u64 + 1, line: 1 + line_breaks(before) };
        let tail_offset = file.length.saturating_sub(SAMPLE_BYTES).max(first.offset);
        let tail = file.read(tail_offset, SAMPLE_BYTES)?;
        let Some(rows) = tail.trim_ascii_end().strip_suffix(b"]") else {
            return Err(invalid(
                "the file starts a JSON array but does not end with ]; check whether it is \
                 truncated, or has text after the array",
            ));
        };
        file.length = tail_offset + rows.len() as u64;
        Ok((Self::Array, file, first))
    }

    /// The offset after at most `rows_max` complete rows, in bytes that start with a row.
    /// A row of an array ends with its comma.
    pub(crate) fn rows_end(self, bytes: &[u8], rows_max: usize) -> Option<usize> {
        if self == Self::Lines {
            return line_ends(bytes).take(rows_max).last();
        }
        let (mut end, mut rows, mut depth, mut at) = (None, 0, 0_usize, 0);
        while at < bytes.len() && rows < rows_max {
            let byte = bytes[at];
            at += 1;
            match byte {
                b'"' => at = string_end(bytes, at),
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth = depth.saturating_sub(1),
                _ => {}
            }
            if depth == 0 && byte == if self == Self::Array { b',' } else { b'}' } {
                (end, rows) = (Some(at), rows + 1);
            }
        }
        end
    }

    /// The objects in a block. White space is skipped, as are the byte order marks of joined files.
    pub(super) fn objects(self, text: &str, first_line: u64) -> Objects<'_> {
        Objects { framing: self, rest: text, line: first_line }
    }
}

/// The offset after the quote that closes the string at `at`, or the end of the bytes.
fn string_end(bytes: &[u8], mut at: usize) -> usize {
    while let Some(distance) = bytes.get(at..).and_then(|rest| memchr2(b'"', b'\\', rest)) {
        at += distance + 1;
        if bytes[at - 1] == b'"' {
            return at;
        }
        at += 1;
    }
    bytes.len()
}

/// The rows of a block, each with the line in which it starts.
pub(super) struct Objects<'a> {
    framing: Framing,
    rest: &'a str,
    line: u64,
}

impl<'a> Iterator for Objects<'a> {
    type Item = Result<(Place, Entries<'a>)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.skip_space();
        if self.rest.is_empty() {
            return None;
        }
        let place = Place::line(self.line);
        let entries = self.object(place);
        if entries.is_err() {
            self.rest = "";
        }
        Some(entries.map(|entries| (place, entries)))
    }
}

impl<'a> Objects<'a> {
    fn object(&mut self, place: Place) -> Result<Entries<'a>> {
        if self.framing == Framing::Lines {
            let end = memchr2(b'\n', b'\r', self.rest.as_bytes()).unwrap_or(self.rest.len());
            let (line, rest) = self.rest.split_at(end);
            self.rest = rest;
            return place.object(line.trim_ascii_end());
        }
        let (entries, length) =
            value::first_object(self.rest).map_err(|it| place.not_an_object(self.rest, &it))?;
        self.advance(length);
        self.skip_space();
        if self.framing == Framing::Array && !self.rest.is_empty() {
            self.rest = self.rest.strip_prefix(',').ok_or_else(|| {
                Place::line(self.line).error(&format!(
                    "{} follows a row, where a comma should; the file must be one array of objects",
                    shown(self.rest)
                ))
            })?;
        }
        Ok(entries)
    }

    fn skip_space(&mut self) {
        let content = self.rest.trim_start_matches([' ', '\t', '\r', '\n', '\u{feff}']);
        self.advance(self.rest.len() - content.len());
    }

    fn advance(&mut self, bytes: usize) {
        let (passed, rest) = self.rest.split_at(bytes);
        (self.line, self.rest) = (self.line + line_breaks(passed.as_bytes()), rest);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    /// The line and the first value of each row.
    fn read(framing: Framing, text: &str, line: u64) -> Option<Vec<(u64, Option<String>)>> {
        let first = |entries: Entries| entries.first().map(|(_, value)| value.get().to_owned());
        let rows = framing.objects(text, line);
        rows.map(|row| row.ok().map(|(place, entries)| (place.number, first(entries)))).collect()
    }

    proptest! {
        #[test]
        fn indented_rows_are_cut_only_between_them(
            values in prop::collection::vec(r#"[\[\]{},"\\é\n]{0,5}"#, 1..4),
            is_array: bool,
        ) {
            let (framing, separator) = if is_array { (Framing::Array, ",\n") } else { (Framing::Sequence, "\n") };
            let rows: Vec<_> = values.iter().map(|it| format!("{:#}", json!({"a": [it, {"b": it}]}))).collect();
            let text = rows.join(separator);
            let whole = read(framing, &text, 1).unwrap();
            prop_assert_eq!(whole.len(), values.len());
            for end in (0..text.len()).filter_map(|length| framing.rows_end(&text.as_bytes()[..length], usize::MAX)) {
                let line = 1 + line_breaks(&text.as_bytes()[..end]);
                let parts = [read(framing, &text[..end], 1).unwrap(), read(framing, &text[end..], line).unwrap()];
                prop_assert_eq!(&parts.concat(), &whole);
            }
        }

        #[test]
        fn no_text_panics(text in r#"(\{"a":|[\[\]{},:"\\\n\r1é]|NaN){0,12}"#) {
            for framing in [Framing::Lines, Framing::Sequence, Framing::Array] {
                let end = framing.rows_end(text.as_bytes(), 2).unwrap_or(0);
                let _ = (read(framing, &text[..end], 1), read(framing, &text[end..], 1));
            }
        }
    }
}
