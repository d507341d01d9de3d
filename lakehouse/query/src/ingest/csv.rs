//! Reads CSV files. Each has its own layout, quoting, decimal mark and order of dates.
//! Their columns are united by name, and the values of all files decide a column's type.

mod codes;
mod columns;
mod file;
mod layout;
mod quoting;
mod rows;
mod strays;

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Fields, SchemaRef};
use datafusion::execution::memory_pool::MemoryReservation;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use nilas_base::{HashMap, counted};
use serde::Serialize;

use self::columns::Mapping;
use self::file::{BlockReader, SurveyedFile};
use super::blocks::{Blocks, Start};
use super::column::built_field;
use super::input::{Input, Text};
use super::names::Names;
use super::number::Mark;
use super::options::{Format, Options};
use super::profile::Profile;
use super::source::{Batches, Goal, Part, Reader, Surveyed, Wanted, each, too_wide};
use super::{COLUMNS_MAX, empty_file, invalid, shown};
use crate::error::Result;

/// An estimate of what is kept for each column of each file.
const COLUMN_BYTES: usize = 200;

/// How a CSV file was read.
#[derive(Clone, Serialize)]
pub(crate) struct Detected {
    #[serde(skip_serializing_if = "Option::is_none")]
    delimiter: Option<char>,
    header: bool,
    header_line: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    decimal: Option<char>,
    empty_rows: u64,
}

/// What the survey of each file needs.
struct Context {
    options: Options,
    table: Option<SchemaRef>,
    names: Option<Arc<Names>>,
}

/// The result of the first pass over one file.
struct File {
    reader: FileReader,
    /// One for each of the reader's mappings.
    profiles: Vec<Profile>,
    rows: u64,
    detected: super::Detected,
}

/// The second pass over one file.
struct FileReader {
    blocks: Arc<BlockReader>,
    starts: Arc<[Start]>,
    mappings: Vec<Mapping>,
}

/// The columns of all files, in the order of their first occurrence.
#[derive(Default)]
struct United {
    columns: Vec<(String, Profile)>,
    indexes: HashMap<String, usize>,
}

/// Finds the columns of CSV files, and their types unless a table has them.
pub(super) async fn survey(
    inputs: Vec<Input>,
    options: &Options,
    goal: &Goal,
    memory: &MemoryReservation,
) -> Result<Surveyed> {
    let table = goal.table().cloned();
    let names = table.as_ref().map(|table| Arc::new(Names::new(table.fields())));
    let context = Arc::new(Context { options: options.clone(), table, names: names.clone() });
    let mut files = each(inputs, move |input| survey_file(input, context.clone()).boxed());
    let (mut united, mut parts, mut rows, mut detected) = (United::default(), Vec::new(), 0, None);
    while let Some((input, file)) = files.try_next().await? {
        memory.try_grow(file.profiles.len() * COLUMN_BYTES)?;
        let added = united.add(&file.reader.mappings, file.profiles, goal);
        added.map_err(|error| input.error(error))?;
        rows += file.rows;
        super::Detected::add(&mut detected, &input, file.detected);
        parts.push(Part { input, reader: Arc::new(file.reader) });
    }
    let mut detected = detected.ok_or_else(empty_file)?;
    if rows == 0 && matches!(goal, Goal::NewTable) {
        return Err(invalid(
            "the file has a header but no rows, so the types of its columns are unknown; use \
             CREATE TABLE, or header=false if its only line is data",
        ));
    }
    let columns = match goal.table().zip(names) {
        Some((table, names)) => {
            let indexes = united.columns.iter().filter_map(|(name, _)| names.exact(name));
            indexes.map(|index| built_field(table.field(index))).collect()
        }
        None => united.infer(&parts, options, &mut detected.notes).await?,
    };
    Ok(Surveyed { columns, parts, rows, detected })
}

