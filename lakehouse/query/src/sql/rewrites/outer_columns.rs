//! Restates the uses of outer columns that DataFusion's planner does not resolve: members of structs, elements of
//! `[...]`, arguments of `generate_series` in `FROM`, and aggregates, which `outer_aggregates` completes.
//! It also restates `ARRAY(subquery)`, which DataFusion lacks, and `= ANY`, which is faster as `IN`.

use datafusion::sql::sqlparser::ast::{
    AccessExpr, BinaryOperator, Expr, Function, FunctionArguments, Ident, SelectItem, SetExpr,
    TableAliasColumnDef, TableFactor, TableFunctionArgs, Value, VisitMut,
};

use super::{collisions, restate, row_comparisons, selects};
use crate::error::Result;
use crate::sql::passes::decorrelate::{OUTER_AGGREGATE, rows};
use crate::sql::syntax::function_calls::{call, unnamed};
use crate::sql::syntax::grammar::template;
use crate::sql::syntax::tables;
use crate::sql::syntax::walk::{self, Part, Step};

/// Rewrites a statement or a part of one.
pub(crate) fn prepare(node: &mut impl VisitMut) -> Result<()> {
    let mut levels = Levels::default();
    walk::try_edit(node, |step| levels.visit(step))
}

/// The statement and the queries that are being visited.
#[derive(Default)]
struct Levels {
    outer: Vec<Level>,
    own: Level,
    copied_terms: usize,
}

#[derive(Default)]
struct Level {
    /// In lower case.
    tables: Vec<String>,
    /// How many expressions with a subquery are being visited.
    open_subqueries: usize,
    /// The aggregates in those that belong to this level.
    aggregates: Vec<Expr>,
}

impl Level {
    fn add_table(&mut self, table: &TableFactor) {
        for name in tables::visible(table).into_iter().map(tables::name_of) {
            self.tables.push(name.map(|name| name.value.to_lowercase()).unwrap_or_default());
        }
    }
}

fn text(text: String) -> Expr {
    Expr::value(Value::SingleQuotedString(text))
}

pub(crate) fn has_query(expr: &Expr) -> bool {
    match expr {
        Expr::AnyOp { right, .. } | Expr::AllOp { right, .. } => has_query(right),
        _ => matches!(expr, Expr::Subquery(_) | Expr::InSubquery { .. } | Expr::Exists { .. }),
    }
}

fn restate_subquery(expr: &mut Expr) {
    const LIST: &str =
        r#"SELECT coalesce(array_agg("$item"), []) FROM (SELECT 1) AS "$items" ("$item")"#;
    let negated = matches!(expr, Expr::AllOp { .. });
    match &*expr {
        Expr::AnyOp { left, compare_op: BinaryOperator::Eq, right, .. }
        | Expr::AllOp { left, compare_op: BinaryOperator::NotEq, right } => {
            if let Expr::Subquery(subquery) = &**right {
                *expr =
                    Expr::InSubquery { expr: left.clone(), subquery: subquery.clone(), negated };
            }
        }
        Expr::Function(Function { name, args: FunctionArguments::Subquery(items), .. })
            if name.to_string().eq_ignore_ascii_case("array") =>
        {
            let mut query = template(LIST);
            if let SetExpr::Select(select) = &mut *query.body
                && let TableFactor::Derived { subquery, .. } = &mut select.from[0].relation
            {
                subquery.clone_from(items);
            }
            *expr = Expr::Subquery(query);
        }
        _ => {}
    }
    if let Some(comparison) = rows::restate(expr) {
        *expr = comparison;
    }
}

impl Levels {
    /// The level that a column belongs to, as far as the syntax tells. The current level follows the outer ones.
    fn level_of(&self, expr: &Expr) -> Option<usize> {
        let table = match expr {
            Expr::CompoundIdentifier(parts) => Some(parts.first()?.value.to_lowercase()),
            Expr::Identifier(_) => None,
            _ => return has_query(expr).then_some(self.outer.len()),
        };
        let has_it = |level: &Level| match &table {
            Some(table) => level.tables.contains(table),
            None => !level.tables.is_empty(),
        };
        let outer = self.outer.iter().rposition(has_it).filter(|_| !has_it(&self.own));
        Some(outer.unwrap_or(self.outer.len()))
    }

