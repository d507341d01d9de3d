//! A result that is computed once and read several times, by DataFusion's operators for `AS MATERIALIZED`.
//! They finish the result before any reader gets a row, so readers never wait for each other. It is charged to the
//! query's memory, and spills.

use std::cell::RefCell;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, DFSchemaRef};
use datafusion::error::Result;
use datafusion::logical_expr::{
    LogicalPlan, MaterializedCte, MaterializedCteId, MaterializedCtePlan, MaterializedCteScan,
};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::materialized_cte::MaterializedCteScanExec;
use datafusion::physical_plan::scalar_subquery::{ScalarSubqueryExec, ScalarSubqueryLink};

use super::subqueries::{for_each_node, has_node, has_subquery};
use crate::service::true_schema;

/// One such result.
#[derive(Debug)]
pub(crate) struct Materialized {
    pub id: MaterializedCteId,
    pub name: String,
    pub body: Arc<LogicalPlan>,
}

impl Materialized {
    /// `name` appears in `EXPLAIN`.
    pub(crate) fn new(name: String, body: LogicalPlan) -> Self {
        Self { id: MaterializedCteId::next(), name, body: Arc::new(body) }
    }

    /// Reads the result.
    pub(crate) fn scan(&self) -> LogicalPlan {
        let scan = MaterializedCteScan::new(self.id, &self.name, true_schema(&self.body));
        LogicalPlan::MaterializedCte(MaterializedCtePlan::Scan(scan))
    }

    /// Provides the result to the scans in `plan`.
    pub(crate) fn around(self, plan: LogicalPlan) -> LogicalPlan {
        let Self { id, name, body } = self;
        let node = MaterializedCte { id, name, cte: body, continuation: Arc::new(plan) };
        LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(node))
    }
}

pub(crate) fn is_scan(node: &LogicalPlan, id: MaterializedCteId) -> bool {
    matches!(node, LogicalPlan::MaterializedCte(MaterializedCtePlan::Scan(scan)) if scan.id == id)
}

/// The scans of a result. One in the step of a recursive query counts more than once.
pub(crate) fn count_scans(plan: &LogicalPlan, id: MaterializedCteId) -> usize {
    let mut count = 0;
    for_each_node(plan, &mut |node| {
        count += usize::from(match node {
            LogicalPlan::RecursiveQuery(it) => has_node(&it.recursive_term, &|it| is_scan(it, id)),
            other => is_scan(other, id),
        });
    });
    count
}

/// Puts `rows` in the place of each scan of a result.
pub(crate) fn inline(
    plan: LogicalPlan,
    id: MaterializedCteId,
    rows: &LogicalPlan,
) -> Result<LogicalPlan> {
    replace_scans(plan, &|node| is_scan(node, id), &|_| Ok(rows.clone()))
}

/// Puts `rows` in the place of some scans. They may bring outer columns into a subquery.
pub(crate) fn replace_scans(
    plan: LogicalPlan,
    is_replaced: &dyn Fn(&LogicalPlan) -> bool,
    rows: &dyn Fn(&LogicalPlan) -> Result<LogicalPlan>,
) -> Result<LogicalPlan> {
    let replaced = plan.transform_up_with_subqueries(|node| match node {
        LogicalPlan::Subquery(mut it) => {
            it.outer_ref_columns = it.subquery.all_out_ref_exprs();
            Ok(Transformed::yes(LogicalPlan::Subquery(it)))
        }
        _ if is_replaced(&node) => rows(&node).map(Transformed::yes),
        _ => Ok(Transformed::no(node)),
    });
    Ok(replaced?.data)
}

/// Gives the scans of each result the types that its body has after `rewrite`, before `rewrite` sees their readers.
/// `rewrite` gets every node, from the leaves up.
pub(crate) fn transform_up(
    plan: LogicalPlan,
    mut rewrite: impl FnMut(LogicalPlan) -> Result<Transformed<LogicalPlan>>,
) -> Result<Transformed<LogicalPlan>> {
    // For each node on the path from the root: the result that it stores, until its first input has been rewritten.
    let path: RefCell<Vec<Option<MaterializedCteId>>> = RefCell::default();
    let mut bodies: Vec<(MaterializedCteId, DFSchemaRef)> = Vec::new();
    let enter = |node: LogicalPlan| -> Result<Transformed<LogicalPlan>> {
        path.borrow_mut().push(stored_by(&node).map(|stored| stored.id));
        Ok(Transformed::no(node))
    };
    let leave = |mut node: LogicalPlan| -> Result<Transformed<LogicalPlan>> {
        if let LogicalPlan::MaterializedCte(MaterializedCtePlan::Scan(scan)) = &mut node
            && let Some((_, body)) = bodies.iter().rfind(|(id, _)| *id == scan.id)
            && scan.schema.inner() != body.inner()
        {
            let tables = scan.schema.iter().map(|(table, _)| table.cloned()).collect();
            scan.schema =
                Arc::new(DFSchema::from_field_specific_qualified_schema(tables, body.inner())?);
        }
        let rewritten = rewrite(node)?;
        let mut path = path.borrow_mut();
        path.pop();
        if let Some(id) = path.last_mut().and_then(Option::take) {
            bodies.push((id, Arc::clone(rewritten.data.schema())));
        }
        Ok(rewritten)
    };
    plan.transform_down_up_with_subqueries(enter, leave)
}

pub(crate) fn stored_by(node: &LogicalPlan) -> Option<&MaterializedCte> {
    match node {
        LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(stored)) => Some(stored),
        _ => None,
    }
}

/// DataFusion starts all scalar subqueries at once, but one may read a result whose body needs another. It lists those
/// of a body before those of its readers, so here each reader waits for the subqueries before it.
pub(crate) fn order_subqueries(
    logical: &LogicalPlan,
    plan: Arc<dyn ExecutionPlan>,
) -> Result<Arc<dyn ExecutionPlan>> {
    let needs_subquery =
        |node: &LogicalPlan| stored_by(node).is_some_and(|it| has_subquery(&it.cte));
    if !has_node(logical, &needs_subquery) {
        return Ok(plan);
    }
    let is_independent = |link: &ScalarSubqueryLink| {
        link.plan.exists(|node| Ok(node.is::<MaterializedCteScanExec>())).is_ok_and(|reads| !reads)
    };
    let ordered = plan.transform_up(|node| {
        let Some(all) = node.downcast_ref::<ScalarSubqueryExec>() else {
            return Ok(Transformed::no(node));
        };
        let mut rest: Arc<dyn ExecutionPlan> = Arc::clone(all.input());
        for step in all.subqueries().chunk_by(|_, next| is_independent(next)).rev() {
            rest = Arc::new(ScalarSubqueryExec::new(rest, step.to_vec(), all.results().clone()));
        }
        Ok(Transformed::yes(rest))
    });
    Ok(ordered?.data)
}
