//! Surveyed files as a table of one SQL statement. Only the columns that the statement uses are converted.
//! Filters skip whole files by the names of their folders, and Parquet row groups by their statistics.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::{RecordBatch, RecordBatchOptions, new_null_array};
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::error::Result as PlanResult;
use datafusion::execution::TaskContext;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::utils::{collect_columns, reassign_expr_columns};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::execution_plan::EmissionType;
use futures::future::{self, BoxFuture};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use nilas_base::MIB;

use super::options::Format;
use super::source::{Part, Source, Wanted};
use super::{folders, spool};
use crate::operators::{RowSource, SourceExec};
use crate::scan::with_positive_nan;

/// Files or pieces of them that are read at a time.
const PARTITIONS_MAX: usize = 8;
/// The query's memory for each column of each Parquet partition: four times a page and its buffer.
const PARQUET_COLUMN_BYTES: u64 = 8 * MIB;

/// The result of `read_parquet`, `read_csv` or `read_json`.
#[derive(Clone)]
pub(crate) struct FilesTable {
    location: String,
    source: Arc<Source>,
}

impl FilesTable {
    pub(crate) fn new(location: &str, source: Source) -> Self {
        Self { location: location.to_owned(), source: Arc::new(source) }
    }

    fn plan(
        &self,
        state: &dyn Session,
        projection: Option<&[usize]>,
        filters: &[Expr],
    ) -> PlanResult<Arc<dyn ExecutionPlan>> {
        let all = &self.source.schema;
        let schema = match projection {
            Some(projection) => Arc::new(all.project(projection)?),
            None => all.clone(),
        };
        let logical = DFSchema::try_from(all.clone())?;
        // The plan above applies every filter again, so one that cannot be used here is left out.
        let filters = filters.iter().filter(|filter| !filter.is_volatile());
        let filters =
            filters.filter_map(|it| state.create_physical_expr(it.clone(), &logical).ok());
        let filters: Arc<[_]> = filters.collect();
        let may_match = |part: &&Part| !filters.iter().any(|filter| self.rules_out(filter, part));
        let parts: Vec<&Part> = self.source.parts.iter().filter(may_match).collect();

        let partitions_max = self.partitions_max(state, schema.fields().len());
        let mut pieces = Vec::new();
        for &part in &parts {
            let shares = partitions_max.div_ceil(parts.len()).min(part.reader.shares_max()).max(1);
            pieces.extend((0..shares).map(|share| {
                let (columns, filters) = (schema.fields().clone(), filters.clone());
                (part.clone(), Wanted { columns, filters, share, shares })
            }));
        }
        let partitions = partitions_max.min(pieces.len()).max(1);
        let rows = FileRows { table: self.clone(), schema, files: parts.len(), pieces, partitions };
        Ok(SourceExec::plan(rows.schema.clone(), rows))
    }

    /// Text is read on several threads within each file.
    fn partitions_max(&self, state: &dyn Session, columns: usize) -> usize {
        if self.source.detected.format != Format::Parquet {
            return 1;
        }
        let bytes = PARQUET_COLUMN_BYTES * columns.max(1) as u64;
        let fitting = (spool::memory_bytes(state.runtime_env()) / bytes) as usize;
        fitting.min(state.config().target_partitions()).clamp(1, PARTITIONS_MAX)
    }

    /// Whether the filter is only about folders, and those of the file fail it.
    fn rules_out(&self, filter: &Arc<dyn PhysicalExpr>, part: &Part) -> bool {
        let (first, all) = (self.source.first_folder_column, &self.source.schema);
        let indexes = Vec::from_iter(collect_columns(filter).iter().map(|column| column.index()));
        if indexes.is_empty() || indexes.iter().any(|index| *index < first) {
            return false;
        }
        let fails = || -> PlanResult<bool> {
            let (schema, values) =
                (Arc::new(all.project(&indexes)?), folders::Values::of(&part.input));
            let mut arrays = Vec::new();
            for field in schema.fields() {
                arrays.push(match values.get(field)? {
                    Some(value) => value.to_array()?,
                    None => new_null_array(field.data_type(), 1),
                });
            }
            let filter = reassign_expr_columns(filter.clone(), &schema)?;
            let result = filter.evaluate(&RecordBatch::try_new(schema, arrays)?)?.into_array(1)?;
            Ok(ScalarValue::try_from_array(&result, 0)? != ScalarValue::Boolean(Some(true)))
        };
        fails().unwrap_or(false)
    }
}

impl fmt::Debug for FilesTable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.location)
    }
}

impl TableProvider for FilesTable {
    fn schema(&self) -> SchemaRef {
        self.source.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> PlanResult<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }

    // Without `#[async_trait]`, for the same reason as in `TableScan`.
    fn scan<'a: 'future, 'b: 'future, 'c: 'future, 'd: 'future, 'future>(
        &'a self,
        state: &'b dyn Session,
        projection: Option<&'c [usize]>,
        filters: &'d [Expr],
        _: Option<usize>,
    ) -> BoxFuture<'future, PlanResult<Arc<dyn ExecutionPlan>>> {
        future::ready(self.plan(state, projection, filters)).boxed()
    }
}

struct FileRows {
    table: FilesTable,
    schema: SchemaRef,
    /// Those that the filters have left.
    files: usize,
    /// Dealt to the partitions in turn.
    pieces: Vec<(Part, Wanted)>,
    partitions: usize,
}

impl fmt::Display for FileRows {
    /// This is where SQL shows what an upload says in its response.
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        let FilesTable { location, source } = &self.table;
        let (files, all) = (self.files, source.parts.len());
        write!(formatter, "FileScan: {location}, {files} of {all} files")?;
        source.detected.notes.iter().try_for_each(|note| write!(formatter, ", note: {note}"))
    }
}

impl RowSource for FileRows {
    fn name(&self) -> &str {
        "FileScan"
    }

    fn estimated_rows(&self) -> usize {
        self.table.source.rows as usize
    }

    fn emission(&self) -> EmissionType {
        EmissionType::Incremental
    }

    fn partitions(&self) -> usize {
        self.partitions
    }

    fn rows(
        &self,
        partition: usize,
        context: &TaskContext,
    ) -> BoxStream<'static, PlanResult<RecordBatch>> {
        let pieces =
            Vec::from_iter(self.pieces.iter().skip(partition).step_by(self.partitions).cloned());
        let (schema, batch_rows) = (self.schema.clone(), context.session_config().batch_size());
        let table = self.table.clone();
        let batches = stream::iter(pieces).flat_map(|(part, wanted)| part.read(wanted, true));
        let batches = batches.err_into().and_then(move |batch| {
            // The survey's memory stays charged while its results are in use.
            let _until_dropped = &table;
            future::ready(slices(&batch, &schema, batch_rows))
        });
        batches.map_ok(|slices| stream::iter(slices).map(Ok)).try_flatten().boxed()
    }
}

/// The batch in pieces of the size that the plan has chosen for its memory.
fn slices(
    batch: &RecordBatch,
    schema: &SchemaRef,
    rows_max: usize,
) -> PlanResult<Vec<RecordBatch>> {
    let (rows, arrays) = (batch.num_rows(), batch.columns().iter().cloned().map(with_positive_nan));
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    let batch = RecordBatch::try_new_with_options(schema.clone(), arrays.collect(), &options)?;
    let starts = (0..rows).step_by(rows_max);
    Ok(starts.map(|start| batch.slice(start, rows_max.min(rows - start))).collect())
}
