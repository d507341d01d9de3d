//! Finds rows below the header that are probably not data: totals, a footer, or the header again.
//! A row that is almost certainly such a one is refused. The others are loaded, with a note.

use super::layout::{Layout, is_value};
use super::rows::Cell;
use crate::error::Result;
use crate::ingest::names::fold;
use crate::ingest::options::Options;
use crate::ingest::{invalid, shown};

/// How a row of sums is labelled.
const TOTALS: &[&str] =
    &["total", "totals", "subtotal", "grand total", "sum", "summe", "gesamt", "totaal"];

/// The doubtful rows in a part of a file.
#[derive(Default)]
pub(crate) struct Strays {
    /// The first row that looks like a sum of others.
    totals: Option<Row>,
    /// What the last row looks like, unless it looks like data.
    last: Option<(Ending, Row)>,
}

enum Ending {
    Totals,
    Footer,
}

struct Row {
    line: u64,
    label: String,
}

impl Row {
    fn new(line: u64, label: &Cell) -> Self {
        Self { line, label: shown(&label.text) }
    }
}

impl Strays {
    #[inline]
    pub(crate) fn add(&mut self, cells: &[Cell], line: u64) {
        if self.totals.is_none() {
            self.totals = totals_label(cells).map(|label| Row::new(line, label));
        }
    }

    /// Examines the last row that was added.
    pub(crate) fn end(&mut self, cells: &[Cell], line: u64, options: &Options) {
        // Quotes mark the word as data. In a workbook, a range that names its last row does.
        let has_last_row = options.range.as_ref().is_some_and(|area| *area.rows.end() < u32::MAX);
        let is_bare = |label: &&Cell| {
            let is_data = if options.is_sheet() { has_last_row } else { label.quoted };
            !is_data && TOTALS.contains(&fold(&label.text).trim_end_matches(':'))
        };
        self.last = match (totals_label(cells).filter(is_bare), cells) {
            (Some(label), _) => Some((Ending::Totals, Row::new(line, label))),
            (None, [first, rest @ ..])
                if !rest.is_empty() && rest.iter().all(Cell::is_blank) && !is_value(first) =>
            {
                Some((Ending::Footer, Row::new(line, first)))
            }
            _ => None,
        };
    }

    /// Adds the findings of a later part that has rows.
    pub(crate) fn merge(&mut self, later: Self) {
        self.totals = self.totals.take().or(later.totals);
        self.last = later.last;
    }

    /// Fails for totals at the end, as loading them would double every later sum.
    pub(crate) fn report(&self, options: &Options, notes: &mut Vec<String>) -> Result<()> {
        let finding = |Row { line, label }: &Row, what: &str| {
            format!("line {line} starts with {label} and looks like {what}")
        };
        let loaded = |row, what| format!("{}; it was loaded as data", finding(row, what));
        notes.extend(self.totals.as_ref().map(|row| loaded(row, "a row of totals")));
        match &self.last {
            Some((Ending::Totals, row)) => {
                let finding = finding(row, "a row of totals");
                let advice = match options.is_sheet() {
                    true => "name the cells to load with the option range, such as A1:F200",
                    false => "remove it, or put that word in quotes if it is data",
                };
                return Err(invalid(format!("{finding}; {advice}")).at(row.line, 1));
            }
            Some((Ending::Footer, row)) => notes.push(loaded(row, "a footer")),
            None => {}
        }
        Ok(())
    }
}

/// The first cell, if it starts with a word such as `Total` and only values follow.
#[inline]
fn totals_label<'a, 'b>(cells: &'a [Cell<'b>]) -> Option<&'a Cell<'b>> {
    let mut filled = cells.iter().filter(|cell| !cell.is_blank()).peekable();
    let label = filled.next()?;
    let text = label.text.as_bytes().trim_ascii_start();
    let starts_with = |word: &&str| {
        text.split_at_checked(word.len()).is_some_and(|(start, rest)| {
            matches!(rest, [] | [b' ' | b':', ..]) && start.eq_ignore_ascii_case(word.as_bytes())
        })
    };
    let is_totals = text.first().is_some_and(u8::is_ascii_alphabetic)
        && TOTALS.iter().any(starts_with)
        && filled.peek().is_some()
        && filled.all(is_value);
    is_totals.then_some(label)
}

/// Fails if the row is the header again, as in files that were joined with `cat`.
#[inline]
pub(crate) fn refuse_header(layout: &Layout, cells: &[Cell], line: u64) -> Result<()> {
    let (Some(header), [first, names @ ..]) = (layout.header_line, &layout.names[..]) else {
        return Ok(());
    };
    // A byte order mark in the middle of a file is text, and so are the quotes after it.
    let is_header = !names.is_empty()
        && cells.len() > names.len()
        && names.iter().zip(&cells[1..]).all(|(name, cell)| cell.text == *name)
        && cells[0].text.trim_matches(['\u{feff}', '"']) == first;
    if !is_header {
        return Ok(());
    }
    Err(invalid(format!(
        "line {line} repeats the header; remove it, or pass header={header} to load it as data"
    ))
    .at(line, 1))
}

/// Fails for a comment among the rows of a file whose comments at the top were skipped.
#[inline]
pub(crate) fn refuse_comment(layout: &Layout, cells: &[Cell], line: u64) -> Result<()> {
    if !layout.has_comments || cells[0].quoted || !cells[0].text.starts_with("# ") {
        return Ok(());
    }
    let advice = "pass comment=# to skip all lines that start with #, or put the value in quotes";
    Err(invalid(format!("line {line} looks like a comment; {advice}")).at(line, 1))
}