    fn nearest_level(&self, expr: &Expr) -> Option<usize> {
        let mut nearest = None;
        walk::read(expr, |part| {
            if let Part::Expr(expr) = part {
                nearest = self.level_of(expr).max(nearest);
            }
        });
        nearest
    }

    fn move_aggregate(&mut self, aggregate: &mut Expr) {
        let level = self.nearest_level(aggregate).and_then(|level| self.outer.get_mut(level));
        let Some(level) = level.filter(|level| level.open_subqueries > 0) else { return };
        level.aggregates.push(aggregate.clone());
        let query =
            Box::new(selects::select(vec![SelectItem::UnnamedExpr(aggregate.clone())], Vec::new()));
        *aggregate =
            call(OUTER_AGGREGATE.name, vec![Expr::Subquery(query), text(aggregate.to_string())]);
    }

    /// A table function takes only constants, but these two also exist as functions that return a list.
    fn series_as_list(&self, table: &TableFactor) -> Option<TableFactor> {
        let (TableFactor::Function { name, args, alias, with_ordinality, .. }
        | TableFactor::Table {
            name,
            args: Some(TableFunctionArgs { args, .. }),
            alias,
            with_ordinality,
            version: None,
            sample: None,
            ..
        }) = table
        else {
            return None;
        };
        let name = name.to_string().to_lowercase();
        if name != "generate_series" && name != "range" {
            return None;
        }
        let list = call(&name, args.iter().map(unnamed).collect::<Option<_>>()?);
        self.nearest_level(&list)?;
        let mut alias = alias.clone().unwrap_or(selects::alias(Ident::new(name)));
        if alias.columns.is_empty() && !*with_ordinality {
            alias.columns.push(TableAliasColumnDef { name: Ident::new("value"), data_type: None });
        }
        Some(restate::unnest(vec![list], Some(alias), *with_ordinality))
    }

    fn visit(&mut self, step: Step) -> Result<()> {
        match step {
            Step::EnterQuery(_) => self.outer.push(std::mem::take(&mut self.own)),
            Step::LeaveQuery(_) => self.own = self.outer.pop().unwrap_or_default(),
            Step::EnterSelect(select) => {
                self.own.tables.clear();
                select.from.iter().flat_map(tables::operands).for_each(|it| self.own.add_table(it));
            }
            Step::EnterTable(table) => {
                // The tables of a write.
                if self.outer.is_empty() {
                    self.own.add_table(table);
                }
                if let Some(list) = self.series_as_list(table) {
                    *table = list;
                }
            }
            Step::EnterExpr(expr) => {
                row_comparisons::expand(expr, &mut self.copied_terms)?;
                restate_subquery(expr);
                self.own.open_subqueries += usize::from(has_query(expr));
            }
            Step::LeaveExpr(expr) => self.leave(expr),
            _ => {}
        }
        Ok(())
    }

    fn leave(&mut self, expr: &mut Expr) {
        if has_query(expr) {
            self.own.open_subqueries -= 1;
            while self.own.open_subqueries == 0
                && let Some(aggregate) = self.own.aggregates.pop()
            {
                let args = vec![expr.clone(), text(aggregate.to_string()), aggregate];
                *expr = call(OUTER_AGGREGATE.name, args);
            }
        }
        if self.outer.iter().all(|level| level.tables.is_empty()) {
            return;
        }
        match &*expr {
            // In `schema.table.column`, the schema can have the name of an outer table.
            Expr::CompoundIdentifier(parts)
                if parts.len() > 2
                    && self.level_of(expr) < Some(self.outer.len())
                    && !self.own.tables.contains(&parts[parts.len() - 2].value.to_lowercase()) =>
            {
                let column = Box::new(Expr::CompoundIdentifier(parts[..2].to_vec()));
                let members = parts[2..].iter().cloned().map(Expr::Identifier);
                let access_chain = members.map(AccessExpr::Dot).collect();
                *expr = Expr::CompoundFieldAccess {
                    root: Box::new(Expr::Nested(column)),
                    access_chain,
                };
            }
            Expr::Array(list) if self.nearest_level(expr).is_some() => {
                *expr = call("make_array", list.elem.clone());
            }
            Expr::Function(it)
                if it.over.is_none() && collisions::is_aggregate(&it.name.to_string()) =>
            {
                self.move_aggregate(expr);
            }
            _ => {}
        }
    }
}
