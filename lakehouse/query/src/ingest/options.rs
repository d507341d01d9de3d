//! The options of a load, as they arrive in the URL or in SQL and as they are used.
//! Each one overrides what would otherwise be detected.

use std::sync::Arc;

use encoding_rs::Encoding;
use serde::{Deserialize, Serialize};

use super::date::DateFormat;
use super::names::fold;
use super::number::Mark;
use super::workbook::Area;
use super::{invalid, shown};
use crate::error::{QueryError, Result};

/// The query string of an upload. A misspelt option is refused, since ignoring it could misread the file.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Parameters {
    format: Option<Format>,
    // Left out of the digest: it does not change what is written.
    #[serde(default, skip_serializing)]
    create: bool,
    delimiter: Option<String>,
    encoding: Option<String>,
    header: Option<String>,
    null: Option<String>,
    decimal: Option<String>,
    date_format: Option<String>,
    // The digests of stored idempotency keys have none of the following, not even as null.
    #[serde(skip_serializing_if = "Option::is_none")]
    quote: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    escape: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    comment: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    short_rows: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sheet: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    range: Option<String>,
}

/// The kind of file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Format {
    #[default]
    Csv,
    /// As an option, the same as `Jsonl`. As a result, JSON that is not one object to a line.
    Json,
    Jsonl,
    Parquet,
    Xlsx,
}

/// Where a CSV file has its column names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Header {
    /// In the first row, or below a title.
    #[default]
    Detect,
    /// In the first row that is not empty, counting from this line.
    Line(u64),
    Absent,
}

/// What encloses a CSV value that contains a delimiter or a line break.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Quote {
    Character(u8),
    /// Quotes are ordinary characters.
    Absent,
}

/// How a quote is written within quotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Escape {
    Doubled,
    Backslash,
    /// In the text of a workbook's sheet: a backslash, which also writes line breaks as `\n` and `\r`.
    Sheet,
}

/// Validated options.
#[derive(Clone, Default)]
pub(crate) struct Options {
    pub(super) format: Option<Format>,
    pub(super) create: bool,
    pub(super) delimiter: Option<u8>,
    pub(super) encoding: Option<&'static Encoding>,
    pub(super) header: Header,
    pub(super) null: Option<String>,
    pub(super) decimal: Option<Mark>,
    pub(super) date_format: Option<Arc<DateFormat>>,
    pub(super) quote: Option<Quote>,
    pub(super) escape: Option<Escape>,
    pub(super) comment: Option<u8>,
    pub(super) short_rows: bool,
    /// The columns that stay text, or `*`.
    pub(super) text: Vec<String>,
    /// The path or glob of files in a bucket.
    pub(super) source: Option<String>,
    /// The name or number of a workbook's sheet.
    pub(super) sheet: Option<String>,
    pub(super) range: Option<Area>,
    /// The options as given, for the digest of the request.
    pub(super) given: String,
}

impl Options {
    /// Checks the values of `parameters`.
    pub(crate) fn new(parameters: &Parameters) -> Result<Self> {
        let date_format = parameters.date_format.as_deref().map(|text| {
            let expected = "a pattern with day, month and year, such as %d/%m/%Y, and without %Z";
            DateFormat::new(text).map(Arc::new).ok_or_else(|| wrong("date_format", text, expected))
        });
        let text = parameters.text.iter().flat_map(|names| names.split(','));
        let options = Self {
            format: parameters.format,
            create: parameters.create,
            delimiter: parameters.delimiter.as_deref().map(delimiter).transpose()?,
            encoding: parameters.encoding.as_deref().map(encoding).transpose()?,
            header: parameters.header.as_deref().map_or(Ok(Header::Detect), header)?,
            null: parameters.null.clone(),
            decimal: parameters.decimal.as_deref().map(decimal).transpose()?,
            date_format: date_format.transpose()?,
            quote: parameters.quote.as_deref().map(quote).transpose()?,
            escape: parameters.escape.as_deref().map(escape).transpose()?,
            comment: parameters.comment.as_deref().map(comment).transpose()?,
            short_rows: parameters.short_rows.as_deref().map_or(Ok(false), short_rows)?,
            text: text.map(fold).collect(),
            source: parameters.source.clone(),
            sheet: parameters.sheet.clone(),
            range: parameters.range.as_deref().map(range).transpose()?,
            given: serde_json::json!(parameters).to_string(),
        };
        let quote = options.quote_character();
        let backslash = (options.escape == Some(Escape::Backslash)).then_some(b'\\');
        let marks = [options.delimiter, quote, backslash, options.comment];
        if (1..marks.len()).any(|at| marks[at].is_some() && marks[..at].contains(&marks[at])) {
            return Err(invalid("the delimiter, quote, escape and comment character must differ"));
        }
        Ok(options)
    }

