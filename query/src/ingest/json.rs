//! Reads rows that are JSON objects: the lines of a JSON Lines file, or the rows of a commit request.
//! Keys are matched with columns by name. An unknown or repeated key is an error.

mod shape;
pub(super) mod value;

use std::collections::BTreeSet;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{Fields, SchemaRef};
use futures::TryStreamExt;
use serde_json::value::RawValue;

use self::shape::{Keys, Walk};
use self::value::Entries;
use super::blocks::{Blocks, Start, line_ends};
use super::column::{self, Budget, Record, built_field};
use super::names::Names;
use super::options::Options;
use super::spool::Spool;
use super::{Source, empty_file, invalid, schema_of, shown};
use crate::error::{QueryError, Result};

/// Converts objects to a batch of those columns of `schema` that occur in them. Errors name the
/// row, counted from 1, the column and the value.
pub fn json_rows(rows: &[Box<RawValue>], schema: &SchemaRef) -> Result<RecordBatch> {
    let objects = || {
        (1..).zip(rows).map(|(number, row)| {
            let place = Place { noun: "row", number };
            place.object(row.get()).map(|entries| (place, entries))
        })
    };
    let keys = survey_keys(objects(), &Options::default(), false)?;
    let fields = used_fields(&keys, schema, "row")?;
    convert(objects(), Record::new(&fields, &None))
}

/// Whether a file of unknown format is meant as JSON, even if a comment or code fence spoils it.
pub fn starts_like_json(start: &[u8]) -> bool {
    let lines = start.split(|byte| *byte == b'\n');
    let content = lines.skip_while(|line| matches!(line, [b'`' | b'/' | b'#', ..])).flatten();
    let mut bytes = content.filter(|byte| !byte.is_ascii_whitespace());
    matches!(
        (bytes.next(), bytes.next()),
        (Some(b'{'), Some(b'"' | b'}')) | (Some(b'['), Some(b'{'))
    )
}

/// Finds the columns of a JSON Lines file, and their types if there is no `table`.
pub(super) async fn survey(
    file: Spool,
    options: &Options,
    table: Option<&SchemaRef>,
    notes: &mut Vec<String>,
) -> Result<Source> {
    let first = Start { offset: file.offset, line: 1 };
    let blocks = Blocks::cut(file.clone(), first, |bytes| line_ends(bytes).last()).await?;
    let (shared, infers_types) = (options.clone(), table.is_none());
    let mut surveys =
        blocks.map(move |text, line| survey_keys(lines(text, line), &shared, infers_types));
    let mut keys = Keys::default();
    let mut walk = Walk { line: 1, date_format: None, infers_types, keys: 0 };
    while let Some(later) = surveys.try_next().await? {
        keys.merge(later, &mut walk).map_err(|reason| Place::line(walk.line).error(&reason))?;
    }
    if keys.keys.is_empty() {
        return Err(empty_file());
    }
    let fields = match table {
        Some(table) => used_fields(&keys, table, "line")?,
        None => keys.infer("", notes),
    };

    // Missing keys take no text, so a batch is also limited to one value for each byte of a block.
    let lines_max = (file.block_bytes() as usize / column::width(&fields)).max(1);
    let blocks =
        Blocks::cut(file, first, move |bytes| line_ends(bytes).take(lines_max).last()).await?;
    let (schema, format) = (schema_of(fields.iter().cloned()), options.date_format.clone());
    let batches = move || {
        let (fields, format) = (fields.clone(), format.clone());
        blocks.batches(move |text, line| convert(lines(text, line), Record::new(&fields, &format)))
    };
    Ok(Source { schema, batches: Box::new(batches) })
}

/// A line of a file, or a row of a request.
#[derive(Clone, Copy)]
struct Place {
    noun: &'static str,
    number: u64,
}

impl Place {
    fn line(number: u64) -> Self {
        Self { noun: "line", number }
    }

    fn error(self, reason: &str) -> QueryError {
        invalid(format!("{} {}: {reason}", self.noun, self.number)).at(self.number, 1)
    }

    fn column_error(self, position: usize, reason: &str) -> QueryError {
        invalid(format!("{} {}, column {reason}", self.noun, self.number))
            .at(self.number, position as u64)
    }

