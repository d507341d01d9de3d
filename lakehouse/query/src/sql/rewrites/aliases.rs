//! Resolves the names in the clauses that follow a select list. DataFusion looks for aliases and for the columns of
//! `FROM` in one list of names, and confuses them. So each item is planned under a hidden name that no column has,
//! and each clause says which of the two it means:
//!
//! - An alias hides a column in `ORDER BY`, `DISTINCT ON` and `HAVING`, except within an aggregate or a window.
//!   In `HAVING`, a grouping key is an exception too. With `DISTINCT ON`, so is any name that is not a whole key.
//! - Everywhere else, a column hides an alias.

use datafusion::common::{Column, DFSchema};
use datafusion::error::Result;
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::sqlparser::ast::{
    AccessExpr, Distinct, Expr, GroupByExpr, Ident, OrderBy, OrderByKind, Select, SelectItem,
};
use nilas_base::HashMap;

use super::{collisions, group_keys, restate};
use crate::sql::passes::decorrelate::build;
use crate::sql::syntax::function_calls::take;
use crate::sql::syntax::spelling::HIDDEN;
use crate::sql::syntax::walk;

/// Whether a `SELECT` needs [`hide`].
pub(crate) fn can_be_confused(select: &Select, order_by: Option<&OrderBy>) -> bool {
    let has_clause = order_by.is_some()
        || select.having.is_some()
        || select.qualify.is_some()
        || !matches!(&select.group_by, GroupByExpr::Expressions(keys, _) if keys.is_empty());
    let is_aliased = |item: &SelectItem| matches!(item, SelectItem::ExprWithAlias { .. });
    // DataFusion would also let an `ORDER BY` around a bare `DISTINCT ON` replace its own.
    matches!(select.distinct, Some(Distinct::On(_)))
        || has_clause && select.projection.iter().any(is_aliased)
}

/// Renames the aliases of a `SELECT` whose `FROM` has these columns. Its plan needs [`restore`].
pub(crate) fn hide(
    select: &mut Select,
    order_by: &mut Option<OrderBy>,
    columns: &DFSchema,
) -> Result<()> {
    let (keys, windows) = (grouping_keys(select), std::mem::take(&mut select.named_window));
    let mut items = std::mem::take(&mut select.projection);
    let selection = select.selection.take();
    let mut paths = Vec::new();
    walk::edit_clauses(select, order_by.as_mut(), &mut |expr| note_path(expr, &mut paths));
    let mut aliases = Aliases::default();
    for (index, item) in items.iter_mut().enumerate() {
        if let SelectItem::ExprWithAlias { alias, .. } = item
            && !paths.contains(&alias.value)
        {
            aliases.0.insert(alias.value.clone(), index + 1);
            alias.value.push_str(HIDDEN);
        }
    }
    aliases.prefer_aliases(select, order_by, keys);
    aliases.prefer_columns(select, order_by, columns);
    if let Some(Distinct::On(keys)) = &mut select.distinct {
        keys.iter_mut().try_for_each(|key| group_keys::resolve_position(key, &items))?;
    }
    (select.projection, select.named_window, select.selection) = (items, windows, selection);
    Ok(())
}

/// Only DataFusion can tell whether `a` in `a.b` is a table or an alias, so such an alias keeps its name.
/// So does one that has the name of a lambda's parameter.
fn note_path(expr: &Expr, names: &mut Vec<String>) {
    match expr {
        Expr::Lambda(lambda) => names.extend(lambda.params.iter().map(|it| it.name.value.clone())),
        Expr::CompoundIdentifier(parts) => names.push(parts[0].value.clone()),
        Expr::CompoundFieldAccess { root, access_chain } => {
            for access in access_chain {
                let AccessExpr::Dot(Expr::Identifier(member)) = access else { continue };
                names.push(member.value.clone());
                if let Expr::Identifier(root) = &**root {
                    names.push(root.value.clone());
                }
            }
        }
        _ => {}
    }
}

/// The position of each hidden alias, by its written name.
#[derive(Default)]
struct Aliases(HashMap<String, usize>);

impl Aliases {
    fn hidden(&self, expr: &Expr) -> Option<Expr> {
        let Expr::Identifier(name) = expr else { return None };
        let hidden = || Ident::with_quote_and_span('"', name.span, name.value.clone() + HIDDEN);
        self.0.contains_key(&name.value).then(|| Expr::Identifier(hidden()))
    }

    /// `select` has only the clauses that follow its items.
    fn prefer_aliases(
        &self,
        select: &mut Select,
        order_by: &mut Option<OrderBy>,
        keys: Option<Vec<String>>,
    ) {
        let mut prefer_alias =
            |expr: &mut Expr| *expr = self.hidden(expr).unwrap_or_else(|| take(expr));
        if let Some(Distinct::On(on)) = &mut select.distinct {
            on.iter_mut().for_each(&mut prefer_alias);
            if let Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) = order_by {
                keys.iter_mut().for_each(|key| prefer_alias(&mut key.expr));
            }
        } else {
            walk::edit_outside(order_by, &has_scope, &mut prefer_alias);
        }
        if let (Some(keys), Some(having)) = (keys, &mut select.having) {
            for name in self.0.keys() {
                // A call of the column could be a key in another spelling.
                let is_in_key = keys.iter().any(|key| key.contains(&name.to_lowercase()));
                let may_be_key = |expr: &Expr| {
                    has_scope(expr)
                        || is_in_key && (!is_test(expr) || keys.contains(&plain_text(expr)))
                };
                walk::edit_outside(having, &may_be_key, &mut |expr| {
                    if matches!(expr, Expr::Identifier(it) if it.value == *name) {
                        prefer_alias(expr);
                    }
                });
            }
        }
    }

    /// The remaining names are aliases only if no column has them.
    fn prefer_columns(
        &self,
        select: &mut Select,
        order_by: &mut Option<OrderBy>,
        columns: &DFSchema,
    ) {
        let is_column = |expr: &Expr| matches!(expr, Expr::Identifier(it) if columns.has_column_with_unqualified_name(&it.value));
        // DataFusion would replace a key with its item, and then take a constant one for a position.
        if let GroupByExpr::Expressions(keys, _) = &mut select.group_by {
            for key in keys.iter_mut().filter(|key| !is_column(key)) {
                if let Expr::Identifier(name) = key
                    && let Some(&position) = self.0.get(&name.value)
                {
                    *key = restate::number(position);
                }
            }
        }
        walk::edit_clauses(select, order_by.as_mut(), &mut |expr| {
            *expr = self.hidden(expr).filter(|_| !is_column(expr)).unwrap_or_else(|| take(expr));
        });
    }
}

/// Gives the columns that [`hide`] renamed their written names.
pub(crate) fn restore(plan: LogicalPlan) -> Result<LogicalPlan> {
    build::rename_some(plan, |it| it.name.strip_suffix(HIDDEN).map(Column::new_unqualified))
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

/// Whether `expr` reads the rows of `FROM`, or has names of its own.
fn has_scope(expr: &Expr) -> bool {
    match expr {
        Expr::Function(call) => {
            call.over.is_some() || collisions::is_aggregate(&call.name.to_string())
        }
        other => matches!(other, Expr::Lambda(_)),
    }
}
