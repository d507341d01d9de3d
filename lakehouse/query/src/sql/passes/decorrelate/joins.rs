//! `LATERAL` joins, and subqueries in `ON`. A subquery that reads one side becomes a column of that side. One that reads
//! both is evaluated for the pairs of rows that meet the other conditions.

use std::sync::Arc;

use datafusion::common::plan_err;
use datafusion::common::tree_node::TreeNode;
use datafusion::error::Result;
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{Expr, Join, JoinType, LogicalPlan, ident};

use super::outer::Outer;
use super::simple::{self, Place};
use super::storage::Storage;
use super::{Rewriter, build, lists, scope};

/// Whether the right side reads columns of the left.
pub(crate) fn is_lateral(join: &Join) -> Result<bool> {
    if !join.right.exists(|node| Ok(matches!(node, LogicalPlan::Subquery(_))))? {
        return Ok(false);
    }
    Ok(scope::outer_columns(&join.right)?.iter().any(|it| scope::defines(join.left.schema(), it)))
}

pub(crate) fn is_product(join: &Join) -> bool {
    join.join_type == JoinType::Inner && join.on.is_empty() && join.filter.is_none()
}

/// Whether `plan` is a chain of joins of which one may need a domain.
pub(crate) fn has_domain(plan: &LogicalPlan) -> Result<bool> {
    let LogicalPlan::Join(join) = plan else { return Ok(false) };
    Ok(join.filter.iter().any(scope::has_subquery) || is_lateral(join)? || has_domain(&join.left)?)
}

/// Moves those of the conditions above a join into its sides that can be applied there.
pub(crate) fn filter_sides(join: &mut Join, conditions: &mut Vec<Expr>) -> Result<()> {
    let may_filter_left = matches!(join.join_type, JoinType::Inner | JoinType::Left);
    let may_filter_right = join.join_type == JoinType::Inner && !is_lateral(join)?;
    for (side, may_filter) in
        [(&mut join.left, may_filter_left), (&mut join.right, may_filter_right)]
    {
        let moved = conjunction(conditions.extract_if(.., |it| {
            may_filter
                && !it.is_volatile()
                && !scope::has_subquery(it)
                && build::provides(side.schema(), it)
        }));
        *side = Arc::new(build::filter(LogicalPlan::clone(side), moved)?);
    }
    Ok(())
}

/// Rewrites a join and its sides.
pub(crate) fn rewrite(rewriter: &Rewriter, mut join: Join) -> Result<LogicalPlan> {
    if is_lateral(&join)? {
        return lateral(rewriter, join);
    }
    join.left = Arc::new(rewriter.plan(Arc::unwrap_or_clone(join.left))?);
    join.right = Arc::new(rewriter.plan(Arc::unwrap_or_clone(join.right))?);
    rewrite_condition(rewriter, join)
}

fn lateral(rewriter: &Rewriter, mut join: Join) -> Result<LogicalPlan> {
    use JoinType::{Inner, Left, LeftAnti, LeftSemi};
    if !matches!(join.join_type, Inner | Left | LeftSemi | LeftAnti) {
        return plan_err!(
            "the right side of a RIGHT or FULL join cannot read the left side's columns; use LEFT JOIN"
        );
    }
    if let Some(rows) = lists::unnest_join(&join)? {
        return rewriter.plan(rows);
    }
    let columns = build::columns(&join.schema);
    let left = rewriter.plan(Arc::unwrap_or_clone(join.left))?;
    let mut outer = Outer::new(rewriter, left, Place::Other);
    let results = outer.results(Arc::unwrap_or_clone(join.right), None)?;
    let has_key = results.key.eq(build::last_column(&results.rows));
    join.filter = conjunction([has_key].into_iter().chain(join.filter));
    join.left = Arc::new(outer.rows);
    join.right = Arc::new(results.rows);
    build::project(outer.storage.around(rewrite_condition(rewriter, join)?), columns)
}

/// DataFusion evaluates only uncorrelated scalar subqueries in `ON`.
fn needs_rewrite(condition: &Expr) -> Result<bool> {
    condition.exists(|expr| match expr {
        Expr::ScalarSubquery(subquery) => scope::is_correlated(&subquery.subquery),
        other => Ok(scope::subquery_of(other).is_some()),
    })
}

/// The sides of `join` have been rewritten.
fn rewrite_condition(rewriter: &Rewriter, mut join: Join) -> Result<LogicalPlan> {
    if !join.filter.as_ref().map_or(Ok(false), needs_rewrite)? {
        return LogicalPlan::Join(join).recompute_schema();
    }
    let (columns, is_inner) = (build::columns(&join.schema), join.join_type == JoinType::Inner);
    let mut left = Outer::new(rewriter, Arc::unwrap_or_clone(join.left), Place::Join);
    let mut right = Outer::new(rewriter, Arc::unwrap_or_clone(join.right), Place::Join);
    let (mut early, mut late) = (Vec::new(), Vec::new());
    for mut condition in join.filter.into_iter().flat_map(split_conjunction_owned) {
        if !is_inner || !simple::is_condition(&condition, &join.schema)? {
            condition = right.replace(left.replace(condition, None)?, None)?;
        }
        if needs_rewrite(&condition)? {
            late.push(condition);
        } else {
            early.push(condition);
        }
    }
    join.left = Arc::new(left.finish());
    join.right = Arc::new(right.finish());
    join.filter = conjunction(early);
    let rows = match conjunction(late) {
        None => LogicalPlan::Join(join).recompute_schema()?,
        Some(late) if is_inner => pairs(rewriter, join, late)?,
        Some(late) => through_pairs(rewriter, join, late)?,
    };
    build::project(rows, columns)
}

/// The pairs of rows that `join` matches and that meet `condition`.
fn pairs(rewriter: &Rewriter, join: Join, condition: Expr) -> Result<LogicalPlan> {
    let rows = LogicalPlan::Join(Join { join_type: JoinType::Inner, ..join }).recompute_schema()?;
    rewriter.expressions(build::filter(rows, Some(condition))?)
}

/// Numbers the rows of both sides, finds the numbers that match, and joins the sides through those.
fn through_pairs(rewriter: &Rewriter, mut join: Join, condition: Expr) -> Result<LogicalPlan> {
    let mut storage = Storage::default();
    let mut numbered = |side: &mut Arc<LogicalPlan>| -> Result<LogicalPlan> {
        let name = rewriter.name("row");
        let rows = build::number(LogicalPlan::clone(side), Vec::new(), Vec::new(), &name)?;
        *side = Arc::new(storage.repeatable(rewriter, rows)?);
        Ok(LogicalPlan::clone(side))
    };
    let (left, right) = (numbered(&mut join.left)?, numbered(&mut join.right)?);
    let (left_name, right_name) = (rewriter.name("row"), rewriter.name("row"));
    let (left_number, right_number) = (build::last_column(&left), build::last_column(&right));
    let numbers = [left_number.clone().alias(&left_name), right_number.clone().alias(&right_name)];
    let kind = join.join_type;
    let pairs = build::project(pairs(rewriter, join, condition)?, numbers)?;
    let on_left = Some(left_number.eq(ident(left_name)));
    let rows = if matches!(kind, JoinType::LeftSemi | JoinType::LeftAnti) {
        build::join(left, kind, pairs, on_left)?
    } else {
        let left = build::join(left, JoinType::Left, pairs, on_left)?;
        build::join(left, kind, right, Some(ident(right_name).eq(right_number)))?
    };
    Ok(storage.around(rows))
}
