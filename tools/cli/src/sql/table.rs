//! Prints a JSON result as aligned tables while it arrives. A long result becomes several pages, each
//! with its own heading and widths. Numbers keep the server's digits.

use std::fmt;
use std::io::Read;

use nilas_base::counted;
use serde::de::{self, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;
use unicode_width::UnicodeWidthStr;

use crate::admin::number;
use crate::exit::Failure;
use crate::output::{Style, escape, size_text};

const PAGE_LINES_MAX: usize = 1000;
const PAGE_BYTES_MAX: usize = 16 << 20;
/// A longer cell is printed whole, but does not widen the other rows.
const PADDED_WIDTH_MAX: usize = 200;
const NULL: &str = "NULL";

type Output<'a> = &'a mut dyn FnMut(&str) -> Result<(), Failure>;

#[derive(Deserialize)]
struct Column {
    name: String,
    #[serde(rename = "type")]
    kind: String,
}

impl Column {
    fn is_numeric(&self) -> bool {
        let kind = self.kind.to_ascii_lowercase();
        let stem = kind.split(|it: char| !it.is_ascii_alphabetic()).next().unwrap_or_default();
        let stem = stem.trim_start_matches('u');
        stem.ends_with("int")
            || ["integer", "long", "float", "real", "double", "decimal"].contains(&stem)
    }
}

struct Printer<'a> {
    output: Output<'a>,
    columns: Vec<Column>,
    /// Lines of escaped cells; `None` is null. A row with line breaks has several.
    page: Vec<Vec<Option<String>>>,
    page_bytes: usize,
    rows_total: u64,
    statistics: Value,
    failure: Option<Failure>,
}

/// Writes the tables and a summary. An incomplete result gets no summary.
pub(super) fn print(result: impl Read, output: Output<'_>) -> Result<(), Failure> {
    let mut printer = Printer {
        output,
        columns: Vec::new(),
        page: Vec::new(),
        page_bytes: 0,
        rows_total: 0,
        statistics: Value::Null,
        failure: None,
    };
    let mut parser = serde_json::Deserializer::from_reader(result);
    if let Err(error) = parser.deserialize_map(&mut printer).and_then(|()| parser.end()) {
        return Err(printer.failure.unwrap_or(format!("cannot read the result: {error}").into()));
    }
    if !printer.columns.is_empty() && (printer.rows_total == 0 || !printer.page.is_empty()) {
        printer.write_page()?;
    }
    let summary = Style::Dim.paint(&printer.summary());
    (printer.output)(&summary)
}

impl Printer<'_> {
    fn add(&mut self, row: &[Box<RawValue>]) -> Result<(), Failure> {
        if row.len() != self.columns.len() {
            return Err("cannot read the result: a row does not match the columns"
                .to_owned()
                .into());
        }
        let cells: Vec<_> = row.iter().map(|value| cell_lines(value)).collect();
        let height = cells.iter().map(Vec::len).max().unwrap_or(0).max(1);
        let mut cells: Vec<_> = cells.into_iter().map(Vec::into_iter).collect();
        for _ in 0..height {
            let line = cells.iter_mut().map(|cell| cell.next().unwrap_or(Some(String::new())));
            self.page.push(line.collect());
        }
        self.page_bytes += row.iter().map(|value| value.get().len()).sum::<usize>();
        self.rows_total += 1;
        if self.page.len() >= PAGE_LINES_MAX || self.page_bytes >= PAGE_BYTES_MAX {
            self.write_page()?;
        }
        Ok(())
    }

    fn write_page(&mut self) -> Result<(), Failure> {
        let heading: Vec<_> = self.columns.iter().map(|it| Some(escape(&it.name))).collect();
        let width = |cell: &Option<String>| cell.as_deref().unwrap_or(NULL).width();
        let layout = self.columns.iter().enumerate().map(|(index, column)| {
            let widths = self.page.iter().chain([&heading]).map(|row| width(&row[index]));
            (widths.max().unwrap_or(0).min(PADDED_WIDTH_MAX), column.is_numeric())
        });
        let layout: Vec<(usize, bool)> = layout.collect();
        let line = |row: &Vec<Option<String>>| {
            let cells = row.iter().zip(&layout).map(|(cell, &(columns, is_right))| {
                let padding = " ".repeat(columns.saturating_sub(width(cell)));
                let text = cell.clone().unwrap_or_else(|| Style::Dim.paint(NULL));
                if is_right { padding + &text } else { text + &padding }
            });
            cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
        };
        let rule: Vec<_> = layout.iter().map(|(columns, _)| "-".repeat(*columns)).collect();
        let head = [Style::Bold.paint(&line(&heading)), Style::Dim.paint(&rule.join("  "))];
        let lines: Vec<_> = head.into_iter().chain(self.page.iter().map(line)).collect();
        (self.page, self.page_bytes) = (Vec::new(), 0);
        (self.output)(&(lines.join("\n") + "\n"))
    }

    fn summary(&self) -> String {
        let seconds = self.statistics["elapsed_ms"].as_f64().unwrap_or(0.0) / 1000.0;
        let what = match self.columns.is_empty() {
            true => "done".to_owned(),
            false => counted(self.rows_total, "row"),
        };
        match number(&self.statistics["files_read"]) {
            0 => format!("{what} in {seconds:.3} s"),
            files => {
                let bytes = size_text(number(&self.statistics["bytes_read"]));
                format!("{what} in {seconds:.3} s; {} and {bytes} read", counted(files, "file"))
            }
        }
    }
}

