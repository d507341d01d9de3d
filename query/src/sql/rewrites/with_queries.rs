//! A `WITH` query has one result, but DataFusion computes it again for each use. That shows if the query calls a function
//! such as `random`, or has `LIMIT` without `ORDER BY`. If such a query is used more than once, its result is stored, as
//! with `AS MATERIALIZED`. Unlike the results that `sharing` stores to save time, these are never given up.
//!
//! A stored result has no order. The rows of a sorted query are therefore numbered, and each use sorts by that number.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use datafusion::error::Result as PlanResult;
use datafusion::execution::SessionState;
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::planner::RelationPlannerContext;
use datafusion::logical_expr::{
    ExprFunctionExt, Limit, LogicalPlan, LogicalPlanBuilder, Volatility, ident,
};
use datafusion::sql::sqlparser::ast::{
    Cte, CteAsMaterialized, Expr, Ident, Query, SetExpr, SetQuantifier, TableFactor, Visit,
    VisitMut, Visitor, VisitorMut,
};

use super::{select_items, selects};
use crate::error::{ErrorKind, QueryError, Result};
use crate::sql::passes::materialized::Materialized;
use crate::sql::syntax::grammar::whole;
use crate::sql::syntax::located;
use crate::sql::syntax::tokens::MATERIALIZED;
use crate::sql::syntax::walk::{self, flow};

/// The marks of a query whose result is stored, without and with an order.
const STORED: &str = "$stored";
const SORTED: &str = "$sorted";
/// The mark of a query whose `WITH` has such definitions.
const OWNER: &str = "$with";
const POSITION: &str = "$row_in_order";

/// Rewrites each `WITH` in a statement whose names have been resolved. If a view in it may vary, any definition may.
pub fn apply(node: &mut impl VisitMut, functions: &SessionState, views_vary: bool) -> Result<()> {
    walk::edit(node, &mut Rewriter { functions, views_vary, stored: 0 })
}

/// Whether two runs of a view's own text can give different rows.
pub fn varies(node: &impl Visit, functions: &SessionState) -> bool {
    Contents::of(node).varies(functions)
}

/// What a part of a statement contains.
#[derive(Default)]
struct Contents {
    /// The name of a `WITH` query for each use. Tables have longer names by now.
    uses: Vec<String>,
    functions: Vec<String>,
    picks_any_rows: bool,
    /// Whether this is the second visit of a nested definition.
    is_nested: bool,
}

impl Contents {
    fn of(node: &impl Visit) -> Self {
        let mut contents = Self::default();
        let _ = walk::read(node, &mut contents);
        contents
    }

    fn uses_of(&self, name: &Ident) -> usize {
        self.uses.iter().filter(|used| **used == name.value).count()
    }

    fn varies(&self, functions: &SessionState) -> bool {
        let mut called =
            self.functions.iter().filter_map(|it| functions.scalar_functions().get(it));
        self.picks_any_rows || called.any(|it| it.signature().volatility == Volatility::Volatile)
    }
}

impl Visitor for Contents {
    type Break = QueryError;

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<QueryError> {
        // A nested definition can itself be used repeatedly.
        for cte in query.with.iter().flat_map(|with| &with.cte_tables) {
            if !self.is_nested {
                let mut nested = Self { is_nested: true, ..Self::default() };
                let _ = walk::read(&*cte.query, &mut nested);
                self.uses.extend(nested.uses);
            }
        }
        self.picks_any_rows |= query.limit_clause.is_some() && query.order_by.is_none();
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &TableFactor) -> ControlFlow<QueryError> {
        if let TableFactor::Table { name, args: None, .. } = table
            && let [only] = &name.0[..]
        {
            self.uses.extend(only.as_ident().map(|name| name.value.clone()));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<QueryError> {
        if let Expr::Function(call) = expr {
            let name = call.name.0.last().and_then(|part| part.as_ident());
            self.functions.extend(name.map(|name| name.value.to_lowercase()));
        }
        ControlFlow::Continue(())
    }
}

struct Rewriter<'a> {
    functions: &'a SessionState,
    views_vary: bool,
    stored: usize,
}

impl VisitorMut for Rewriter<'_> {
    type Break = QueryError;

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<QueryError> {
        let Some(mut with) = query.with.take() else { return ControlFlow::Continue(()) };
        // The uses in the query and in later definitions. Those in a definition that runs repeatedly are listed twice.
        let mut readers = Contents::of(&*query);
        let stored_before = self.stored;
        for mut cte in std::mem::take(&mut with.cte_tables).into_iter().rev() {
            let contents = Contents::of(&*cte.query);
            let is_recursive = with.recursive && contents.uses_of(&cte.alias.name) > 0;
            let is_repeated = readers.uses_of(&cte.alias.name) > 1;
            let is_stored = cte.closing_paren_token.0.span == MATERIALIZED
                || is_repeated && (self.views_vary || contents.varies(self.functions));
            if is_recursive || is_repeated && !is_stored {
                readers.uses.extend(contents.uses.iter().cloned());
            }
            readers.uses.extend(contents.uses);
            if is_recursive {
                flow(check_recursive(&cte).and_then(|()| move_clauses(&mut cte)))?;
                cte.materialized = is_stored.then_some(CteAsMaterialized::Materialized);
            } else if is_stored {
                flow(self.mark(&mut cte, &mut with.cte_tables))?;
            } else if with.recursive {
                // DataFusion drops the clauses around a `UNION` here, although it is not recursive.
                *cte.query = selects::query_of(SetExpr::Query(cte.query.clone()));
            }
            with.cte_tables.push(cte);
        }
        with.cte_tables.reverse();
        query.with = Some(with);
        if self.stored > stored_before {
            selects::wrap(query, OWNER);
        }
        ControlFlow::Continue(())
    }
}

