//! Runs one SQL statement. DataFusion plans and executes queries; this module resolves their tables, refuses
//! what DataFusion would ignore, and turns each write into one query whose rows go to `write`.
//! A statement passes through `tokens`, `parse` and `rewrite` (text to syntax tree), `names`, `spelling` and
//! `planner` (to a logical plan), then `decorrelate`, `conversions`, `duplicates`, `comparisons`,
//! `overflow`, `frames`, `optimize` and `run` (to rows).

mod aliases;
mod alter;
mod ambiguity;
mod buckets;
mod calendar;
mod call_clauses;
mod calls;
mod catalog;
mod change;
mod checked_calls;
mod checked_windows;
mod collisions;
mod columns;
mod comparisons;
mod conversions;
mod copy;
mod create;
mod create_as;
mod day_counts;
mod decimals;
mod decorrelate;
mod duplicates;
mod expressions;
mod files;
mod filter;
mod format;
mod frames;
mod functions;
mod graph;
mod group_keys;
mod grouping_sets;
mod index;
mod information_schema;
mod insert;
mod intervals;
mod isolation;
mod joins;
mod json;
mod json_building;
mod kernel;
mod labels;
mod large_values;
mod laterals;
mod materialized;
mod names;
mod nans;
mod nested;
mod optimize;
mod ordered_sets;
mod outer_wildcards;
mod overflow;
mod overwrite;
mod parse;
mod percentile;
mod planner;
mod refusals;
mod relations;
mod restate;
mod rewrite;
mod row_counts;
mod run;
mod select_items;
mod select_marks;
mod selects;
mod sharing;
mod shorthands;
mod show_create;
mod spelling;
mod subqueries;
mod sum;
mod templates;
mod temporal;
mod tokens;
mod typed_aliases;
mod unnest_names;
mod using;
mod uuid_columns;
mod uuid_texts;
mod vacuum;
mod vector_search;
mod views;
mod walk;
mod with_queries;
mod words;
mod write_grammar;
mod writes;

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::tree_node::TreeNode;
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::execution::SendableRecordBatchStream;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, Volatility};
use datafusion::optimizer::analyzer::type_coercion::TypeCoercionRewriter;
use datafusion::sql::sqlparser::ast::{self, Spanned};
use datafusion::sql::sqlparser::tokenizer::Span;
use futures::FutureExt;

pub use self::filter::{column_named, parse_condition, row_filter};
pub use self::graph::{TraversalKind, graph_request};
use self::parse::{Command, Select};
use self::planner::{Changed, Parameters, Planner};
use self::spelling::Spellings;
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::{Access, TableName};
use crate::service::Query;
pub use crate::type_names::type_name;

/// The result of a statement.
pub struct Output {
    /// The rows, already guarded by the query's cancellation and time limit.
    pub rows: SendableRecordBatchStream,
    /// The snapshot that a query read of each table; `None` for an empty table.
    pub snapshots: Vec<(TableName, Option<i64>)>,
    /// The number of rows that a write inserted, updated or deleted.
    pub rows_changed: Option<u64>,
}

/// The shape of a statement that has not run.
pub struct Description {
    /// The columns of the result.
    pub columns: SchemaRef,
    /// One field for each of `$1`, `$2`...; text where the statement implies no type.
    pub parameters: SchemaRef,
    /// Whether the statement only reads.
    pub is_query: bool,
}

/// Runs one statement. A write has been committed when this returns.
pub(crate) async fn execute(
    query: &Arc<Query>,
    sql: &str,
    parameters: Vec<ScalarValue>,
) -> Result<Output> {
    let output = query.run(start(query, sql, parameters).boxed()).await?;
    Ok(Output { rows: query.guard(output.rows), ..output })
}

