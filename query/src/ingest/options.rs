//! The options of an upload, as they arrive in the URL and as they are used.
//! Each one overrides what would otherwise be detected.

use std::sync::Arc;

use encoding_rs::Encoding;
use serde::{Deserialize, Serialize};

use super::date::DateFormat;
use super::number::Mark;
use super::{invalid, shown};
use crate::error::{QueryError, Result};

/// The query string of an upload. A misspelt option is refused, since ignoring it could misread the file.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Parameters {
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
}

/// The kind of file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    #[default]
    Csv,
    Jsonl,
    Parquet,
}

/// Where a CSV file has its column names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Header {
    /// In the first row, or below a title.
    #[default]
    Detect,
    /// In the first row that is not empty, counting from this line.
    Line(u64),
    Absent,
}

/// Validated options.
#[derive(Clone, Default)]
pub struct Options {
    pub(super) format: Option<Format>,
    pub(super) create: bool,
    pub(super) delimiter: Option<u8>,
    pub(super) encoding: Option<&'static Encoding>,
    pub(super) header: Header,
    pub(super) null: Option<String>,
    pub(super) decimal: Option<Mark>,
    pub(super) date_format: Option<Arc<DateFormat>>,
    /// The options as given, for the digest of the request.
    pub(super) given: String,
}

impl Options {
    /// Checks the values of `parameters`.
    pub fn new(parameters: &Parameters) -> Result<Self> {
        let date_format = parameters.date_format.as_deref().map(|text| {
            let expected = "a pattern with day, month and year, such as %d/%m/%Y, and without %Z";
            DateFormat::new(text).map(Arc::new).ok_or_else(|| wrong("date_format", text, expected))
        });
        Ok(Self {
            format: parameters.format,
            create: parameters.create,
            delimiter: parameters.delimiter.as_deref().map(delimiter).transpose()?,
            encoding: parameters.encoding.as_deref().map(encoding).transpose()?,
            header: parameters.header.as_deref().map_or(Ok(Header::Detect), header)?,
            null: parameters.null.clone(),
            decimal: parameters.decimal.as_deref().map(decimal).transpose()?,
            date_format: date_format.transpose()?,
            given: serde_json::json!(parameters).to_string(),
        })
    }

    /// Refuses options that would have no effect on a file of this format.
    pub(super) fn check_format(&self, format: Format) -> Result<()> {
        let (is_csv, is_text) = (format == Format::Csv, format != Format::Parquet);
        let misplaced = [
            ("delimiter", self.delimiter.is_some() && !is_csv),
            ("header", self.header != Header::Detect && !is_csv),
            ("null", self.null.is_some() && !is_csv),
            ("decimal", self.decimal.is_some() && !is_csv),
            ("encoding", self.encoding.is_some() && !is_text),
            ("date_format", self.date_format.is_some() && !is_text),
        ];
        let Some((name, _)) = misplaced.iter().find(|(_, misplaced)| *misplaced) else {
            return Ok(());
        };
        let format = if is_text { "JSON Lines" } else { "Parquet" };
        Err(invalid(format!("the option {name} does not apply to a {format} file; leave it out")))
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

fn wrong(option: &str, value: &str, expected: &str) -> QueryError {
    invalid(format!("the option {option} is {}, but must be {expected}", shown(value)))
}
