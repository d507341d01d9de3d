//! Drops decoded rows that a join or a top-N above the scan would drop, before they are partitioned or aggregated.
//! DataFusion's own row filter runs inside the Parquet reader, which is slower unless very few rows pass.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::compute::filter_record_batch;
use datafusion::arrow::datatypes::Schema;
use datafusion::common::cast::as_boolean_array;
use datafusion::error::Result;
use datafusion::physical_expr::expressions::DynamicFilterTracking;
use datafusion::physical_expr::utils::{collect_columns, reassign_expr_columns};
use datafusion::physical_expr::{PhysicalExpr, split_conjunction};

/// A filter that keeps more than one row in this many costs more than it saves.
const ROWS_PER_KEPT_ROW_MIN: usize = 4;
/// Such a filter is tried again after this many batches, since both it and the data change.
const SKIPPED_BATCHES: usize = 32;

/// The dynamic filters of a scan, for one file.
#[derive(Clone, Default)]
pub(super) struct RowFilter {
    /// Each with the number of batches that it still skips.
    filters: Vec<(Arc<dyn PhysicalExpr>, usize)>,
}

impl RowFilter {
    /// The dynamic parts of `predicate` that need only the columns of `schema`.
    pub fn new(predicate: Option<&Arc<dyn PhysicalExpr>>, schema: &Schema) -> Result<Self> {
        let parts = predicate.into_iter().flat_map(split_conjunction).filter(|part| {
            DynamicFilterTracking::classify(part).contains_dynamic_filter()
                && collect_columns(part).iter().all(|it| schema.fields().find(it.name()).is_some())
        });
        let filters = parts.map(|part| Ok((reassign_expr_columns(part.clone(), schema)?, 0)));
        Ok(Self { filters: filters.collect::<Result<_>>()? })
    }

    pub fn apply(&mut self, mut rows: RecordBatch) -> Result<RecordBatch> {
        for (filter, skipped) in &mut self.filters {
            if *skipped > 0 || rows.num_rows() == 0 {
                *skipped = skipped.saturating_sub(1);
                continue;
            }
            // A key's expression may fail on a row that a filter above would have dropped first.
            let Ok(passes) = filter.evaluate(&rows) else {
                *skipped = usize::MAX;
                continue;
            };
            let passes = passes.into_array(rows.num_rows())?;
            let passes = as_boolean_array(&passes)?;
            if passes.true_count() * ROWS_PER_KEPT_ROW_MIN > rows.num_rows() {
                *skipped = SKIPPED_BATCHES;
            } else {
                rows = filter_record_batch(&rows, passes)?;
            }
        }
        Ok(rows)
    }
}
