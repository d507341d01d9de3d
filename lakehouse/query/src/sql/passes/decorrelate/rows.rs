//! Compares a row with a subquery of several columns, as in `(a, b) < ALL (SELECT x, y ...)`.
//!
//! DataFusion plans such a subquery only after `EXISTS` and `IN`. So [`restate`] passes it through planning as an
//! `EXISTS` within a call of [`ROW_COMPARISON`], which [`resolve`] turns into a comparison that `values` evaluates.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{plan_datafusion_err, plan_err};
use datafusion::error::Result;
use datafusion::functions::core::expr_fn::r#struct;
use datafusion::logical_expr::expr::{InSubquery, SetComparison, SetQuantifier};
use datafusion::logical_expr::{Expr, LogicalPlan, Operator, binary_expr};
use datafusion::sql::sqlparser::ast::{self, BinaryOperator, Value};

use super::scope;
use crate::sql::builtins::kernel::Kernel;
use crate::sql::passes::convert::rewrite_expressions;
use crate::sql::syntax::function_calls::{call, row_members};

/// `(EXISTS subquery, operator, quantifier, members...)`.
pub(crate) const ROW_COMPARISON: Kernel = Kernel {
    name: "$row_comparison",
    returns: |_| DataType::Boolean,
    compute: |_| plan_err!("a row cannot be compared with a subquery here"),
};
/// `(members...)`: the operand of a resolved comparison with `ANY` or `ALL`.
pub(crate) const WITH_EACH_ROW: Kernel = Kernel { name: "$with_each_row", ..ROW_COMPARISON };
/// The same for a subquery that may have only one row.
pub(crate) const WITH_ONLY_ROW: Kernel = Kernel { name: "$with_only_row", ..ROW_COMPARISON };

const ANY: &str = "any";
const ALL: &str = "all";
const ONLY: &str = "only";

fn operator(text: &str) -> Option<Operator> {
    Some(match text {
        "=" => Operator::Eq,
        "<>" | "!=" => Operator::NotEq,
        "<" => Operator::Lt,
        "<=" => Operator::LtEq,
        ">" => Operator::Gt,
        ">=" => Operator::GtEq,
        _ => return None,
    })
}

/// The replacement for `expr`, if that compares a row with a subquery.
pub(crate) fn restate(expr: &ast::Expr) -> Option<ast::Expr> {
    use ast::Expr::{AllOp, AnyOp, BinaryOp, Subquery};
    let planned = |op: &BinaryOperator| operator(&op.to_string());
    let (row, op, quantifier, subquery) = match expr {
        ast::Expr::InSubquery { expr: row, subquery, negated } => {
            let (op, quantifier) =
                if *negated { (Operator::NotEq, ALL) } else { (Operator::Eq, ANY) };
            (row, op, quantifier, subquery)
        }
        AnyOp { left, compare_op, right, .. } | AllOp { left, compare_op, right } => {
            let Subquery(subquery) = &**right else { return None };
            let quantifier = if matches!(expr, AllOp { .. }) { ALL } else { ANY };
            (left, planned(compare_op)?, quantifier, subquery)
        }
        BinaryOp { left, op, right } => match (&**left, &**right) {
            (_, Subquery(subquery)) => (left, planned(op)?, ONLY, subquery),
            (Subquery(subquery), _) => (right, planned(op)?.swap()?, ONLY, subquery),
            _ => return None,
        },
        _ => return None,
    };
    let members = row_members(row)?;
    let mut args = vec![ast::Expr::Exists { subquery: subquery.clone(), negated: false }];
    let texts = [op.to_string(), quantifier.to_owned()];
    args.extend(texts.map(|text| ast::Expr::value(Value::SingleQuotedString(text))));
    args.extend(members);
    Some(call(ROW_COMPARISON.name, args))
}

/// Replaces the calls of [`ROW_COMPARISON`] in one node.
pub(crate) fn resolve(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !node.expressions().iter().any(scope::has_subquery) {
        return Ok(Transformed::no(node));
    }
    rewrite_expressions(node, |expr, _| match ROW_COMPARISON.arguments(&expr) {
        Some(args) => comparison(args).map(Transformed::yes),
        None => Ok(Transformed::no(expr)),
    })
}

fn text(expr: &Expr) -> Option<&str> {
    expr.as_literal()?.try_as_str()?
}

fn comparison(args: &[Expr]) -> Result<Expr> {
    let misplaced = || plan_datafusion_err!("a row cannot be compared with a subquery here");
    let [Expr::Exists(exists), op, quantifier, members @ ..] = args else {
        return Err(misplaced());
    };
    let op = text(op).and_then(operator).ok_or_else(misplaced)?;
    let (quantifier, subquery) = (text(quantifier).ok_or_else(misplaced)?, exists.subquery.clone());
    // A single column holds structs, which are compared as values.
    let (width, columns) = (members.len(), subquery.subquery.schema().fields().len());
    if columns != 1 && columns != width {
        return plan_err!(
            "a row of {width} values is compared with a subquery of {columns} columns"
        );
    }
    let whole = r#struct(members.to_vec());
    let row = match (op, quantifier, columns) {
        (Operator::Eq, ANY, _) | (Operator::NotEq, ALL, _) => {
            let among = InSubquery::new(Box::new(whole), subquery, quantifier == ALL);
            return Ok(Expr::InSubquery(among));
        }
        (_, ONLY, 1) => return Ok(binary_expr(whole, op, Expr::ScalarSubquery(subquery))),
        (_, _, 1) => whole,
        (_, ONLY, _) => WITH_ONLY_ROW.call(members),
        _ => WITH_EACH_ROW.call(members),
    };
    let quantifier = if quantifier == ALL { SetQuantifier::All } else { SetQuantifier::Any };
    Ok(Expr::SetComparison(SetComparison::new(Box::new(row), subquery, op, quantifier)))
}

/// `(left) op (right)`. An order is decided by the first pair that is not equal, and is null if that has a null.
pub(crate) fn compare(left: &[Expr], op: Operator, right: Vec<Expr>) -> Option<Expr> {
    let mut pairs = left.iter().cloned().zip(right).rev();
    let last = pairs.next().map(|(left, right)| binary_expr(left, op, right))?;
    Some(pairs.fold(last, |later, (left, right)| match op {
        Operator::Eq => left.eq(right).and(later),
        Operator::NotEq => left.not_eq(right).or(later),
        Operator::Lt | Operator::LtEq => {
            left.clone().lt(right.clone()).or(left.eq(right).and(later))
        }
        _ => left.clone().gt(right.clone()).or(left.eq(right).and(later)),
    }))
}
