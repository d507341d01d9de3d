//! Splits CSV text into rows and cells, without copying. Quoting follows RFC 4180; lines end in LF, CRLF or CR.
//! The `csv` crate would accept an unclosed quote, and does not tell an empty cell from an empty quoted one.

use std::borrow::Cow;

use memchr::{memchr, memchr_iter, memchr3, memrchr2};

use crate::error::{QueryError, Result};
use crate::ingest::{COLUMNS_MAX, invalid};

/// How cells are separated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dialect {
    pub delimiter: u8,
    /// Whether spaces before a cell belong to the delimiter, as in `1, "a"`.
    pub skips_spaces: bool,
}

#[derive(Clone, Debug)]
pub struct Cell<'a> {
    pub text: Cow<'a, str>,
    pub quoted: bool,
    /// Whether spaces before it were skipped.
    pub spaced: bool,
}

impl Cell<'_> {
    #[inline]
    pub fn is_blank(&self) -> bool {
        self.text.trim_start().is_empty()
    }
}

/// The rows of some text that starts with a row.
pub struct Rows<'a> {
    text: &'a str,
    dialect: Dialect,
    /// Where the next row starts.
    pub offset: usize,
    pub line: u64,
    /// Rows skipped so far because they had no values.
    pub empty_rows: u64,
}

impl<'a> Rows<'a> {
    pub fn new(text: &'a str, line: u64, dialect: Dialect) -> Self {
        Self { text, dialect, offset: 0, line, empty_rows: 0 }
    }

    /// Puts the next row that is not empty into `cells`, and returns the line on which it starts.
    pub fn read(&mut self, cells: &mut Vec<Cell<'a>>) -> Result<Option<u64>> {
        while self.offset < self.text.len() {
            let line = self.line;
            self.read_any(cells)?;
            // `""` alone is how programs write an empty value in a file of one column.
            if !cells.iter().all(Cell::is_blank) || matches!(cells[..], [Cell { quoted: true, .. }])
            {
                return Ok(Some(line));
            }
            self.empty_rows += 1;
        }
        Ok(None)
    }

    fn read_any(&mut self, cells: &mut Vec<Cell<'a>>) -> Result<()> {
        let (bytes, delimiter) = (self.text.as_bytes(), self.dialect.delimiter);
        cells.clear();
        while cells.len() < COLUMNS_MAX {
            let spaced = self.dialect.skips_spaces && self.skip_spaces();
            let quoted = bytes.get(self.offset) == Some(&b'"');
            let text = if quoted {
                self.quoted(cells.len() + 1)?
            } else {
                let (start, rest) = (self.offset, &bytes[self.offset..]);
                self.offset += memchr3(delimiter, b'\n', b'\r', rest).unwrap_or(rest.len());
                Cow::Borrowed(&self.text[start..self.offset])
            };
            cells.push(Cell { text, quoted, spaced });
            match bytes[self.offset..] {
                [byte, ..] if byte == delimiter => {
                    self.offset += 1;
                    continue;
                }
                [] => return Ok(()),
                [b'\r', b'\n', ..] => self.offset += 2,
                _ => self.offset += 1,
            }
            self.line += 1;
            return Ok(());
        }
        Err(error(self.line, COLUMNS_MAX + 1, "the row has too many fields"))
    }

    fn skip_spaces(&mut self) -> bool {
        let spaces = self.text[self.offset..].bytes().take_while(|byte| *byte == b' ').count();
        self.offset += spaces;
        spaces > 0
    }

    /// Reads from an opening quote up to the delimiter or line break after the closing one.
    fn quoted(&mut self, field: usize) -> Result<Cow<'a, str>> {
        let (bytes, opening_line) = (self.text.as_bytes(), self.line);
        let start = self.offset + 1;
        let (mut at, mut has_quotes) = (start, false);
        loop {
            let Some(distance) = memchr3(b'"', b'\n', b'\r', &bytes[at..]) else {
                let reason = "the quote that opens this field is never closed; close it, or check \
                              whether the file is truncated";
                return Err(error(opening_line, field, reason));
            };
            at += distance;
            match bytes[at..] {
                [b'"', b'"', ..] => (at, has_quotes) = (at + 2, true),
                [b'"', ..] => break,
                [b'\r', b'\n', ..] => at += 1,
                _ => (at, self.line) = (at + 1, self.line + 1),
            }
        }
        self.offset = at + 1;
        if self.dialect.delimiter != b' ' {
            self.skip_spaces();
        }
        let next = bytes.get(self.offset);
        if next.is_some_and(|next| ![self.dialect.delimiter, b'\n', b'\r'].contains(next)) {
            let reason = format!(
                "the quote that opens this field is not closed before a delimiter: text follows \
                 the next quote, in line {}; inside quotes, write a quote twice",
                self.line
            );
            return Err(error(opening_line, field, &reason));
        }
        let text = &self.text[start..at];
        Ok(if has_quotes { text.replace("\"\"", "\"").into() } else { text.into() })
    }
}

