//! Reads Parquet files where they are. The survey takes their columns from the footers, which are not kept.
//! A column is decoded, given a type of tables, and then cast to the type that all files share.
//! For an existing table the writer does that last step, and refuses what does not fit.

mod chunks;
mod columns;
mod decoder;
mod dremio;
mod footer;
mod leaves;
mod pruning;
mod union;

use std::sync::Arc;

use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::arrow::datatypes::{Field, FieldRef, Fields, Schema, SchemaRef};
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use datafusion::parquet::file::metadata::{ParquetMetaData, RowGroupMetaData};
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, stream};
use nilas_base::{HashMap, HashSet};

use self::chunks::{damaged, decoded};
use self::columns::Typer;
use self::decoder::{Decoder, Rows};
use self::leaves::Examiner;
use super::column::{built_field, width};
use super::input::Input;
use super::names::Names;
use super::options::Format;
use super::source::{Batches, Goal, Part, Reader, Surveyed, Wanted, each, too_wide};
use super::upload::{Stop, blocking, too_large};
use super::{COLUMNS_MAX, Detected, empty_file, invalid, schema_of, shown, spool};
use crate::error::Result;
use crate::write;

/// An estimate of what is kept for each column of each [`Layout`].
const COLUMN_BYTES: usize = 600;

/// The columns of a file. Consecutive files with the same ones share it.
struct Layout {
    decoded: SchemaRef,
    /// What the decoded fields become.
    columns: Fields,
    /// Their names in the table, or among the columns of all files.
    names: Vec<String>,
    /// Whether the writer casts them to the wanted types.
    is_for_table: bool,
}

/// What the footer of one file says.
struct File {
    decoded: SchemaRef,
    columns: Fields,
    rows: u64,
    groups: usize,
    notes: Vec<String>,
}

struct FileReader {
    layout: Arc<Layout>,
    groups: usize,
}

/// Finds the columns of Parquet files.
pub(super) async fn survey(
    inputs: Vec<Input>,
    goal: &Goal,
    memory: &MemoryReservation,
) -> Result<Surveyed> {
    let reads_nanoseconds = matches!(goal, Goal::NewTable);
    let mut files = each(inputs, move |input| {
        blocking(move |stop| survey_file(&input, reads_nanoseconds, stop)).boxed()
    });
    let (mut columns, mut parts, mut rows, mut detected) = (Fields::empty(), Vec::new(), 0, None);
    let mut last: Option<Arc<Layout>> = None;
    while let Some((input, file)) = files.try_next().await? {
        let is_alike = |it: &Arc<Layout>| it.decoded == file.decoded && it.columns == file.columns;
        let layout = match last.filter(is_alike) {
            Some(layout) => layout,
            None => {
                memory.try_grow(width(&file.columns) * COLUMN_BYTES)?;
                let notes = file.notes.clone();
                let own = Detected { format: Format::Parquet, notes, ..Detected::default() };
                Detected::add(&mut detected, &input, own);
                Arc::new(unite(&mut columns, &file, goal).map_err(|error| input.error(error))?)
            }
        };
        last = Some(layout.clone());
        rows = file.rows.saturating_add(rows);
        parts.push(Part { input, reader: Arc::new(FileReader { layout, groups: file.groups }) });
    }
    let mut detected = detected.ok_or_else(empty_file)?;
    if goal.table().is_none() {
        let storable = |it: &FieldRef| union::storable(it, it.name(), goal, &mut detected.notes);
        columns = columns.iter().map(storable).collect();
    }
    Ok(Surveyed { columns, parts, rows, detected })
}

fn survey_file(input: &Input, reads_nanoseconds: bool, stop: &Stop) -> Result<File> {
    let memory = spool::reservation(&input.runtime, "the file's footer");
    let footer = footer::load(input, &memory)?;
    let chunks = footer.row_groups().iter().flat_map(RowGroupMetaData::columns);
    let sizes = chunks.map(|chunk| chunk.uncompressed_size().unsigned_abs());
    if input.object.is_none() && sizes.fold(0, u64::saturating_add) > input.bytes_max {
        return Err(too_large("the decompressed file", input.bytes_max));
    }
    let stored = stored_schema(&footer)?;
    let mut typer = Typer::new(Examiner { input, footer: &footer, reads_nanoseconds, stop });
    let (decoded, columns) = typer.fields(stored.fields(), "")?;
    Ok(File {
        decoded: Arc::new(Schema::new(decoded)),
        columns,
        rows: footer.file_metadata().num_rows().unsigned_abs(),
        groups: footer.num_row_groups(),
        notes: typer.notes,
    })
}

