//! A record: one dated run as CSV, facts of the machine and of the run as `# name: value` lines
//! before it. Records are kept under `perf/record/` and compared by ratio, never by absolutes.
//!
//! The reference's own ratio is 1.

use std::fmt::Write;

use serde::de::DeserializeOwned;
use serde::{Serialize, Serializer};

use crate::error::{Error, Result};

/// A row of a record: what one server did in one cell.
pub trait RecordRow: Serialize + DeserializeOwned {
    /// Its columns, separated by commas. They are read and written by position, in the order of
    /// the fields, and those of a nested struct take its place.
    const COLUMNS: &'static str;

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
    pub(crate) fn is_told_by(text: &str) -> bool {
        text.lines().find(|line| !line.starts_with("# ")) == Some(R::COLUMNS)
    }

    /// The record as text.
    pub fn to_csv(&self) -> String {
        let mut text = String::new();
        for (name, value) in &self.facts {
            let _ = writeln!(text, "# {name}: {}", value.replace('\n', " "));
        }
        let _ = writeln!(text, "{}", R::COLUMNS);
        let mut writer = csv::WriterBuilder::new().has_headers(false).from_writer(Vec::new());
        for row in &self.rows {
            writer.serialize(row).expect("a row has only text and numbers");
        }
        text + &String::from_utf8_lossy(&writer.into_inner().expect("a vector takes any bytes"))
    }

    /// Reads back what [`Record::to_csv`] wrote.
    pub(crate) fn from_csv(text: &str) -> Result<Record<R>> {
        let mut facts = Vec::new();
        for fact in text.lines().map_while(|line| line.strip_prefix("# ")) {
            let (name, value) = fact.split_once(": ").ok_or_else(|| Error::Record {
                line: facts.len() + 1,
                cause: "a fact without value".to_owned(),
            })?;
            facts.push((name.to_owned(), value.to_owned()));
        }
        if !Self::is_told_by(text) {
            let cause = format!("the columns must be: {}", R::COLUMNS);
            return Err(Error::Record { line: facts.len() + 1, cause });
        }
        let failed = |error: csv::Error| Error::Record {
            line: error.position().map_or(0, |position| position.line() as usize),
            cause: error.to_string(),
        };
        let mut reader = csv::ReaderBuilder::new().comment(Some(b'#')).from_reader(text.as_bytes());
        let rows = reader.records().map(|fields| fields?.deserialize(None));
        Ok(Record { facts, rows: rows.collect::<csv::Result<_>>().map_err(failed)? })
    }
}

/// Writes a name with spaces for its commas. Rows are matched by name, and existing records spell
/// their names in this way.
pub(crate) fn plain<S: Serializer>(name: &str, to: S) -> std::result::Result<S::Ok, S::Error> {
    to.serialize_str(&name.replace([',', '\n'], " "))
}

/// Writes a figure with `COUNT` decimals.
pub(crate) fn decimals<const COUNT: usize, S: Serializer>(
    figure: &f64,
    to: S,
) -> std::result::Result<S::Ok, S::Error> {
    to.serialize_str(&format!("{figure:.COUNT$}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk_read::DiskReadRow;
    use crate::keep::RECORD_FOLDER;
    use crate::recovery::RecoveryRow;
    use crate::replay::ReplayRow;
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

    fn check_committed_records<R: RecordRow>(suite: &str) {
        let entries = std::fs::read_dir(RECORD_FOLDER).expect("the folder of records");
        let paths: Vec<_> = entries
            .map(|entry| entry.expect("an entry").path())
            .filter(|path| path.to_string_lossy().ends_with(&format!("Z-{suite}.csv")))
            .collect();
        assert!(!paths.is_empty(), "{suite} has no record");
        for path in paths {
            let text = std::fs::read_to_string(&path).expect("text");
            let record = Record::<R>::from_csv(&text).expect("a committed record");
            assert_eq!(record.to_csv(), text, "{}", path.display());
        }
    }

    #[test]
    fn committed_records_are_read_and_written_back_unchanged() {
        check_committed_records::<TimeRow>("cold-read");
        check_committed_records::<DiskReadRow>("disk-read");
        check_committed_records::<RecoveryRow>("recovery");
        check_committed_records::<ReplayRow>("replay");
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
