//! Runs one SQL statement. DataFusion plans and executes queries; this module resolves their tables, refuses
//! what DataFusion would ignore, and turns each write into one query whose rows go to `write`.
//!
//! `statements` parses the text, with the tokens of `syntax`. `rewrites` restates the syntax tree, `planning` turns it
//! into a logical plan, and `passes` corrects, optimises and starts that plan. `builtins` has the added functions.
//! Each module imports only from those after it: `statements`, `planning`, `rewrites`, `passes`, `builtins`, `syntax`.

mod builtins;
mod passes;
mod planning;
mod rewrites;
mod statements;
mod syntax;

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::ScalarValue;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder};
use futures::FutureExt;

use self::passes::run;
pub(crate) use self::planning::filter::parse_condition;
pub(crate) use self::planning::graph::{TraversalKind, graph_request};
use self::planning::planner::{Parameters, Planner, plan_select};
use self::rewrites::rewrite::Select;
use self::statements::parse::{self, Command};
use self::statements::{catalog, copy, index, vacuum, writes};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Access, TableName};
use crate::service::Query;
pub(crate) use crate::type_names::type_name;

/// The result of a statement.
pub(crate) struct Output {
    /// The rows, already guarded by the query's cancellation and time limit.
    pub rows: SendableRecordBatchStream,
    /// The snapshot that a query read of each table; `None` for an empty table.
    pub snapshots: Vec<(TableName, Option<i64>)>,
    /// The number of rows that a write inserted, updated or deleted.
    pub rows_changed: Option<u64>,
}

/// The shape of a statement that has not run.
pub(crate) struct Description {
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
    query.declare(command.is_query())?;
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
            Ok(Output { rows: run::hold_back(output.rows, Some(run::HOLD_TIME)).await?, ..output })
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
        select.labels.rename(run::start(state, plan).await?)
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
    let is_query = command.is_query();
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
