//! Restates `LIMIT`, `DISTINCT ON` and `VALUES` with windows, filters and projections. These can work on each key of a
//! domain separately, and their expressions can have subqueries and outer columns.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray};
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{exec_err, internal_err};
use datafusion::error::Result;
use datafusion::functions::core::expr_fn::coalesce;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{
    DistinctOn, Expr, Limit, LogicalPlan, LogicalPlanBuilder, Sort, SortExpr, Values, cast, ident,
    lit,
};

use super::{Rewriter, build, scope};
use crate::sql::builtins::kernel::Kernel;

const ROW_COUNT: Kernel =
    Kernel { name: "row_count", returns: DataType::clone, compute: row_count };

fn row_count(args: &[ArrayRef]) -> Result<ArrayRef> {
    if args[0].as_primitive::<Int64Type>().iter().flatten().any(|count| count < 0) {
        return exec_err!("LIMIT and OFFSET must not be negative");
    }
    Ok(Arc::clone(&args[0]))
}

pub(crate) fn of(rewriter: &Rewriter, node: LogicalPlan) -> Result<LogicalPlan> {
    match node {
        LogicalPlan::Limit(node) => limit(rewriter, node),
        LogicalPlan::Values(node) => values(rewriter, node),
        other => internal_err!("{} has no equivalent", other.display()),
    }
}

fn sort(input: LogicalPlan, order: Vec<SortExpr>) -> LogicalPlan {
    if order.is_empty() {
        return input;
    }
    LogicalPlan::Sort(Sort { expr: order, input: Arc::new(input), fetch: None })
}

fn limit(rewriter: &Rewriter, limit: Limit) -> Result<LogicalPlan> {
    let (columns, name) = (build::columns(limit.input.schema()), rewriter.name("row"));
    let (rows, order) = with_order(rewriter, Arc::unwrap_or_clone(limit.input))?;
    let rows = build::number(rows, Vec::new(), order.clone(), &name)?;
    let count = |expr: Expr, default: i64| {
        coalesce(vec![ROW_COUNT.call([cast(expr, DataType::Int64)]), lit(default)])
    };
    let (mut position, mut conditions) = (cast(ident(name), DataType::Int64), Vec::new());
    if let Some(skip) = limit.skip {
        position = position - count(*skip, 0);
        conditions.push(position.clone().gt(lit(0_i64)));
    }
    conditions.extend(limit.fetch.map(|fetch| position.lt_eq(count(*fetch, i64::MAX))));
    build::project(sort(build::filter(rows, conjunction(conditions))?, order), columns)
}

/// `plan` with the keys by which it is sorted as further columns, and its order in terms of those.
pub(crate) fn with_order(
    rewriter: &Rewriter,
    plan: LogicalPlan,
) -> Result<(LogicalPlan, Vec<SortExpr>)> {
    let (mut rows, mut order) = match plan {
        LogicalPlan::Sort(Sort { expr, input, fetch: None }) => {
            let keys =
                expr.iter().map(|key| key.expr.clone().unalias().alias(rewriter.name("order")));
            (build::extend(Arc::unwrap_or_clone(input), keys)?, expr)
        }
        LogicalPlan::Projection(_)
        | LogicalPlan::Filter(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Limit(_) => {
            let (mut input, order) = with_order(rewriter, plan.inputs()[0].clone())?;
            if matches!(plan, LogicalPlan::Limit(_)) {
                input = sort(input, order.clone());
            }
            let mut node = build::with_input(plan, input)?;
            if let LogicalPlan::Projection(projection) = &mut node {
                projection.expr.extend(order.iter().map(|key| key.expr.clone()));
            }
            (node, order)
        }
        other => return Ok((other, Vec::new())),
    };
    rows = rows.recompute_schema()?;
    for (key, column) in order.iter_mut().rev().zip(build::columns(rows.schema()).into_iter().rev())
    {
        key.expr = column;
    }
    Ok((rows, order))
}

/// The order of a sorted input breaks the ties of the node's own.
pub(crate) fn distinct_on(rewriter: &Rewriter, node: DistinctOn) -> Result<LogicalPlan> {
    let (rows, earlier) = with_order(rewriter, Arc::unwrap_or_clone(node.input))?;
    let rows = sort(rows, [node.sort_expr.unwrap_or_default(), earlier].concat());
    let ((rows, order), name) = (with_order(rewriter, rows)?, rewriter.name("row"));
    let keys = node.on_expr.into_iter().map(Expr::unalias).collect();
    let rows = build::number(rows, keys, order.clone(), &name)?;
    let rows = build::filter(rows, Some(ident(name).eq(lit(1_u64))))?;
    let keys = order.iter().map(|key| key.expr.clone());
    let rows =
        build::project(rows, build::named(node.select_expr, &node.schema).into_iter().chain(keys))?;
    build::project(sort(rows, order), build::columns(&node.schema))
}

fn values(rewriter: &Rewriter, Values { schema, values }: Values) -> Result<LogicalPlan> {
    let varies = |expr: &Expr| expr.contains_outer() || scope::has_subquery(expr);
    let (computed, constant): (Vec<_>, Vec<_>) =
        values.into_iter().partition(|row| row.iter().any(varies));
    let mut inputs = Vec::new();
    for row in computed {
        let one_row = LogicalPlanBuilder::empty(true).build()?;
        inputs.push(build::project(one_row, build::named(row, &schema))?);
    }
    if !constant.is_empty() {
        inputs.push(LogicalPlan::Values(Values { schema: Arc::clone(&schema), values: constant }));
    }
    build::rename(build::union(inputs, &rewriter.name("values"))?, &schema)
}
