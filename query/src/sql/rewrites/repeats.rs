//! A subquery in `GROUP BY` or `DISTINCT ON` is usually written again in another clause, and DataFusion must find both
//! equal. Each mention of a table gets a number of its own, so the later mentions are replaced by the numbered first.

use datafusion::sql::sqlparser::ast::{Expr, Select};

use super::outer_columns::has_query;
use crate::sql::syntax::walk;

/// The subqueries among the keys of one `SELECT`.
#[derive(Default)]
pub struct KeySubqueries {
    /// Each as it is written, and with numbered tables once it has been visited.
    keys: Vec<(Expr, Option<Expr>)>,
    /// For each subquery that is being visited, its position among the keys.
    open: Vec<Option<usize>>,
}

impl KeySubqueries {
    pub fn of(select: &Select) -> Self {
        let mut keys = Vec::new();
        let mut collect = |expr: &Expr| -> crate::error::Result<()> {
            keys.extend(has_query(expr).then(|| (expr.clone(), None)));
            Ok(())
        };
        let _ = walk::expressions(&select.group_by, &mut collect);
        let _ = walk::expressions(&select.distinct, &mut collect);
        Self { keys, open: Vec::new() }
    }

    pub fn before_numbering(&mut self, expr: &Expr) {
        if has_query(expr) {
            self.open.push(self.keys.iter().position(|(written, _)| written == expr));
        }
    }

    pub fn after_numbering(&mut self, expr: &mut Expr) {
        if has_query(expr)
            && let Some(position) = self.open.pop().flatten()
        {
            *expr = self.keys[position].1.get_or_insert_with(|| expr.clone()).clone();
        }
    }
}
