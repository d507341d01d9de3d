//! Reads one data file, or a byte range of it, with a Parquet source of its own.
//! The scan's columns and predicate are rewritten to the file's schema, so that the source prunes row
//! groups and pages as usual. Deleted rows are removed before the projection is computed.

use std::sync::Arc;

use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::arrow::compute::filter_record_batch;
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::parquet::ParquetRowSelection;
use datafusion::datasource::physical_plan::{
    FileOpenFuture, FileOpener, FileScanConfigBuilder, FileSource, FileStream, FileStreamBuilder,
    ParquetSource,
};
use datafusion::datasource::table_schema::TableSchema;
use datafusion::error::Result;
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::parquet::arrow::RowNumber;
use datafusion::parquet::arrow::arrow_reader::{RowSelection, RowSelector};
use datafusion::parquet::file::metadata::ParquetMetaData;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{Column, DynamicFilterTracking, lit};
use datafusion::physical_expr::projection::{ProjectionExpr, ProjectionExprs, Projector};
use datafusion::physical_expr::utils::{collect_columns, reassign_expr_columns};
use datafusion::physical_optimizer::pruning::FilePruner;
use datafusion::physical_plan::metrics::{Count, ExecutionPlanMetricsSet, MetricValue};
use futures::StreamExt;
use futures::stream::{self, BoxStream};

use super::deletes::{Deletes, PendingDeletes};
use super::mapping::FileMapping;
use super::plan::{LiveFile, damaged};
use super::row_filter::RowFilter;
use super::source::IcebergSource;
use super::storage::DataReader;
use super::{lineage, statistics};

/// What a `PartitionedFile` of the scan carries, in an `Arc`.
pub(super) struct ScannedFile {
    pub data: LiveFile,
    pub deletes: PendingDeletes,
}

/// Opens the files of one partition.
#[derive(Clone)]
pub(super) struct Opener {
    source: Arc<IcebergSource>,
    store_url: ObjectStoreUrl,
    /// The indexes of the scan's columns that the projection uses.
    needed: Arc<[usize]>,
    needed_schema: SchemaRef,
    projector: Projector,
}

impl FileOpener for Opener {
    fn open(&self, part: PartitionedFile) -> Result<FileOpenFuture> {
        Ok(Box::pin(self.clone().read(part)))
    }
}

impl Opener {
    pub fn new(source: IcebergSource, store_url: ObjectStoreUrl) -> Result<Self> {
        let needed = source.projection.column_indices();
        let needed_schema = Arc::new(source.columns.table_schema().project(&needed)?);
        let projection = source.projection.clone();
        let projection =
            projection.try_map_exprs(|expr| reassign_expr_columns(expr, &needed_schema))?;
        let projector = projection.make_projector(&needed_schema)?;
        Ok(Self {
            source: Arc::new(source),
            store_url,
            needed: needed.into(),
            needed_schema,
            projector,
        })
    }

