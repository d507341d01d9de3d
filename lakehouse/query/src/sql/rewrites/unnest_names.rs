//! Names in the arguments of `UNNEST` in `FROM`. DataFusion looks them up as columns of an outer query. It finds no
//! member of a struct there.

use datafusion::common::DFSchema;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::planner::RelationPlannerContext;
use datafusion::sql::sqlparser::ast::{Expr, Ident, Value};

use super::outer_columns::has_query;
use crate::sql::syntax::function_calls::call;
use crate::sql::syntax::walk;

/// Restates the paths that DataFusion would not find.
pub(crate) fn resolve(arguments: &mut Vec<Expr>, context: &mut dyn RelationPlannerContext) {
    // These have names of their own.
    if walk::any(&*arguments, |expr| matches!(expr, Expr::Lambda(_)) || has_query(expr)) {
        return;
    }
    walk::edit_expressions(arguments, &mut |expr| {
        if let Expr::CompoundIdentifier(parts) = expr {
            *expr = path(parts, context);
        }
    });
}

fn path(parts: &[Ident], context: &mut dyn RelationPlannerContext) -> Expr {
    let whole = Expr::CompoundIdentifier(parts.to_vec());
    match parts {
        [name] => Expr::Identifier(name.clone()),
        [parent @ .., member] => match context.sql_to_expr(whole.clone(), &DFSchema::empty()) {
            Err(DataFusionError::NotImplemented(_)) => {
                let member = Expr::value(Value::SingleQuotedString(member.value.clone()));
                call("get_field", vec![path(parent, context), member])
            }
            _ => whole,
        },
        [] => whole,
    }
}