async fn survey_file(input: Input, context: Arc<Context>) -> Result<File> {
    let Context { options, table, names } = &*context;
    let Text { file, mut detected } = input.text(options).await?;
    let is_csv = !options.is_sheet();
    if is_csv && detected.format != Format::Csv {
        let kind = if detected.format == Format::Xlsx { "an Excel workbook" } else { "JSON" };
        return Err(invalid(format!("the file is {kind}, unlike the first one; narrow the glob")));
    }
    let notes = &mut detected.notes;
    let SurveyedFile { reader, starts, mut survey } =
        quoting::survey(&file, options, names.clone(), notes).await?;
    let layout = &reader.layout;
    notes.extend_from_slice(&layout.notes);
    if survey.empty_rows > 0 && survey.profiles.len() == 1 {
        let lines = counted(survey.empty_rows, "empty line");
        notes.push(format!(
            "skipped {lines}; to load nulls in a single column, see the option null"
        ));
    }
    if survey.rows > 1 {
        survey.strays.report(options, notes)?;
    }
    let (mappings, mark) = columns::map(layout, &survey.profiles, options, table.as_ref(), notes)?;
    detected.csv = Some(Detected {
        delimiter: is_csv.then_some(char::from(layout.dialect.delimiter)),
        header: layout.header_line.is_some(),
        header_line: layout.header_line,
        decimal: is_csv.then_some(mark.character()),
        empty_rows: survey.empty_rows,
    });
    let profiles = mappings.iter().map(|mapping| {
        std::mem::take(&mut survey.profiles[mapping.position]).in_standard_notation(mark)
    });
    let profiles = profiles.collect();
    let reader = FileReader { blocks: reader, starts, mappings };
    Ok(File { reader, profiles, rows: survey.rows, detected })
}

impl United {
    fn add(&mut self, mappings: &[Mapping], profiles: Vec<Profile>, goal: &Goal) -> Result<()> {
        let is_unrelated = !mappings.iter().any(|it| self.indexes.contains_key(&it.name));
        if is_unrelated && !self.columns.is_empty() && goal.table().is_none() {
            return Err(invalid(
                "the file has none of the columns of the files before it; narrow the glob, or \
                 pass header=false if the files have no header",
            ));
        }
        for (Mapping { name, .. }, profile) in mappings.iter().zip(profiles) {
            match self.indexes.get(name) {
                Some(&index) => self.columns[index].1.merge(profile),
                None if self.columns.len() == COLUMNS_MAX => return Err(too_wide()),
                None => {
                    self.indexes.insert(name.clone(), self.columns.len());
                    self.columns.push((name.clone(), profile));
                }
            }
        }
        Ok(())
    }

    async fn infer(
        &self,
        parts: &[Part],
        options: &Options,
        notes: &mut Vec<String>,
    ) -> Result<Fields> {
        let is_unknown = |name: &&String| *name != "*" && !self.indexes.contains_key(*name);
        if let Some(name) = options.text.iter().find(is_unknown) {
            let name = shown(name);
            return Err(invalid(format!("the option text names {name}, which is not a column")));
        }
        let (mut fields, mut doubtful) = (Vec::new(), Vec::new());
        for (name, profile) in &self.columns {
            let data_type = match options.keeps_text(name) {
                true => DataType::Utf8,
                false => profile.infer(name, Mark::Point, Format::Csv, notes),
            };
            if data_type.is_decimal() && profile.may_be_codes(Mark::Point) {
                match options.decimal {
                    Some(_) => notes.push(codes::number_note(name)),
                    None => doubtful.push(fields.len()),
                }
            }
            fields.push(Field::new(name, data_type, true));
        }
        codes::settle(parts, &mut fields, &doubtful, notes).await?;
        Ok(fields.into())
    }
}

impl Reader for FileReader {
    fn read(self: Arc<Self>, input: Input, wanted: Wanted) -> Batches {
        let mappings: HashMap<&String, &Mapping> =
            self.mappings.iter().map(|mapping| (&mapping.name, mapping)).collect();
        let columns = wanted.columns.iter().filter_map(|field| {
            mappings.get(field.name()).map(|&mapping| (field.clone(), mapping.clone()))
        });
        let columns: Vec<_> = columns.collect();
        let (reader, starts) = (self.blocks.clone(), self.starts.clone());
        let start = async move {
            let blocks = Blocks::at(input.text(&reader.options).await?.file, starts);
            Ok(blocks
                .batches(move |text, line, budget| reader.convert(text, line, &columns, budget)))
        };
        start.boxed().try_flatten_stream().boxed()
    }
}
