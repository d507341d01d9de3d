//! Reads one data file at a time, without its deleted rows and in the order of positions.
//! A page can then stop in the middle of a file, and the next one resume there without a sort.

use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::dataframe::DataFrame;
use datafusion::datasource::provider_as_source;
use datafusion::execution::SessionState;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::logical_expr::{Expr, LogicalPlanBuilder, ident, lit};
use iceberg::spec::Snapshot;
use roaring::RoaringTreemap;

use super::columns;
use super::cursor::{Change, Place};
use crate::error::Result;
use crate::lakehouse::Table;
use crate::scan::{self, FileRows, FileTask, TableScan, Version};
use crate::service::Query;
use crate::sql;

/// Some of the rows of one data file.
pub(crate) struct Part {
    pub task: FileTask,
    pub change: Change,
    /// See [`Place::copy`].
    copy: u32,
    pub selection: Selection,
}

/// Which of a task's rows belong to a part.
pub(crate) enum Selection {
    All,
    Positions(RoaringTreemap),
    /// Those that the same file lacks when it has these deletes instead.
    MissingFrom(FileTask),
}

impl Part {
    pub(crate) fn new(task: FileTask, change: Change, selection: Selection) -> Self {
        Self { task, change, copy: 0, selection }
    }

    pub(crate) fn inserted(task: FileTask) -> Self {
        Self::new(task, Change::Insert, Selection::All)
    }

    /// Sorts parts into the order of their places.
    pub(crate) fn in_order(mut parts: Vec<Self>) -> Vec<Self> {
        parts.sort_by(|left, right| left.key().cmp(&right.key()));
        for index in 1..parts.len() {
            if parts[index].key() == parts[index - 1].key() {
                parts[index].copy = parts[index - 1].copy + 1;
            }
        }
        parts
    }

    pub(crate) fn place(&self, position: u64) -> Place {
        let (change, file) = self.key();
        Place { change, file: file.to_owned(), copy: self.copy, position }
    }

    fn key(&self) -> (Change, &str) {
        (self.change, self.task.data.entry.file_path())
    }
}

/// Reads the files of one table under one schema.
pub(crate) struct Reader {
    pub query: Arc<Query>,
    pub table: Arc<Table>,
    pub schema: iceberg::spec::SchemaRef,
    session: SessionState,
    /// The columns to return.
    pub columns: SchemaRef,
    filter: Option<Expr>,
}

impl Reader {
    /// A reader of all columns and rows.
    pub(crate) fn new(
        query: &Arc<Query>,
        table: Arc<Table>,
        schema: iceberg::spec::SchemaRef,
    ) -> Result<Self> {
        let mut session = query.session();
        // Several partitions would return a file's rows in no fixed order.
        *session.config_mut() = session.config().clone().with_target_partitions(1);
        let columns = scan::arrow_schema(&schema)?;
        Ok(Self { query: query.clone(), table, schema, session, columns, filter: None })
    }

    /// Keeps the rows for which a SQL condition on the present columns holds.
    pub(crate) fn restrict(&mut self, condition: &str) -> Result<()> {
        let filter = sql::parse_condition(&self.query, &self.session, &self.columns, condition)?;
        self.filter = Some(filter);
        Ok(())
    }

    /// Keeps the columns in `names`, which commas separate.
    pub(crate) fn select(&mut self, names: &str) -> Result<()> {
        let indices = columns::select(&self.columns, &self.table.name, names)?;
        self.columns = Arc::new(self.columns.project(&indices)?);
        Ok(())
    }

    /// The files of a snapshot that may hold rows which pass the filter.
    pub(crate) async fn plan(&self, snapshot: &Snapshot) -> Result<Vec<FileTask>> {
        scan::plan_files_in(&self.table, snapshot, &self.schema, self.filter.as_slice()).await
    }

    /// An empty share of the query's memory.
    pub(crate) fn reservation(&self, purpose: &str) -> MemoryReservation {
        MemoryConsumer::new(purpose).register(&self.session.runtime_env().memory_pool)
    }

    /// The task's rows from position `start` on.
    pub(crate) async fn rows(&self, task: &FileTask, start: u64) -> Result<FileRows> {
        let columns = self.columns.fields().iter().map(|field| ident(field.name())).collect();
        self.open(task, columns, start).await
    }

    /// The positions of the task's rows.
    pub(crate) async fn positions(&self, task: &FileTask) -> Result<RoaringTreemap> {
        let mut rows = self.open(task, Vec::new(), 0).await?;
        let mut all = RoaringTreemap::new();
        while let Some((_, positions)) = rows.next().await? {
            all.extend(positions.values().iter().map(|position| position.cast_unsigned()));
        }
        Ok(all)
    }

    async fn open(&self, task: &FileTask, mut columns: Vec<Expr>, start: u64) -> Result<FileRows> {
        let scan = TableScan::new(&self.query, self.table.clone(), &Version::Current)?
            .with_schema(self.schema.clone())?
            .with_files(vec![task.clone()])
            .with_row_ids();
        let position =
            scan.columns().fields().last().map(|field| ident(field.name())).unwrap_or_default();
        let mut plan = LogicalPlanBuilder::scan("rows", provider_as_source(Arc::new(scan)), None)?;
        if let Some(filter) = &self.filter {
            plan = plan.filter(filter.clone())?;
        }
        if start > 0 {
            let start = i64::try_from(start).unwrap_or(i64::MAX);
            plan = plan.filter(position.clone().gt_eq(lit(start)))?;
        }
        columns.push(position);
        let frame = DataFrame::new(self.session.clone(), plan.project(columns)?.build()?);
        Ok(FileRows::new(Box::pin(frame.execute_stream()).await?))
    }
}