impl Rewriter<'_> {
    /// If `cte` is sorted, a definition that restores the order takes its name and joins the `later` ones.
    fn mark(&mut self, cte: &mut Cte, later: &mut Vec<Cte>) -> Result<()> {
        self.stored += 1;
        if cte.query.order_by.is_none() {
            selects::wrap(&mut cte.query, STORED);
            return Ok(());
        }
        let name = format!("stored_result__{}", self.stored);
        let text = format!(r#"SELECT * EXCLUDE ("{POSITION}") FROM {name} ORDER BY "{POSITION}""#);
        let (query, _) = whole(&text, |parser| Ok(parser.parse_query()?))?;
        later.push(Cte { query, ..cte.clone() });
        (cte.alias.name, cte.alias.columns) = (Ident::new(name), Vec::new());
        selects::wrap(&mut cte.query, SORTED);
        Ok(())
    }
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
    Err(located(ErrorKind::Unsupported.error(message), cte.alias.name.span))
}

fn column_names(side: &SetExpr) -> Option<Vec<&String>> {
    let SetExpr::Select(select) = side else { return None };
    select.projection.iter().map(|item| Some(&select_items::name_of(item)?.1.value)).collect()
}

/// DataFusion would drop `ORDER BY` and `LIMIT` from a recursive `UNION`, so they move to a query around it.
fn move_clauses(cte: &mut Cte) -> Result<()> {
    if cte.query.order_by.is_none() && cte.query.limit_clause.is_none() {
        return Ok(());
    }
    let text = format!("WITH RECURSIVE w AS (SELECT 1) SELECT * FROM {}", cte.alias.name);
    let (mut outer, _) = whole(&text, |parser| Ok(parser.parse_query()?))?;
    outer.order_by = cte.query.order_by.take();
    outer.limit_clause = cte.query.limit_clause.take();
    if let Some(with) = &mut outer.with {
        with.cte_tables = vec![cte.clone()];
    }
    cte.query = outer;
    Ok(())
}

/// The stored results of the queries that are being planned. DataFusion's own `AS MATERIALIZED` has no effect on a
/// definition that has a lateral join or an outer query's column.
#[derive(Debug, Default)]
pub struct Results(Mutex<Vec<Materialized>>);

impl Results {
    fn pending(&self) -> MutexGuard<'_, Vec<Materialized>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Plans a query that has one of this module's marks.
    pub fn plan(
        &self,
        query: Query,
        mark: &str,
        context: &mut dyn RelationPlannerContext,
    ) -> PlanResult<LogicalPlan> {
        let outer_count = self.pending().len();
        let plan = context.plan(selects::subquery(query, None))?;
        if mark == OWNER {
            let own = self.pending().split_off(outer_count);
            return Ok(own.into_iter().rfold(plan, |plan, result| result.around(plan)));
        }
        let plan = if mark == SORTED { numbered(plan)? } else { plan };
        let result = Materialized::new("WITH query".to_owned(), plan);
        let scan = result.scan();
        self.pending().push(result);
        Ok(scan)
    }
}

/// `plan` with the column [`POSITION`].
fn numbered(plan: LogicalPlan) -> PlanResult<LogicalPlan> {
    match plan {
        LogicalPlan::Projection(projection) => {
            let input = numbered(Arc::unwrap_or_clone(projection.input))?;
            let columns = projection.expr.into_iter().chain([ident(POSITION)]);
            LogicalPlanBuilder::from(input).project(columns)?.build()
        }
        LogicalPlan::Limit(Limit { skip, fetch, input }) => {
            let input = Arc::new(numbered(Arc::unwrap_or_clone(input))?);
            Ok(LogicalPlan::Limit(Limit { skip, fetch, input }))
        }
        LogicalPlan::Sort(sort) => {
            let number = row_number().order_by(sort.expr).build()?.alias(POSITION);
            let rows = LogicalPlanBuilder::new_from_arc(sort.input).window([number])?;
            rows.sort_by([ident(POSITION)])?.build()
        }
        other => LogicalPlanBuilder::from(other).window([row_number().alias(POSITION)])?.build(),
    }
}
