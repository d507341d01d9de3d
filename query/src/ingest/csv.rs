//! Reads a CSV file: finds its layout, surveys all of its values, and converts them to batches.
//! Every row must have the header's fields, so a stray delimiter or a cut-off line shifts nothing.

mod columns;
mod layout;
mod rows;
mod strays;

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use futures::TryStreamExt;
use memchr::memrchr2;
use nilas_base::{MIB, counted};
use serde::Serialize;

use self::columns::Mapping;
use self::layout::Layout;
use self::rows::{Cell, Rows};
use self::strays::{Strays, refuse_header};
use super::blocks::{Blocks, Start};
use super::column::{self, Budget, Column};
use super::names::Names;
use super::options::{Header, Options};
use super::profile::Profile;
use super::spool::Spool;
use super::upload::blocking;
use super::{Source, invalid, schema_of, shown};
use crate::error::Result;

/// Bytes in which the header must end.
const SAMPLE_BYTES: u64 = MIB;

/// How a CSV file was read.
#[derive(Serialize)]
pub struct Detected {
    delimiter: char,
    header: bool,
    header_line: Option<u64>,
    decimal: char,
    empty_rows: u64,
}

/// What both passes need to read a block.
struct Reader {
    layout: Layout,
    options: Options,
}

/// What a pass over some rows found.
#[derive(Default)]
struct Survey {
    profiles: Vec<Profile>,
    rows: u64,
    empty_rows: u64,
    strays: Strays,
}

/// Finds the columns of a CSV file, and their types if there is no `table`.
pub(super) async fn survey(
    file: Spool,
    options: &Options,
    table: Option<&SchemaRef>,
    detected: &mut super::Detected,
) -> Result<Source> {
    let (source, options) = (file.clone(), options.clone());
    let names = table.map(|table| Names::new(table.fields()));
    let reader = Arc::new(blocking(move |_| Reader::new(&source, options, names.as_ref())).await?);
    let Layout { dialect, header_line, data, .. } = reader.layout;
    let first = Start { offset: file.offset + data.offset, ..data };
    let blocks = Blocks::cut(file, first, move |bytes| dialect.rows_end(bytes)).await?;

    let shared = reader.clone();
    let surveys = blocks.map(move |text, line| shared.survey(text, line));
    let merge = |survey: Survey, later| std::future::ready(Ok(survey.merge(later)));
    let survey = surveys.try_fold(reader.empty_survey(), merge).await?;
    if survey.rows == 0 && table.is_none() {
        return Err(invalid(
            "the file has a header but no rows, so the types of its columns are unknown; use \
             CREATE TABLE, or header=false if its only line is data",
        ));
    }

    let notes = &mut detected.notes;
    notes.extend_from_slice(&reader.layout.notes);
    if survey.empty_rows > 0 && survey.profiles.len() == 1 {
        let lines = counted(survey.empty_rows, "empty line");
        notes.push(format!(
            "skipped {lines}; to load nulls in a single column, see the option null"
        ));
    }
    if survey.rows > 1 {
        survey.strays.report(notes)?;
    }
    let (mappings, mark) =
        columns::map(&reader.layout, &survey.profiles, &reader.options, table, notes)?;
    detected.csv = Some(Detected {
        delimiter: dialect.delimiter.into(),
        header: header_line.is_some(),
        header_line,
        decimal: mark.character(),
        empty_rows: survey.empty_rows,
    });

    let schema = schema_of(mappings.iter().map(|mapping| mapping.field.clone()));
    let mappings = Arc::new(mappings);
    let batches = move || {
        let (reader, mappings) = (reader.clone(), mappings.clone());
        blocks.batches(move |text, line| reader.convert(text, line, &mappings))
    };
    Ok(Source { schema, batches: Box::new(batches) })
}

impl Reader {
    fn new(file: &Spool, options: Options, table: Option<&Names>) -> Result<Self> {
        let mut sample = file.read(file.offset, SAMPLE_BYTES)?;
        if file.offset + SAMPLE_BYTES < file.length {
            // A final CR may be the first half of a CRLF.
            sample.pop_if(|byte| *byte == b'\r');
            let end = memrchr2(b'\n', b'\r', &sample).ok_or_else(|| {
                invalid("line 1 is longer than 1 MiB, so the file is not CSV").at(1, 1)
            })?;
            sample.truncate(end + 1);
        }
        let layout = Layout::detect(&String::from_utf8_lossy(&sample), &options, table)?;
        Ok(Self { layout, options })
    }