async fn start(query: &Arc<Query>, sql: &str, values: Vec<ScalarValue>) -> Result<Output> {
    let (command, count) = parse::statement(sql)?;
    if values.len() != count {
        let message = format!("the statement takes {count} parameters, but got {}", values.len());
        return Err(ErrorKind::InvalidInput.error(message));
    }
    let values: Arc<[ScalarValue]> = values.into();
    let parameters = Some(Arc::clone(&values));
    let (batch, rows_changed) = match command {
        Command::Select(select) => return read(query, &select, &parameters, None).await,
        Command::Explain { select, analyze, verbose } => {
            return read(query, &select, &parameters, Some((verbose, analyze))).await;
        }
        Command::Show(show) => {
            query.permit(Access::Read)?;
            (catalog::show(query, &show).boxed().await?, None)
        }
        Command::Define(define) => {
            catalog::define(query, define, &parameters).boxed().await?;
            (RecordBatch::new_empty(Arc::new(Schema::empty())), None)
        }
        Command::CreateIndex(index) => (index::create(query, index).boxed().await?, None),
        Command::PreviewVacuum(vacuum) => (vacuum::preview(query, &vacuum).boxed().await?, None),
        Command::Copy(copy) => copy::execute(query, &copy, &parameters).boxed().await?,
        Command::Write(write) => {
            let digest = writes::digest(query, sql, &values)?;
            let result = writes::execute(query, &write, &parameters, digest).boxed().await?;
            (writes::summary(&result)?, Some(result.rows))
        }
    };
    Ok(Output { rows: run::single(batch), snapshots: Vec::new(), rows_changed })
}

async fn plan_select(
    query: &Arc<Query>,
    mut select: Box<ast::Query>,
    parameters: &Parameters,
) -> Result<(Planner, LogicalPlan)> {
    let planner = Planner::with_tables(query, parameters, &mut select, Changed::Nothing).await?;
    let plan = planner.query(select)?;
    planner.bare_names.check(&plan)?;
    query.uuids.set_traced(uuid_columns::trace(&plan)?);
    Ok((planner, plan))
}

/// [`start_select`], which is repeated if its first rows show that a cached table has expired.
async fn read(
    query: &Arc<Query>,
    select: &Select,
    parameters: &Parameters,
    explain: Option<(bool, bool)>,
) -> Result<Output> {
    let attempt = || {
        async move {
            let output = start_select(query, select, parameters, explain).await?;
            if output.snapshots.is_empty() {
                return Ok(output);
            }
            Ok(Output { rows: run::hold_back_briefly(output.rows).await?, ..output })
        }
        .boxed()
    };
    query.read(&attempt).await
}

/// `explain` holds the options `VERBOSE` and `ANALYZE`.
async fn start_select(
    query: &Arc<Query>,
    select: &Select,
    parameters: &Parameters,
    explain: Option<(bool, bool)>,
) -> Result<Output> {
    query.permit(Access::Read)?;
    let (Planner { state, snapshots, .. }, plan) =
        plan_select(query, select.query.clone(), parameters).await?;
    let plan = run::analyze(&state, plan)?;
    let rows = if let Some((verbose, analyze)) = explain {
        run::start(state, LogicalPlanBuilder::from(plan).explain(verbose, analyze)?.build()?)
            .await?
    } else {
        let rows = run::start(state, plan).await?;
        let schema = select.labels.apply(&rows.schema());
        run::rename(rows, schema)
    };
    Ok(Output { rows, snapshots, rows_changed: None })
}

/// Whether a write has been committed with these parameters and the query's idempotency key. It runs nothing.
pub(crate) async fn is_committed(
    query: &Arc<Query>,
    sql: &str,
    parameters: &[ScalarValue],
) -> Result<bool> {
    let (Command::Write(write), _) = parse::statement(sql)? else { return Ok(false) };
    let (name, branch) = writes::target(query, &write)?;
    let digest = writes::digest(query, sql, parameters)?;
    let target = crate::write::Target { query, name: &name, branch: branch.as_deref(), digest };
    let table = match target.load().await {
        Err(error) if error.kind == ErrorKind::NotFound => return Ok(false),
        table => table?,
    };
    match target.replay(&table).await {
        Err(error) if error.kind == ErrorKind::Conflict => Ok(false),
        earlier => Ok(earlier?.is_some()),
    }
}

/// The columns and parameters of a statement. It loads the statement's tables, but runs nothing.
pub(crate) async fn describe(query: &Arc<Query>, sql: &str) -> Result<Description> {
    query.run(describe_statement(query, sql).boxed()).await
}

