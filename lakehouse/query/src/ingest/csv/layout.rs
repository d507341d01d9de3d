//! Finds the delimiter and the header of a CSV file from its first rows.
//! Lines are skipped as a title only if something shows that the header is below them. Otherwise the user is asked.

mod comments;

use std::cmp::Reverse;

use super::rows::{Cell, Dialect, Rows};
use crate::error::{QueryError, Result};
use crate::ingest::blocks::{Start, line_ends};
use crate::ingest::names::Names;
use crate::ingest::number::{Mark, Number};
use crate::ingest::options::{Escape, Header, Options};
use crate::ingest::{date, empty_file, invalid, shown};

/// Rows that are examined.
const SAMPLE_ROWS_MAX: usize = 100;
const DELIMITERS: [u8; 4] = *b"\t,;|";
/// Words that stand for a missing value, so that one above numbers does not show a header.
const MISSING: &[&str] = &["n/a", "#n/a", "na", "nan", "null", "none", "\\n", "-", "?"];

/// How a file is laid out.
#[derive(Debug)]
pub(crate) struct Layout {
    pub dialect: Dialect,
    /// The header's cells as written. Without a header, an empty name for each field.
    pub names: Vec<String>,
    pub header_line: Option<u64>,
    /// What was skipped above the header, and why the header may be another row or none.
    pub notes: Vec<String>,
    /// Where the rows of data start, counted from the start of the sample.
    pub data: Start,
    /// Whether even empty cells are quoted, so that `""` cannot mean an empty string.
    pub quotes_all: bool,
    /// Whether comment lines above the header were skipped although no option names them.
    pub has_comments: bool,
}

struct Row<'a> {
    line: u64,
    cells: Vec<Cell<'a>>,
    follows_empty_row: bool,
    end: Start,
}

/// The first rows under one dialect, and the error that ended them early, if any.
struct Sample<'a> {
    rows: Vec<Row<'a>>,
    error: Option<QueryError>,
}

impl Layout {
    /// `text` is the start of the file, up to a line break. `table` has the existing columns.
    pub(crate) fn detect(text: &str, options: &Options, table: Option<&Names>) -> Result<Self> {
        let (declared, top) = first_line(text, options.header)?;
        let below = comments::below(text, top, options);
        let delimiter = match options.delimiter.or(declared) {
            Some(delimiter) => delimiter,
            // A header that starts with `#` can settle what the rows below it leave open.
            None => delimiter(text, below, options).or_else(|_| delimiter(text, top, options))?,
        };
        let mut dialect = Dialect::new(delimiter, options);
        let start = comments::end(text, top, below, dialect, table);
        dialect.skips_spaces &= Sample::read(text, start, dialect).is_spaced();
        let sample = Sample::read(text, start, dialect);
        let Some(first) = sample.rows.first() else {
            return Err(sample.error.unwrap_or_else(empty_file));
        };

        let index = if options.header == Header::Detect { sample.header(table)? } else { 0 };
        let header = Some(&sample.rows[index]).filter(|_| options.header != Header::Absent);
        let mut notes = Vec::from_iter((index > 0).then(|| {
            format!(
                "the header is line {}; the lines above it were skipped, starting with {} in line {}",
                sample.rows[index].line,
                first.shown(),
                first.line
            )
        }));
        notes.extend((start != top).then(|| comments::note(top, start)));
        // The names of an existing table confirm the header, or the file is refused.
        if options.header == Header::Detect && table.is_none() {
            notes.extend(sample.doubt(index));
        }
        let widths = sample.rows.iter().map(|row| row.cells.len());
        let width = widths.max().filter(|_| options.short_rows).unwrap_or(first.cells.len());
        Ok(Self {
            dialect,
            has_comments: start != top,
            names: match header {
                Some(header) => header.cells.iter().map(|cell| cell.text.to_string()).collect(),
                None => vec![String::new(); width],
            },
            header_line: header.map(|header| header.line),
            notes,
            data: header.map_or(start, |header| header.end),
            quotes_all: sample.rows[index..]
                .iter()
                .flat_map(|row| &row.cells)
                .all(|cell| cell.quoted)
                && sample.rows[index].cells.len() > 1,
        })
    }
}

