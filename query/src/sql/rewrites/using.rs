//! `JOIN ... USING` and `NATURAL JOIN` merge each pair of key columns into one. DataFusion keeps both and, for `*`
//! or a bare name, picks one without regard to the kind of join, which in an outer join may be the null one.
//! So each such join is marked in the syntax tree, and planned with the merged columns. A table's own key stays
//! available under a hidden name, which replaces the written one in references such as `b.id`.

use std::ops::ControlFlow;

use datafusion::common::{Column, DFSchema, not_impl_err};
use datafusion::error::Result as PlanResult;
use datafusion::functions::core::expr_fn::coalesce;
use datafusion::logical_expr::{self as logical, JoinType, LogicalPlan, LogicalPlanBuilder};
use datafusion::sql::sqlparser::ast::{
    Expr, GroupByExpr, Ident, Join, JoinConstraint, JoinOperator, OrderBy, Query, Select,
    SelectItem, SetExpr, Spanned, TableFactor, TableWithJoins, VisitMut, VisitorMut,
};

use super::select_items::{belongs_to, name_of};
use super::{selects, unnest_names};
use crate::error::{ErrorKind, QueryError, Result};
use crate::sql::syntax::{located, walk};

/// In a hidden name, this stands between the key and its table. The table keeps `NATURAL JOIN` from matching two such names.
const OWN: &str = "$of:";
/// The qualifier of a key that comes from both sides. DataFusion allows no bare name beside a qualified one.
const BOTH_SIDES: &str = "$using";

/// The condition of a join that yields the columns of both sides.
fn constraint(join: &Join) -> Option<&JoinConstraint> {
    match &join.join_operator {
        JoinOperator::Join(constraint)
        | JoinOperator::Inner(constraint)
        | JoinOperator::Left(constraint)
        | JoinOperator::LeftOuter(constraint)
        | JoinOperator::Right(constraint)
        | JoinOperator::RightOuter(constraint)
        | JoinOperator::FullOuter(constraint) => Some(constraint),
        _ => None,
    }
}

fn merges(join: &Join) -> bool {
    matches!(constraint(join), Some(JoinConstraint::Using(_) | JoinConstraint::Natural))
}

fn all_joins<'a>(table: &'a TableWithJoins, joins: &mut Vec<&'a Join>) {
    joins.extend(&table.joins);
    for factor in table.joins.iter().map(|join| &join.relation).chain([&table.relation]) {
        if let TableFactor::NestedJoin { table_with_joins, .. } = factor {
            all_joins(table_with_joins, joins);
        }
    }
}

/// Whether `from` has a join with `USING` or `NATURAL`.
pub fn has_merges(from: &[TableWithJoins]) -> bool {
    let mut joins = Vec::new();
    from.iter().for_each(|table| all_joins(table, &mut joins));
    joins.into_iter().any(merges)
}

/// Whether each table's own key equals the merged one.
pub fn are_inner(from: &[TableWithJoins]) -> bool {
    let mut joins = Vec::new();
    from.iter().for_each(|table| all_joins(table, &mut joins));
    joins.into_iter().all(|join| {
        !merges(join)
            || matches!(join.join_operator, JoinOperator::Join(_) | JoinOperator::Inner(_))
    })
}

/// Lets `SELECT b.id ... GROUP BY id` group by the hidden key too. The joins must be inner ones.
pub fn group_own_keys(select: &mut Select) {
    let GroupByExpr::Expressions(keys, _) = &mut select.group_by else { return };
    for (expr, name) in select.projection.iter().filter_map(name_of) {
        let is_merged =
            |key: &Expr| matches!(key, Expr::Identifier(it) if it.value == key_name(&name.value));
        if name.value.contains(OWN) && keys.iter().any(is_merged) && !keys.contains(expr) {
            keys.push(expr.clone());
        }
    }
}

