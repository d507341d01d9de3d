//! Writes the cells of one sheet as lines of text. A first pass finds the columns that have values, since the size
//! that a sheet states is often wrong, and checks that its formulas have results.

use std::collections::{BTreeMap, BTreeSet};

use calamine::{DataRef, Style};
use nilas_base::counted;

use super::area::cell_name;
use super::cells::{self, Doubt, NumberFormat, Written, is_blank};
use super::package::{Package, unreadable};
use crate::error::{QueryError, Result};
use crate::ingest::options::{Header, Options};
use crate::ingest::spool::{BUFFER_BYTES, Spool, SpoolWriter};
use crate::ingest::upload::too_large;
use crate::ingest::{COLUMNS_MAX, empty_file, invalid};

/// Sixteen times Excel's limit, which some programs exceed.
const ROWS_MAX: u32 = 1 << 24;

/// A row and a column, from 0.
type Position = (u32, u32);

pub(crate) fn convert(
    package: &mut Package,
    sheet: &str,
    options: &Options,
    notes: &mut Vec<String>,
) -> Result<Spool> {
    let columns = survey(package, sheet, options)?;
    notes.extend(merged_cells(package, sheet, options)?);
    let mut lines = Lines {
        writer: SpoolWriter::new(&package.file.runtime)?,
        buffer: Vec::new(),
        bytes_max: package.bytes_max,
        width: columns.len(),
        row: 0,
        field: None,
    };
    let is_1904 = package.book.has_1904_epoch();
    let mut reader = package.book.worksheet_cells_reader(sheet).map_err(unreadable)?;
    let format_of = |style: &Style| {
        NumberFormat::parse(style.number_format.as_ref().map_or("", |it| it.format_code.as_str()))
    };
    let formats: Vec<NumberFormat> = reader.styles().iter().map(format_of).collect();
    let general = NumberFormat::default();
    let mut doubts: BTreeMap<Doubt, (Position, u64)> = BTreeMap::new();
    while let Some((cell, style)) = reader.next_cell_with_style_id().map_err(unreadable)? {
        let (position, value) = (cell.get_position(), cell.get_value());
        if is_blank(value) || !is_wanted(options, position) {
            continue;
        }
        let written = cells::write(value, formats.get(style).unwrap_or(&general), is_1904);
        if let Some(doubt) = written.doubt {
            doubts.entry(doubt).or_insert((position, 0)).1 += 1;
        }
        let field = columns.binary_search(&position.1).map_err(|_| misplaced(position))?;
        lines.push(position, field, &written)?;
    }
    notes.extend(doubts.into_iter().map(|(doubt, (first, count))| {
        format!("{}, from {} on: {}", counted(count, "cell"), cell_name(first), doubt.description())
    }));
    lines.finish()
}

fn is_wanted(options: &Options, position: Position) -> bool {
    options.range.as_ref().is_none_or(|area| area.contains(position))
}

fn misplaced(position: Position) -> QueryError {
    unreadable(format_args!("cell {} is out of place", cell_name(position)))
}

/// The columns to write, in ascending order.
fn survey(package: &mut Package, sheet: &str, options: &Options) -> Result<Vec<u32>> {
    let mut reader = package.book.worksheet_cells_reader(sheet).map_err(unreadable)?;
    let (mut columns, mut first_formula, mut has_results) = (BTreeSet::new(), None, false);
    while let Some(cell) = reader.next_cell_with_formula_metadata().map_err(unreadable)? {
        if !is_wanted(options, cell.pos) {
            continue;
        }
        if cell.pos.0 >= ROWS_MAX || cell.pos.1 as usize >= COLUMNS_MAX {
            return Err(misplaced(cell.pos));
        }
        if cell.formula.is_some() {
            first_formula = first_formula.or(Some(cell.pos));
            has_results |= match &cell.value {
                DataRef::Empty => return Err(not_calculated(cell.pos)),
                DataRef::Float(value) => *value != 0.0,
                DataRef::DateTime(serial) => serial.as_f64() != 0.0,
                other => !is_blank(other),
            };
        }
        if !is_blank(&cell.value) {
            columns.insert(cell.pos.1);
        }
    }
    // XlsxWriter stores 0 for every formula.
    if let Some(position) = first_formula.filter(|_| package.awaits_calculation && !has_results) {
        return Err(not_calculated(position));
    }
    let last = *columns.last().ok_or_else(empty_file)?;
    // Without a header, a column is known by its position, so empty ones count too.
    Ok(match (options.header, &options.range) {
        (Header::Absent, Some(area)) => area.columns.clone().collect(),
        (Header::Absent, None) => (0..=last).collect(),
        _ => columns.into_iter().collect(),
    })
}