/// The delimiter that the file declares, and the first line that may be the header.
fn first_line(text: &str, header: Header) -> Result<(Option<u8>, Start)> {
    let (declared, start) = match declared_delimiter(text) {
        Some((delimiter, offset)) => (Some(delimiter), Start { offset, line: 2 }),
        None => (None, Start { offset: 0, line: 1 }),
    };
    match header {
        Header::Line(line) if line > start.line => {
            let offset =
                line_ends(text.as_bytes()).nth(line as usize - 2).filter(|end| *end < text.len());
            let missing = || {
                invalid(format!("line {line} is not near the file's start; see the option header"))
            };
            Ok((declared, Start { offset: offset.ok_or_else(missing)? as u64, line }))
        }
        _ => Ok((declared, start)),
    }
}

/// Excel's `sep=;` line: the delimiter, and the offset of the next line.
fn declared_delimiter(text: &str) -> Option<(u8, u64)> {
    let end = line_ends(text.as_bytes()).next()?;
    let line = text[..end].trim_end_matches(['\r', '\n']).trim_matches('"');
    let (keyword, rest) = line.as_bytes().split_at_checked("sep=".len())?;
    let delimiter =
        *rest.first().filter(|byte| byte.is_ascii() && !byte.is_ascii_alphanumeric())?;
    (keyword.eq_ignore_ascii_case(b"sep=") && rest.iter().all(|byte| *byte == delimiter))
        .then_some((delimiter, end as u64))
}

/// The delimiter that gives the most rows the same number of fields.
fn delimiter(text: &str, start: Start, options: &Options) -> Result<u8> {
    let score = |dialect: Dialect| {
        let sample = Sample::read(text, start, dialect);
        if sample.error.is_none() {
            return sample.score();
        }
        // The file may be quoted in another way, which is decided once the delimiter is known.
        let escaped = Some(Dialect { escape: Escape::Backslash, ..dialect });
        let plain = (dialect.delimiter == b'\t').then_some(Dialect { quote: None, ..dialect });
        let others = escaped.into_iter().chain(plain);
        others
            .map(|other| Sample::read(text, start, other).score())
            .fold(sample.score(), usize::max)
    };
    let candidates = DELIMITERS.into_iter().filter(|it| options.comment != Some(*it));
    let mut scores: Vec<_> = candidates.map(|it| (score(Dialect::new(it, options)), it)).collect();
    scores.sort_by_key(|(score, _)| Reverse(*score));
    match scores[..] {
        [] | [(0, _), ..] => Ok(b','),
        // Unlike the others, a tab is hardly ever part of a value.
        [(best, one), (second, other), ..] if best == second && one != b'\t' => {
            Err(invalid(format!(
                "the delimiter is ambiguous: both \"{}\" and \"{}\" give rows of equal length; name it \
             with the option delimiter",
                one as char, other as char
            )))
        }
        [(_, delimiter), ..] => Ok(delimiter),
    }
}

impl<'a> Sample<'a> {
    fn read(text: &'a str, start: Start, dialect: Dialect) -> Self {
        let mut reader = Rows::new(&text[start.offset as usize..], start.line, dialect);
        let mut rows = Vec::new();
        while rows.len() < SAMPLE_ROWS_MAX {
            let (mut cells, empty_rows) = (Vec::new(), reader.empty_rows);
            let line = match reader.read(&mut cells) {
                Ok(Some(line)) => line,
                other => return Self { rows, error: other.err() },
            };
            let end = Start { offset: start.offset + reader.offset as u64, line: reader.line };
            rows.push(Row { line, cells, follows_empty_row: reader.empty_rows > empty_rows, end });
        }
        Self { rows, error: None }
    }

    /// The most common number of fields above one, and the rows that have it.
    fn width(&self) -> (usize, usize) {
        let widths = || self.rows.iter().map(|row| row.cells.len()).filter(|width| *width > 1);
        let counted =
            widths().map(|width| (widths().filter(|other| *other == width).count(), width));
        counted.max().map_or((1, 0), |(count, width)| (width, count))
    }

    /// Zero if the delimiter only occurs in a few values of a single column.
    fn score(&self) -> usize {
        let (width, count) = self.width();
        let starts = self.rows.first().is_some_and(|row| row.cells.len() > 1);
        let ends = count > 1 && self.rows.iter().rev().take(2).all(|row| row.cells.len() == width);
        if starts || ends || count * 2 > self.rows.len() { count } else { 0 }
    }

