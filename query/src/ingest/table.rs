//! Surveyed files as a table of one SQL statement. Only the columns that the statement uses are converted.
//! Filters skip whole files by the names of their folders, and Parquet row groups by their statistics.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, AsArray, RecordBatch, RecordBatchOptions, new_null_array,
};
use datafusion::arrow::datatypes::{Float32Type, Float64Type, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DFSchema, ScalarValue, Statistics};
use datafusion::error::Result as PlanResult;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_expr::utils::{collect_columns, reassign_expr_columns};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::coop::make_cooperative;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType, SchedulingType};
use datafusion::physical_plan::statistics::StatisticsArgs;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties,
};
use futures::future::{self, BoxFuture};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use nilas_base::MIB;

use super::options::Format;
use super::source::{Part, Source, Wanted};
use super::{folders, spool};

/// Files or pieces of them that are read at a time.
const PARTITIONS_MAX: usize = 8;
/// The query's memory for each column of each Parquet partition: four times a page and its buffer.
const PARQUET_COLUMN_BYTES: u64 = 8 * MIB;

/// The result of `read_parquet`, `read_csv` or `read_json`.
#[derive(Clone)]
pub struct FilesTable {
    location: String,
    source: Arc<Source>,
}

impl FilesTable {
    pub fn new(location: &str, source: Source) -> Self {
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
        let properties = PlanProperties::new(
            EquivalenceProperties::new(schema),
            Partitioning::UnknownPartitioning(partitions_max.min(pieces.len()).max(1)),
            EmissionType::Incremental,
            Boundedness::Bounded,
        );
        let properties = Arc::new(properties.with_scheduling_type(SchedulingType::Cooperative));
        Ok(Arc::new(FilesExec { table: self.clone(), files: parts.len(), pieces, properties }))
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

struct FilesExec {
    table: FilesTable,
    /// Those that the filters have left.
    files: usize,
    /// Dealt to the partitions in turn.
    pieces: Vec<(Part, Wanted)>,
    properties: Arc<PlanProperties>,
}

impl fmt::Debug for FilesExec {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fmt_as(DisplayFormatType::Default, formatter)
    }
}

impl DisplayAs for FilesExec {
    /// This is where SQL shows what an upload says in its response.
    fn fmt_as(&self, _: DisplayFormatType, formatter: &mut fmt::Formatter) -> fmt::Result {
        let FilesTable { location, source } = &self.table;
        let (files, all) = (self.files, source.parts.len());
        write!(formatter, "FileScan: {location}, {files} of {all} files")?;
        source.detected.notes.iter().try_for_each(|note| write!(formatter, ", note: {note}"))
    }
}

impl ExecutionPlan for FilesExec {
    fn name(&self) -> &str {
        "FileScan"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> PlanResult<TreeNodeRecursion>,
    ) -> PlanResult<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(
        self: Arc<Self>,
        _: Vec<Arc<dyn ExecutionPlan>>,
    ) -> PlanResult<Arc<dyn ExecutionPlan>> {
        Ok(self)
    }

    fn statistics_from_inputs(
        &self,
        _: &[Arc<Statistics>],
        _: &StatisticsArgs,
    ) -> PlanResult<Arc<Statistics>> {
        let rows = Precision::Inexact(self.table.source.rows as usize);
        Ok(Arc::new(Statistics::new_unknown(&self.schema()).with_num_rows(rows)))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> PlanResult<SendableRecordBatchStream> {
        let partitions = self.properties.output_partitioning().partition_count();
        let pieces =
            Vec::from_iter(self.pieces.iter().skip(partition).step_by(partitions).cloned());
        let (schema, batch_rows) = (self.schema(), context.session_config().batch_size());
        let table = self.table.clone();
        let batches = stream::iter(pieces).flat_map(|(part, wanted)| part.read(wanted, true));
        let batches = batches.err_into().and_then(move |batch| {
            // The survey's memory stays charged while its results are in use.
            let _until_dropped = &table;
            future::ready(slices(&batch, &schema, batch_rows))
        });
        let batches = batches.map_ok(|slices| stream::iter(slices).map(Ok)).try_flatten();
        Ok(make_cooperative(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches))))
    }
}

/// The batch in pieces of the size that the plan has chosen for its memory.
fn slices(
    batch: &RecordBatch,
    schema: &SchemaRef,
    rows_max: usize,
) -> PlanResult<Vec<RecordBatch>> {
    let (rows, arrays) = (batch.num_rows(), batch.columns().iter().map(with_positive_nan));
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    let batch = RecordBatch::try_new_with_options(schema.clone(), arrays.collect(), &options)?;
    let starts = (0..rows).step_by(rows_max);
    Ok(starts.map(|start| batch.slice(start, rows_max.min(rows - start))).collect())
}

/// As in a table, NaN sorts above all numbers, even if it has a sign bit.
fn with_positive_nan(array: &ArrayRef) -> ArrayRef {
    if let Some(floats) = array.as_primitive_opt::<Float64Type>() {
        Arc::new(floats.unary::<_, Float64Type>(|x| if x.is_nan() { f64::NAN } else { x }))
    } else if let Some(floats) = array.as_primitive_opt::<Float32Type>() {
        Arc::new(floats.unary::<_, Float32Type>(|x| if x.is_nan() { f32::NAN } else { x }))
    } else {
        array.clone()
    }
}