/// The Arrow schema in the footer tells durations from numbers. If it is unusable, Parquet's own serves.
fn stored_schema(footer: &Arc<ParquetMetaData>) -> Result<SchemaRef> {
    let with = |skips: bool| {
        let options = ArrowReaderOptions::new().with_skip_arrow_metadata(skips);
        decoded(|| ArrowReaderMetadata::try_new(footer.clone(), options))
    };
    let schema = with(false).or_else(|_| with(true))?.schema().clone();
    let roots = footer.file_metadata().schema().get_fields().len();
    if roots == 0 || roots != schema.fields().len() {
        return Err(damaged("it has no columns, or a struct without fields"));
    }
    Ok(schema)
}

/// Adds the columns of a file to those of the files before it.
fn unite(all: &mut Fields, file: &File, goal: &Goal) -> Result<Layout> {
    let own = match goal.table() {
        Some(table) => {
            let (own, known) = (in_table(file, table)?, Names::new(all));
            let new = own.iter().filter(|field| known.exact(field.name()).is_none());
            *all = all.iter().chain(new).cloned().collect();
            own
        }
        None => {
            *all = union::fields(all, &file.columns, "").map_err(invalid)?;
            file.columns.clone()
        }
    };
    if width(all) > COLUMNS_MAX {
        return Err(too_wide());
    }
    let known = Names::new(all);
    let names = own.iter().filter_map(|field| known.get(field.name()));
    Ok(Layout {
        decoded: file.decoded.clone(),
        columns: file.columns.clone(),
        names: names.map(|index| all[index].name().clone()).collect(),
        is_for_table: goal.table().is_some(),
    })
}

/// The table's column for each of the file's.
fn in_table(file: &File, table: &SchemaRef) -> Result<Fields> {
    let (names, mut taken) = (Names::new(table.fields()), HashSet::default());
    let columns = file.decoded.fields().iter().zip(&file.columns).map(|(stored, column)| {
        let written = names.get(stored.name()).filter(|found| !taken.contains(found));
        let index = written.map_or_else(|| names.find(column.name()), Ok);
        let index = index.map_err(|reason| invalid(format!("column {reason}")))?;
        if !taken.insert(index) {
            let name = shown(column.name());
            return Err(invalid(format!("the file has the column {name} twice; remove one")));
        }
        Ok(built_field(table.field(index)))
    });
    columns.collect()
}

impl Reader for FileReader {
    fn read(self: Arc<Self>, input: Input, wanted: Wanted) -> Batches {
        let layout = self.layout.clone();
        let step = |mut reading: Reading| {
            blocking(move |stop| {
                let Some(rows) = reading.decoder.next(stop)? else { return Ok(None) };
                Ok(Some((reading.batch(&rows)?, reading)))
            })
        };
        let opened = blocking(move |_| Reading::open(input, layout, &wanted));
        opened.map_ok(move |reading| stream::try_unfold(reading, step)).try_flatten_stream().boxed()
    }

    fn shares_max(&self) -> usize {
        self.groups
    }
}

/// One pass over one file.
struct Reading {
    decoder: Decoder,
    layout: Arc<Layout>,
    /// The wanted columns that the file has, each with its index there.
    columns: Vec<(FieldRef, usize)>,
    /// Those indexes in ascending order.
    roots: Vec<usize>,
    _footer_memory: MemoryReservation,
}

impl Reading {
    fn open(input: Input, layout: Arc<Layout>, wanted: &Wanted) -> Result<Self> {
        let memory = spool::reservation(&input.runtime, "the file's footer");
        let footer = footer::load(&input, &memory)?;
        let indexes: HashMap<String, usize> = layout.names.iter().cloned().zip(0..).collect();
        let columns = wanted.columns.iter();
        let columns =
            columns.filter_map(|field| Some((field.clone(), *indexes.get(field.name())?)));
        let columns: Vec<_> = columns.collect();
        let mut roots: Vec<usize> = columns.iter().map(|(_, index)| *index).collect();
        roots.sort_unstable();
        let groups = pruning::row_groups(&footer, &layout, wanted);
        let options = ArrowReaderOptions::new().with_schema(layout.decoded.clone());
        let metadata = decoded(|| ArrowReaderMetadata::try_new(footer, options))?;
        let decoder = Decoder::new(input, metadata, &roots, groups);
        Ok(Self { decoder, layout, columns, roots, _footer_memory: memory })
    }

    fn batch(&self, (decoded, count): &Rows) -> Result<RecordBatch> {
        let (mut fields, mut arrays) = (Vec::new(), Vec::new());
        for (wanted, index) in &self.columns {
            let (name, own) = (wanted.name(), self.layout.columns[*index].data_type());
            let array = &decoded[self.roots.partition_point(|root| root < index)];
            let array = columns::convert(array, own, name)?;
            if self.layout.is_for_table {
                fields.push(Arc::new(Field::new(name, own.clone(), true)));
                arrays.push(array);
            } else {
                fields.push(wanted.clone());
                arrays.push(write::cast(&array, wanted.data_type(), name)?);
            }
        }
        let options = RecordBatchOptions::new().with_row_count(Some(*count));
        Ok(RecordBatch::try_new_with_options(schema_of(fields), arrays, &options)?)
    }
}
