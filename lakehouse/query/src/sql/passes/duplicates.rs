//! DataFusion plans `INTERSECT ALL` and `EXCEPT ALL` as semi and anti joins, which do not count duplicates.
//! This pass, which runs after type coercion, numbers the copies of each row on both sides and joins on that too.

use std::sync::Arc;

use datafusion::common::NullEquality;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::logical_expr::{Join, JoinType, LogicalPlan};

use super::decorrelate::build;

/// Rewrites one node.
pub(crate) fn apply(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match plan {
        LogicalPlan::Join(join) if counts_duplicates(&join) => {
            match_copies(join).map(Transformed::yes)
        }
        other => Ok(Transformed::no(other)),
    }
}

/// Gives all inputs of a union its names. Type coercion would mix them with their own, and the optimiser may remove the first input.
pub(crate) fn name_inputs(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Union(union) = &plan else { return Ok(Transformed::no(plan)) };
    let names = Arc::clone(&union.schema);
    plan.map_children(|input| {
        // A needless projection would keep the optimiser from merging nested unions.
        let mut pairs = input.schema().fields().iter().zip(names.fields());
        if pairs.all(|(own, wanted)| own.name() == wanted.name()) {
            return Ok(Transformed::no(input));
        }
        build::rename(input, &names).map(Transformed::yes)
    })
}

/// Before optimisation, only set operations join nulls with nulls. Without `ALL`, their left side is distinct.
fn counts_duplicates(join: &Join) -> bool {
    matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti)
        && join.null_equality == NullEquality::NullEqualsNull
        && !matches!(*join.left, LogicalPlan::Distinct(_))
}

fn match_copies(mut join: Join) -> Result<LogicalPlan> {
    let (left_keys, right_keys) = join.on.iter().cloned().unzip();
    let columns = build::columns(&join.schema);
    let number =
        |rows, keys, name| build::number(Arc::unwrap_or_clone(rows), keys, Vec::new(), name);
    let left = Arc::new(number(join.left, left_keys, "$left_copy")?);
    let right = Arc::new(number(join.right, right_keys, "$right_copy")?);
    join.on.push((build::last_column(&left), build::last_column(&right)));
    let join = LogicalPlan::Join(Join { left, right, ..join }).recompute_schema()?;
    build::project(join, columns)
}
