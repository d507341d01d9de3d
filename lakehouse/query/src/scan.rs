//! Reads one snapshot of an Iceberg table as a DataFusion table.
//! `plan` selects the files and their deletes, `source` hands them to DataFusion's file scan, and
//! `opener` reads each from Parquet or the column cache, in the table's schema and without deleted rows.

mod chunks;
mod conversion;
mod delete_index;
mod deleted_rows;
mod deletes;
mod dense_keys;
mod earlier_names;
mod equality_deletes;
mod file_rows;
mod history_tables;
mod journal_table;
mod key_set;
mod lineage;
mod mapping;
mod metadata_tables;
mod opener;
mod overwrites;
mod packed;
mod packed_rows;
mod plan;
mod position_deletes;
mod predicate;
mod pruning;
mod reads;
mod reused_names;
mod row_filter;
mod row_groups;
mod schema;
mod source;
mod statistics;
mod storage;
mod time_ranges;
mod truth_table;
mod variant;
mod version;

use std::fmt;
use std::sync::{Arc, Weak};

use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::Statistics;
use datafusion::error::Result as DataFusionResult;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::ExecutionPlan;
use futures::future::BoxFuture;
use iceberg::spec::SnapshotRef;

pub(crate) use self::conversion::with_positive_nan;
pub(crate) use self::file_rows::FileRows;
pub(crate) use self::journal_table::journal_table;
pub(crate) use self::lineage::lineage_fields;
pub(crate) use self::mapping::NAME_MAPPING_PROPERTY;
pub(crate) use self::metadata_tables::metadata_table;
pub(crate) use self::plan::{FileTask, LiveFile, plan_files, plan_files_in};
pub(crate) use self::position_deletes::{VECTOR_MAGIC, crc32};
pub(crate) use self::reads::{Isolation, Reads, are_same_rows, current_files};
pub(crate) use self::reused_names::{
    are_alike, doubtful_names, imported_files, name_in_removed_files, replaced_column,
};
pub(crate) use self::schema::{arrow_schema, arrow_type, children, literal_value};
pub(crate) use self::statistics::value_bytes;
pub(crate) use self::storage::check_format;
pub(crate) use self::version::Version;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;
use crate::service::Query;

/// The location of a row's data file.
pub(crate) const FILE_COLUMN: &str = "_file";
/// A row's position in its data file, from 0.
pub(crate) const POSITION_COLUMN: &str = "_pos";

/// `name`, with as many further leading underscores as it needs to differ from those of `fields`.
pub(crate) fn unused_name(fields: &[FieldRef], name: &str) -> String {
    let mut name = name.to_owned();
    while fields.iter().any(|field| *field.name() == name) {
        name.insert(0, '_');
    }
    name
}

/// A table at one snapshot.
#[derive(Clone)]
pub(crate) struct TableScan {
    /// Weak, because a query may own the stream that owns this scan.
    query: Weak<Query>,
    table: Arc<Table>,
    snapshot: Option<SnapshotRef>,
    schema: iceberg::spec::SchemaRef,
    /// The columns of `schema`, and then the row IDs if they were requested.
    columns: SchemaRef,
    files: Option<Arc<Vec<FileTask>>>,
    positions: Option<Arc<[u32]>>,
    reads: Option<Reads>,
}

impl TableScan {
    /// Resolves `version`. Fails if there is no such snapshot or a column's type is unsupported.
    pub(crate) fn new(
        query: &Arc<Query>,
        table: Arc<Table>,
        version: &Version,
    ) -> Result<TableScan> {
        let (snapshot, schema) = version.resolve(&table)?;
        if let Some(snapshot) = &snapshot
            && let Some(column) = replaced_column(&table, snapshot, &schema)
        {
            return Err(ErrorKind::InvalidInput.error(format!(
                "the column \"{column}\" of {} was replaced after the branch was written; read the \
                 branch with its own columns, by VERSION AS OF {}",
                table.name,
                snapshot.snapshot_id()
            )));
        }
        let columns = arrow_schema(&schema)?;
        Ok(TableScan {
            query: Arc::downgrade(query),
            table,
            snapshot,
            schema,
            columns,
            files: None,
            positions: None,
            reads: None,
        })
    }

    /// The table that is read.
    pub(crate) fn table(&self) -> &Arc<Table> {
        &self.table
    }