    /// For a file of a known format. CSV has its header in the first line.
    pub(super) fn with_column_names(format: Format) -> Result<Self> {
        let header = (format == Format::Csv).then(|| "true".to_owned());
        Self::new(&Parameters { format: Some(format), header, ..Parameters::default() })
    }

    pub(super) fn quote_character(&self) -> Option<u8> {
        match self.quote {
            None => Some(b'"'),
            Some(Quote::Character(quote)) => Some(quote),
            Some(Quote::Absent) => None,
        }
    }

    /// Whether these are the options for the text of a workbook's sheet.
    pub(super) fn is_sheet(&self) -> bool {
        self.escape == Some(Escape::Sheet)
    }

    /// Whether the option `text` names this column.
    pub(super) fn keeps_text(&self, name: &str) -> bool {
        self.text.iter().any(|given| given == "*" || given == name)
    }

    /// Refuses options that would have no effect on a file of this format.
    pub(super) fn check_format(&self, format: Format) -> Result<()> {
        let (is_csv, is_text) = (format == Format::Csv, format != Format::Parquet);
        let is_workbook = format == Format::Xlsx;
        let has_cells = is_csv || is_workbook;
        let misplaced = [
            ("sheet", self.sheet.is_some() && !is_workbook),
            ("range", self.range.is_some() && !is_workbook),
            ("delimiter", self.delimiter.is_some() && !is_csv),
            ("header", self.header != Header::Detect && !has_cells),
            ("null", self.null.is_some() && !has_cells),
            ("decimal", self.decimal.is_some() && !is_csv),
            ("quote", self.quote.is_some() && !is_csv),
            ("escape", self.escape.is_some() && !is_csv),
            ("comment", self.comment.is_some() && !is_csv),
            ("short_rows", self.short_rows && !is_csv),
            ("text", !self.text.is_empty() && !has_cells),
            ("encoding", self.encoding.is_some() && (!is_text || is_workbook)),
            ("date_format", self.date_format.is_some() && !is_text),
        ];
        let Some((name, _)) = misplaced.iter().find(|(_, misplaced)| *misplaced) else {
            return Ok(());
        };
        let format = match format {
            Format::Csv => "a CSV",
            Format::Json | Format::Jsonl => "a JSON",
            Format::Parquet => "a Parquet",
            Format::Xlsx => "an Excel",
        };
        Err(invalid(format!("the option {name} does not apply to {format} file; leave it out")))
    }
}

fn delimiter(text: &str) -> Result<u8> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        &[byte] if !byte.is_ascii_alphanumeric() && !b"\"\r\n".contains(&byte) => Ok(byte),
        _ => Err(wrong("delimiter", text, "tab or one ASCII punctuation character")),
    }
}

fn encoding(text: &str) -> Result<&'static Encoding> {
    let label = if text.eq_ignore_ascii_case("latin-1") { "latin1" } else { text };
    Encoding::for_label_no_replacement(label.as_bytes())
        .ok_or_else(|| wrong("encoding", text, "a name such as utf-8, windows-1250 or shift_jis"))
}

fn header(text: &str) -> Result<Header> {
    match (text, text.parse()) {
        ("true", _) => Ok(Header::Line(1)),
        ("false", _) => Ok(Header::Absent),
        (_, Ok(line @ 1..)) => Ok(Header::Line(line)),
        _ => Err(wrong("header", text, "true, false or the header's line number, counted from 1")),
    }
}

fn decimal(text: &str) -> Result<Mark> {
    match text {
        "." | "point" => Ok(Mark::Point),
        "," | "comma" => Ok(Mark::Comma),
        _ => Err(wrong("decimal", text, "\".\" or \",\"")),
    }
}

fn quote(text: &str) -> Result<Quote> {
    match text {
        "\"" | "double" => Ok(Quote::Character(b'"')),
        "'" | "single" => Ok(Quote::Character(b'\'')),
        "" | "none" => Ok(Quote::Absent),
        _ => Err(wrong("quote", text, "double, single or none")),
    }
}

fn escape(text: &str) -> Result<Escape> {
    match text {
        "\"" | "quote" => Ok(Escape::Doubled),
        "\\" | "backslash" => Ok(Escape::Backslash),
        _ => Err(wrong("escape", text, "backslash, or quote for doubled quotes")),
    }
}

fn comment(text: &str) -> Result<u8> {
    match text.as_bytes() {
        &[byte] if byte.is_ascii_punctuation() => Ok(byte),
        _ => Err(wrong("comment", text, "one ASCII punctuation character, such as #")),
    }
}

fn short_rows(text: &str) -> Result<bool> {
    text.parse().map_err(|_| wrong("short_rows", text, "true or false"))
}

fn range(text: &str) -> Result<Area> {
    Area::parse(text).ok_or_else(|| wrong("range", text, "cells such as B3:F200, or B3:F"))
}

fn wrong(option: &str, value: &str, expected: &str) -> QueryError {
    invalid(format!("the option {option} is {}, but must be {expected}", shown(value)))
}
