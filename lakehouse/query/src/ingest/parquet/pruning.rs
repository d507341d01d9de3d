//! Finds the row groups of a Parquet file that may have rows for a statement's filters.
//! A filter counts only if the statistics of all its columns are in the order that SQL uses for them.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::datasource::physical_plan::parquet::{
    ParquetAccessPlan, ParquetFileMetrics, RowGroupAccessPlanFilter,
};
use datafusion::error::DataFusionError;
use datafusion::parquet::file::metadata::ParquetMetaData;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{CastExpr, Column};
use datafusion::physical_optimizer::pruning::PruningPredicateBuilder;
use datafusion::physical_plan::metrics::ExecutionPlanMetricsSet;

use super::Layout;
use crate::ingest::source::Wanted;

/// The indexes of the row groups to read.
pub(crate) fn row_groups(footer: &ParquetMetaData, layout: &Layout, wanted: &Wanted) -> Vec<usize> {
    let count = footer.num_row_groups();
    let mut plan = RowGroupAccessPlanFilter::new(ParquetAccessPlan::new_all(count));
    let fields = layout.decoded.fields().iter().zip(&layout.names);
    let fields = fields.map(|(field, name)| Field::new(name, field.data_type().clone(), true));
    let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    let metrics = ParquetFileMetrics::new(0, "", &ExecutionPlanMetricsSet::new());
    for filter in wanted.filters.iter().filter_map(|filter| on_file(filter, &schema, wanted)) {
        let builder = PruningPredicateBuilder::new().with_file_schema(schema.clone());
        if let Some(predicate) = builder.build(filter) {
            plan.prune_by_statistics_with_metadata(&schema, footer, &predicate, &metrics);
        }
    }
    let share = count * wanted.share / wanted.shares..count * (wanted.share + 1) / wanted.shares;
    plan.row_group_indexes().filter(|index| share.contains(index)).collect()
}

/// The filter in terms of the file's own columns, if their statistics can be used.
fn on_file(
    filter: &Arc<dyn PhysicalExpr>,
    file: &Schema,
    wanted: &Wanted,
) -> Option<Arc<dyn PhysicalExpr>> {
    let own = |column: &Column| -> Option<Arc<dyn PhysicalExpr>> {
        let (index, stored) = file.column_with_name(column.name())?;
        let to = wanted.columns.find(column.name())?.1.data_type();
        let own = Arc::new(Column::new(column.name(), index));
        match stored.data_type() {
            // The bounds of floats leave out NaN.
            from if from.is_floating() || from.is_nested() => None,
            from if from == to => Some(own),
            from => {
                keeps_order(from, to).then(|| Arc::new(CastExpr::new(own, to.clone(), None)) as _)
            }
        }
    };
    let rewritten = filter.clone().transform_up(|expr| match expr.downcast_ref::<Column>() {
        Some(column) => {
            let unusable = || DataFusionError::Plan(format!("{column} has no usable statistics"));
            own(column).map(Transformed::yes).ok_or_else(unusable)
        }
        None => Ok(Transformed::no(expr)),
    });
    rewritten.data().ok()
}

fn keeps_order(from: &DataType, to: &DataType) -> bool {
    match (from, to) {
        (DataType::Timestamp(..), DataType::Timestamp(..)) => true,
        _ => {
            (from.is_signed_integer() && to.is_signed_integer())
                || (from.is_decimal() && to.is_decimal())
        }
    }
}