fn error(line: u64, field: usize, reason: &str) -> QueryError {
    invalid(format!("line {line}, field {field}: {reason}")).at(line, field as u64)
}

impl Dialect {
    /// The offset after the last complete row, in bytes that start with a row. Only quotes are
    /// visited, which makes this much faster than reading the rows.
    pub fn rows_end(self, bytes: &[u8]) -> Option<usize> {
        let (mut end, mut at) = (None, 0);
        loop {
            let mut quotes = memchr_iter(b'"', &bytes[at..]).map(|distance| at + distance);
            let opening = quotes.find(|quote| self.starts_cell(&bytes[..*quote]));
            let unquoted = &bytes[at..opening.unwrap_or(bytes.len())];
            end = memrchr2(b'\n', b'\r', unquoted).map(|distance| at + distance + 1).or(end);
            let Some(opening) = opening else { return end };
            at = opening;
            // A doubled quote closes the cell and opens it again.
            while bytes.get(at) == Some(&b'"') {
                let Some(distance) = memchr(b'"', &bytes[at + 1..]) else { return end };
                at += distance + 2;
            }
        }
    }

    fn starts_cell(self, before: &[u8]) -> bool {
        let previous = before.iter().rfind(|byte| !(self.skips_spaces && **byte == b' '));
        previous.is_none_or(|byte| [self.delimiter, b'\n', b'\r'].contains(byte))
    }
}

#[cfg(test)]
mod tests {
    use ::csv::{QuoteStyle, Terminator, WriterBuilder};
    use proptest::prelude::*;

    use super::*;
    use crate::ingest::blocks::line_breaks;

    fn read(text: &str, line: u64, dialect: Dialect) -> Result<Vec<(u64, Vec<String>)>> {
        let (mut rows, mut cells, mut all) =
            (Rows::new(text, line, dialect), Vec::new(), Vec::new());
        while let Some(line) = rows.read(&mut cells)? {
            all.push((line, cells.iter().map(|cell| cell.text.to_string()).collect()));
        }
        Ok(all)
    }

    proptest! {
        #[test]
        fn what_the_csv_crate_writes_reads_back(
            rows in prop::collection::vec(prop::collection::vec("[aé,;\t\"\r\n ]{0,4}", 3), 0..5),
            delimiter in prop::sample::select(&b",;\t"[..]),
            style in prop::sample::select(vec![QuoteStyle::Always, QuoteStyle::Necessary]),
        ) {
            let mut builder = WriterBuilder::new();
            builder.delimiter(delimiter).quote_style(style).terminator(Terminator::CRLF);
            let mut writer = builder.from_writer(Vec::new());
            rows.iter().for_each(|row| writer.write_record(row).unwrap());
            let text = String::from_utf8(writer.into_inner().unwrap()).unwrap();
            let read = read(&text, 1, Dialect { delimiter, skips_spaces: false }).unwrap();
            let filled = rows.into_iter().filter(|row| !row.concat().trim().is_empty());
            prop_assert_eq!(read.into_iter().map(|(_, row)| row).collect::<Vec<_>>(), filled.collect::<Vec<_>>());
        }

        #[test]
        fn cutting_at_any_length_changes_neither_rows_nor_errors(text in "[a,\"\r\n ]{0,24}", skips_spaces: bool) {
            let dialect = Dialect { delimiter: b',', skips_spaces };
            let whole = read(&text, 1, dialect).map_err(|error| error.position);
            for window in (0..text.len()).map(|length| &text[..length]).filter(|window| !window.ends_with('\r')) {
                let Some(end) = dialect.rows_end(window.as_bytes()) else { continue };
                let line = 1 + line_breaks(&text.as_bytes()[..end]);
                let parts = read(&text[..end], 1, dialect).and_then(|head| Ok([head, read(&text[end..], line, dialect)?].concat()));
                prop_assert_eq!(&parts.map_err(|error| error.position), &whole);
            }
        }
    }
}
