//! Plans a `SELECT` in two steps if its names depend on the columns of its tables: `FROM` first, and then the rest,
//! once `using` and `select_items` have restated it for those columns.
//!
//! DataFusion lets us plan only what stands in `FROM`. So `select_marks` wraps such a `SELECT` in a subquery with a reserved
//! alias, and each part that has been planned is replaced by a subquery whose alias holds the number of its plan.

use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use datafusion::common::{DFSchema, DFSchemaRef, internal_err};
use datafusion::error::Result;
use datafusion::logical_expr::planner::RelationPlannerContext;
use datafusion::logical_expr::{self as logical, LogicalPlan, LogicalPlanBuilder};
use datafusion::sql::sqlparser::ast::{
    Expr, Ident, ObjectName, Query, SelectItem, SetExpr, TableAlias, TableFactor, TableWithJoins,
};

use super::{aliases, group_keys, outer_wildcards, restate, select_items, using};
use crate::sql::syntax::grammar::template;
use crate::sql::syntax::tables;

/// The alias of a `SELECT` that is planned here.
pub(crate) const MARK: &str = "$select";

/// The alias of a `SELECT` of which only `FROM` is wanted.
pub(crate) const TABLES: &str = "$from";
/// Starts the alias of a part that has been planned.
const PLANNED: &str = "$planned";

/// `SELECT items FROM from`.
pub(crate) fn select(items: Vec<SelectItem>, from: Vec<TableWithJoins>) -> Query {
    static TEMPLATE: LazyLock<Query> = LazyLock::new(|| *template("SELECT 1"));
    let mut query = TEMPLATE.clone();
    if let SetExpr::Select(select) = &mut *query.body {
        (select.projection, select.from) = (items, from);
    }
    query
}

/// `SELECT 1 FROM from`.
pub(crate) fn select_one(from: Vec<TableWithJoins>) -> Query {
    select(vec![SelectItem::UnnamedExpr(restate::number(1))], from)
}

/// A query that has only a body.
pub(crate) fn query_of(body: SetExpr) -> Query {
    Query { body: Box::new(body), ..select_one(Vec::new()) }
}

/// `(query) AS mark`. The alias has a quote that no statement can give it.
pub(crate) fn subquery(query: Query, mark: Option<&str>) -> TableFactor {
    derived(query, mark.map(|mark| Ident::with_quote('[', mark)), false)
}

/// `[LATERAL] (query) [AS name]`.
pub(crate) fn derived(query: Query, name: Option<Ident>, lateral: bool) -> TableFactor {
    TableFactor::Derived {
        lateral,
        subquery: Box::new(query),
        alias: name.map(alias),
        sample: None,
    }
}

pub(crate) fn alias(name: Ident) -> TableAlias {
    TableAlias { explicit: true, name, columns: Vec::new(), at: None }
}

/// The mark that [`subquery`] left in an alias.
pub(crate) fn mark_of(alias: &TableAlias) -> Option<&str> {
    (alias.name.quote_style == Some('[')).then_some(alias.name.value.as_str())
}

pub(crate) fn alone(relation: TableFactor) -> TableWithJoins {
    TableWithJoins { relation, joins: Vec::new() }
}

/// The tables of a write as one, which has their own keys of `USING` as hidden columns.
pub(crate) fn with_own_keys(from: Vec<TableWithJoins>) -> Vec<TableWithJoins> {
    vec![alone(subquery(select_one(from), Some(TABLES)))]
}

/// Turns `query` into `SELECT * FROM (query) AS mark`.
pub(crate) fn wrap(query: &mut Query, mark: &str) {
    let inner = std::mem::replace(query, select_one(Vec::new()));
    *query = select_all(subquery(inner, Some(mark)));
}

/// `SELECT * FROM table`.
pub(crate) fn select_all(table: TableFactor) -> Query {
    select(vec![SelectItem::Wildcard(Default::default())], vec![alone(table)])
}

/// `SELECT * FROM name`.
pub(crate) fn select_table(name: ObjectName) -> Query {
    let mut query = *template("SELECT * FROM t");
    if let SetExpr::Select(select) = &mut *query.body
        && let TableFactor::Table { name: own, .. } = &mut select.from[0].relation
    {
        *own = name;
    }
    query
}

/// The parts of one statement that have been planned. Planning them again would double the time at each level of nesting.
#[derive(Debug, Default)]
pub(crate) struct Parts(Mutex<Vec<LogicalPlan>>);

impl Parts {
    fn add(&self, plan: LogicalPlan) -> TableFactor {
        let mut plans = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        plans.push(plan);
        subquery(select_one(Vec::new()), Some(&format!("{PLANNED}{}", plans.len() - 1)))
    }

    /// The plan that a mark stands for, if any.
    pub(crate) fn get(&self, mark: &str) -> Option<LogicalPlan> {
        let number: usize = mark.strip_prefix(PLANNED)?.parse().ok()?;
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(number).cloned()
    }

