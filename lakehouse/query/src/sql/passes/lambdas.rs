//! Evaluates each call that has a lambda on a batch of its own inputs. DataFusion addresses a lambda's parameter as a
//! column after the last one of its node's input. Once a physical rule has moved the call to wider rows, it reads one of
//! their columns instead. To those rules, the call becomes an ordinary function of its inputs.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::arrow::datatypes::{DataType, FieldRef, Schema};
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema};
use datafusion::error::Result;
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, LogicalPlan, ReturnFieldArgs, ScalarFunctionArgs,
    ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::physical_expr::{PhysicalExpr, create_physical_expr};

use super::convert::map_named;
use super::subqueries::has_expression;

/// Rewrites an optimised plan. No later pass sees into these calls.
pub(crate) fn apply(plan: LogicalPlan, properties: &ExecutionProps) -> Result<LogicalPlan> {
    let is_call = |expr: &Expr| matches!(expr, Expr::HigherOrderFunction(_));
    let rewritten = plan.transform_up_with_subqueries(|node| {
        // A scan plans its filters for all of the table's columns.
        if matches!(node, LogicalPlan::TableScan(_)) || !has_expression(&node, &is_call) {
            return Ok(Transformed::no(node));
        }
        let schema = merge_schema(&node.inputs());
        map_named(node, |expr| {
            expr.transform_down(|expr| {
                if !is_call(&expr) {
                    return Ok(Transformed::no(expr));
                }
                Ok(Transformed::new(
                    isolate(expr, &schema, properties)?,
                    true,
                    TreeNodeRecursion::Jump,
                ))
            })
        })
    });
    Ok(rewritten?.data)
}

fn isolate(call: Expr, schema: &DFSchema, properties: &ExecutionProps) -> Result<Expr> {
    let (mut inputs, mut fields) = (Vec::new(), Vec::new());
    let call = call.transform_down(|expr| {
        if !matches!(expr, Expr::Column(_) | Expr::ScalarSubquery(_)) {
            return Ok(Transformed::no(expr));
        }
        let name = format!("${}", inputs.len() + 1);
        fields.push(expr.to_field(schema)?.1.as_ref().clone().with_name(&name));
        inputs.push(expr);
        Ok(Transformed::yes(Expr::Column(Column::new_unqualified(name))))
    })?;
    let (call, schema) = (call.data, DFSchema::try_from(Schema::new(fields))?);
    let physical =
        create_physical_expr(&call, &schema, properties, &PhysicalPlanningContext::default())?;
    let volatility = if call.is_volatile() { Volatility::Volatile } else { Volatility::Immutable };
    let function = IsolatedCall {
        text: call.to_string(),
        signature: Signature::user_defined(volatility),
        result: physical.return_field(schema.as_arrow())?,
        physical,
    };
    Ok(ScalarUDF::from(function).call(inputs))
}

/// A call whose columns are this function's arguments.
#[derive(Debug, Eq)]
struct IsolatedCall {
    /// For `EXPLAIN`.
    text: String,
    signature: Signature,
    result: FieldRef,
    physical: Arc<dyn PhysicalExpr>,
}

impl PartialEq for IsolatedCall {
    fn eq(&self, other: &Self) -> bool {
        self.physical.eq(&other.physical)
    }
}

impl Hash for IsolatedCall {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.physical.hash(state);
    }
}

impl ScalarUDFImpl for IsolatedCall {
    fn name(&self) -> &str {
        &self.text
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        Ok(types.to_vec())
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.result.data_type().clone())
    }

    fn return_field_from_args(&self, _: ReturnFieldArgs) -> Result<FieldRef> {
        Ok(Arc::clone(&self.result))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let rows = call.number_rows;
        let columns = call.args.into_iter().map(|it| it.into_array(rows)).collect::<Result<_>>()?;
        let schema = Arc::new(Schema::new(call.arg_fields));
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        self.physical.evaluate(&RecordBatch::try_new_with_options(schema, columns, &options)?)
    }
}