    /// The snapshot that is read, unless the table has none yet.
    pub(crate) fn snapshot(&self) -> Option<&SnapshotRef> {
        self.snapshot.as_ref()
    }

    /// The schema in which it is read.
    pub(crate) fn iceberg_schema(&self) -> &iceberg::spec::SchemaRef {
        &self.schema
    }

    /// The columns that the scan yields.
    pub(crate) fn columns(&self) -> &SchemaRef {
        &self.columns
    }

    /// The ID of [`TableScan::snapshot`].
    pub(crate) fn snapshot_id(&self) -> Option<i64> {
        self.snapshot.as_ref().map(|snapshot| snapshot.snapshot_id())
    }

    /// Adds [`FILE_COLUMN`] and [`POSITION_COLUMN`] after the table's columns, each under an [`unused_name`].
    pub(crate) fn with_row_ids(self) -> Self {
        let mut fields = self.columns.fields()[..self.column_count()].to_vec();
        for (name, data_type) in [(FILE_COLUMN, DataType::Utf8), (POSITION_COLUMN, DataType::Int64)]
        {
            fields.push(Arc::new(Field::new(unused_name(&fields, name), data_type, false)));
        }
        Self { columns: Arc::new(Schema::new(fields)), ..self }
    }

    /// Reads the rows in another schema of the same table.
    pub(crate) fn with_schema(self, schema: iceberg::spec::SchemaRef) -> Result<Self> {
        let has_row_ids = self.has_row_ids();
        let scan = Self { columns: arrow_schema(&schema)?, schema, ..self };
        Ok(if has_row_ids { scan.with_row_ids() } else { scan })
    }

    /// Reads exactly these files, each with exactly its deletes.
    pub(crate) fn with_files(self, files: Vec<FileTask>) -> Self {
        Self { files: Some(Arc::new(files)), ..self }
    }

    fn has_row_ids(&self) -> bool {
        self.columns.fields().len() > self.column_count()
    }

    /// The number of the table's own columns.
    fn column_count(&self) -> usize {
        self.schema.as_struct().fields().len()
    }

    fn plan<'a>(
        &'a self,
        state: &'a dyn Session,
        projection: Option<&'a [usize]>,
        filters: &'a [Expr],
    ) -> BoxFuture<'a, DataFusionResult<Arc<dyn ExecutionPlan>>> {
        Box::pin(async move {
            let tasks = self.tasks(filters).await?;
            self.record_reads(filters, &tasks);
            source::execution_plan(self, state, &tasks, projection, filters)
        })
    }

    /// The statistics of the files that may match `filters`, for the columns of `projection`.
    pub(crate) async fn estimate(
        &self,
        projection: &[usize],
        filters: &[Expr],
    ) -> Result<Statistics> {
        let fields = self.schema.as_struct().fields();
        Ok(statistics::of_scan(&self.tasks(filters).await?, fields, &self.columns, projection))
    }

    async fn tasks(&self, filters: &[Expr]) -> Result<Vec<FileTask>> {
        if let Some(files) = self.probed_files() {
            return Ok(files);
        }
        match (&self.files, &self.snapshot) {
            (Some(files), _) => Ok(files.to_vec()),
            (None, Some(snapshot)) => {
                let tasks = plan_files_in(&self.table, snapshot, &self.schema, filters).await?;
                reused_names::check_time_travel(&self.table, snapshot, &self.schema, &tasks)
                    .await?;
                Ok(tasks)
            }
            (None, None) => Ok(Vec::new()),
        }
    }
}

impl fmt::Debug for TableScan {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "TableScan({}, snapshot {:?})", self.table.name, self.snapshot_id())
    }
}

impl TableProvider for TableScan {
    fn schema(&self) -> SchemaRef {
        self.columns.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> DataFusionResult<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }

    // Without `#[async_trait]`: under these lifetime bounds, the compiler is slow to prove that `Expr` is `Sync`.
    fn scan<'a: 'future, 'b: 'future, 'c: 'future, 'd: 'future, 'future>(
        &'a self,
        state: &'b dyn Session,
        projection: Option<&'c [usize]>,
        filters: &'d [Expr],
        _limit: Option<usize>,
    ) -> BoxFuture<'future, DataFusionResult<Arc<dyn ExecutionPlan>>> {
        self.plan(state, projection, filters)
    }
}