    /// Plans a query that has the mark [`MARK`] or [`TABLES`].
    pub(crate) fn plan(
        &self,
        mut query: Query,
        mark: &str,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<LogicalPlan> {
        let SetExpr::Select(select) = &mut *query.body else {
            return internal_err!("a marked query is not a SELECT");
        };
        using::name_subqueries(select, &query.order_by);
        let are_inner = using::are_inner(&select.from);
        let rows = self.join_tables(std::mem::take(&mut select.from), context)?;
        if mark == TABLES {
            return Ok(rows);
        }
        using::rename_own_keys(&mut **select, rows.schema());
        using::rename_own_keys(&mut query.order_by, rows.schema());
        let has_positions = group_keys::needs_columns(select);
        select.projection = select_items::expand(std::mem::take(&mut select.projection), &rows)?;
        outer_wildcards::expand(&mut **select, &rows)?;
        outer_wildcards::expand(&mut query.order_by, &rows)?;
        select.from = vec![alone(self.add(rows.clone()))];
        if has_positions {
            group_keys::restate(select)?;
        }
        if are_inner {
            using::group_own_keys(select);
        }
        select_items::separate(&mut select.projection, query.order_by.as_mut())?;
        if aliases::can_be_confused(select, query.order_by.as_ref()) {
            aliases::hide(select, &mut query.order_by, rows.schema())?;
        }
        aliases::restore(using::restore_names(context.plan(subquery(query, None))?)?)
    }

    fn join_tables(
        &self,
        from: Vec<TableWithJoins>,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<LogicalPlan> {
        // The items of `FROM` so far, as one. A lateral item can refer to them.
        let mut earlier = Vec::new();
        let mut rows = LogicalPlanBuilder::empty(true).build()?;
        for mut table in from {
            // A join with a wildcard of an earlier table waits until the tables before it have been planned.
            for join in std::mem::take(&mut table.joins) {
                if outer_wildcards::are_in(&join.relation) {
                    rows = self.join_table(&earlier, &rows, table, context)?;
                    table = alone(self.add(last_item(rows.clone(), &earlier)));
                }
                table.joins.push(join);
            }
            rows = self.join_table(&earlier, &rows, table, context)?;
            earlier = vec![alone(self.add(rows.clone()))];
        }
        Ok(rows)
    }

    /// Plans `FROM earlier, table`, of whose tables those in `known` have been planned.
    fn join_table(
        &self,
        earlier: &[TableWithJoins],
        known: &LogicalPlan,
        mut table: TableWithJoins,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<LogicalPlan> {
        outer_wildcards::expand_lateral(&mut table, known)?;
        using::mark(&mut table);
        using::rename_own_keys(&mut table, known.schema());
        while let Some(merged) = self.plan_next_merge(earlier, &mut table, context)? {
            using::rename_own_keys(&mut table, &merged);
        }
        plan_from(earlier.iter().cloned().chain([table]).collect(), context)
    }

    /// Plans the first join with `USING` that is left in `table`, and returns its columns.
    fn plan_next_merge(
        &self,
        earlier: &[TableWithJoins],
        table: &mut TableWithJoins,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<Option<DFSchemaRef>> {
        for factor in tables::operands_mut(table) {
            if let TableFactor::NestedJoin { table_with_joins, alias: None } = factor
                && let Some(merged) = self.plan_next_merge(earlier, table_with_joins, context)?
            {
                return Ok(Some(merged));
            }
            if using::take_mark(factor) {
                let from = earlier.iter().cloned().chain([alone(factor.clone())]).collect();
                let join = last_item(plan_from(from, context)?, earlier);
                let merged = using::merge_keys(join, true)?;
                let columns = Arc::clone(merged.schema());
                *factor = self.add(merged);
                return Ok(Some(columns));
            }
        }
        Ok(None)
    }
}

/// The plan of `item` within that of `FROM earlier, item`.
fn last_item(from: LogicalPlan, earlier: &[TableWithJoins]) -> LogicalPlan {
    match from {
        LogicalPlan::Join(all) if !earlier.is_empty() => Arc::unwrap_or_clone(all.right),
        item => item,
    }
}

/// For a lateral item, DataFusion merges the earlier tables with those of the nearest outer query, whose columns
/// they should hide. Planning `from` within `EXISTS` puts an outer query without columns in between.
fn plan_from(
    from: Vec<TableWithJoins>,
    context: &mut dyn RelationPlannerContext,
) -> Result<LogicalPlan> {
    let exists = Expr::Exists { subquery: Box::new(select_one(from)), negated: false };
    if let logical::Expr::Exists(planned) =
        context.sql_expr_to_logical_expr(exists, &DFSchema::empty())?
        && let LogicalPlan::Projection(projection) = &*planned.subquery.subquery
    {
        return Ok(LogicalPlan::clone(&projection.input));
    }
    internal_err!("FROM was planned without a projection")
}