    /// Whether a space follows every delimiter, except perhaps before a quote.
    fn is_spaced(&self) -> bool {
        let (width, count) = self.width();
        let rows = self.rows.iter().filter(|row| row.cells.len() == width);
        let cells = rows.flat_map(|row| &row.cells[1..]);
        let mut cells =
            cells.filter(|cell| !cell.is_blank() && (cell.spaced || !cell.quoted)).peekable();
        count > 0 && cells.peek().is_some() && cells.all(|cell| cell.spaced)
    }

    /// The index of the header.
    fn header(&self, table: Option<&Names>) -> Result<usize> {
        let rows = &self.rows;
        let is_known = |row: &Row| row.is_known(table);
        let index = self.below_title();
        let (first, candidate) = (&rows[0], &rows[index]);
        if is_known(first) && !(index > 0 && is_known(candidate)) {
            return Ok(0);
        }
        if is_known(candidate) {
            return Ok(index);
        }
        let is_set_apart = index > 0 && rows[1..=index].iter().any(|row| row.follows_empty_row);
        let index = match index {
            0 => 0,
            _ => match (is_set_apart, self.heads_values(index), candidate.has_values()) {
                (true, true, _) | (true, _, false) | (_, true, false) => index,
                // Data directly below a header whose other names are empty.
                (false, false, true) => 0,
                _ => return Err(ambiguous(first, candidate)),
            },
        };

        let header = &rows[index];
        if header.has_values() && !self.heads_values(index) {
            return Err(invalid(format!(
                "line {0} starts with {1} and may be data or a header; pass header=false if the \
                 file has no header, or header={0} if this is it",
                header.line,
                header.shown()
            ))
            .at(header.line, 1));
        }
        // Group names have gaps, and the details of an export have values or end in an empty row.
        if let Some(next) = rows.get(index + 1)
            && (next.filled().count() > header.filled().count()
                || next.follows_empty_row
                || header.has_values())
            && !next.has_values()
            && self.heads_values(index + 1)
        {
            return Err(ambiguous(header, next));
        }
        Ok(index)
    }

    /// A note, unless the rows below show that this row is the header.
    fn doubt(&self, index: usize) -> Option<String> {
        let (header, next) = (&self.rows[index], self.rows.get(index + 1)?);
        let doubt = if !next.has_values() && self.heads_values(index + 1) {
            format!("line {0} looks like one too; pass header={0} if it is", next.line)
        } else if header.has_values() || !self.heads_values(index) {
            "it looks like the rows below; pass header=false if it is data".to_owned()
        } else {
            return None;
        };
        let (line, start) = (header.line, header.shown());
        Some(format!("line {line} starts with {start} and was taken as the header, but {doubt}"))
    }

    /// The index of the first row that does not look like a title or the details of an export.
    fn below_title(&self) -> usize {
        let width = self.width().0;
        let full = self.rows.iter().filter(|row| row.cells.len() == width);
        let used = full.filter_map(|row| row.cells.iter().rposition(|cell| !cell.is_blank())).max();
        let used = used.map_or(1, |last| last + 1);
        // Spreadsheets pad a title to the width of the table.
        let is_within = |row: &Row, fields: usize| {
            row.cells.len() < used
                || (used > fields && row.cells[fields..].iter().all(Cell::is_blank))
        };
        let title_rows = self.rows.iter().take_while(|row| is_within(row, 1)).count();
        // Pairs of name and value count only above an empty row, as they could also be a header.
        let pair_rows = self.rows.iter().take_while(|row| is_within(row, 2)).count();
        let is_set_apart =
            self.rows.get(pair_rows).is_some_and(|row| row.follows_empty_row && !row.has_values());
        let index = if is_set_apart { pair_rows } else { title_rows };
        if index < self.rows.len() { index } else { 0 }
    }

    /// Whether this row has a word above a column of numbers or dates, as only a header has.
    fn heads_values(&self, index: usize) -> bool {
        let below = &self.rows[index + 1..];
        self.rows[index].cells.iter().enumerate().any(|(field, name)| {
            let cells = below.iter().filter_map(|row| row.cells.get(field));
            let (values, words): (Vec<_>, Vec<_>) =
                cells.filter(|cell| !cell.is_blank()).partition(|cell| is_value(cell));
            let is_missing = MISSING.iter().any(|word| name.text.trim().eq_ignore_ascii_case(word));
            !name.is_blank() && !is_missing && !is_value(name) && values.len() > words.len()
        })
    }
}