/// Gives an alias to the subqueries in merging joins, whose keys could otherwise not be told apart. DataFusion lets a
/// query name the tables within a subquery that has no alias, so one that is used in that way stays as it is.
pub fn name_subqueries(select: &mut Select, order_by: &Option<OrderBy>) {
    if !has_merges(&select.from) {
        return;
    }
    let mut from = std::mem::take(&mut select.from);
    let mut used: Vec<String> = Vec::new();
    let mut note = |expr: &Expr| -> Result<()> {
        if let Expr::CompoundIdentifier(parts) = expr {
            used.extend(parts.iter().rev().skip(1).map(|part| part.value.clone()));
        }
        Ok(())
    };
    let _ = walk::expressions(&*select, &mut note);
    let _ = walk::expressions(order_by, &mut note);
    for join in from.iter().flat_map(|table| &table.joins) {
        let _ = walk::expressions(&join.join_operator, &mut note);
    }
    let own = table_names(&from);
    used.retain(|name| !own.contains(name));
    let (mut tables, mut count): (Vec<&mut TableWithJoins>, usize) = (from.iter_mut().collect(), 0);
    while let Some(TableWithJoins { relation, joins }) = tables.pop() {
        for factor in joins.iter_mut().map(|join| &mut join.relation).chain([relation]) {
            match factor {
                TableFactor::NestedJoin { table_with_joins, .. } => {
                    tables.push(&mut **table_with_joins)
                }
                TableFactor::Derived { subquery, alias, .. } => {
                    let is_used = matches!(&*subquery.body, SetExpr::Select(inner)
                        if table_names(&inner.from).iter().any(|name| used.contains(name)));
                    if alias.is_none() && !is_used {
                        count += 1;
                        *alias = Some(selects::alias(Ident::with_quote(
                            '"',
                            format!("$subquery{count}"),
                        )));
                    }
                }
                _ => {}
            }
        }
    }
    select.from = from;
}

/// Refuses a join without a condition.
pub fn check_conditions(select: &Select) -> Result<()> {
    let mut joins = Vec::new();
    select.from.iter().for_each(|table| all_joins(table, &mut joins));
    if let Some(join) = joins.iter().find(|join| constraint(join) == Some(&JoinConstraint::None)) {
        let error =
            ErrorKind::InvalidSql.error("JOIN needs ON or USING; otherwise write CROSS JOIN");
        return Err(located(error, join.relation.span()));
    }
    Ok(())
}

/// Puts each merging join into brackets with all that precedes it, and sets its otherwise unused flag `global`.
pub fn mark(table: &mut TableWithJoins) {
    mark_nested(&mut table.relation);
    for mut join in std::mem::take(&mut table.joins) {
        mark_nested(&mut join.relation);
        let is_marked = merges(&join);
        table.joins.push(Join { global: is_marked, ..join });
        if is_marked {
            let table_with_joins = Box::new(table.clone());
            let relation = TableFactor::NestedJoin { table_with_joins, alias: None };
            *table = TableWithJoins { relation, joins: Vec::new() };
        }
    }
}

/// [`mark`] for joins in brackets.
pub fn mark_nested(factor: &mut TableFactor) {
    if let TableFactor::NestedJoin { table_with_joins, .. } = factor {
        mark(table_with_joins);
    }
}

/// Whether `factor` is a marked join. The mark is removed.
pub fn take_mark(factor: &mut TableFactor) -> bool {
    let TableFactor::NestedJoin { table_with_joins, alias: None } = factor else { return false };
    table_with_joins
        .joins
        .last_mut()
        .is_some_and(|join| std::mem::take(&mut join.global) && merges(join))
}

/// The plan of a marked join with one column for each pair of keys, in the place of the left one.
/// With `keeps_own`, a key that is replaced or moved leaves a hidden column in its place.
pub fn merge_keys(plan: LogicalPlan, keeps_own: bool) -> PlanResult<LogicalPlan> {
    let mut join = match plan {
        LogicalPlan::Join(join) if join.filter.is_none() => join,
        _ => return not_impl_err!("USING is not supported for columns of this type; join with ON"),
    };
    join.join_constraint = logical::JoinConstraint::On;
    let mut columns = Vec::new();
    for column in join.schema.columns() {
        let value = logical::Expr::Column(column.clone());
        match (join.on.iter().find(|(left, _)| *left == value), join.join_type) {
            (Some((_, right)), JoinType::Right) => columns.push(right.clone()),
            (Some((_, right)), JoinType::Full) => {
                let either = coalesce(vec![value.clone(), right.clone()]);
                columns.push(either.alias_qualified(Some(BOTH_SIDES), column.name.clone()));
            }
            _ if join.on.iter().any(|(_, right)| *right == value) => {}
            _ => {
                columns.push(value);
                continue;
            }
        }
        if keeps_own
            && let Some(own) = hidden(&column)
            && !join.schema.has_column(&own)
        {
            columns.push(value.alias_qualified(own.relation, own.name));
        }
    }
    LogicalPlanBuilder::from(LogicalPlan::Join(join)).project(columns)?.build()
}

