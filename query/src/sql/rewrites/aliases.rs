//! An alias may have the name of a column in `FROM`. DataFusion cannot sort by that column, as in
//! `-t.c AS c ... ORDER BY t.c`, and takes the name in `HAVING` for the column even if that is not grouped.
//! Such an alias is planned under a hidden name.

use datafusion::common::DFSchema;
use datafusion::error::Result;
use datafusion::logical_expr::{self as logical, LogicalPlan, LogicalPlanBuilder};
use datafusion::sql::sqlparser::ast::{Distinct, Expr, GroupByExpr, OrderBy, Select, SelectItem};

use super::{collisions, uuid_texts};
use crate::sql::syntax::walk;

/// Ends a hidden name.
const HIDDEN: &str = "$alias";

/// The aliases that need a hidden name if `FROM` has a column of their name.
pub fn contested(select: &Select, order_by: Option<&OrderBy>) -> Vec<String> {
    let mut sorted: Vec<(String, Expr)> = Vec::new();
    let mut tested: Vec<String> = Vec::new();
    walk::edit_outside(&mut order_by.cloned(), &has_scope, &mut |expr| {
        if let Expr::CompoundIdentifier(parts) = &*expr {
            sorted.extend(parts.last().map(|name| (name.value.clone(), expr.clone())));
        }
    });
    walk::edit_outside(&mut select.having.clone(), &has_scope, &mut |expr| {
        if let Expr::Identifier(name) = expr {
            tested.push(name.value.clone());
        }
    });
    let names = select.projection.iter().filter_map(|item| {
        let SelectItem::ExprWithAlias { expr, alias } = item else { return None };
        let hides_key = sorted.iter().any(|(name, key)| *name == alias.value && key != expr);
        (hides_key || tested.contains(&alias.value)).then(|| alias.value.clone())
    });
    names.collect()
}

/// Renames the [`contested`] aliases and the references to them. Returns whether there were any.
pub fn hide(select: &mut Select, order_by: &mut Option<OrderBy>, from: &DFSchema) -> bool {
    let mut names = contested(select, order_by.as_ref());
    names.retain(|name| from.has_column_with_unqualified_name(name));
    let keys = grouping_keys(select);
    for name in &names {
        let mut rename = |expr: &mut Expr| {
            if let Expr::Identifier(written) = expr
                && written.value == *name
            {
                written.value.push_str(HIDDEN);
            }
        };
        walk::edit_outside(&mut *order_by, &has_scope, &mut rename);
        if let Some(Distinct::On(keys)) = &mut select.distinct {
            keys.iter_mut().for_each(&mut rename);
        }
        if let Some(keys) = &keys {
            // A call of the column could be a key in another spelling.
            let is_in_key = keys.iter().any(|key| key.contains(&name.to_lowercase()));
            let may_be_key = |expr: &Expr| {
                has_scope(expr) || keys.contains(&plain_text(expr)) || (is_in_key && !is_test(expr))
            };
            walk::edit_outside(&mut select.having, &may_be_key, &mut rename);
        }
        for item in &mut select.projection {
            if let SelectItem::ExprWithAlias { alias, .. } = item
                && alias.value == *name
            {
                alias.value.push_str(HIDDEN);
            }
        }
    }
    !names.is_empty()
}

/// Gives the columns that [`hide`] renamed their written names.
pub fn restore(plan: LogicalPlan) -> Result<LogicalPlan> {
    let columns = plan.schema().columns().into_iter().map(|column| {
        match column.name.strip_suffix(HIDDEN).map(str::to_owned) {
            Some(name) => logical::Expr::Column(column).alias(name),
            None => logical::Expr::Column(column),
        }
    });
    LogicalPlanBuilder::from(plan).project(columns)?.build()
}

/// The text of each key, and of the select item that it may name. `None` if the keys are not listed.
fn grouping_keys(select: &Select) -> Option<Vec<String>> {
    let GroupByExpr::Expressions(written, _) = &select.group_by else { return None };
    let keys = written.iter().flat_map(collisions::members);
    let keys = keys.flat_map(|key| [key, collisions::selected(select, key).unwrap_or(key)]);
    Some(keys.map(plain_text).collect())
}

/// The text of `expr` without tables, quotes, casts and brackets.
fn plain_text(expr: &Expr) -> String {
    let mut plain = expr.clone();
    walk::edit_expressions(&mut plain, &mut |expr| {
        if let Expr::CompoundIdentifier(parts) = expr {
            parts.drain(..parts.len().saturating_sub(1));
        }
    });
    collisions::name_of(&plain).replace(['"', '`'], "")
}

/// Whether `expr` is a name or one of the operators of a plain condition.
fn is_test(expr: &Expr) -> bool {
    if let Expr::Function(call) = expr {
        return call.name.to_string() == uuid_texts::TEXT;
    }
    matches!(
        expr,
        Expr::Identifier(_)
            | Expr::Nested(_)
            | Expr::BinaryOp { .. }
            | Expr::UnaryOp { .. }
            | Expr::IsNull(_)
            | Expr::IsNotNull(_)
            | Expr::InList { .. }
            | Expr::Between { .. }
            | Expr::Like { .. }
    )
}

/// Whether the names in `expr` cannot be aliases.
fn has_scope(expr: &Expr) -> bool {
    match expr {
        Expr::Function(call) => collisions::is_aggregate(&call.name.to_string()),
        other => matches!(other, Expr::Lambda(_)),
    }
}
