//! DataFusion plans `INTERSECT ALL` and `EXCEPT ALL` as semi and anti joins, which do not count duplicates.
//! This pass, which runs after type coercion, numbers the copies of each row on both sides and joins on that too.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, NullEquality};
use datafusion::error::Result;
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::{
    Expr, ExprFunctionExt, Join, JoinType, LogicalPlan, LogicalPlanBuilder,
};

/// Rewrites a plan and its subqueries.
pub fn apply(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewritten = plan.transform_up_with_subqueries(|plan| match plan {
        LogicalPlan::Join(join) if counts_duplicates(&join) => {
            match_copies(join).map(Transformed::yes)
        }
        other => Ok(Transformed::no(other)),
    })?;
    Ok(rewritten.data)
}

/// Before optimisation, only set operations join nulls with nulls. Without `ALL`, their left side is distinct.
fn counts_duplicates(join: &Join) -> bool {
    matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti)
        && join.null_equality == NullEquality::NullEqualsNull
        && !matches!(*join.left, LogicalPlan::Distinct(_))
}

fn match_copies(mut join: Join) -> Result<LogicalPlan> {
    let (left_keys, right_keys) = join.on.iter().cloned().unzip();
    let columns = join.schema.columns().into_iter().map(Expr::Column);
    let (left, left_number) = number_copies(join.left, left_keys, "$left_copy")?;
    let (right, right_number) = number_copies(join.right, right_keys, "$right_copy")?;
    join.on.push((left_number, right_number));
    let join = LogicalPlan::Join(Join { left, right, ..join }).recompute_schema()?;
    LogicalPlanBuilder::from(join).project(columns)?.build()
}

/// `rows` with one more column, and that column.
fn number_copies(
    rows: Arc<LogicalPlan>,
    keys: Vec<Expr>,
    name: &str,
) -> Result<(Arc<LogicalPlan>, Expr)> {
    let number = row_number().partition_by(keys).build()?.alias(name);
    let numbered = LogicalPlanBuilder::new_from_arc(rows).window([number])?.build()?;
    Ok((Arc::new(numbered), Expr::Column(Column::new_unqualified(name))))
}
