//! A record: one dated run as CSV, facts of the machine and of the run as `# name: value` lines
//! before it. Records are kept under `perf/record/` and compared by ratio, never by absolutes.
//!
//! A suite's rows name their columns; a figure has three decimals; the reference's own ratio is 1.

use std::fmt::Write;
use std::str::FromStr;

use crate::error::{Error, Result};

/// A row of a record: what one server did in one cell.
pub trait RecordRow: Sized {
    /// Its columns, separated by commas.
    const COLUMNS: &'static str;

    /// Writes its line.
    fn write_to(&self, text: &mut String);

    /// Reads it back from the fields of a line, as many as there are columns.
    fn from_fields(fields: &[&str]) -> std::result::Result<Self, String>;

    /// What it is a row of, for people; no other row of the record has this name.
    fn name(&self) -> String;

    /// Its ratio to the reference.
    fn ratio(&self) -> f64;
}

/// One run.
#[derive(Clone, Debug, PartialEq)]
pub struct Record<R> {
    /// Facts of the machine and the run, in order.
    pub facts: Vec<(String, String)>,
    /// One row a server and cell.
    pub rows: Vec<R>,
}

impl<R: RecordRow> Record<R> {
    /// Whether `text` is a record of such rows.
    pub fn is_told_by(text: &str) -> bool {
        text.lines().find(|line| !line.starts_with("# ")) == Some(R::COLUMNS)
    }

    /// The record as text.
    pub fn to_csv(&self) -> String {
        let mut text = String::new();
        for (name, value) in &self.facts {
            let _ = writeln!(text, "# {name}: {}", value.replace('\n', " "));
        }
        let _ = writeln!(text, "{}", R::COLUMNS);
        for row in &self.rows {
            row.write_to(&mut text);
        }
        text
    }

    /// Reads back what [`Record::to_csv`] wrote.
    pub fn from_csv(text: &str) -> Result<Record<R>> {
        let mut record = Record { facts: Vec::new(), rows: Vec::new() };
        let mut columns_seen = false;
        for (index, line) in text.lines().enumerate() {
            let failed = |cause: String| Error::Record { line: index + 1, cause };
            if let Some(fact) = line.strip_prefix("# ") {
                let (name, value) =
                    fact.split_once(": ").ok_or_else(|| failed("a fact without value".into()))?;
                record.facts.push((name.to_owned(), value.to_owned()));
            } else if columns_seen {
                record.rows.push(row_of::<R>(line).map_err(failed)?);
            } else if line == R::COLUMNS {
                columns_seen = true;
            } else {
                return Err(failed(format!("the columns must be: {}", R::COLUMNS)));
            }
        }
        Ok(record)
    }
}

fn row_of<R: RecordRow>(line: &str) -> std::result::Result<R, String> {
    let fields: Vec<&str> = line.split(',').collect();
    let count = R::COLUMNS.split(',').count();
    if fields.len() != count {
        return Err(format!("{} fields in place of {count}", fields.len()));
    }
    R::from_fields(&fields)
}

/// A field without what would end it.
pub(crate) fn plain(field: &str) -> String {
    field.replace([',', '\n'], " ")
}

/// A field's number.
pub(crate) fn number<T: FromStr>(field: &str) -> std::result::Result<T, String> {
    field.parse().map_err(|_| format!("`{field}` is no number"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time_row::TimeRow;
    use crate::time_row::tests::row;
    use proptest::prelude::*;

    #[test]
    fn a_damaged_record_names_the_line() {
        let record = Record {
            facts: vec![("cores".into(), "2".into())],
            rows: vec![row("a", "0 ms", "ranges", 1.0)],
        };
        let text = record.to_csv();
        let damaged = text.replace("999", "many");
        assert!(matches!(
            Record::<TimeRow>::from_csv(&damaged),
            Err(Error::Record { line: 3, .. })
        ));
        let short = text.replace(",0.750", "");
        assert!(matches!(Record::<TimeRow>::from_csv(&short), Err(Error::Record { line: 3, .. })));
        let other = text.replace("suite,", "suit,");
        assert!(matches!(Record::<TimeRow>::from_csv(&other), Err(Error::Record { line: 2, .. })));
    }

    proptest! {
        #[test]
        fn a_record_is_read_back_as_written(
            value in "[ -~]{1,40}",
            ratio_thousandths in 1_u32..100_000,
            bytes in 1_u64..10_000_000,
        ) {
            let record = Record {
                facts: vec![("cpu_model".into(), value.clone()), ("cores".into(), "2".into())],
                rows: vec![
                    row("nilas", "0 ms", "ranges", f64::from(ratio_thousandths) / 1000.0),
                    TimeRow { bytes, ..row("nginx", "0 ms", "ranges", 1.0) },
                ],
            };
            prop_assert_eq!(Record::<TimeRow>::from_csv(&record.to_csv()).expect("own text"), record);
        }
    }
}
