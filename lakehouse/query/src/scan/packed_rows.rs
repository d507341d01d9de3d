//! A batch whose columns may still be packed, and expressions on such batches.
//! An expression unpacks only the columns that it uses.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, BooleanArray, RecordBatch, RecordBatchOptions};
use datafusion::arrow::compute::FilterBuilder;
use datafusion::arrow::datatypes::{Schema, SchemaRef};
use datafusion::error::Result;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::utils::reassign_expr_columns;

use super::packed::Packed;

pub(super) struct PackedRows {
    pub columns: Vec<Packed>,
    pub count: usize,
    /// Whether any column comes from the column cache.
    pub is_cached: bool,
}

impl PackedRows {
    pub(crate) fn retain(&mut self, kept: &BooleanArray) -> Result<()> {
        let mut filter = FilterBuilder::new(kept);
        if self.columns.len() > 1 {
            filter = filter.optimize();
        }
        let filter = filter.build();
        self.count = filter.count();
        self.columns.iter_mut().try_for_each(|column| column.retain(&filter))
    }

    /// Removes the columns from `first` on, and returns their values.
    pub(crate) fn unpack_from(&mut self, first: usize) -> Result<Vec<ArrayRef>> {
        self.columns.drain(first..).map(|mut column| column.unpack()).collect()
    }
}

/// An expression that is evaluated on a batch of only its own columns.
pub(super) struct PackedExpr {
    pub expr: Arc<dyn PhysicalExpr>,
    pub schema: SchemaRef,
    /// Where the columns of `schema` are in the rows.
    pub inputs: Vec<usize>,
}

impl PackedExpr {
    /// `inputs` are the indexes of the columns that `expr` uses, in rows that have `schema`.
    pub(crate) fn new(
        expr: Arc<dyn PhysicalExpr>,
        schema: &Schema,
        inputs: Vec<usize>,
    ) -> Result<Self> {
        let schema = Arc::new(schema.project(&inputs)?);
        Ok(Self { expr: reassign_expr_columns(expr, &schema)?, schema, inputs })
    }

    /// The batch on which [`Self::expr`] can be evaluated.
    pub(crate) fn input(&self, rows: &mut PackedRows) -> Result<RecordBatch> {
        let columns = self.inputs.iter().map(|&index| rows.columns[index].unpack());
        let columns = columns.collect::<Result<_>>()?;
        let options = RecordBatchOptions::new()
            .with_row_count(Some(rows.count))
            .with_match_field_names(false);
        Ok(RecordBatch::try_new_with_options(self.schema.clone(), columns, &options)?)
    }

    /// A bare column stays packed.
    pub(crate) fn evaluate(&self, rows: &mut PackedRows) -> Result<Packed> {
        if self.expr.is::<Column>() {
            return Ok(rows.columns[self.inputs[0]].clone());
        }
        Ok(Packed::plain(self.expr.evaluate(&self.input(rows)?)?.into_array(rows.count)?))
    }
}
