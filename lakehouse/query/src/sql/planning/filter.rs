//! Conditions and column names that arrive as text of their own: in a request's fields, or as arguments of a
//! table function.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray, RecordBatch};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::DFSchema;
use datafusion::common::tree_node::TreeNode;
use datafusion::execution::SessionState;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{Expr, ExprSchemable};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use datafusion::sql::sqlparser::ast::{Ident, Spanned};

use super::planner::Planner;
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::digest;
use crate::scan::TableScan;
use crate::search::Filter;
use crate::service::Query;
use crate::sql::builtins::conversions;
use crate::sql::passes::{repeatable, run};
use crate::sql::rewrites::outer_columns::has_query;
use crate::sql::rewrites::{refusals, rewrite};
use crate::sql::syntax::grammar::whole;
use crate::sql::syntax::spelling::{Spellings, column_index};
use crate::sql::syntax::{invalid_at, walk};
use crate::type_names::type_name;

/// The index of the column with this name. Letter case matters only if it tells two columns apart.
pub(crate) fn column_named(columns: &SchemaRef, name: &str) -> Result<usize> {
    column_index(columns.fields(), &Ident::with_quote('"', name))
}

/// A condition on `columns`, with its constants evaluated.
pub(crate) fn parse_condition(
    query: &Query,
    session: &SessionState,
    columns: &SchemaRef,
    text: &str,
) -> Result<Expr> {
    let columns = Arc::new(DFSchema::try_from(Arc::clone(columns))?);
    let filter = parse_filter(query, &columns, text)?;
    let found = filter.get_type(&*columns)?;
    if !matches!(found, DataType::Boolean | DataType::Null) {
        return Err(ErrorKind::InvalidSql.error(format!(
            "`filter` must be a condition such as id > 5, but its type is {}",
            type_name(&found)
        )));
    }
    // Files are pruned by literals, so constants such as DATE '2024-01-01' are evaluated.
    let context = SimplifyContext::builder()
        .with_schema(columns)
        .with_config_options(session.config().options().clone());
    Ok(ExprSimplifier::new(context.build()).simplify(filter)?)
}

/// A condition on the rows of `scan`, for a search.
pub(crate) fn row_filter(query: &Query, scan: &TableScan, text: &str) -> Result<Filter> {
    let session = query.session();
    // A position would be mistaken for one in the statement.
    let condition = parse_condition(query, &session, scan.columns(), text).map_err(|error| {
        QueryError { message: format!("in the filter: {error}"), position: None, ..error }
    })?;
    let columns = condition.column_refs().into_iter();
    let columns = columns.map(|column| scan.columns().index_of(column.name()));
    let mut columns = columns.collect::<Result<Vec<usize>, _>>()?;
    columns.sort_unstable();
    let schema = DFSchema::try_from(scan.columns().project(&columns)?)?;
    let physical = session.create_physical_expr(condition.clone(), &schema)?;
    let matches = Arc::new(move |batch: &RecordBatch| {
        let values = physical.evaluate(batch)?.into_array(batch.num_rows())?;
        Ok(cast(&values, &DataType::Boolean)?.as_boolean().clone())
    });
    Ok(Filter { identity: digest(("sql", text)), columns, matches, pruning: vec![condition] })
}

/// One expression on the columns of `schema`, with its types coerced. It must give the same result whenever it
/// is evaluated, so subqueries and functions such as `random` and `now` are refused.
fn parse_filter(query: &Query, schema: &DFSchema, text: &str) -> Result<Expr> {
    let (mut filter, _) = whole(text, |parser| Ok(parser.parse_expr()?))?;
    walk::expressions(&filter, |expr| match has_query(expr) {
        true => Err(invalid_at("a filter cannot contain a subquery", expr.span())),
        false => Ok(()),
    })?;
    let planner = Planner::new(query, &Some(Arc::from([])));
    rewrite::apply(&mut filter)?;
    refusals::aggregate_clauses(&filter, planner.functions)?;
    Spellings::apply(&[schema.fields().clone()], &mut filter);
    let filter = planner.expression(filter, schema)?;
    if !repeatable::is_immutable(&filter)? {
        let message = "a filter cannot call a function whose result varies, such as random or now";
        return Err(ErrorKind::InvalidSql.error(message));
    }
    let filter = filter.transform_up(|expr| conversions::rewrite(expr, schema))?.data;
    Ok(run::analyze_expression(filter, schema)?)
}
