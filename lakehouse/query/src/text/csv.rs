//! Rows as CSV. As in PostgreSQL, a null is an empty field and an empty string is `""`, a distinction that
//! Arrow's writer loses. Lists, structs and maps are written as JSON.

use datafusion::arrow::array::{Array, ArrayRef, RecordBatch};
use datafusion::arrow::buffer::NullBuffer;
use datafusion::arrow::datatypes::{FieldRef, Schema};
use datafusion::arrow::json::writer::{EncoderOptions, NullableEncoder};
use datafusion::arrow::util::display::{ArrayFormatter, FormatOptions};

use super::json;
use crate::error::Result;

/// A spreadsheet runs a cell that starts with one of these as a formula.
const FORMULA_STARTS: [char; 6] = ['=', '+', '-', '@', '\t', '\r'];

/// Appends the line of column names.
pub(crate) fn write_header(schema: &Schema, escapes_formulas: bool, out: &mut Vec<u8>) {
    for (index, field) in schema.fields().iter().enumerate() {
        write_field(field.name(), escapes_formulas, out);
        out.push(if index + 1 == schema.fields().len() { b'\n' } else { b',' });
    }
}

/// Appends a line for each row.
pub(crate) fn write_rows(
    batch: &RecordBatch,
    escapes_formulas: bool,
    out: &mut Vec<u8>,
) -> Result<()> {
    let options = json::options();
    let columns = batch.schema_ref().fields().iter().zip(batch.columns());
    let columns = columns.map(|(field, array)| Column::new(field, array, &options));
    let mut columns = columns.collect::<Result<Vec<_>>>()?;
    let mut text = String::new();
    for row in 0..batch.num_rows() {
        for (index, column) in columns.iter_mut().enumerate() {
            if column.nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row)) {
                column.read(row, &mut text)?;
                write_field(&text, escapes_formulas && column.is_text, out);
            }
            out.push(if index + 1 == batch.num_columns() { b'\n' } else { b',' });
        }
    }
    Ok(())
}

struct Column<'a> {
    values: Values<'a>,
    nulls: Option<NullBuffer>,
    /// A negative number is not a formula, and must stay a number.
    is_text: bool,
}

enum Values<'a> {
    Plain(ArrayFormatter<'a>),
    Nested(NullableEncoder<'a>),
}

impl<'a> Column<'a> {
    fn new(field: &'a FieldRef, array: &'a ArrayRef, options: &'a EncoderOptions) -> Result<Self> {
        let kind = array.data_type();
        let values = if kind.is_nested() {
            Values::Nested(json::encoder(field, array, options)?)
        } else {
            let strict = FormatOptions::new().with_display_error(false);
            Values::Plain(ArrayFormatter::try_new(array, &strict)?)
        };
        Ok(Self { values, nulls: array.logical_nulls(), is_text: !kind.is_numeric() })
    }

    fn read(&mut self, row: usize, text: &mut String) -> Result<()> {
        text.clear();
        match &mut self.values {
            Values::Plain(formatter) => formatter.value(row).write(text)?,
            Values::Nested(encoder) => {
                let mut json = Vec::new();
                encoder.encode(row, &mut json);
                text.push_str(&String::from_utf8_lossy(&json));
            }
        }
        Ok(())
    }
}

fn write_field(text: &str, escapes_formulas: bool, out: &mut Vec<u8>) {
    let is_escaped = escapes_formulas && text.starts_with(FORMULA_STARTS);
    // Some spreadsheets split at semicolons and tabs, where a formula could start as well.
    if !(is_escaped || text.is_empty() || text.contains([',', '"', '\n', '\r', ';', '\t'])) {
        return out.extend_from_slice(text.as_bytes());
    }
    out.extend_from_slice(if is_escaped { b"\"'" } else { b"\"" });
    out.extend_from_slice(text.replace('"', "\"\"").as_bytes());
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_reader_gets_the_text_back(text in "[a=,;\" \r\n\té-]{0,8}", escapes: bool) {
            let mut line = Vec::new();
            write_field(&text, escapes, &mut line);
            let mut reader = ::csv::ReaderBuilder::new().has_headers(false).from_reader(&line[..]);
            let records: Vec<_> = reader.records().map(|record| record.unwrap()).collect();
            let prefix = if escapes && text.starts_with(['=', '-', '\t', '\r']) { "'" } else { "" };
            prop_assert_eq!(records, [::csv::StringRecord::from(vec![format!("{prefix}{text}")])]);
        }
    }
}
