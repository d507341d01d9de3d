//! Checks and rewrites `INSERT`, `DELETE`, `UPDATE` and `MERGE`, which `sqlparser` has parsed.

use datafusion::sql::sqlparser::ast::{Insert, Query, SetExpr, Statement, TableObject, With};

use super::change;
use super::insert::Filled;
use super::parse::Write;
use crate::error::ErrorKind;
use crate::sql::rewrites::labels::Labels;
use crate::sql::rewrites::{rewrite, selects};
use crate::sql::syntax::grammar::{Parsed, template};
use crate::sql::syntax::tokens::INSERT_BY_NAME;
use crate::sql::syntax::words::is_word;

/// A statement that changes rows, with the `WITH` before it.
pub(crate) fn change(mut statement: Statement, with: Option<With>) -> Parsed<Write> {
    let labels = match &statement {
        Statement::Insert(insert) if is_word(&insert.insert_token.0, INSERT_BY_NAME) => {
            insert.source.as_deref().map(Labels::of)
        }
        _ => None,
    };
    rewrite::apply(&mut statement)?;
    let mut outer = Query { with, ..selects::select_one(Vec::new()) };
    rewrite::apply(&mut outer)?;
    let Statement::Insert(insert) = statement else {
        let target = change::target(&statement)?.to_string().replace('"', "");
        let mut names =
            outer.with.iter().flat_map(|with| &with.cte_tables).map(|it| &it.alias.name);
        if names.any(|name| name.value.to_lowercase() == target.to_lowercase()) {
            let message =
                "a WITH query has the name of the table that is changed; rename the query";
            return Err(ErrorKind::InvalidSql.error(message).into());
        }
        return Ok(Write::Change(Box::new(statement), outer.with));
    };
    let Insert { table, columns, source, overwrite, partitioned, assignments, .. } = insert;
    let incomplete = || ErrorKind::Unsupported.error("INSERT needs a table, and VALUES or a query");
    let TableObject::TableName(table) = table else { return Err(incomplete().into()) };
    let (columns, mut source) = match (labels, source) {
        (None, Some(source)) => (Filled::Listed(columns), source),
        (Some(labels), Some(source)) if columns.is_empty() => (Filled::ByName(labels), source),
        (Some(_), _) => {
            let message = "BY NAME takes no list of columns; name them in the query";
            return Err(ErrorKind::InvalidSql.error(message).into());
        }
        (None, None) if assignments.is_empty() => (Filled::First, template("VALUES (DEFAULT)")),
        (None, None) => return Err(incomplete().into()),
    };
    if outer.with.is_some() {
        source = Box::new(Query { body: Box::new(SetExpr::Query(source)), ..outer });
    }
    let overwrite = overwrite.then(|| partitioned.unwrap_or_default());
    Ok(Write::Insert { table, columns, source, overwrite })
}
