//! Both passes over one CSV file: the survey of its rows and values, and their conversion to batches.
//! Every row must have the header's fields, so a stray delimiter or a cut-off line shifts nothing.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::FieldRef;
use futures::TryStreamExt;
use memchr::memrchr2;
use nilas_base::{MIB, counted};

use super::columns::Mapping;
use super::layout::Layout;
use super::rows::{Cell, Rows};
use super::strays::{Strays, refuse_comment, refuse_header};
use crate::error::Result;
use crate::ingest::blocks::{Blocks, Start};
use crate::ingest::column::{self, Budget, Column};
use crate::ingest::names::Names;
use crate::ingest::options::{Header, Options};
use crate::ingest::profile::Profile;
use crate::ingest::spool::Spool;
use crate::ingest::upload::blocking;
use crate::ingest::{invalid, shown};

/// Bytes in which the header must end.
const SAMPLE_BYTES: u64 = MIB;
/// Short rows add nulls that take no text. Blocks shrink so that at most this many columns do so freely.
const PADDED_COLUMNS_MAX: u64 = 8;

/// What both passes need to read a block.
pub(crate) struct BlockReader {
    pub layout: Layout,
    pub options: Options,
}

/// What a pass over some rows found.
#[derive(Default)]
pub(crate) struct Survey {
    pub profiles: Vec<Profile>,
    pub rows: u64,
    pub empty_rows: u64,
    pub strays: Strays,
    /// Where the last row starts.
    pub last_line: u64,
    /// The first row whose quotes join lines that each have all fields.
    pub joined_line: Option<u64>,
    /// Whether a value that was read without quoting is enclosed in quotes.
    pub has_enclosed_value: bool,
}

/// A file whose rows all have the right shape.
pub(crate) struct SurveyedFile {
    pub reader: Arc<BlockReader>,
    pub starts: Arc<[Start]>,
    pub survey: Survey,
}

impl BlockReader {
    /// Finds the layout. `table` has the existing columns.
    pub(crate) async fn open(
        file: &Spool,
        options: Options,
        table: Option<Arc<Names>>,
    ) -> Result<Self> {
        let file = file.clone();
        blocking(move |_| Self::new(&file, options, table.as_deref())).await
    }

    /// Checks the shape of every row, and profiles the values.
    pub(crate) async fn survey_file(self, file: &Spool) -> Result<SurveyedFile> {
        let Layout { dialect, data, .. } = self.layout;
        let first = Start { offset: file.offset + data.offset, ..data };
        let padded = if self.options.short_rows { self.layout.names.len() as u64 } else { 1 };
        let block_bytes = file.block_bytes().div_ceil(padded.div_ceil(PADDED_COLUMNS_MAX));
        let rows_end = move |bytes: &[u8]| dialect.rows_end(bytes);
        let blocks = Blocks::cut(file.clone(), first, block_bytes, rows_end).await?;

        let reader = Arc::new(self);
        let shared = reader.clone();
        let surveys = blocks.map(move |text, line| shared.survey(text, line));
        let merge = |survey: Survey, later| std::future::ready(Ok(survey.merge(later)));
        let survey = surveys.try_fold(reader.empty_survey(), merge).await?;
        Ok(SurveyedFile { reader, starts: blocks.starts(), survey })
    }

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
            null if self.options.is_sheet() => text.is_empty() || null.as_deref() == Some(text),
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
            refuse_comment(&self.layout, &cells, line)?;
            self.check_width(&cells, line)?;
            if rows.line > line + 1 || rows.offset == text.len() {
                let is_joined = rows.joins_whole_lines(self.layout.names.len());
                survey.joined_line = survey.joined_line.or(is_joined.then_some(line));
            }
            if self.layout.dialect.quote.is_none() {
                survey.has_enclosed_value |= cells.iter().any(|cell| is_enclosed(&cell.text));
            }
            if self.options.header == Header::Detect {
                refuse_header(&self.layout, &cells, line)?;
            }
            survey.strays.add(&cells, line);
            for (profile, cell) in survey.profiles.iter_mut().zip(&cells) {
                match self.value(cell, false) {
                    Some(value) if cell.quoted && self.options.is_sheet() => {
                        profile.add_text_cell(value, line, format);
                    }
                    Some(value) => profile.add(value, line, format),
                    None => {}
                }
            }
            std::mem::swap(&mut cells, &mut last);
            (last_line, survey.rows) = (line, survey.rows + 1);
        }
        survey.strays.end(&last, last_line, &self.options);
        Ok(Survey { empty_rows: rows.empty_rows, last_line, ..survey })
    }

    /// Empty fields after the header's last one are harmless.
    #[inline]
    fn check_width(&self, cells: &[Cell], line: u64) -> Result<()> {
        let width = self.layout.names.len();
        let extra = cells.get(width..);
        if extra.map_or(self.options.short_rows, |extra| extra.iter().all(Cell::is_blank)) {
            return Ok(());
        }
        let position = if extra.is_some() { width } else { cells.len() - 1 };
        let advice = match extra {
            _ if cells[0].text.starts_with('#') => "pass comment=# if such lines are comments",
            Some(_) => {
                "put values that contain it in quotes, or see the option delimiter and the option \
                 header"
            }
            None => {
                "the file may be truncated; complete or remove the line, or pass short_rows=true \
                 to read missing fields as null"
            }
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

    /// Converts a block that the survey has accepted. Each of `wanted` is a column and its source.
    pub(crate) fn convert(
        &self,
        text: &str,
        first_line: u64,
        wanted: &[(FieldRef, Mapping)],
        mut budget: Budget,
    ) -> Result<RecordBatch> {
        let columns =
            wanted.iter().map(|(field, it)| Column::new(field.clone(), it.notation.clone()));
        let mut columns: Vec<Column> = columns.collect();
        let width = column::width(&wanted.iter().map(|(field, _)| field.clone()).collect());
        let mut rows = Rows::new(text, first_line, self.layout.dialect);
        let (mut cells, mut count) = (Vec::new(), 0);
        while let Some(line) = rows.read(&mut cells)? {
            budget.spend(width).map_err(|reason| invalid(format!("line {line}: {reason}")))?;
            for (column, (_, Mapping { position, .. })) in columns.iter_mut().zip(wanted) {
                let cell = cells.get(*position);
                let pushed = match cell.and_then(|cell| self.value(cell, column.is_text())) {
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

/// Whether the text starts and ends with a quote.
pub(crate) fn is_enclosed(text: &str) -> bool {
    matches!(text.as_bytes(), [b'"', .., b'"'])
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
            self.last_line = later.last_line;
        }
        self.joined_line = self.joined_line.or(later.joined_line);
        self.has_enclosed_value |= later.has_enclosed_value;
        self.rows += later.rows;
        self.empty_rows += later.empty_rows;
        self
    }
}
