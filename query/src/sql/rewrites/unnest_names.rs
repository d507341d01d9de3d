//! Names in the arguments of `UNNEST` in `FROM`. DataFusion looks them up as columns of an outer query. It finds no
//! member of a struct there, and takes a name for ambiguous if a table of the enclosing query has it too.

use datafusion::common::DFSchema;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::Expr as Planned;
use datafusion::logical_expr::planner::RelationPlannerContext;
use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Select, TableFactor, Value,
};

use crate::sql::syntax::function_calls::call;
use crate::sql::syntax::walk;

/// A last argument of `UNNEST`, which lists the tables before it.
const TABLES: &str = "$tables";

/// Tells each `UNNEST` which tables precede it.
pub fn mark(select: &mut Select) {
    let mut tables = Vec::new();
    for from in &mut select.from {
        let joined = from.joins.iter_mut().map(|join| &mut join.relation);
        for table in [&mut from.relation].into_iter().chain(joined) {
            if let TableFactor::UNNEST { array_exprs, .. } = table {
                array_exprs.push(call(TABLES, tables.clone()));
            }
            tables.extend(name_of(table).cloned().map(Expr::Identifier));
        }
    }
}

/// The name that qualifies the columns of `table`.
pub fn name_of(table: &TableFactor) -> Option<&Ident> {
    match table {
        TableFactor::Table { alias: None, name, .. } => name.0.last()?.as_ident(),
        TableFactor::Table { alias, .. }
        | TableFactor::Derived { alias, .. }
        | TableFactor::NestedJoin { alias, .. }
        | TableFactor::Function { alias, .. }
        | TableFactor::UNNEST { alias, .. } => alias.as_ref().map(|alias| &alias.name),
        _ => None,
    }
}

fn take_tables(arguments: &mut Vec<Expr>) -> Vec<Ident> {
    let is_mark =
        |last: &mut Expr| matches!(last, Expr::Function(it) if it.name.to_string() == TABLES);
    let mut tables = Vec::new();
    while let Some(Expr::Function(mark)) = arguments.pop_if(is_mark)
        && let FunctionArguments::List(list) = mark.args
    {
        let names = list.args.into_iter().filter_map(|argument| match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Identifier(name))) => Some(name),
            _ => None,
        });
        tables = names.collect();
    }
    tables
}

/// Removes the mark, and restates the names that DataFusion would not find.
pub fn resolve(arguments: &mut Vec<Expr>, context: &mut dyn RelationPlannerContext) {
    let tables = take_tables(arguments);
    let mut has_own_names = false;
    let _ = walk::expressions(&*arguments, |expr| {
        has_own_names |= matches!(
            expr,
            Expr::Lambda(_) | Expr::Subquery(_) | Expr::InSubquery { .. } | Expr::Exists { .. }
        );
        Ok(())
    });
    if has_own_names {
        return;
    }
    walk::edit_expressions(arguments, &mut |expr| match expr {
        Expr::CompoundIdentifier(parts) => *expr = path(parts, &tables, context),
        Expr::Identifier(name) => *expr = column(name, &tables, context),
        _ => {}
    });
}

fn column(name: &Ident, tables: &[Ident], context: &mut dyn RelationPlannerContext) -> Expr {
    let mut is_found = |expr: &Expr| {
        let planned = context.sql_to_expr(expr.clone(), &DFSchema::empty());
        matches!(planned, Ok(Planned::OuterReferenceColumn(..)))
    };
    let bare = Expr::Identifier(name.clone());
    if is_found(&bare) {
        return bare;
    }
    let qualified =
        tables.iter().map(|table| Expr::CompoundIdentifier(vec![table.clone(), name.clone()]));
    match <[Expr; 1]>::try_from(qualified.filter(is_found).collect::<Vec<_>>()) {
        Ok([only]) => only,
        Err(_) => bare,
    }
}

fn path(parts: &[Ident], tables: &[Ident], context: &mut dyn RelationPlannerContext) -> Expr {
    let whole = Expr::CompoundIdentifier(parts.to_vec());
    match parts {
        [name] => column(name, tables, context),
        [parent @ .., member] => match context.sql_to_expr(whole.clone(), &DFSchema::empty()) {
            Err(DataFusionError::NotImplemented(_)) => {
                let member = Expr::value(Value::SingleQuotedString(member.value.clone()));
                call("get_field", vec![path(parent, tables, context), member])
            }
            _ => whole,
        },
        [] => whole,
    }
}
