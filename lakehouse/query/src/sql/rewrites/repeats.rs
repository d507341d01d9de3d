//! A subquery in `GROUP BY` or `DISTINCT ON` is usually written again in another clause, and DataFusion must find both
//! equal. Each mention of a table gets a number by its position in the text, so the repeats become copies of the key.

use datafusion::sql::sqlparser::ast::{Expr, OrderBy, Select};

use super::outer_columns::has_query;
use crate::sql::syntax::walk;

/// Rewrites one `SELECT`, with the `ORDER BY` that belongs to it.
pub(crate) fn copy_keys(select: &mut Select, order_by: Option<&mut OrderBy>) {
    let mut keys = Vec::new();
    let mut collect = |expr: &mut Expr| keys.extend(has_query(expr).then(|| expr.clone()));
    walk::edit_outside(&mut select.group_by, &|_| false, &mut collect);
    walk::edit_outside(&mut select.distinct, &|_| false, &mut collect);
    if keys.is_empty() {
        return;
    }
    // Positions do not count in a comparison of expressions.
    walk::edit_clauses(select, order_by, &mut |expr| {
        if let Some(key) = keys.iter().find(|key| *key == expr) {
            expr.clone_from(key);
        }
    });
}
