//! A `WITH` query has one result, but DataFusion computes it again for each use. So each definition is marked, and
//! planned here. One that is proved [`repeatable`] is left to DataFusion. Any other gets a stand-in until its readers
//! have been planned, and is stored if several read it. Unlike the results that `sharing` stores to save time, these
//! are never given up.
//!
//! A stored result has no order. The rows of a sorted query are therefore numbered, and each use sorts by that number.

use std::sync::{Mutex, MutexGuard, PoisonError};

use datafusion::error::Result as PlanResult;
use datafusion::logical_expr::planner::RelationPlannerContext;
use datafusion::logical_expr::{Distinct, LogicalPlan, LogicalPlanBuilder, ident};
use datafusion::sql::sqlparser::ast::helpers::attached_token::AttachedToken;
use datafusion::sql::sqlparser::ast::{
    Cte, ObjectName, Query, SetExpr, SetQuantifier, TableFactor, VisitMut, With,
};

use super::{select_items, selects};
use crate::error::Result;
use crate::sql::passes::decorrelate::build;
use crate::sql::passes::materialized::{self, Materialized};
use crate::sql::passes::{repeatable, sharing};
use crate::sql::syntax::tokens::MATERIALIZED;
use crate::sql::syntax::unsupported_at;
use crate::sql::syntax::walk::{self, Part, Step};

/// The marks of a definition, without and with `AS MATERIALIZED`. The latter is also its name in `EXPLAIN`.
const DEFINED: &str = "$defined";
const STORED: &str = "materialized WITH query";
/// The mark of a query that has `WITH`.
const OWNER: &str = "$with";
const POSITION: &str = "$row_in_order";

/// Marks each `WITH` in a statement whose names have been resolved.
pub(crate) fn apply(node: &mut impl VisitMut) -> Result<()> {
    walk::try_edit(
        node,
        |step| if let Step::LeaveQuery(query) = step { mark(query) } else { Ok(()) },
    )
}

fn mark(query: &mut Query) -> Result<()> {
    let Some(with) = &mut query.with else { return Ok(()) };
    for cte in &mut with.cte_tables {
        if with.recursive && reads_itself(cte) {
            check_recursive(cte)?;
            // The `UNION` cannot be marked, and DataFusion would drop its `ORDER BY` and `LIMIT`.
            let (order_by, limit_clause) =
                (cte.query.order_by.take(), cte.query.limit_clause.take());
            *cte.query = Query { order_by, limit_clause, ..reader(cte.clone(), true) };
        }
        let is_stored = cte.closing_paren_token.0.span == MATERIALIZED;
        selects::wrap(&mut cte.query, if is_stored { STORED } else { DEFINED });
    }
    // The planner completes the definitions before a write.
    if !matches!(*query.body, SetExpr::Update(_)) {
        selects::wrap(query, OWNER);
    }
    Ok(())
}

/// Tables have longer names by now.
fn reads_itself(cte: &Cte) -> bool {
    let mut is_found = false;
    walk::read(&*cte.query, |part| {
        if let Part::Table(TableFactor::Table { name: ObjectName(parts), .. }) = part
            && let [only] = &parts[..]
        {
            is_found |= only.as_ident().is_some_and(|it| it.value == cte.alias.name.value);
        }
    });
    is_found
}

/// `WITH [RECURSIVE] definition SELECT * FROM its_name`.
pub(crate) fn reader(definition: Cte, recursive: bool) -> Query {
    let rows = selects::select_table(ObjectName::from(definition.alias.name.clone()));
    let with = With { with_token: AttachedToken::empty(), recursive, cte_tables: vec![definition] };
    Query { with: Some(with), ..rows }
}

/// Refuses the clauses that DataFusion would drop.
fn check_recursive(cte: &Cte) -> Result<()> {
    use SetQuantifier::{AllByName, ByName, DistinctByName};
    let is_reordered = match &*cte.query.body {
        SetExpr::SetOperation {
            set_quantifier: ByName | AllByName | DistinctByName,
            left,
            right,
            ..
        } => column_names(left).is_none() || column_names(left) != column_names(right),
        _ => false,
    };
    if cte.query.with.is_none() && !is_reordered {
        return Ok(());
    }
    let message = "WITH, or BY NAME with different lists of columns, is not supported on the UNION of a recursive query; \
                   define other queries before it, and list the columns in the same order";
    Err(unsupported_at(message, cte.alias.name.span))
}

fn column_names(side: &SetExpr) -> Option<Vec<&String>> {
    let SetExpr::Select(select) = side else { return None };
    select.projection.iter().map(|item| Some(&select_items::name_of(item)?.1.value)).collect()
}

/// The stand-ins for the definitions whose readers are being planned.
#[derive(Debug, Default)]
pub(crate) struct Results(Mutex<Vec<Materialized>>);

impl Results {
    fn pending(&self) -> MutexGuard<'_, Vec<Materialized>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Plans a query that has one of this module's marks.
    pub(crate) fn plan(
        &self,
        query: Query,
        mark: &str,
        context: &mut dyn RelationPlannerContext,
    ) -> PlanResult<LogicalPlan> {
        let outer_count = self.pending().len();
        let plan = context.plan(selects::subquery(query, None))?;
        let name = match mark {
            OWNER => return self.complete(plan, outer_count),
            DEFINED if repeatable::is_proved(&plan) => return Ok(plan),
            DEFINED => sharing::REPEATED,
            _ => STORED,
        };
        let stand_in = Materialized::new(name.to_owned(), plan);
        let scan = stand_in.scan();
        self.pending().push(stand_in);
        Ok(scan)
    }

    /// Replaces the stand-ins in `plan`, except the first `outer_count`. A definition can read only earlier ones.
    pub(crate) fn complete(
        &self,
        mut plan: LogicalPlan,
        outer_count: usize,
    ) -> PlanResult<LogicalPlan> {
        let own = self.pending().split_off(outer_count);
        for Materialized { id, name, body } in own.into_iter().rev() {
            let runs = materialized::count_scans(&plan, id);
            if runs == 0 || runs == 1 && name != STORED {
                plan = materialized::inline(plan, id, &body)?;
                continue;
            }
            let mut rows = LogicalPlan::clone(&body);
            if is_sorted(&body) {
                // `decorrelate` gives this window the order of its input.
                rows = build::number(rows, Vec::new(), Vec::new(), POSITION)?;
            }
            let stored =
                Materialized::new(name, LogicalPlanBuilder::from(rows).alias("stored")?.build()?);
            let mut rows = LogicalPlanBuilder::from(stored.scan());
            if is_sorted(&body) {
                rows = rows.sort_by([ident(POSITION)])?;
            }
            let mut columns = build::named(build::columns(rows.schema()), body.schema());
            columns.truncate(body.schema().fields().len());
            let rows = build::project(rows.build()?, columns)?;
            plan = stored.around(materialized::inline(plan, id, &rows)?);
        }
        Ok(plan)
    }
}

fn is_sorted(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Projection(_) | LogicalPlan::Limit(_) => is_sorted(plan.inputs()[0]),
        LogicalPlan::Distinct(Distinct::On(on)) => on.sort_expr.is_some(),
        other => matches!(other, LogicalPlan::Sort(_)),
    }
}
