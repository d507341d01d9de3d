//! The surveyed files of one load or table function, and their rows.
//! Each format finds its columns in all files, unites them by name, and leaves a [`Reader`] for each file.
//! Columns that a file lacks are completed here, from its folders or with nulls.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use datafusion::arrow::array::{RecordBatch, RecordBatchOptions, new_null_array};
use datafusion::arrow::datatypes::{Fields, SchemaRef};
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::physical_expr::PhysicalExpr;
use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use nilas_base::GIB;
use nilas_config::size_text;

use super::input::Input;
use super::options::{Format, Options};
use super::upload::too_large;
use super::{COLUMNS_MAX, Detected, EMPTY_FILE, NOTES_MAX};
use super::{csv, folders, json, parquet, schema_of, spool, workbook};
use crate::error::{ErrorKind, QueryError, Result};

/// Files that are surveyed at a time.
const FILES_IN_FLIGHT_MAX: usize = 4;
/// The stored size of all CSV or JSON files. More would not be read twice within the default `query.timeout`.
const TEXT_BYTES_MAX: u64 = 64 * GIB;

pub(crate) type Batches = BoxStream<'static, Result<RecordBatch>>;

/// What the rows are for.
#[derive(Clone)]
pub(crate) enum Goal {
    /// An existing table with these columns.
    Table(SchemaRef),
    NewTable,
    /// A statement, which can also have types that no table has.
    Query,
}

impl Goal {
    pub(crate) fn table(&self) -> Option<&SchemaRef> {
        match self {
            Self::Table(schema) => Some(schema),
            Self::NewTable | Self::Query => None,
        }
    }
}

/// What is read of one file.
#[derive(Clone)]
pub(crate) struct Wanted {
    pub columns: Fields,
    /// Conditions on the source's columns. Rows that fail one may be skipped.
    pub filters: Arc<[Arc<dyn PhysicalExpr>]>,
    /// The file is read in `shares` consecutive pieces, of which this is the one at `share`.
    pub share: usize,
    pub shares: usize,
}

impl Wanted {
    pub(crate) fn all_rows(columns: Fields) -> Self {
        Self { columns, filters: Arc::new([]), share: 0, shares: 1 }
    }
}

/// Converts one surveyed file.
pub(crate) trait Reader: Send + Sync {
    /// Batches of those wanted columns that the file has.
    fn read(self: Arc<Self>, input: Input, wanted: Wanted) -> Batches;

    /// The most pieces in which the file can be read.
    fn shares_max(&self) -> usize {
        1
    }
}

/// A surveyed file.
#[derive(Clone)]
pub(crate) struct Part {
    pub input: Input,
    pub reader: Arc<dyn Reader>,
}

/// What a format has found in all files.
pub(crate) struct Surveyed {
    pub columns: Fields,
    pub parts: Vec<Part>,
    pub rows: u64,
    pub detected: Detected,
}

/// Files that have been surveyed and can be converted.
pub(crate) struct Source {
    pub schema: SchemaRef,
    /// The columns from this index on are in no file, only in the names of folders.
    pub first_folder_column: usize,
    pub parts: Vec<Part>,
    pub rows: u64,
    pub detected: Detected,
    /// Whether the rows go to an existing table, which has defaults for the columns that a file lacks.
    has_defaults: bool,
    _memory: MemoryReservation,
}

impl Source {
    /// There is at least one input.
    pub(crate) async fn survey(
        mut inputs: Vec<Input>,
        options: &Options,
        goal: &Goal,
    ) -> Result<Self> {
        let memory = spool::reservation(&inputs[0].runtime, "the columns of the files");
        let (format, is_gzipped) = prepare(&mut inputs, options).boxed().await?;
        options.check_format(format)?;
        let Surveyed { columns, parts, rows, mut detected } = match format {
            Format::Csv => csv::survey(inputs, options, goal, &memory).boxed().await?,
            Format::Xlsx => {
                let options = workbook::csv_options(options);
                csv::survey(inputs, &options, goal, &memory).boxed().await?
            }
            Format::Json | Format::Jsonl => json::survey(inputs, options, goal).boxed().await?,
            Format::Parquet => parquet::survey(inputs, goal, &memory).boxed().await?,
        };
        detected.compression = detected.compression.or(is_gzipped.then_some("gzip"));
        detected.files = parts[0].input.object.is_some().then_some(parts.len());
        let from_folders = folders::columns(&parts, &columns, goal, &mut detected.notes);
        if detected.notes.len() > NOTES_MAX {
            let rest = detected.notes.split_off(NOTES_MAX).len();
            detected.notes.push(format!("and {rest} more"));
        }
        Ok(Self {
            schema: schema_of(columns.iter().cloned().chain(from_folders)),
            first_folder_column: columns.len(),
            parts,
            rows,
            detected,
            has_defaults: goal.table().is_some(),
            _memory: memory,
        })
    }

    /// All rows, in the order of the files. The writer matches the columns of each batch by name, so
    /// one that a file lacks is left out if the table may have a default for it.
    pub(crate) fn rows_to_write(&self) -> Batches {
        let (wanted, adds_nulls) =
            (Wanted::all_rows(self.schema.fields().clone()), !self.has_defaults);
        let parts = stream::iter(self.parts.clone());
        parts.flat_map(move |part| part.read(wanted.clone(), adds_nulls)).boxed()
    }
}

