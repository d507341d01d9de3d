//! Drops decoded rows that a join or a top-N above the scan would drop, before they are partitioned or aggregated.
//! DataFusion's own row filter runs inside the Parquet reader, which is slower unless very few rows pass.

use std::sync::Arc;

use datafusion::arrow::array::{Array, BooleanArray, RecordBatch};
use datafusion::arrow::buffer::BooleanBuffer;
use datafusion::arrow::compute::filter_record_batch;
use datafusion::arrow::datatypes::Schema;
use datafusion::common::cast::as_boolean_array;
use datafusion::error::Result;
use datafusion::physical_expr::expressions::DynamicFilterTracking;
use datafusion::physical_expr::utils::{collect_columns, reassign_expr_columns};
use datafusion::physical_expr::{PhysicalExpr, split_conjunction};
use datafusion::physical_expr_common::physical_expr::is_volatile;

use super::truth_table::TruthTable;

/// Conditions that together keep more than one row in this many cost more than they save.
const ROWS_PER_KEPT_ROW_MIN: usize = 4;
/// So does a condition that drops less than one row in this many.
const ROWS_PER_DROPPED_ROW_MAX: usize = 8;
/// Such conditions are tried again after this many batches, since both they and the data change.
const SKIPPED_BATCHES: usize = 32;

/// The dynamic filters of a scan, for one file.
pub(super) struct RowFilter {
    conditions: Vec<Condition>,
}

struct Condition {
    expr: Arc<dyn PhysicalExpr>,
    table: Option<TruthTable>,
    /// The number of batches that it still skips.
    skipped: usize,
}

impl RowFilter {
    /// The dynamic parts of `predicate` that need only the columns of `schema`, for about so many `rows`.
    pub fn new(
        predicate: Option<&Arc<dyn PhysicalExpr>>,
        schema: &Schema,
        rows: usize,
    ) -> Result<Self> {
        let parts = predicate.into_iter().flat_map(split_conjunction).filter(|part| {
            DynamicFilterTracking::classify(part).contains_dynamic_filter()
                && !is_volatile(part)
                && collect_columns(part).iter().all(|it| schema.fields().find(it.name()).is_some())
        });
        let mut conditions = Vec::new();
        for part in parts {
            let expr = reassign_expr_columns(part.clone(), schema)?;
            conditions.push(Condition {
                table: TruthTable::new(&expr, schema, rows),
                expr,
                skipped: 0,
            });
        }
        // The cheap ones come first.
        conditions.sort_by_key(|condition| condition.table.is_none());
        Ok(Self { conditions })
    }

    pub fn apply(&mut self, mut rows: RecordBatch) -> Result<RecordBatch> {
        // The conditions that have been evaluated but have not yet removed rows, and the rows that pass them.
        let (mut pending, mut kept) = (Vec::new(), None::<BooleanBuffer>);
        for condition in &mut self.conditions {
            let Some(mut passes) = condition.try_on(&rows) else { continue };
            if let Some(earlier) = kept.take() {
                passes = &passes & &earlier;
            }
            if passes.count_set_bits() * ROWS_PER_KEPT_ROW_MIN > rows.num_rows() {
                pending.push(condition);
                kept = Some(passes);
            } else {
                rows = filter_record_batch(&rows, &BooleanArray::new(passes, None))?;
                pending.clear();
            }
        }
        for condition in pending {
            condition.skipped = SKIPPED_BATCHES;
        }
        Ok(rows)
    }
}

impl Condition {
    /// The rows that pass, unless the condition is not worth applying.
    fn try_on(&mut self, rows: &RecordBatch) -> Option<BooleanBuffer> {
        if self.skipped > 0 || rows.num_rows() == 0 {
            self.skipped = self.skipped.saturating_sub(1);
            return None;
        }
        // An expression may fail on a row that another condition would have dropped first.
        let Ok(passes) = self.evaluate(rows) else {
            self.skipped = usize::MAX;
            return None;
        };
        if (passes.len() - passes.count_set_bits()) * ROWS_PER_DROPPED_ROW_MAX < passes.len() {
            self.skipped = SKIPPED_BATCHES;
            return None;
        }
        Some(passes)
    }

    fn evaluate(&self, rows: &RecordBatch) -> Result<BooleanBuffer> {
        if let Some(table) = &self.table {
            return table.evaluate(rows);
        }
        let passes = self.expr.evaluate(rows)?.into_array(rows.num_rows())?;
        let passes = as_boolean_array(&passes)?;
        Ok(match passes.nulls() {
            Some(valid) => passes.values() & valid.inner(),
            None => passes.values().clone(),
        })
    }
}