impl Row<'_> {
    fn filled(&self) -> impl Iterator<Item = &Cell<'_>> {
        self.cells.iter().filter(|cell| !cell.is_blank())
    }

    /// Whether it has only names of the table's columns.
    fn is_known(&self, table: Option<&Names>) -> bool {
        table.is_some_and(|names| self.filled().all(|cell| names.get(&cell.text).is_some()))
    }

    fn has_values(&self) -> bool {
        self.cells.iter().any(is_value)
    }

    fn shown(&self) -> String {
        shown(self.filled().next().map_or("", |cell| &cell.text))
    }
}

/// Whether the cell is a number, a date or a boolean.
pub(crate) fn is_value(cell: &Cell) -> bool {
    let text = cell.text.trim();
    [Mark::Point, Mark::Comma].into_iter().any(|mark| Number::parse(text, mark).is_some())
        || date::readings(text, None) != [None; 2]
        || date::has_short_year(text)
        || ["true", "false"].iter().any(|word| text.eq_ignore_ascii_case(word))
}

fn ambiguous(upper: &Row, lower: &Row) -> QueryError {
    invalid(format!(
        "the header is ambiguous: it may be line {0} ({1}) or line {2} ({3}); pass header={0} or \
         header={2}",
        upper.line,
        upper.shown(),
        lower.line,
        lower.shown()
    ))
    .at(upper.line, 1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn detect(text: &str) -> Result<Layout> {
        Layout::detect(text, &Options::default(), None)
    }

    #[test]
    fn the_delimiter_and_the_header_are_found() {
        for (text, delimiter, line) in [
            ("a;b\n1,5;2,5\n3,5;4,5\n", b';', 1),
            ("Sales, north\n\na;b\n1;2\n3;4\n", b';', 3),
            ("Sales,,\na,b,c\n1,2,3\n", b',', 2),
            ("Exported,2024-01-31,\nBy,Ann,\n,,\na,b,c\nx,y,z\n", b',', 4),
            ("a,,\n1,2,3\n", b',', 1),
            (",a,b\n0,x,y\n", b',', 1),
            ("a,b\n1,2,\n3,4,\n", b',', 1),
            ("note\nx; y\nz\n", b',', 1),
            ("id,2023,2024\n1,5,6\n", b',', 1),
            ("# station 7, hourly\n#in °C\nhour,heat\n0,1.5\n", b',', 3),
            ("##VCF, 4.2\n#id\tn\n1\t2\n", b'\t', 2),
            ("# of items,price\n1,2\n", b',', 1),
            ("#colour,name\n#f00,red\nblue,blue\n", b',', 1),
            ("#a;b\n1,5;2,5\n", b';', 1),
            ("sep=|\na,b|c\n1,2|3\n", b'|', 2),
        ] {
            let layout = detect(text).unwrap();
            assert_eq!(
                (layout.dialect.delimiter, layout.header_line),
                (delimiter, Some(line)),
                "{text}"
            );
        }
    }

    #[test]
    fn doubtful_layouts_are_refused() {
        for (text, option) in [
            ("a,b;c\nx,y;z\n", "delimiter"),
            ("Sales,,\n\n2023,2024,2025\n1,2,3\n", "header=3"),
            ("By,Ann\n\nid,name\n1,Bob\n", "header=3"),
            ("1,Ann\n2,Bob\n", "header=false"),
            ("name\nLee, Ann\nRoe, Bob\n", "header=2"),
            ("Who,,What,\nid,name,item,price\n1,Ann,pen,2\n", "header=2"),
        ] {
            let error = detect(text).unwrap_err();
            assert!(error.message.contains(option), "{text}: {error}");
        }
    }

    proptest! {
        #[test]
        fn data_starts_within_the_text(text in "(sep=)?[aé1#,;\t\" \r\n]{0,30}") {
            if let Ok(layout) = detect(&text) {
                prop_assert!(text.is_char_boundary(layout.data.offset as usize));
            }
        }
    }
}
