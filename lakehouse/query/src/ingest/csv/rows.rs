//! Splits CSV text into rows and cells, without copying. Quoting follows RFC 4180 by default; lines end in LF, CRLF or CR.
//! The `csv` crate would accept an unclosed quote, and does not tell an empty cell from an empty quoted one.

use std::borrow::Cow;

use memchr::{memchr_iter, memchr2, memchr3, memrchr2};

use crate::error::{QueryError, Result};
use crate::ingest::blocks::{line_breaks, line_ends};
use crate::ingest::options::{Escape, Options};
use crate::ingest::{COLUMNS_MAX, invalid};

/// How cells are separated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dialect {
    pub delimiter: u8,
    /// Whether spaces before a cell belong to the delimiter, as in `1, "a"`.
    pub skips_spaces: bool,
    pub quote: Option<u8>,
    pub escape: Escape,
    /// Lines that start with it are skipped.
    pub comment: Option<u8>,
}

#[derive(Clone, Debug)]
pub(crate) struct Cell<'a> {
    pub text: Cow<'a, str>,
    pub quoted: bool,
    /// Whether spaces before it were skipped.
    pub spaced: bool,
}

impl Cell<'_> {
    #[inline]
    pub(crate) fn is_blank(&self) -> bool {
        self.text.trim_start().is_empty()
    }
}

/// The rows of some text that starts with a row.
pub(crate) struct Rows<'a> {
    text: &'a str,
    dialect: Dialect,
    /// Where the last row started.
    start: usize,
    /// Where the next row starts.
    pub offset: usize,
    pub line: u64,
    /// Rows skipped so far because they had no values.
    pub empty_rows: u64,
}

impl<'a> Rows<'a> {
    pub(crate) fn new(text: &'a str, line: u64, dialect: Dialect) -> Self {
        Self { text, dialect, start: 0, offset: 0, line, empty_rows: 0 }
    }