async fn describe_statement(query: &Arc<Query>, sql: &str) -> Result<Description> {
    let (command, count) = parse::statement(sql)?;
    let is_query = !matches!(
        command,
        Command::Write(_) | Command::Define(_) | Command::CreateIndex(_) | Command::Copy(_)
    );
    if is_query {
        query.permit(Access::Read)?;
    }
    let (columns, plan) = match command {
        Command::Select(select) => {
            let (planner, plan) = plan_select(query, select.query, &None).await?;
            let analyzed = match run::analyze(&planner.state, plan.clone()) {
                // A parameter without a type can fail where its value will not.
                Err(_) if count > 0 => plan.clone(),
                analyzed => analyzed?,
            };
            (select.labels.apply(analyzed.schema().as_arrow()), Some(plan))
        }
        Command::Explain { select, .. } => {
            (LogicalPlan::explain_schema(), Some(plan_select(query, select.query, &None).await?.1))
        }
        Command::Show(show) => (catalog::columns(&show), None),
        Command::Define(_) => (Arc::new(Schema::empty()), None),
        Command::CreateIndex(_) => (index::columns(), None),
        Command::PreviewVacuum(_) => (vacuum::columns(), None),
        Command::Copy(copy) => {
            (copy::columns(), Some(plan_select(query, copy.select.query, &None).await?.1))
        }
        Command::Write(write) => (writes::columns(), writes::describe(query, write).await?),
    };
    // Inference fails if a parameter is used with two types, which its value may well allow.
    let types = plan.and_then(|plan| plan.get_parameter_types().ok()).unwrap_or_default();
    let parameters = (1..=count).map(|number| {
        let name = format!("${number}");
        let data_type = types.get(&name).cloned().flatten().filter(|found| !found.is_null());
        Field::new(name, data_type.unwrap_or(DataType::Utf8), true)
    });
    let parameters = Arc::new(Schema::new(parameters.collect::<Vec<_>>()));
    Ok(Description { columns, parameters, is_query })
}

/// One expression on the columns of `schema`, with its types coerced. It must give the same result whenever it
/// is evaluated, so subqueries and functions such as `random` and `now` are refused.
fn parse_filter(query: &Query, schema: &DFSchema, text: &str) -> Result<Expr> {
    let (mut filter, _) = parse::whole(text, |parser| Ok(parser.parse_expr()?))?;
    walk::expressions(&filter, |expr| match expr {
        ast::Expr::Subquery(_) | ast::Expr::InSubquery { .. } | ast::Expr::Exists { .. } => {
            let error = ErrorKind::InvalidSql.error("a filter cannot contain a subquery");
            Err(located(error, expr.span()))
        }
        _ => Ok(()),
    })?;
    let planner = Planner::new(query, &Some(Arc::from([])));
    rewrite::apply(&mut filter)?;
    refusals::aggregate_clauses(&filter, planner.functions)?;
    Spellings::apply(&[schema.fields().clone()], &mut filter);
    let filter = planner.expression(filter, schema)?;
    let varies = |expr: &Expr| {
        Ok(matches!(expr, Expr::ScalarFunction(call)
            if call.func.signature().volatility != Volatility::Immutable))
    };
    if filter.exists(varies)? {
        let message = "a filter cannot call a function whose result varies, such as random or now";
        return Err(ErrorKind::InvalidSql.error(message));
    }
    let filter = filter.transform_up(|expr| conversions::rewrite(expr, schema))?.data;
    let filter = filter.rewrite(&mut TypeCoercionRewriter::new(schema))?.data;
    let filter = filter.transform_up(|expr| comparisons::rewrite(expr, schema))?.data;
    Ok(checked_calls::check_expression(overflow::check_expression(filter, schema)?, schema)?)
}

/// `error` at the start of `span`, unless it has a position or the span is unknown.
fn located(error: QueryError, span: Span) -> QueryError {
    match error.position {
        None if span.start.line > 0 => error.at(span.start.line, span.start.column),
        _ => error,
    }
}