    fn object(self, text: &str) -> Result<Entries<'_>> {
        value::object(text).map_err(|error| {
            let rest = text.get(error.column().saturating_sub(1)..).unwrap_or_default();
            if let Some(word) = ["NaN", "Infinity"].iter().find(|word| rest.starts_with(**word)) {
                return self.error(&format!("JSON has no value {word}; write null instead"));
            }
            let reason = if text.starts_with('{') {
                value::reason(&error)
            } else {
                "it does not start with {".into()
            };
            let (text, noun) = (shown(text), self.noun);
            self.error(&format!(
                "{text} is not a JSON object ({reason}); each {noun} must be one whole object, not \
                 an array or part of one"
            ))
        })
    }
}

/// The objects in a block. Blank lines are skipped, as are the byte order marks of joined files.
fn lines(text: &str, first_line: u64) -> impl Iterator<Item = Result<(Place, Entries<'_>)>> {
    let mut start = 0;
    let ends = line_ends(text.as_bytes()).chain([text.len()]);
    (first_line..).zip(ends).filter_map(move |(number, end)| {
        let line = text[start..end].trim_start_matches('\u{feff}').trim_ascii();
        start = end;
        let place = Place::line(number);
        (!line.is_empty()).then(|| place.object(line).map(|entries| (place, entries)))
    })
}

fn survey_keys<'a>(
    objects: impl Iterator<Item = Result<(Place, Entries<'a>)>>,
    options: &Options,
    infers_types: bool,
) -> Result<Keys> {
    let mut keys = Keys::default();
    let mut walk =
        Walk { line: 1, date_format: options.date_format.as_deref(), infers_types, keys: 0 };
    for object in objects {
        let (place, entries) = object?;
        walk.line = place.number;
        keys.add(&entries, &mut walk, 1).map_err(|reason| place.error(&reason))?;
    }
    Ok(keys)
}

/// The table's columns that `keys` name, in the table's order.
fn used_fields(keys: &Keys, table: &SchemaRef, noun: &'static str) -> Result<Fields> {
    let names = Names::new(table.fields());
    let indexes = keys.keys.iter().map(|key| {
        let place = Place { noun, number: key.line };
        names.find(&key.name).map_err(|reason| place.column_error(1, &reason))
    });
    let indexes: BTreeSet<usize> = indexes.collect::<Result<_>>()?;
    Ok(indexes.into_iter().map(|index| built_field(table.field(index))).collect())
}

fn convert<'a>(
    objects: impl Iterator<Item = Result<(Place, Entries<'a>)>>,
    mut record: Record,
) -> Result<RecordBatch> {
    let (mut budget, mut rows) = (Budget::full(), 0);
    for object in objects {
        let (place, entries) = object?;
        budget.spend(record.width).map_err(|reason| place.error(&reason))?;
        let pushed = record.push(&entries, &mut budget);
        pushed.map_err(|(position, reason)| place.column_error(position, &reason))?;
        rows += 1;
    }
    column::batch(record.columns, rows)
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::json::LineDelimitedWriter;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn load(text: &str) -> Result<RecordBatch> {
        let fields =
            survey_keys(lines(text, 1), &Options::default(), true)?.infer("", &mut Vec::new());
        convert(lines(text, 1), Record::new(&fields, &None))
    }

    fn any_value() -> impl Strategy<Value = Value> {
        let scalar = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<f64>().prop_map(Value::from),
            "2024-01-0[0-9]|.{0,4}".prop_map(Value::from),
        ];
        scalar.prop_recursive(3, 12, 3, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
                prop::collection::btree_map("[abc]", inner, 0..3).prop_map(|map| json!(map)),
            ]
        })
    }

    proptest! {
        #[test]
        fn inferred_types_hold_every_value(values in prop::collection::vec(any_value(), 1..5)) {
            let text: String = values.iter().map(|value| format!("{}\n", json!({ "v": value }))).collect();
            prop_assert_eq!(load(&text).unwrap().num_rows(), values.len());
        }

        #[test]
        fn nested_rows_read_back(rows in prop::collection::vec((any::<i64>(), prop::collection::vec(".{0,5}", 0..3)), 1..5)) {
            let row = |(n, words): &(i64, Vec<String>)| format!("{}\n", json!({ "a": { "n": n }, "b": [words] }));
            let text: String = rows.iter().map(row).collect();
            let mut writer = LineDelimitedWriter::new(Vec::new());
            writer.write(&load(&text).unwrap()).unwrap();
            prop_assert_eq!(String::from_utf8(writer.into_inner()).unwrap(), text);
        }

        #[test]
        fn no_text_panics(text in r#"(\{"a":|[\[\]{},:"\\\n\r1eé-]|null){0,12}"#) {
            let _ = load(&text);
        }
    }
}