    fn empty_survey(&self) -> Survey {
        Survey { profiles: vec![Profile::default(); self.layout.names.len()], ..Survey::default() }
    }

    /// The cell's value, or `None` for a null. Only text keeps surrounding spaces or can be empty.
    #[inline]
    fn value<'a>(&self, cell: &'a Cell, is_text: bool) -> Option<&'a str> {
        let text = if is_text { &cell.text } else { trim(&cell.text) };
        let is_literal = is_text && cell.quoted && !self.layout.quotes_all;
        let is_null = match &self.options.null {
            _ if is_literal => false,
            Some(null) => text == null || (text.is_empty() && !is_text),
            None => text.is_empty(),
        };
        (!is_null).then_some(text)
    }

    fn survey(&self, text: &str, first_line: u64) -> Result<Survey> {
        let mut survey = self.empty_survey();
        let mut rows = Rows::new(text, first_line, self.layout.dialect);
        let (mut cells, mut last, mut last_line) = (Vec::new(), Vec::new(), 0);
        let format = self.options.date_format.as_deref();
        while let Some(line) = rows.read(&mut cells)? {
            self.check_width(&cells, line)?;
            if self.options.header == Header::Detect {
                refuse_header(&self.layout, &cells, line)?;
            }
            survey.strays.add(&cells, line);
            for (profile, cell) in survey.profiles.iter_mut().zip(&cells) {
                if let Some(value) = self.value(cell, false) {
                    profile.add(value, line, format);
                }
            }
            std::mem::swap(&mut cells, &mut last);
            (last_line, survey.rows) = (line, survey.rows + 1);
        }
        survey.strays.end(&last, last_line);
        Ok(Survey { empty_rows: rows.empty_rows, ..survey })
    }

    /// Empty fields after the header's last one are harmless.
    #[inline]
    fn check_width(&self, cells: &[Cell], line: u64) -> Result<()> {
        let width = self.layout.names.len();
        if cells.get(width..).is_some_and(|extra| extra.iter().all(Cell::is_blank)) {
            return Ok(());
        }
        let (position, advice) = match cells.get(width) {
            Some(_) => (width, "put values that contain it in quotes, or set the option delimiter"),
            None => (cells.len() - 1, "complete or remove the line; the file may be truncated"),
        };
        let model = match self.layout.header_line {
            Some(line) => format!("the header in line {line}"),
            None => "the first row".to_owned(),
        };
        Err(invalid(format!(
            "line {line} has {} (at {}), but {model} has {width} with the delimiter {:?}; {advice}",
            counted(cells.len() as u64, "field"),
            shown(&cells[position].text),
            char::from(self.layout.dialect.delimiter),
        ))
        .at(line, position as u64 + 1))
    }

    /// Converts a block that [`Self::survey`] has accepted.
    fn convert(&self, text: &str, first_line: u64, mappings: &[Mapping]) -> Result<RecordBatch> {
        let column =
            |mapping: &Mapping| Column::new(mapping.field.clone(), mapping.notation.clone());
        let mut columns: Vec<Column> = mappings.iter().map(column).collect();
        let width = column::width(&mappings.iter().map(|mapping| mapping.field.clone()).collect());
        let mut rows = Rows::new(text, first_line, self.layout.dialect);
        let (mut cells, mut budget, mut count) = (Vec::new(), Budget::full(), 0);
        while let Some(line) = rows.read(&mut cells)? {
            budget.spend(width).map_err(|reason| invalid(format!("line {line}: {reason}")))?;
            for (column, Mapping { position, .. }) in columns.iter_mut().zip(mappings) {
                let pushed = match self.value(&cells[*position], column.is_text()) {
                    Some(value) => column.push(value, &mut budget),
                    None => column.push_null(),
                };
                pushed.map_err(|reason| {
                    invalid(format!("line {line}, column {}: {reason}", shown(column.name())))
                        .at(line, *position as u64 + 1)
                })?;
            }
            count += 1;
        }
        column::batch(columns, count)
    }
}

/// [`str::trim`], which need not decode anything for most values.
#[inline]
fn trim(text: &str) -> &str {
    match text.as_bytes() {
        [b'!'..=b'~', .., b'!'..=b'~'] | [b'!'..=b'~'] => text,
        _ => text.trim(),
    }
}

impl Survey {
    fn merge(mut self, later: Self) -> Self {
        self.profiles.iter_mut().zip(later.profiles).for_each(|(known, more)| known.merge(more));
        if later.rows > 0 {
            self.strays.merge(later.strays);
        }
        self.rows += later.rows;
        self.empty_rows += later.empty_rows;
        self
    }
}
