//! `JOIN ... USING` and `NATURAL JOIN` merge each pair of key columns into one. DataFusion keeps both and, for `*`
//! or a bare name, picks one without regard to the kind of join, which in an outer join may be the null one.
//! So each such join is marked in the syntax tree, and planned with the merged columns. A table's own key stays
//! available under a hidden name, which replaces the written one in references such as `b.id`.

use datafusion::common::{Column, DFSchema, not_impl_err};
use datafusion::error::Result as PlanResult;
use datafusion::functions::core::expr_fn::coalesce;
use datafusion::logical_expr::{self as logical, JoinType, LogicalPlan, LogicalPlanBuilder};
use datafusion::sql::sqlparser::ast::{
    AccessExpr, Expr, GroupByExpr, Ident, Join, JoinConstraint, JoinOperator, OrderBy, Select,
    SelectItem, SetExpr, Spanned, TableFactor, TableWithJoins, VisitMut,
};

use super::select_items::{belongs_to, name_of};
use super::selects;
use crate::error::Result;
use crate::sql::passes::decorrelate::build;
use crate::sql::syntax::walk::{self, Part, Step};
use crate::sql::syntax::{invalid_at, tables};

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

/// Whether `from` has a join with `USING` or `NATURAL`.
pub(crate) fn has_merges(from: &[TableWithJoins]) -> bool {
    from.iter().flat_map(tables::joins).any(merges)
}

/// Whether each table's own key equals the merged one.
pub(crate) fn are_inner(from: &[TableWithJoins]) -> bool {
    from.iter().flat_map(tables::joins).all(|join| {
        !merges(join)
            || matches!(join.join_operator, JoinOperator::Join(_) | JoinOperator::Inner(_))
    })
}

/// Lets `SELECT b.id ... GROUP BY id` group by the hidden key too. The joins must be inner ones.
pub(crate) fn group_own_keys(select: &mut Select) {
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
pub(crate) fn name_subqueries(select: &mut Select, order_by: &Option<OrderBy>) {
    if !has_merges(&select.from) {
        return;
    }
    let mut from = std::mem::take(&mut select.from);
    let mut used: Vec<String> = Vec::new();
    let mut note = |part: Part| {
        if let Part::Expr(Expr::CompoundIdentifier(parts)) = part {
            used.extend(parts.iter().rev().skip(1).map(|part| part.value.clone()));
        }
    };
    walk::read(&*select, &mut note);
    walk::read(order_by, &mut note);
    for join in from.iter().flat_map(|table| &table.joins) {
        walk::read(&join.join_operator, &mut note);
    }
    let own = tables::names(&from);
    used.retain(|name| !own.contains(name));
    for (number, table) in from.iter_mut().flat_map(tables::leaves_mut).enumerate() {
        if let TableFactor::Derived { subquery, alias: alias @ None, .. } = table
            && !matches!(&*subquery.body, SetExpr::Select(inner)
                if tables::names(&inner.from).iter().any(|name| used.contains(name)))
        {
            *alias = Some(selects::alias(Ident::with_quote('"', format!("$subquery{number}"))));
        }
    }
    select.from = from;
}

/// Refuses a join without a condition.
pub(crate) fn check_conditions(select: &Select) -> Result<()> {
    let mut joins = select.from.iter().flat_map(tables::joins);
    if let Some(join) = joins.find(|join| constraint(join) == Some(&JoinConstraint::None)) {
        return Err(invalid_at(
            "JOIN needs ON or USING; otherwise write CROSS JOIN",
            join.relation.span(),
        ));
    }
    Ok(())
}

/// Puts each merging join into brackets with all that precedes it, and sets its otherwise unused flag `global`.
pub(crate) fn mark(table: &mut TableWithJoins) {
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
pub(crate) fn mark_nested(factor: &mut TableFactor) {
    if let TableFactor::NestedJoin { table_with_joins, .. } = factor {
        mark(table_with_joins);
    }
}

/// Whether `factor` is a marked join. The mark is removed.
pub(crate) fn take_mark(factor: &mut TableFactor) -> bool {
    let TableFactor::NestedJoin { table_with_joins, alias: None } = factor else { return false };
    table_with_joins
        .joins
        .last_mut()
        .is_some_and(|join| std::mem::take(&mut join.global) && merges(join))
}

/// The plan of a marked join with one column for each pair of keys, in the place of the left one.
/// With `keeps_own`, a key that is replaced or moved leaves a hidden column in its place.
pub(crate) fn merge_keys(plan: LogicalPlan, keeps_own: bool) -> PlanResult<LogicalPlan> {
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
pub(crate) fn key_name(name: &str) -> &str {
    name.split_once(OWN).map_or(name, |(key, _)| key)
}

/// The columns of `from`, with each table's own keys in their original places.
pub(crate) fn own_columns(from: &DFSchema) -> Vec<Column> {
    let mut columns = from.columns();
    columns.retain(|column| hidden(column).is_none_or(|own| !from.has_column(&own)));
    let visible =
        |column: Column| Some(written(&column)).filter(|it| from.has_column(it)).unwrap_or(column);
    columns.into_iter().map(visible).collect()
}

/// Gives the hidden columns that a query has selected their written names.
pub(crate) fn restore_names(plan: LogicalPlan) -> PlanResult<LogicalPlan> {
    build::rename_some(plan, |own| Some(written(own)).filter(|it| hidden(it).as_ref() == Some(own)))
}

/// Points the references in `node` to the keys that `from` has only as hidden columns.
pub(crate) fn rename_own_keys(node: &mut impl VisitMut, from: &DFSchema) {
    let mut keys = from.columns();
    keys.retain(|column| column.name.contains(OWN) && !from.has_column(&written(column)));
    if keys.is_empty() {
        return;
    }
    let _ = walk::edit_with_inner_tables(node, |step, inner| {
        let rename = |table: &[Ident], name: &mut Ident| {
            let is_meant =
                |key: &&Column| key_name(&key.name) == name.value && belongs_to(key, table);
            if let Some(key) = keys.iter().find(is_meant)
                && !inner.iter().any(|tables| tables.contains(&table[table.len() - 1].value))
            {
                name.value.clone_from(&key.name);
            }
        };
        match step {
            Step::EnterSelect(select) if !inner.is_empty() => keep_names(select, &keys),
            Step::EnterExpr(Expr::CompoundIdentifier(parts)) => {
                for at in 1..parts.len() {
                    let (table, rest) = parts.split_at_mut(at);
                    rename(table, &mut rest[0]);
                }
            }
            Step::EnterExpr(Expr::CompoundFieldAccess { root, access_chain }) => {
                if let (Expr::Identifier(table), [AccessExpr::Dot(Expr::Identifier(name)), ..]) =
                    (&**root, &mut access_chain[..])
                {
                    rename(std::slice::from_ref(table), name);
                }
            }
            _ => {}
        }
        Ok(())
    });
}

/// A key that a lateral subquery selects keeps its name.
fn keep_names(select: &mut Select, keys: &[Column]) {
    for item in &mut select.projection {
        if let SelectItem::UnnamedExpr(expr @ Expr::CompoundIdentifier(parts)) = &*item
            && let Some(name) = parts.last()
            && keys.iter().any(|key| key_name(&key.name) == name.value)
        {
            *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias: name.clone() };
        }
    }
}
