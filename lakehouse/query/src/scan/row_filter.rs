//! Drops rows that a join or a top-N above the scan would drop, before they are partitioned or aggregated. Cached rows
//! are also tested against the simple parts of `WHERE`, so that their other columns need not be unpacked.
//! DataFusion's own row filter runs inside the Parquet reader, which is slower unless very few rows pass.

use std::sync::{Arc, OnceLock};

use datafusion::arrow::array::{Array, BooleanArray, RecordBatch};
use datafusion::arrow::buffer::BooleanBuffer;
use datafusion::arrow::datatypes::Schema;
use datafusion::common::cast::as_boolean_array;
use datafusion::common::tree_node::TreeNode;
use datafusion::error::Result;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{
    BinaryExpr, Column, DynamicFilterTracking, InListExpr, IsNotNullExpr, IsNullExpr, Literal,
};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, split_conjunction};
use datafusion::physical_expr_common::physical_expr::is_volatile;

use super::packed_rows::{PackedExpr, PackedRows};
use super::truth_table::TruthTable;

/// Conditions that together keep more than one row in this many cost more than they save.
const ROWS_PER_KEPT_ROW_MIN: usize = 4;
/// So does a condition that drops less than one row in this many.
const ROWS_PER_DROPPED_ROW_MAX: usize = 8;
/// Such conditions are tried again after this many batches, since both they and the data change.
const SKIPPED_BATCHES: usize = 32;

/// The filters of one partition of a scan. Each file has a clone.
#[derive(Clone)]
pub(super) struct RowFilter {
    conditions: Vec<Condition>,
}

#[derive(Clone)]
struct Condition {
    test: Arc<PackedExpr>,
    is_dynamic: bool,
    /// Shared by the files.
    table: Arc<OnceLock<TruthTable>>,
    /// The number of batches that it still skips.
    skipped: usize,
}

impl RowFilter {
    /// The dynamic and the simple parts of `predicate` that need only the columns of `schema`.
    pub(crate) fn new(predicate: Option<&Arc<dyn PhysicalExpr>>, schema: &Schema) -> Result<Self> {
        let mut conditions = Vec::new();
        for part in predicate.into_iter().flat_map(split_conjunction) {
            let is_dynamic = DynamicFilterTracking::classify(part).contains_dynamic_filter();
            let index = |column: &Column| Some(schema.fields().find(column.name())?.0);
            let inputs: Option<Vec<usize>> = collect_columns(part).iter().map(index).collect();
            if let Some(inputs) = inputs
                && (is_dynamic || is_simple(part))
                && !is_volatile(part)
            {
                let test = Arc::new(PackedExpr::new(part.clone(), schema, inputs)?);
                conditions.push(Condition { test, is_dynamic, table: Arc::default(), skipped: 0 });
            }
        }
        Ok(Self { conditions })
    }

    /// Precedes a file of about so many `rows`.
    pub(crate) fn prepare(&mut self, rows: usize) {
        for Condition { test, table, .. } in &self.conditions {
            if table.get().is_none()
                && let Some(new) = TruthTable::new(&test.expr, &test.schema, rows)
            {
                table.get_or_init(|| new);
            }
        }
        // The cheap ones come first.
        self.conditions.sort_by_key(|it| (it.table.get().is_none(), it.is_dynamic));
    }

    pub(crate) fn apply(&mut self, rows: &mut PackedRows) -> Result<()> {
        // The conditions that have been evaluated but have not yet removed rows, and the rows that pass them.
        let (mut pending, mut kept) = (Vec::new(), None::<BooleanBuffer>);
        for condition in &mut self.conditions {
            let Some(mut passes) = condition.try_on(rows) else { continue };
            if let Some(earlier) = kept.take() {
                passes = &passes & &earlier;
            }
            if passes.count_set_bits() * ROWS_PER_KEPT_ROW_MIN > rows.count {
                pending.push(condition);
                kept = Some(passes);
            } else {
                rows.retain(&BooleanArray::new(passes, None))?;
                pending.clear();
            }
        }
        for condition in pending {
            condition.skipped = SKIPPED_BATCHES;
        }
        Ok(())
    }
}

/// Whether `expr` only compares columns and constants. The plan evaluates it again for the rows that pass.
fn is_simple(expr: &Arc<dyn PhysicalExpr>) -> bool {
    use Operator::{And, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or};
    let is_cheap = |part: &Arc<dyn PhysicalExpr>| match part.downcast_ref::<BinaryExpr>() {
        Some(binary) => matches!(binary.op(), And | Or | Eq | NotEq | Lt | LtEq | Gt | GtEq),
        None => {
            part.is::<Column>()
                || part.is::<Literal>()
                || part.is::<InListExpr>()
                || part.is::<IsNullExpr>()
                || part.is::<IsNotNullExpr>()
        }
    };
    !expr.exists(|part| Ok(!is_cheap(part))).unwrap_or(true)
}

impl Condition {
    /// The rows that pass, unless the condition is not worth applying.
    fn try_on(&mut self, rows: &mut PackedRows) -> Option<BooleanBuffer> {
        if self.skipped > 0 || rows.count == 0 || !(self.is_dynamic || rows.is_cached) {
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

    fn evaluate(&self, rows: &mut PackedRows) -> Result<BooleanBuffer> {
        let on_values = |values| {
            self.evaluate_batch(&RecordBatch::try_new(self.test.schema.clone(), vec![values])?)
        };
        if let [only] = self.test.inputs[..]
            && let Some(passes) = rows.columns[only].test_distinct(on_values)?
        {
            return Ok(passes);
        }
        self.evaluate_batch(&self.test.input(rows)?)
    }

    fn evaluate_batch(&self, rows: &RecordBatch) -> Result<BooleanBuffer> {
        if let Some(table) = self.table.get() {
            return table.evaluate(rows);
        }
        let passes = self.test.expr.evaluate(rows)?.into_array(rows.num_rows())?;
        let passes = as_boolean_array(&passes)?;
        Ok(match passes.nulls() {
            Some(valid) => passes.values() & valid.inner(),
            None => passes.values().clone(),
        })
    }
}