/// A mark shows each line break, so that the rest of a cell is not taken for another row.
fn cell_lines(value: &RawValue) -> Vec<Option<String>> {
    let marked = |line: &str| line.strip_suffix('\n').map_or(escape(line), |it| escape(it) + "↵");
    match serde_json::from_str::<Option<String>>(value.get()) {
        Ok(Some(text)) => text.split_inclusive('\n').map(|line| Some(marked(line))).collect(),
        Ok(None) => vec![None],
        Err(_) => vec![Some(escape(value.get()))],
    }
}

/// Visits both the result's object and its array of rows.
impl<'de> Visitor<'de> for &mut Printer<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a query result")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        while let Some(name) = fields.next_key::<String>()? {
            match name.as_str() {
                "columns" if self.rows_total == 0 => self.columns = fields.next_value()?,
                "rows" => fields.next_value_seed(&mut *self)?,
                "statistics" => self.statistics = fields.next_value()?,
                _ => drop(fields.next_value::<IgnoredAny>()?),
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut rows: A) -> Result<(), A::Error> {
        while let Some(row) = rows.next_element::<Vec<Box<RawValue>>>()? {
            if let Err(failure) = self.add(&row) {
                self.failure = Some(failure);
                return Err(de::Error::custom("a row was not printed"));
            }
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for &mut Printer<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, rows: D) -> Result<(), D::Error> {
        rows.deserialize_seq(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COLUMNS: &str =
        r#""columns":[{"name":"city","type":"Utf8"},{"name":"n","type":"Float64"}]"#;

    fn printed(result: &str) -> (String, bool) {
        let mut text = String::new();
        let mut collect = |line: &str| {
            text.extend([line, "\n"]);
            Ok(())
        };
        let is_complete = print(result.as_bytes(), &mut collect).is_ok();
        (text, is_complete)
    }

    #[test]
    fn cells_are_aligned_by_display_width_and_keep_their_digits() {
        let rows = r#"[["東京",0.30000000000000004],["\u001b\nb",null]]"#;
        let result = format!(r#"{{{COLUMNS},"rows":{rows},"statistics":{{"elapsed_ms":12}}}}"#);
        let expected = "\
city                       n
-------  -------------------
東京     0.30000000000000004
\\u{1b}↵                 NULL
b

2 rows in 0.012 s
";
        assert_eq!(printed(&result), (expected.to_owned(), true));
    }

    #[test]
    fn a_long_result_is_paged_and_a_truncated_one_has_no_summary() {
        let rows = vec![r#"["a",1]"#; 2 * PAGE_LINES_MAX].join(",");
        let (text, is_complete) = printed(&format!(r#"{{{COLUMNS},"rows":[{rows}]}}"#));
        assert!(is_complete && text.ends_with("\n2000 rows in 0.000 s\n"));
        assert_eq!((text.matches("city").count(), text.matches("a     1").count()), (2, 2000));
        let (text, is_complete) = printed(&format!(r#"{{{COLUMNS},"rows":[{rows}"#));
        assert!(!is_complete && !text.contains("rows in"));
    }
}
