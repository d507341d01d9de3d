//! Expands a comparison of rows, such as `(a, b) < (c, d)`, into comparisons of their members, as the standard defines
//! it. DataFusion would compare structs, in which a null is a value, and which neither prune files nor convert types.

use datafusion::sql::sqlparser::ast::BinaryOperator::{
    self, And, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or,
};
use datafusion::sql::sqlparser::ast::{Expr, Parens, SetExpr, UnaryOperator, Values};

use super::restate::binary;
use super::selects::query_of;
use crate::error::{ErrorKind, Result};
use crate::sql::syntax::function_calls::row_members;
use crate::sql::syntax::walk;

/// Each member adds to the depth of the result.
const MEMBERS_MAX: usize = 200;
/// A longer list after `IN` is joined instead.
const LISTED_ROWS_MAX: usize = 32;
/// Some members are copied, so nested comparisons could grow exponentially.
const TERMS_MAX: usize = 1 << 20;

/// Expands one expression, but not its operands. `terms` counts those in the expansions of a statement.
pub(crate) fn expand(expr: &mut Expr, terms: &mut usize) -> Result<()> {
    let Some(expanded) = expansion(expr) else { return Ok(()) };
    *expr = Expr::Nested(Box::new(expanded));
    walk::expressions(&*expr, |_| {
        *terms += 1;
        if *terms > TERMS_MAX {
            let message = "the comparisons of rows are too large; compare their columns one by one";
            return Err(ErrorKind::InvalidSql.error(message));
        }
        Ok(())
    })
}

fn expansion(expr: &Expr) -> Option<Expr> {
    let (test, negated) = match expr {
        Expr::BinaryOp { left, op, right } => return compare(left, op.clone(), right),
        Expr::Between { expr, negated, low, high } => {
            (binary(compare(expr, GtEq, low)?, And, compare(expr, LtEq, high)?), *negated)
        }
        Expr::InList { expr, list, negated } => (among(expr, list)?, *negated),
        Expr::IsDistinctFrom(left, right) | Expr::IsNotDistinctFrom(left, right) => {
            let same =
                pairs(left, right)?.map(|(a, b)| Expr::IsNotDistinctFrom(a.into(), b.into()));
            (same.reduce(|a, b| binary(a, And, b))?, matches!(expr, Expr::IsDistinctFrom(..)))
        }
        _ => return None,
    };
    Some(if negated {
        Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(test) }
    } else {
        test
    })
}

fn pairs(left: &Expr, right: &Expr) -> Option<impl DoubleEndedIterator<Item = (Expr, Expr)>> {
    let (left, right) = (row_members(left)?, row_members(right)?);
    (left.len() == right.len() && left.len() <= MEMBERS_MAX).then(|| left.into_iter().zip(right))
}

/// An order is decided by the first pair that is not equal, and is null if that has a null.
fn compare(left: &Expr, op: BinaryOperator, right: &Expr) -> Option<Expr> {
    let (strict, connective) = match op {
        Eq => (Eq, And),
        NotEq => (NotEq, Or),
        Lt | LtEq => (Lt, Or),
        Gt | GtEq => (Gt, Or),
        _ => return None,
    };
    let mut pairs = pairs(left, right)?.rev();
    let last = pairs.next().map(|(left, right)| binary(left, op, right))?;
    Some(pairs.fold(last, |mut later, (left, right)| {
        if matches!(strict, Lt | Gt) {
            later = binary(binary(left.clone(), Eq, right.clone()), And, later);
        }
        binary(binary(left, strict.clone(), right), connective.clone(), later)
    }))
}

fn among(row: &Expr, list: &[Expr]) -> Option<Expr> {
    if list.len() <= LISTED_ROWS_MAX {
        let tests = list.iter().map(|other| compare(row, Eq, other)).collect::<Option<Vec<_>>>()?;
        return tests.into_iter().reduce(|a, b| binary(a, Or, b));
    }
    let rows = list.iter().map(|other| row_members(other).map(Parens::with_empty_span));
    let values =
        Values { explicit_row: false, value_keyword: false, rows: rows.collect::<Option<_>>()? };
    let (expr, subquery) = (Expr::Tuple(row_members(row)?), query_of(SetExpr::Values(values)));
    Some(Expr::InSubquery { expr: Box::new(expr), subquery: Box::new(subquery), negated: false })
}