    async fn read(self, part: PartitionedFile) -> Result<BoxStream<'static, Result<RecordBatch>>> {
        let Some(file) = part.extension::<Arc<ScannedFile>>().cloned() else {
            return datafusion::common::internal_err!("{} is not a file of the scan", part.path());
        };
        if self.is_ruled_out(&file.data, &part)? {
            return Ok(stream::empty().boxed());
        }
        let (storage, entry) = (&self.source.storage, &file.data.entry);
        storage.count(u64::from(part.range().0 == 0), 0);
        let footer = storage.table.footer(entry.file_path(), entry.file_size_in_bytes()).await?;
        // Row counts come from the manifest, so a file that differs would give inconsistent results.
        let rows = footer.file_metadata().num_rows();
        if u64::try_from(rows) != Ok(entry.record_count()) {
            let reason =
                format!("it has {rows} rows, but its manifest says {}", entry.record_count());
            return Err(damaged(entry.file_path(), reason).into());
        }
        let deletes = file.deletes.load(&file.data).await?;
        let parquet = self.parquet_source(&file, &deletes, &footer, &part)?;
        let metrics =
            PruningMetrics { file: parquet.metrics().clone(), scan: self.source.metrics.clone() };
        let mut row_filter =
            RowFilter::new(self.source.predicate.as_ref(), &self.needed_schema, rows as usize)?;
        let batches = self.decode(parquet, part, rows as usize)?;
        let batches = batches.map(move |batch| {
            let _until_dropped = &metrics;
            let rows = self.live_rows(&batch?, (!file.deletes.is_empty()).then_some(&deletes))?;
            self.projector.project_batch(&row_filter.apply(rows)?)
        });
        Ok(batches.boxed())
    }

    /// Whether a dynamic filter excludes the file by its manifest entry, which saves its footer.
    fn is_ruled_out(&self, data: &LiveFile, part: &PartitionedFile) -> Result<bool> {
        let Some(predicate) = &self.source.predicate else { return Ok(false) };
        if !DynamicFilterTracking::classify(predicate).contains_dynamic_filter() {
            return Ok(false);
        }
        let columns = self.source.columns.table_schema();
        let selected = collect_columns(predicate).into_iter().map(|column| column.index());
        let bounds =
            statistics::of_file(data.entry.data_file(), &self.source.fields, columns, selected);
        let part = part.clone().with_statistics(Arc::new(bounds));
        FilePruner::try_new(predicate.clone(), columns, &part, Count::new())
            .map_or(Ok(false), |mut pruner| pruner.should_prune())
    }

    /// A source that yields the needed columns, and then those that `deletes` needs.
    fn parquet_source(
        &self,
        file: &ScannedFile,
        deletes: &Deletes,
        footer: &Arc<ParquetMetaData>,
        part: &PartitionedFile,
    ) -> Result<Arc<dyn FileSource>> {
        let source = &self.source;
        let mapping = source.storage.mapping(&file.data, footer)?;
        let row_number = row_number_field(&mapping.schema);
        let position: Arc<dyn PhysicalExpr> =
            Arc::new(Column::new(row_number.name(), mapping.schema.fields().len()));
        let mut needs_position = deletes.needs_positions();
        let mut columns = Vec::new();
        for &index in self.needed.iter() {
            columns.push(match source.fields.get(index) {
                Some(field) => mapping.expression(field)?,
                None if index == source.fields.len() => lit(file.data.entry.file_path()),
                None => {
                    needs_position = true;
                    match (index - source.fields.len()).checked_sub(2) {
                        Some(index) => lineage::expression(index, &file.data, &mapping, &position)?,
                        None => position.clone(),
                    }
                }
            });
        }
        for field in file.deletes.key_fields() {
            columns.push(mapping.expression(field)?);
        }
        columns.extend(deletes.needs_positions().then_some(position));

        let virtual_columns = Vec::from_iter(needs_position.then_some(row_number));
        let schema =
            TableSchema::builder(mapping.schema.clone()).with_virtual_columns(virtual_columns);
        let reader = DataReader {
            storage: source.storage.clone(),
            path: part.path().clone(),
            footer: footer.clone(),
        };
        let mut parquet =
            ParquetSource::new(schema.build()).with_parquet_file_reader_factory(Arc::new(reader));
        if let Some(predicate) = &source.predicate {
            let is_float = |column: &Column| {
                source.columns.table_schema().field(column.index()).data_type().is_floating()
            };
            parquet = parquet
                .with_predicate(self.rewrite(predicate, &mapping)?)
                // A Bloom filter tells -0 from 0, which SQL does not.
                .with_bloom_filter_on_read(!collect_columns(predicate).iter().any(is_float));
        }
        let columns = columns.into_iter().enumerate();
        let columns = columns.map(|(index, expr)| ProjectionExpr::new(expr, index.to_string()));
        match parquet.try_pushdown_projection(&ProjectionExprs::new(columns))? {
            Some(projected) => Ok(projected.with_batch_size(source.batch_size)),
            None => datafusion::common::internal_err!("the Parquet source refused a projection"),
        }
    }

    fn rewrite(
        &self,
        predicate: &Arc<dyn PhysicalExpr>,
        mapping: &FileMapping<'_>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        let rewritten =
            predicate.clone().transform_up(|expr| match expr.downcast_ref::<Column>() {
                Some(column) => {
                    Ok(Transformed::yes(mapping.expression(&self.source.fields[column.index()])?))
                }
                None => Ok(Transformed::no(expr)),
            });
        rewritten.data()
    }

    fn decode(
        &self,
        parquet: Arc<dyn FileSource>,
        part: PartitionedFile,
        rows: usize,
    ) -> Result<FileStream> {
        let mut part = part.with_arrow_schema(parquet.table_schema().file_schema().clone());
        // The last range of a file takes all remaining row groups, because the manifest's size may be too small.
        let stated_bytes = part.object_meta.size as i64;
        if let Some(range) = part.range.as_mut().filter(|range| range.end >= stated_bytes) {
            range.end = i64::MAX;
        }
        let skipped = self.source.first_position.min(rows);
        if let Some(positions) = &self.source.positions {
            let ranges = positions.iter().map(|&at| at as usize..at as usize + 1);
            let ranges = ranges.take_while(|range| range.end <= rows);
            let selection = RowSelection::from_consecutive_ranges(ranges, rows);
            part = part.with_extension(ParquetRowSelection::new(selection));
        } else if skipped > 0 {
            let selectors = vec![RowSelector::skip(skipped), RowSelector::select(rows - skipped)];
            part = part.with_extension(ParquetRowSelection::new(RowSelection::from(selectors)));
        }
        let config = FileScanConfigBuilder::new(self.store_url.clone(), parquet.clone());
        let config = config.with_file(part).build();
        FileStreamBuilder::new(&config)
            .with_partition(0)
            .with_morselizer(parquet.create_morselizer(
                self.source.storage.table.store(),
                &config,
                0,
            )?)
            .with_metrics(parquet.metrics())
            .build()
    }

    fn live_rows(&self, batch: &RecordBatch, deletes: Option<&Deletes>) -> Result<RecordBatch> {
        let (needed, for_deletes) = batch.columns().split_at(self.needed.len());
        let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
        let mut rows = RecordBatch::try_new_with_options(
            self.needed_schema.clone(),
            needed.to_vec(),
            &options,
        )?;
        if let Some(deletes) = deletes {
            rows = filter_record_batch(&rows, &deletes.surviving(for_deletes, batch.num_rows())?)?;
        }
        Ok(rows)
    }
}

/// Parquet's virtual column of row positions, under a name that the file does not use.
fn row_number_field(schema: &Schema) -> Field {
    let mut name = String::from("row_number");
    while schema.fields().find(&name).is_some() {
        name.push('_');
    }
    Field::new(name, DataType::Int64, false).with_extension_type(RowNumber)
}

/// Adds what the Parquet source of a file has pruned to `EXPLAIN ANALYZE`, once the file is done.
struct PruningMetrics {
    file: ExecutionPlanMetricsSet,
    scan: ExecutionPlanMetricsSet,
}

impl Drop for PruningMetrics {
    fn drop(&mut self) {
        for metric in self.file.clone_inner().iter() {
            if matches!(metric.value(), MetricValue::PruningMetrics { .. }) {
                self.scan.register(metric.clone());
            }
        }
    }
}
