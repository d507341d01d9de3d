//! Reads rows that are JSON objects: those in a file, or the rows of a commit request.
//! Keys are matched with columns by name. An unknown or repeated key is an error.

mod framing;
mod shape;
pub(super) mod value;

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{Fields, SchemaRef};
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use serde_json::value::RawValue;

use self::framing::Framing;
use self::shape::{Keys, Walk};
use self::value::Entries;
use super::blocks::Blocks;
use super::column::{self, Budget, Record, built_field};
use super::input::{Input, Text};
use super::names::Names;
use super::options::{Format, Options};
use super::source::{Batches, Goal, Part, Reader, Surveyed, Wanted, each};
use super::{Detected, empty_file, invalid, shown};
use crate::error::{QueryError, Result};

/// Converts objects to a batch of those columns of `schema` that occur in them. Errors name the
/// row, counted from 1, the column and the value.
pub(crate) fn json_rows(rows: &[Box<RawValue>], schema: &SchemaRef) -> Result<RecordBatch> {
    let objects = || {
        (1..).zip(rows).map(|(number, row)| {
            let place = Place { noun: "row", number };
            place.object(row.get()).map(|entries| (place, entries))
        })
    };
    let (keys, _) = survey_keys(objects(), &Options::default(), false)?;
    let fields = used_fields(&keys, schema, "row")?;
    convert(objects(), Record::new(&fields, &None), Budget::full())
}

/// Whether a file of unknown format is meant as JSON, even if a comment or code fence spoils it.
pub(crate) fn starts_like_json(start: &[u8]) -> bool {
    let lines = start.split(|byte| *byte == b'\n');
    let content = lines.skip_while(|line| matches!(line, [b'`' | b'/' | b'#', ..])).flatten();
    let mut bytes = content.filter(|byte| !byte.is_ascii_whitespace());
    matches!(
        (bytes.next(), bytes.next()),
        (Some(b'{'), Some(b'"' | b'}')) | (Some(b'['), Some(b'{' | b'[' | b']' | b'"'))
    )
}

/// Finds the columns of JSON files, and their types unless a table has them.
pub(super) async fn survey(inputs: Vec<Input>, options: &Options, goal: &Goal) -> Result<Surveyed> {
    let (options, infers_types) = (Arc::new(options.clone()), goal.table().is_none());
    let shared = options.clone();
    let mut files =
        each(inputs, move |input| survey_file(input, shared.clone(), infers_types).boxed());
    let (mut all_keys, mut rows, mut detected) = (Keys::default(), 0, None);
    let mut walk = Walk { line: 1, date_format: None, infers_types, keys: 0 };
    let mut surveyed = Vec::new();
    while let Some((input, file)) = files.try_next().await? {
        let own = goal.table().map(|table| used_fields(&file.keys, table, "line"));
        let own = own.transpose().map_err(|error| input.error(error))?;
        all_keys.merge(file.keys, &mut walk).map_err(|reason| input.error(invalid(reason)))?;
        rows += file.rows;
        Detected::add(&mut detected, &input, file.detected);
        surveyed.push((input, own));
    }
    let mut detected = detected.filter(|_| !all_keys.keys.is_empty()).ok_or_else(empty_file)?;
    let columns = match goal.table() {
        Some(table) => used_fields(&all_keys, table, "line")?,
        None => all_keys.infer("", &mut detected.notes),
    };
    if rows == 1 && infers_types && columns.iter().any(|field| field.data_type().is_nested()) {
        let note = "the file is one object and was read as one row; if it wraps the rows, send \
                    their array alone";
        detected.notes.push(note.to_owned());
    }
    let parts = surveyed.into_iter().map(|(input, own)| {
        let fields = own.unwrap_or_else(|| columns.clone());
        Part { input, reader: Arc::new(FileReader { fields, options: options.clone() }) }
    });
    Ok(Surveyed { parts: parts.collect(), columns, rows, detected })
}

struct SurveyedFile {
    keys: Keys,
    rows: u64,
    detected: Detected,
}

async fn survey_file(
    input: Input,
    options: Arc<Options>,
    infers_types: bool,
) -> Result<SurveyedFile> {
    let Text { file, mut detected } = input.text(&options).await?;
    if !matches!(detected.format, Format::Json | Format::Jsonl) {
        return Err(invalid("the file is not JSON, unlike the first one; narrow the glob"));
    }
    let (framing, file, first) = Framing::detect(file)?;
    detected.format = if framing == Framing::Lines { Format::Jsonl } else { Format::Json };
    let rows_end = move |bytes: &[u8]| framing.rows_end(bytes, usize::MAX);
    let blocks = Blocks::cut(file.clone(), first, file.block_bytes(), rows_end).await?;
    let mut surveys = blocks
        .map(move |text, line| survey_keys(framing.objects(text, line), &options, infers_types));
    let (mut keys, mut rows) = (Keys::default(), 0);
    let mut walk = Walk { line: 1, date_format: None, infers_types, keys: 0 };
    while let Some((later, count)) = surveys.try_next().await? {
        keys.merge(later, &mut walk).map_err(|reason| Place::line(walk.line).error(&reason))?;
        rows += count;
    }
    if rows == 0 {
        return Err(empty_file());
    }
    Ok(SurveyedFile { keys, rows, detected })
}