impl Part {
    /// Batches of the wanted columns, in their order.
    pub(crate) fn read(&self, wanted: Wanted, adds_nulls: bool) -> Batches {
        if let Some(object) = self.input.object.as_ref().filter(|_| wanted.share == 0) {
            object.progress.files_read.fetch_add(1, Ordering::Relaxed);
        }
        let (input, columns) = (self.input.clone(), wanted.columns.clone());
        let batches = self.reader.clone().read(input.clone(), wanted).map(move |batch| {
            let completed = batch.and_then(|batch| complete(&batch, &input, &columns, adds_nulls));
            completed.map_err(|error| input.error(error))
        });
        batches.boxed()
    }
}

/// `batch` has some of `columns`, in their order.
fn complete(
    batch: &RecordBatch,
    input: &Input,
    columns: &Fields,
    adds_nulls: bool,
) -> Result<RecordBatch> {
    if batch.num_columns() == columns.len() {
        return Ok(batch.clone());
    }
    let (rows, folders) = (batch.num_rows(), folders::Values::of(input));
    let mut present = batch.schema_ref().fields().iter().zip(batch.columns()).peekable();
    let (mut fields, mut arrays) = (Vec::new(), Vec::new());
    for column in columns {
        let (field, array) = match present.next_if(|(field, _)| field.name() == column.name()) {
            Some((field, array)) => (field, array.clone()),
            None => match folders.get(column)? {
                Some(value) => (column, value.to_array_of_size(rows)?),
                None if adds_nulls => (column, new_null_array(column.data_type(), rows)),
                None => continue,
            },
        };
        fields.push(field.clone());
        arrays.push(array);
    }
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    Ok(RecordBatch::try_new_with_options(schema_of(fields), arrays, &options)?)
}

/// The format of the files, and whether an upload was gzipped. A single text file is converted once
/// and kept. Several are copied again for each pass, so that they need not fit on the disk together.
async fn prepare(inputs: &mut Vec<Input>, options: &Options) -> Result<(Format, bool)> {
    let mut is_gzipped = false;
    if let Some(upload) = inputs.pop_if(|input| input.object.is_none()) {
        let unpacked;
        (unpacked, is_gzipped) = upload.unpacked().await?;
        inputs.push(unpacked);
    }
    match options.format {
        Some(Format::Parquet) => return Ok((Format::Parquet, is_gzipped)),
        None if inputs[0].is_parquet().await? => return Ok((Format::Parquet, is_gzipped)),
        _ => check_text_sizes(inputs)?,
    }
    if inputs.len() == 1 {
        inputs[0] = inputs[0].with_text(options).await.map_err(|error| inputs[0].error(error))?;
    }
    if let Some(format) = options.format {
        return Ok((format, is_gzipped));
    }
    let options = Arc::new(options.clone());
    let formats = each(inputs.clone(), move |input| {
        let options = options.clone();
        async move { Ok(input.text(&options).await?.detected.format) }.boxed()
    });
    let first = formats.into_future().await.0.transpose()?;
    Ok((first.ok_or_else(super::empty_file)?.1, is_gzipped))
}

fn check_text_sizes(inputs: &[Input]) -> Result<()> {
    if let Some(input) = inputs.iter().find(|input| input.length() > input.bytes_max) {
        return Err(input.error(too_large("the file", input.bytes_max)));
    }
    if inputs.len() > 1 && inputs.iter().map(Input::length).sum::<u64>() > TEXT_BYTES_MAX {
        return Err(ErrorKind::LimitExceeded.error(format!(
            "the CSV, JSON or Excel files have more than {} together; read fewer at a time",
            size_text(TEXT_BYTES_MAX)
        )));
    }
    Ok(())
}

/// The result of `work` for each file, in their order. Among several files, empty ones are left out.
pub(crate) fn each<T: Send + 'static>(
    inputs: Vec<Input>,
    work: impl Fn(Input) -> BoxFuture<'static, Result<T>> + Send + 'static,
) -> BoxStream<'static, Result<(Input, T)>> {
    let skips_empty = inputs.len() > 1;
    let results = stream::iter(inputs).map(move |input| {
        work(input.clone()).map(move |result| match result {
            Ok(found) => Ok(Some((input, found))),
            Err(error) if skips_empty && error.message == EMPTY_FILE => Ok(None),
            Err(error) => Err(input.error(error)),
        })
    });
    results.buffered(FILES_IN_FLIGHT_MAX).try_filter_map(|found| ready(Ok(found))).boxed()
}

impl Detected {
    /// Adds what was found in one file. Only the notes of later files are kept.
    pub(super) fn add(all: &mut Option<Self>, input: &Input, mut file: Self) {
        let notes = std::mem::take(&mut file.notes);
        all.get_or_insert(file).notes.extend(notes.iter().map(|note| input.about(note)));
    }
}

/// The error for more than [`COLUMNS_MAX`] columns.
pub(crate) fn too_wide() -> QueryError {
    ErrorKind::LimitExceeded
        .error(format!("there are more than {COLUMNS_MAX} columns; split them among tables"))
}
