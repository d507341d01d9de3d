//! Table functions whose first argument names a table. That table is loaded and authorised like any other of the
//! statement, and the other arguments must be constants.

use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::common::ScalarValue;
use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, ObjectName, TableFunctionArgs,
};

use super::graph::{self, TraversalKind};
use super::vector_search;
use crate::error::{ErrorKind, Result};
use crate::scan::TableScan;
use crate::search::Call;
use crate::service::Query;

const FUNCTIONS: &[&str] = &["vector_search", "graph_neighbors", "graph_hops", "graph_paths"];

/// Computes arguments before the statement is planned.
pub(crate) struct Constants<'a> {
    /// The value of an expression, or `None` if it is not constant.
    pub evaluate: &'a dyn Fn(Expr) -> Result<Option<ScalarValue>>,
    /// False if the statement is only described.
    pub is_bound: bool,
}

/// A name in lower case, unless it has several parts.
pub(crate) fn plain_name(name: &ObjectName) -> Option<String> {
    let [part] = name.0.as_slice() else { return None };
    Some(part.as_ident()?.value.to_lowercase())
}

/// The function that `name` refers to, if it is one of these.
pub(crate) fn function(name: &ObjectName) -> Option<&'static str> {
    let name = plain_name(name)?;
    FUNCTIONS.iter().copied().find(|function| *function == name)
}

/// The name of the table, and the rest of the call.
pub(crate) fn evaluate(
    function: &'static str,
    arguments: TableFunctionArgs,
    constants: &Constants<'_>,
) -> Result<(String, Call)> {
    let invalid = |problem: &str| ErrorKind::InvalidSql.error(format!("{function} {problem}"));
    let not_constant =
        || invalid("takes only constants and parameters as arguments, not columns or subqueries");
    if arguments.settings.is_some() {
        return Err(invalid("takes no SETTINGS"));
    }
    let is_bound = constants.is_bound;
    let mut call = Call { function, positional: Vec::new(), named: Vec::new(), is_bound };
    for argument in arguments.args {
        let (name, expr) = match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => (None, expr),
            FunctionArg::Named { name, arg: FunctionArgExpr::Expr(expr), .. } => (Some(name), expr),
            _ => return Err(not_constant()),
        };
        let value = match (constants.evaluate)(expr) {
            Ok(Some(value)) => value,
            _ if !is_bound => ScalarValue::Null,
            Ok(None) => return Err(not_constant()),
            Err(error) => return Err(error),
        };
        match name {
            Some(name) => call.named.push((name.value.to_lowercase(), value)),
            None if call.named.is_empty() => call.positional.push(value),
            None => return Err(invalid("takes its named arguments last")),
        }
    }
    let table = call.positional.first().and_then(|table| table.try_as_str().flatten());
    let table = table.map(str::to_owned).ok_or_else(|| {
        invalid("takes a table's name first, such as 'ns.docs'; in a prepared statement it cannot be a parameter")
    })?;
    call.positional.remove(0);
    Ok((table, call))
}

/// The rows of a call on `scan`. Nothing is read before the plan is executed.
pub(crate) fn provider(
    query: &Arc<Query>,
    scan: TableScan,
    call: Call,
) -> Result<Arc<dyn TableProvider>> {
    match call.function {
        "vector_search" => vector_search::provider(query, scan, &call),
        "graph_neighbors" => graph::provider(query, scan, call, TraversalKind::Neighbors),
        "graph_hops" => graph::provider(query, scan, call, TraversalKind::Hops),
        "graph_paths" => graph::provider(query, scan, call, TraversalKind::Paths),
        other => Err(ErrorKind::Internal.error(format!("{other} is not a table function"))),
    }
}