/// The second pass over one file.
struct FileReader {
    /// They have a place for every key in the file.
    fields: Fields,
    options: Arc<Options>,
}

impl Reader for FileReader {
    fn read(self: Arc<Self>, input: Input, wanted: Wanted) -> Batches {
        let start = async move {
            let (framing, file, first) = Framing::detect(input.text(&self.options).await?.file)?;
            // Missing keys take no text, so a batch is also limited to one value for each byte of a block.
            let block_bytes = file.block_bytes();
            let rows_max = (block_bytes as usize / column::width(&self.fields).max(1)).max(1);
            let rows_end = move |bytes: &[u8]| framing.rows_end(bytes, rows_max);
            let blocks = Blocks::cut(file, first, block_bytes, rows_end).await?;
            let names = Names::new(&self.fields);
            let kept: Vec<usize> =
                wanted.columns.iter().filter_map(|field| names.exact(field.name())).collect();
            Ok(blocks.batches(move |text, line, budget| {
                let record = Record::new(&self.fields, &self.options.date_format);
                Ok(convert(framing.objects(text, line), record, budget)?.project(&kept)?)
            }))
        };
        start.boxed().try_flatten_stream().boxed()
    }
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
        value::object(text).map_err(|error| self.not_an_object(text, &error))
    }

    /// The error for `text`, which starts where a row should.
    fn not_an_object(self, text: &str, error: &serde_json::Error) -> QueryError {
        if let Some(word) = value::not_finite(text.as_bytes(), error) {
            let lines_before = if self.noun == "line" { error.line() as u64 - 1 } else { 0 };
            let place = Self { number: self.number + lines_before, ..self };
            return place.error(&format!("JSON has no value {word}; write null instead"));
        }
        let reason = match text.starts_with('{') {
            true => value::reason(error),
            false => "it does not start with {".into(),
        };
        self.error(&format!(
            "{} is not a JSON object ({reason}); each row must be one whole object, such as \
             {{\"id\": 1}}",
            shown(text)
        ))
    }
}

/// The keys of some objects, and their number.
fn survey_keys<'a>(
    objects: impl Iterator<Item = Result<(Place, Entries<'a>)>>,
    options: &Options,
    infers_types: bool,
) -> Result<(Keys, u64)> {
    let (mut keys, mut rows) = (Keys::default(), 0);
    let mut walk =
        Walk { line: 1, date_format: options.date_format.as_deref(), infers_types, keys: 0 };
    for object in objects {
        let (place, entries) = object?;
        walk.line = place.number;
        keys.add(&entries, &mut walk, 1).map_err(|reason| place.error(&reason))?;
        rows += 1;
    }
    Ok((keys, rows))
}

/// The table's columns that `keys` name, in the table's order.
fn used_fields(keys: &Keys, table: &SchemaRef, noun: &'static str) -> Result<Fields> {
    let names = Names::new(table.fields());
    let indexes = keys.keys.iter().map(|key| {
        let place = Place { noun, number: key.line };
        names.find(&key.name).map_err(|reason| place.column_error(1, &reason))
    });
    let mut indexes: BTreeSet<usize> = indexes.collect::<Result<_>>()?;
    // A column such as `E__2` takes the key `E` only beside the column `e`.
    indexes.extend(keys.keys.iter().filter_map(|key| names.folded(&key.name)));
    Ok(indexes.into_iter().map(|index| built_field(table.field(index))).collect())
}

fn convert<'a>(
    objects: impl Iterator<Item = Result<(Place, Entries<'a>)>>,
    mut record: Record,
    mut budget: Budget,
) -> Result<RecordBatch> {
    let mut rows = 0;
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
        let objects = || Framing::Lines.objects(text, 1);
        let (keys, _) = survey_keys(objects(), &Options::default(), true)?;
        let fields = keys.infer("", &mut Vec::new());
        convert(objects(), Record::new(&fields, &None), Budget::full())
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
                prop::collection::btree_map("[abAB]", inner, 0..3).prop_map(|map| json!(map)),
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
