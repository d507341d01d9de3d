//! Removes false functional dependencies from the subqueries, views and `WITH` queries in `FROM`.
//! DataFusion adds to a `GROUP BY` all columns that seem to depend on its keys, so it must not see those dependencies.

use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::error::Result;
use datafusion::logical_expr::planner::{
    PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning,
};
use datafusion::sql::sqlparser::ast::TableFactor;

use crate::service::without_false_dependencies;

/// Comes first among the planners of relations, and corrects what the others make.
#[derive(Debug, Default)]
pub struct TrueKeys {
    /// Set while a relation is on its way to the other planners, which leads through this one again.
    is_passing: AtomicBool,
}

impl RelationPlanner for TrueKeys {
    fn plan_relation(
        &self,
        relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        if self.is_passing.fetch_not(Ordering::Relaxed) {
            return Ok(RelationPlanning::Original(Box::new(relation)));
        }
        let mut plan = context.plan(relation)?;
        if !plan.schema().functional_dependencies().is_empty() {
            plan = without_false_dependencies(plan)?;
        }
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, None))))
    }
}