    /// Puts the next row that is not empty into `cells`, and returns the line on which it starts.
    pub(crate) fn read(&mut self, cells: &mut Vec<Cell<'a>>) -> Result<Option<u64>> {
        while self.offset < self.text.len() {
            let (line, rest) = (self.line, &self.text.as_bytes()[self.offset..]);
            if self.dialect.comment == Some(rest[0]) {
                self.offset += line_ends(rest).next().unwrap_or(rest.len());
                self.line += 1;
                continue;
            }
            self.start = self.offset;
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

    /// Whether the last row spans several lines that would each be a row of `width` fields if its
    /// quotes were ordinary characters.
    pub(crate) fn joins_whole_lines(&self, width: usize) -> bool {
        let text = &self.text.as_bytes()[self.start..self.offset];
        let lines = || text.split(|byte| matches!(byte, b'\n' | b'\r')).filter(|it| !it.is_empty());
        width > 1
            && lines().nth(1).is_some()
            && lines().all(|line| memchr_iter(self.dialect.delimiter, line).count() + 1 == width)
    }

    fn read_any(&mut self, cells: &mut Vec<Cell<'a>>) -> Result<()> {
        let (bytes, delimiter) = (self.text.as_bytes(), self.dialect.delimiter);
        cells.clear();
        while cells.len() < COLUMNS_MAX {
            let spaced = self.dialect.skips_spaces && self.skip_spaces();
            let quote = self.dialect.quote.filter(|quote| bytes.get(self.offset) == Some(quote));
            let quoted = quote.is_some();
            let text = if let Some(quote) = quote {
                self.quoted(quote, cells.len() + 1)?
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
        let reason = format!("the row has more than {COLUMNS_MAX} fields, which is the limit");
        Err(error(self.line, COLUMNS_MAX + 1, &reason))
    }

    fn skip_spaces(&mut self) -> bool {
        let spaces = self.text[self.offset..].bytes().take_while(|byte| *byte == b' ').count();
        self.offset += spaces;
        spaces > 0
    }

    /// Reads from an opening quote up to the delimiter or line break after the closing one.
    fn quoted(&mut self, quote: u8, field: usize) -> Result<Cow<'a, str>> {
        let (bytes, opening_line) = (self.text.as_bytes(), self.line);
        let start = self.offset + 1;
        let Some((end, has_escapes)) = self.dialect.closing_quote(quote, bytes, start) else {
            let reason = format!(
                "{NEVER_CLOSED}; close it, check whether the file \
                 is truncated, or {OTHER_QUOTING}"
            );
            return Err(error(opening_line, field, &reason));
        };
        let text = &self.text[start..end];
        if memchr2(b'\n', b'\r', text.as_bytes()).is_some() {
            self.line += line_breaks(text.as_bytes());
        }
        self.offset = end + 1;
        if self.dialect.delimiter != b' ' {
            self.skip_spaces();
        }
        let next = bytes.get(self.offset);
        if next.is_some_and(|next| ![self.dialect.delimiter, b'\n', b'\r'].contains(next)) {
            let reason = format!(
                "the quote that opens this field is not closed before a delimiter: text follows \
                 the next quote, in line {}; inside quotes, write a quote twice, or {OTHER_QUOTING}",
                self.line
            );
            return Err(error(opening_line, field, &reason));
        }
        Ok(if has_escapes { self.dialect.unescape(quote, text).into() } else { text.into() })
    }
}

pub(crate) const NEVER_CLOSED: &str = "the quote that opens this field is never closed";
const OTHER_QUOTING: &str = "pass escape=backslash if a backslash escapes quotes, or quote=none if \
                             quotes are ordinary characters";

fn error(line: u64, field: usize, reason: &str) -> QueryError {
    invalid(format!("line {line}, field {field}: {reason}")).at(line, field as u64)
}

impl Dialect {
    /// The quoting and comments that the options give, or the usual ones.
    pub(crate) fn new(delimiter: u8, options: &Options) -> Self {
        Self {
            delimiter,
            skips_spaces: delimiter != b' ',
            quote: options.quote_character(),
            escape: options.escape.unwrap_or(Escape::Doubled),
            comment: options.comment,
        }
    }

    /// The offset after the last complete row, in bytes that start with a row. Only quotes are
    /// visited, which makes this much faster than reading the rows.
    pub(crate) fn rows_end(self, bytes: &[u8]) -> Option<usize> {
        let Some(quote) = self.quote else { return memrchr2(b'\n', b'\r', bytes).map(|at| at + 1) };
        let (mut end, mut at) = (None, 0);
        loop {
            let mut quotes = memchr_iter(quote, &bytes[at..]).map(|distance| at + distance);
            let opening = quotes.find(|quote| self.starts_cell(&bytes[..*quote]));
            let unquoted = &bytes[at..opening.unwrap_or(bytes.len())];
            end = memrchr2(b'\n', b'\r', unquoted).map(|distance| at + distance + 1).or(end);
            let Some(opening) = opening else { return end };
            let next = match self.comment == Some(bytes[end.unwrap_or(0)]) {
                true => memchr2(b'\n', b'\r', &bytes[opening..]).map(|distance| opening + distance),
                false => self.closing_quote(quote, bytes, opening + 1).map(|(at, _)| at + 1),
            };
            let Some(next) = next else { return end };
            at = next;
        }
    }

    /// The offset of the quote that closes a value at `start`, and whether the value has escapes.
    #[inline]
    fn closing_quote(self, quote: u8, bytes: &[u8], start: usize) -> Option<(usize, bool)> {
        let escape = self.escape_character(quote);
        let (mut at, mut has_escapes) = (start, false);
        loop {
            at += memchr2(quote, escape, &bytes[at..])?;
            match bytes[at..] {
                [first, next, ..] if first == escape && (next == quote || next == escape) => {
                    (at, has_escapes) = (at + 2, true);
                }
                [first, ..] if first == quote => return Some((at, has_escapes)),
                _ => (at, has_escapes) = (at + 1, has_escapes || self.escape == Escape::Sheet),
            }
        }
    }

    fn escape_character(self, quote: u8) -> u8 {
        match self.escape {
            Escape::Doubled => quote,
            Escape::Backslash | Escape::Sheet => b'\\',
        }
    }

    /// A backslash before anything but a quote or a backslash is an ordinary character.
    fn unescape(self, quote: u8, text: &str) -> String {
        let (quote, escape) = (char::from(quote), char::from(self.escape_character(quote)));
        let (mut plain, mut rest) = (String::with_capacity(text.len()), text);
        while let Some((before, after)) = rest.split_once(escape) {
            let escaped = match (after.chars().next(), self.escape) {
                (Some('n'), Escape::Sheet) => Some('\n'),
                (Some('r'), Escape::Sheet) => Some('\r'),
                (next, _) => next.filter(|next| [quote, escape].contains(next)),
            };
            plain.push_str(before);
            plain.push(escaped.unwrap_or(escape));
            rest = &after[usize::from(escaped.is_some())..];
        }
        plain + rest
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

    fn dialect(delimiter: u8) -> Dialect {
        Dialect { skips_spaces: false, ..Dialect::new(delimiter, &Options::default()) }
    }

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
            let read = read(&text, 1, dialect(delimiter)).unwrap();
            let filled = rows.into_iter().filter(|row| !row.concat().trim().is_empty());
            prop_assert_eq!(read.into_iter().map(|(_, row)| row).collect::<Vec<_>>(), filled.collect::<Vec<_>>());
        }

        #[test]
        fn values_with_backslash_escapes_read_back(value in r#"[aé,"\\\n]{0,8}"#) {
            let text = format!("\"{}\",x\n", value.replace('\\', "\\\\").replace('"', "\\\""));
            let read = read(&text, 1, Dialect { escape: Escape::Backslash, ..dialect(b',') }).unwrap();
            prop_assert_eq!(read, vec![(1, vec![value, "x".to_owned()])]);
        }

        #[test]
        fn cutting_at_any_length_changes_neither_rows_nor_errors(
            text in r#"[a,"\r\n #\\]{0,24}"#,
            skips_spaces: bool,
            quote in prop::option::of(Just(b'"')),
            escape in prop::sample::select(vec![Escape::Doubled, Escape::Backslash]),
            comment in prop::option::of(Just(b'#')),
        ) {
            let dialect = Dialect { delimiter: b',', skips_spaces, quote, escape, comment };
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