fn hidden(key: &Column) -> Option<Column> {
    let table = key.relation.as_ref().filter(|table| table.table() != BOTH_SIDES)?;
    Some(Column::new(Some(table.clone()), format!("{}{OWN}{table}", key.name)))
}

fn written(column: &Column) -> Column {
    Column::new(column.relation.clone(), key_name(&column.name))
}

/// The written name of a hidden column. Any other name is returned as it is.
pub fn key_name(name: &str) -> &str {
    name.split_once(OWN).map_or(name, |(key, _)| key)
}

/// The columns of `from`, with each table's own keys in their original places.
pub fn own_columns(from: &DFSchema) -> Vec<Column> {
    let mut columns = from.columns();
    columns.retain(|column| hidden(column).is_none_or(|own| !from.has_column(&own)));
    let visible =
        |column: Column| Some(written(&column)).filter(|it| from.has_column(it)).unwrap_or(column);
    columns.into_iter().map(visible).collect()
}

/// Gives the hidden columns that a query has selected their written names.
pub fn restore_names(plan: LogicalPlan) -> PlanResult<LogicalPlan> {
    let columns = plan.schema().columns();
    let is_hidden = |column: &Column| hidden(&written(column)).as_ref() == Some(column);
    if !columns.iter().any(is_hidden) {
        return Ok(plan);
    }
    let restored = columns.into_iter().map(|column| {
        let Column { relation, name, .. } = written(&column);
        match is_hidden(&column) {
            true => logical::Expr::Column(column).alias_qualified(relation, name),
            false => logical::Expr::Column(column),
        }
    });
    LogicalPlanBuilder::from(plan).project(restored)?.build()
}

/// Points the references in `node` to the keys that `from` has only as hidden columns.
pub fn rename_own_keys(node: &mut impl VisitMut, from: &DFSchema) {
    let mut keys = from.columns();
    keys.retain(|column| column.name.contains(OWN) && !from.has_column(&written(column)));
    if !keys.is_empty() {
        let _ = walk::edit(node, &mut OwnKeys { keys, inner_tables: Vec::new() });
    }
}

struct OwnKeys {
    keys: Vec<Column>,
    /// The tables of each subquery that is being visited. They hide outer tables of the same name.
    inner_tables: Vec<Vec<String>>,
}

/// The names that qualify the columns of `from`.
pub fn table_names(from: &[TableWithJoins]) -> Vec<String> {
    let factors =
        from.iter().flat_map(|it| it.joins.iter().map(|join| &join.relation).chain([&it.relation]));
    let names = factors.flat_map(|factor| match factor {
        TableFactor::NestedJoin { table_with_joins, alias: None } => {
            table_names(std::slice::from_ref(&**table_with_joins))
        }
        other => Vec::from_iter(unnest_names::name_of(other).map(|name| name.value.clone())),
    });
    names.collect()
}

impl VisitorMut for OwnKeys {
    type Break = QueryError;

    /// `ORDER BY` lies outside of the `SELECT` whose tables it sees.
    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<QueryError> {
        self.inner_tables.push(match &*query.body {
            SetExpr::Select(select) => table_names(&select.from),
            _ => Vec::new(),
        });
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<QueryError> {
        self.inner_tables.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<QueryError> {
        if let Some(tables) = self.inner_tables.last_mut() {
            *tables = table_names(&select.from);
            // A key that a lateral subquery selects keeps its name.
            for item in &mut select.projection {
                if let SelectItem::UnnamedExpr(expr @ Expr::CompoundIdentifier(parts)) = &*item
                    && let Some(name) = parts.last()
                    && self.keys.iter().any(|key| key_name(&key.name) == name.value)
                {
                    *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias: name.clone() };
                }
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<QueryError> {
        let Expr::CompoundIdentifier(parts) = expr else { return ControlFlow::Continue(()) };
        for at in 1..parts.len() {
            let is_meant = |key: &&Column| {
                key_name(&key.name) == parts[at].value && belongs_to(key, &parts[..at])
            };
            let meant = self.keys.iter().find(is_meant);
            let is_inner =
                self.inner_tables.iter().any(|tables| tables.contains(&parts[at - 1].value));
            if let (Some(key), false) = (meant, is_inner) {
                parts[at].value.clone_from(&key.name);
            }
        }
        ControlFlow::Continue(())
    }
}
