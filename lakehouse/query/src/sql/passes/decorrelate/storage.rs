//! The outer rows are read twice: for the domain, and for the join with the subquery's results. Both must see the same
//! values. A plan that guarantees this is copied, so that each copy reads only what it needs. Any other is stored.

use datafusion::common::ScalarValue;
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan, lit};
use nilas_base::HashSet;

use super::{Rewriter, build};
use crate::scan::TableScan;
use crate::sql::passes::materialized::Materialized;
use crate::sql::passes::repeatable;
use crate::sql::passes::subqueries::{
    for_each_expression, for_each_node, has_expression, has_node, scans,
};

/// Stored results, each of which may read earlier ones.
#[derive(Default)]
pub(crate) struct Storage(Vec<Materialized>);

impl Storage {
    /// A plan that reads the stored rows of `plan`.
    pub(crate) fn store(&mut self, name: &str, plan: LogicalPlan) -> LogicalPlan {
        let stored = Materialized::new(name.to_owned(), plan);
        let scan = stored.scan();
        self.0.push(stored);
        scan
    }

    /// A form of `plan` whose copies all have the same rows.
    pub(crate) fn repeatable(
        &mut self,
        rewriter: &Rewriter,
        plan: LogicalPlan,
    ) -> Result<LogicalPlan> {
        if !has_node(&plan, &|node| !is_cheap(node)) && repeatable::is_proved(&plan) {
            return Ok(plan);
        }
        // The optimiser removes no columns from a stored result. Nulls stand in for those that nothing reads.
        let (mut kept, mut results) = (Vec::new(), Vec::new());
        for (column, field) in build::columns(plan.schema()).into_iter().zip(plan.schema().fields())
        {
            let is_used =
                field.name().starts_with('$') || rewriter.used_names.contains(field.name());
            match ScalarValue::try_from(field.data_type()) {
                Ok(null) if !is_used => results.push(lit(null)),
                _ => {
                    kept.push(column.clone());
                    results.push(column);
                }
            }
        }
        let results = build::named(results, plan.schema());
        build::project(self.store("outer rows", build::project(plan, kept)?), results)
    }

    /// Provides the results to `plan`.
    pub(crate) fn around(self, plan: LogicalPlan) -> LogicalPlan {
        self.0.into_iter().rev().fold(plan, |plan, stored| stored.around(plan))
    }
}

/// Whether a copy costs about as much as storing the rows would. The rows of a recursive step can be read only once.
fn is_cheap(node: &LogicalPlan) -> bool {
    use LogicalPlan::{Aggregate, Distinct, MaterializedCte, Subquery, Window};
    match node {
        LogicalPlan::TableScan(_) => scans::<TableScan>(node),
        Aggregate(_) | Distinct(_) | Window(_) | Subquery(_) | MaterializedCte(_) => false,
        _ => true,
    }
}

pub(crate) fn is_volatile(plan: &LogicalPlan) -> bool {
    has_node(plan, &|node| has_expression(node, &Expr::is_volatile_node))
}

/// The names of the columns that a statement returns, or reads by name or by position.
pub(crate) fn used_names(plan: &LogicalPlan) -> Result<HashSet<String>> {
    let names_of = |plan: &LogicalPlan| plan.schema().columns().into_iter().map(|it| it.name);
    let mut names: HashSet<String> = names_of(plan).collect();
    for_each_node(plan, &mut |node| {
        let reads_by_name = matches!(
            node,
            LogicalPlan::Projection(_)
                | LogicalPlan::Filter(_)
                | LogicalPlan::Join(_)
                | LogicalPlan::Aggregate(_)
                | LogicalPlan::Window(_)
                | LogicalPlan::SubqueryAlias(_)
        );
        if !reads_by_name {
            names.extend(node.inputs().into_iter().flat_map(names_of));
        }
    });
    for_each_expression(plan, &mut |_, expr| {
        if let Expr::Column(column) | Expr::OuterReferenceColumn(_, column) = expr {
            names.insert(column.name.clone());
        }
        Ok(())
    })?;
    Ok(names)
}
