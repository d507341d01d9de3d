//! The isolation of `DELETE`, `UPDATE` and `MERGE`, by the table's `write.*.isolation-level`. Under `serializable`, the
//! statement's own condition is run on the files that other commits have added or removed, since their bounds prove little.

use std::sync::Arc;
use std::time::Duration;

use datafusion::execution::SessionState;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, ident, lit};
use datafusion::sql::sqlparser::ast::{MergeClauseKind, Statement};
use futures::{FutureExt, TryStreamExt};

use super::change;
use crate::error::Result;
use crate::lakehouse::Table;
use crate::scan::{Isolation, POSITION_COLUMN};
use crate::sql::passes::run;
use crate::sql::passes::subqueries::{has_expression, has_node};
use crate::sql::planning::planner::Planner;

/// The process's other writes to the table wait for a probe. After this time, the statement runs again instead.
const PROBE_TIME_MAX: Duration = Duration::from_secs(10);

/// Plans a statement like [`change::plan`], and tells which concurrent commits it tolerates.
pub(super) fn plan(
    planner: &Planner,
    table: &Table,
    statement: Statement,
) -> Result<(LogicalPlan, Isolation)> {
    let (verb, merge) = match &statement {
        Statement::Delete(_) => ("delete", None),
        Statement::Merge(merge) => ("merge", Some(merge.clone())),
        _ => ("update", None),
    };
    let plan = change::plan(planner, table, statement)?;
    let level = table.metadata.properties().get(&format!("write.{verb}.isolation-level"));
    if level.is_some_and(|level| level.eq_ignore_ascii_case("snapshot")) {
        return Ok((plan, Isolation::Snapshot));
    }
    // A row matters if the statement changes it, and to a merge also if it keeps a source row from being inserted.
    let mut checks = Vec::new();
    if let Some(merge) = merge {
        checks.push(change::matches(planner, table, &merge)?);
        if merge.clauses.iter().any(|it| it.clause_kind == MergeClauseKind::NotMatchedBySource) {
            let is_of_target = ident(POSITION_COLUMN).is_not_null();
            checks.push(LogicalPlanBuilder::from(plan.clone()).filter(is_of_target)?.build()?);
        }
    } else {
        checks.push(plan.clone());
    }
    let state = planner.state.clone();
    let probe = move || {
        let found =
            tokio::time::timeout(PROBE_TIME_MAX, may_have_rows(state.clone(), checks.clone()));
        // If the failure is the statement's own, its next run reports it.
        found.map(|found| !matches!(found, Ok(Ok(false)))).boxed()
    };
    Ok((plan, Isolation::Rows(Arc::new(probe))))
}

async fn may_have_rows(state: SessionState, checks: Vec<LogicalPlan>) -> Result<bool> {
    for check in checks {
        if has_node(&check, &may_vary) {
            return Ok(true);
        }
        let check =
            LogicalPlanBuilder::from(check).project([lit(true)])?.limit(0, Some(1))?.build()?;
        let check = run::analyze(&state, check)?;
        let mut rows = run::start(state.clone(), check).await?;
        while let Some(batch) = rows.try_next().await? {
            if batch.num_rows() > 0 {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// A second run of a plan with `random()`, `LIMIT` or a stored result says nothing about the first.
fn may_vary(node: &LogicalPlan) -> bool {
    matches!(node, LogicalPlan::Limit(_) | LogicalPlan::MaterializedCte(_))
        || has_expression(node, &Expr::is_volatile_node)
}
