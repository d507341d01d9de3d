//! Turns correlated subqueries and `LATERAL` joins into ordinary joins, after Neumann and Kemper, "Unnesting Arbitrary
//! Queries" (2015).
//!
//! The *domain* of a subquery is the set of distinct values of the outer columns that it reads. Each of its rows has a
//! *key*, which encodes those values as bytes. `domain` rewrites the subquery to compute its rows for all keys at once,
//! and `outer` joins them to the outer rows by the key. A key is never null, and it differs for values that are equal
//! but distinguishable, such as `0.0` and `-0.0`.
//!
//! The outermost subquery is rewritten first. Those within it then read the domain's columns like any other columns of
//! their outer query, so each step deals with one level, and the outer side of a step is never correlated.
//!
//! The pass runs before type coercion, so the comparisons that it builds follow the same rules as written ones.
//! DataFusion's optimiser keeps the shapes in `simple`, which need no domain.

mod aggregates;
pub(crate) mod build;
mod domain;
mod equivalents;
mod joins;
mod lists;
mod outer;
mod outer_aggregates;
pub(crate) mod rows;
pub(crate) mod scope;
mod simple;
mod storage;
mod tables;
mod values;

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{Distinct, Filter, LogicalPlan};
use nilas_base::HashSet;

use self::outer::Outer;
pub(crate) use self::outer_aggregates::OUTER_AGGREGATE;
pub(crate) use self::rows::ROW_COMPARISON;
use self::simple::Place;
pub(crate) use self::tables::correct_table;
use super::convert::{each_node, map_named};
use super::subqueries::has_node;
use crate::memory;

/// Rewrites a plan and its subqueries.
pub(crate) fn apply(plan: LogicalPlan) -> Result<LogicalPlan> {
    let plan = aggregates::resolve_grouping(plan)?;
    let plan = each_node(plan, &[outer_aggregates::resolve, rows::resolve, scope::expose_to_sort])?;
    let rewriter = Rewriter { names_made: Cell::new(0), used_names: storage::used_names(&plan)? };
    let plan = plan.transform_up_with_subqueries(|node| match node {
        LogicalPlan::Distinct(Distinct::On(on)) => {
            equivalents::distinct_on(&rewriter, on).map(Transformed::yes)
        }
        other => aggregates::keep_order(&rewriter, other),
    })?;
    rewriter.plan(plan.data)
}

/// `LATERAL` ones count too.
fn has_subqueries(plan: &LogicalPlan) -> bool {
    has_node(plan, &|node| matches!(node, LogicalPlan::Subquery(_)))
}

/// The state of the pass for one statement.
struct Rewriter {
    names_made: Cell<usize>,
    /// The names of all columns that the statement reads.
    used_names: HashSet<String>,
}

impl Rewriter {
    /// A name that no other column has.
    fn name(&self, purpose: &str) -> String {
        self.names_made.set(self.names_made.get() + 1);
        format!("${purpose}_{}", self.names_made.get())
    }

    /// Rewrites a plan that reads no outer column. Its columns keep their names and order.
    fn plan(&self, plan: LogicalPlan) -> Result<LogicalPlan> {
        memory::check()?;
        if !has_subqueries(&plan) {
            return Ok(plan);
        }
        let exprs = plan.expressions();
        let has_own = exprs.iter().any(scope::has_subquery);
        if has_own && matches!(plan, LogicalPlan::Values(_) | LogicalPlan::Limit(_)) {
            return self.plan(equivalents::of(self, plan)?);
        }
        match plan.map_subqueries(|subquery| self.uncorrelated(subquery))?.data {
            LogicalPlan::Subquery(lateral) => self.plan(Arc::unwrap_or_clone(lateral.subquery)),
            LogicalPlan::Join(join) => joins::rewrite(self, join),
            LogicalPlan::Filter(filter) => self.filter(filter),
            other => {
                let node = other.map_children(|input| self.plan(input).map(Transformed::yes))?.data;
                if has_own { self.expressions(node) } else { Ok(node) }
            }
        }
    }

    /// Rewrites the inside of a subquery, unless that has to wait for its domain.
    fn uncorrelated(&self, node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        if scope::is_correlated(&node)? {
            return Ok(Transformed::no(node));
        }
        let rows = match self.plan(node)? {
            // DataFusion finds no columns in these.
            values @ LogicalPlan::Values(_) => build::extend(values, [])?,
            other => other,
        };
        Ok(Transformed::yes(build::subquery(rows)))
    }

    /// Applies the other conditions first, since the optimiser cannot move them into a domain.
    fn filter(&self, filter: Filter) -> Result<LogicalPlan> {
        let (mut early, mut late) = (Vec::new(), Vec::new());
        for condition in split_conjunction_owned(filter.predicate.clone()) {
            if simple::is_condition(&condition, filter.input.schema())? {
                early.push(condition);
            } else {
                late.push(condition);
            }
        }
        let mut input = Arc::unwrap_or_clone(filter.input);
        if late.is_empty() && !joins::has_domain(&input)? {
            return build::filter(self.plan(input)?, Some(filter.predicate));
        }
        if let LogicalPlan::Join(join) = &mut input {
            joins::filter_sides(join, &mut early)?;
            if early.is_empty() && joins::is_product(join) {
                // The subquery may be all that links the tables.
                join.filter = conjunction(std::mem::take(&mut late));
            }
        }
        let input = build::filter(self.plan(input)?, conjunction(early))?;
        match conjunction(late) {
            None => Ok(input),
            late => self.expressions(build::filter(input, late)?),
        }
    }

    /// Replaces the subqueries in the expressions of a node whose input has been rewritten.
    fn expressions(&self, node: LogicalPlan) -> Result<LogicalPlan> {
        let input = match node.inputs()[..] {
            [input] => input.clone(),
            _ => return Ok(node),
        };
        let place = match node {
            LogicalPlan::Filter(_) => Place::Filter,
            LogicalPlan::Projection(_) => Place::Projection,
            _ => Place::Other,
        };
        let mut outer = Outer::new(self, input, place);
        // A node checks its expressions against its input, which is known only after all replacements.
        let mut replacements = VecDeque::new();
        let node = map_named(node, |expr| {
            replacements.push_back(outer.replace(expr.clone(), None)?);
            Ok(Transformed::no(expr))
        })?
        .data;
        if outer.rows.schema() == node.inputs()[0].schema() {
            return Ok(node);
        }
        let (columns, node) =
            (build::columns(node.schema()), build::with_input(node, outer.finish())?);
        let node =
            map_named(node, |old| Ok(Transformed::yes(replacements.pop_front().unwrap_or(old))))?;
        build::project(node.data.recompute_schema()?, columns)
    }
}