fn not_calculated(position: Position) -> QueryError {
    invalid(format!(
        "the formula in cell {} has no stored result; recalculate and save the workbook in Excel \
         or LibreOffice, or leave the cell out with the option range",
        cell_name(position)
    ))
    .at(u64::from(position.0) + 1, u64::from(position.1) + 1)
}

/// A note on merged cells. Their value is not repeated, which would multiply an amount.
fn merged_cells(package: &mut Package, sheet: &str, options: &Options) -> Result<Option<String>> {
    let mut merged = package.book.merge_cells_by_sheet_name(sheet).map_err(unreadable)?;
    merged.retain(|it| is_wanted(options, it.start) || is_wanted(options, it.end));
    // Cells that span rows are the better example, as the others are mostly titles.
    let example = merged.iter().min_by_key(|it| (it.start.0 == it.end.0, it.start));
    Ok(example.map(|example| {
        format!(
            "the sheet has {} of merged cells, such as {}:{}; the value of each is read in its \
             first cell, and is not repeated in the others",
            counted(merged.len() as u64, "range"),
            cell_name(example.start),
            cell_name(example.end)
        )
    }))
}

/// The file that is being written. A line has `width` fields, or is empty.
struct Lines {
    writer: SpoolWriter,
    buffer: Vec<u8>,
    bytes_max: u64,
    width: usize,
    row: u32,
    /// The last field of `row` that has been written.
    field: Option<usize>,
}

impl Lines {
    fn push(&mut self, position: Position, field: usize, cell: &Written) -> Result<()> {
        if (position.0, Some(field)) <= (self.row, self.field) {
            return Err(misplaced(position));
        }
        while self.row < position.0 {
            self.end_line()?;
        }
        self.move_to(field);
        if !cell.is_text {
            self.buffer.extend_from_slice(cell.text.as_bytes());
            return Ok(());
        }
        self.buffer.push(b'"');
        for byte in cell.text.bytes() {
            match byte {
                b'"' | b'\\' => self.buffer.extend([b'\\', byte]),
                b'\n' => self.buffer.extend(b"\\n"),
                b'\r' => self.buffer.extend(b"\\r"),
                _ => self.buffer.push(byte),
            }
        }
        self.buffer.push(b'"');
        self.flush(BUFFER_BYTES)
    }

    fn move_to(&mut self, field: usize) {
        let commas = field - self.field.replace(field).unwrap_or(0);
        self.buffer.resize(self.buffer.len() + commas, b',');
    }

    fn end_line(&mut self) -> Result<()> {
        if self.field.is_some() {
            self.move_to(self.width - 1);
        }
        self.buffer.push(b'\n');
        self.row += 1;
        self.field = None;
        self.flush(BUFFER_BYTES)
    }

    /// Writes the buffer out if it has at least `bytes_min`.
    fn flush(&mut self, bytes_min: u64) -> Result<()> {
        // Many cells can share one long string.
        if self.writer.length() + self.buffer.len() as u64 > self.bytes_max {
            return Err(too_large("the text of the sheet", self.bytes_max));
        }
        if self.buffer.len() as u64 >= bytes_min {
            self.writer.write(&self.buffer)?;
            self.buffer.clear();
        }
        Ok(())
    }

    fn finish(mut self) -> Result<Spool> {
        self.end_line()?;
        self.flush(0)?;
        self.writer.finish()
    }
}
