//! Rules out the row groups and pages of a Parquet file by its statistics, Bloom filters and page indexes.
//! DataFusion makes each of these tests. They are repeated for the remaining row groups when a dynamic filter changes.

use std::sync::Arc;

use datafusion::datasource::physical_plan::parquet::{
    BloomFilterStatistics, PagePruningAccessPlanFilter, ParquetAccessPlan, ParquetFileMetrics,
    RowGroupAccessPlanFilter,
};
use datafusion::error::Result;
use datafusion::parquet::arrow::arrow_reader::ArrowReaderMetadata;
use datafusion::parquet::arrow::{ParquetRecordBatchStreamBuilder, parquet_column};
use datafusion::physical_expr::expressions::DynamicFilterTracking;
use datafusion::physical_expr::{PhysicalExpr, PhysicalExprSimplifier};
use datafusion::physical_optimizer::pruning::{PruningPredicate, PruningPredicateBuilder};
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricValue};

use super::storage::DataReader;

/// A scan's predicate for one file.
pub(super) struct Pruner {
    file: ArrowReaderMetadata,
    predicate: Arc<dyn PhysicalExpr>,
    tracking: DynamicFilterTracking,
    /// `None` if statistics say nothing about the predicate.
    on_statistics: Option<Arc<PruningPredicate>>,
    metrics: ParquetFileMetrics,
}

impl Pruner {
    /// `predicate` refers to the columns of `file`. What it rules out is counted in `scan`, for `EXPLAIN ANALYZE`.
    pub(crate) fn new(
        predicate: Arc<dyn PhysicalExpr>,
        file: &ArrowReaderMetadata,
        location: &str,
        scan: &ExecutionPlanMetricsSet,
    ) -> Result<Self> {
        let all = ExecutionPlanMetricsSet::new();
        let metrics = ParquetFileMetrics::new(0, location, &all);
        for metric in all.clone_inner().iter() {
            if matches!(metric.value(), MetricValue::PruningMetrics { .. }) {
                scan.register(metric.clone());
            }
        }
        let predicate = PhysicalExprSimplifier::new(file.schema()).simplify(predicate)?;
        let tracking = DynamicFilterTracking::classify(&predicate);
        Ok(Self { file: file.clone(), predicate, tracking, on_statistics: None, metrics })
    }

    /// Removes row groups and pages from `plan`.
    pub(crate) fn prune(&mut self, plan: ParquetAccessPlan) -> ParquetAccessPlan {
        let plan = self.prune_row_groups(plan, &self.metrics.clone());
        let (schema, footer) = (self.file.schema(), self.file.metadata());
        if self.on_statistics.is_none()
            || plan.row_group_index_iter().next().is_none()
            || !footer.page_index().is_some_and(|index| index.has_column_indexes())
        {
            return plan;
        }
        let pages = PagePruningAccessPlanFilter::new(&self.predicate, schema.clone());
        let leaves = self.file.parquet_schema();
        pages.prune_plan_with_page_index(plan, schema, leaves, footer, &self.metrics)
    }

    /// Removes further row groups if a dynamic filter has changed.
    pub(crate) fn update(&mut self, plan: &mut ParquetAccessPlan) {
        let before = plan.row_group_index_iter().count();
        if before > 0 && self.tracking.watcher().is_some_and(|watcher| watcher.changed()) {
            // These row groups have already been counted as matched.
            let uncounted = ParquetFileMetrics::new(0, "", &ExecutionPlanMetricsSet::new());
            *plan = self.prune_row_groups(plan.clone(), &uncounted);
        }
    }

    fn prune_row_groups(
        &mut self,
        plan: ParquetAccessPlan,
        metrics: &ParquetFileMetrics,
    ) -> ParquetAccessPlan {
        let (schema, footer) = (self.file.schema(), self.file.metadata());
        let builder = PruningPredicateBuilder::new().with_file_schema(schema.clone());
        self.on_statistics = builder.build(self.predicate.clone());
        let mut groups = RowGroupAccessPlanFilter::new(plan);
        match &self.on_statistics {
            Some(test) => groups.prune_by_statistics_with_metadata(schema, footer, test, metrics),
            None => {
                metrics
                    .row_groups_pruned_statistics
                    .add_matched(groups.remaining_row_group_count());
            }
        }
        groups.build()
    }

    /// Whether the Bloom filters of a row group allow a match. One that cannot be read allows everything.
    pub(crate) async fn passes_bloom_filters(&mut self, reader: &DataReader, group: usize) -> bool {
        let Some(test) = &self.on_statistics else { return true };
        let (schema, leaves) = (self.file.schema(), self.file.parquet_schema());
        let mut filters = BloomFilterStatistics::new();
        for name in test.literal_columns() {
            let Some((leaf, field)) = parquet_column(leaves, schema, &name) else { continue };
            // A Bloom filter tells -0 from 0, which SQL does not.
            if field.data_type().is_floating() {
                continue;
            }
            let mut file = ParquetRecordBatchStreamBuilder::new_with_metadata(
                reader.clone(),
                self.file.clone(),
            );
            if let Ok(Some(filter)) = file.get_row_group_column_bloom_filter(group, leaf).await {
                let column = leaves.column(leaf);
                filters.insert(name, filter, column.physical_type(), column.type_length());
            }
        }
        if filters.is_empty() {
            return true;
        }
        let is_ruled_out = test.prune(&filters).is_ok_and(|may_match| !may_match[0]);
        self.metrics.row_groups_pruned_bloom_filter.add_pruned(usize::from(is_ruled_out));
        self.metrics.row_groups_pruned_bloom_filter.add_matched(usize::from(!is_ruled_out));
        !is_ruled_out
    }
}
