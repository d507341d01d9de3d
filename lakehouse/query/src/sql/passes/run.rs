//! Turns a logical plan into a stream of rows. A hash join cannot spill, so a plan that has one and runs out
//! of memory is run again with sort-merge joins. A plan that reuses results needs room for them, and may compute a
//! column for rows whose readers do not want it. If either fails, the statement is run again without reuse.

use std::sync::Arc;
use std::time::Duration;

use datafusion::arrow::array::RecordBatch;
use datafusion::common::tree_node::TreeNode;
use datafusion::common::{DFSchema, SchemaError};
use datafusion::error::DataFusionError;
use datafusion::execution::{SendableRecordBatchStream, SessionState};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::analyzer::type_coercion::TypeCoercionRewriter;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{ExecutionPlan, execute_stream};
use futures::{FutureExt, StreamExt, stream};

use super::convert::{self, Rule, each_node};
use super::optimize::{self, Optimized, Reuse};
use super::{
    checked_calls, comparisons, decorrelate, duplicates, frames, large_values, materialized,
    overflow,
};
use crate::error::{ErrorKind, QueryError, Result};
use crate::service::{limit_batches, without_false_dependencies};
use crate::sql::syntax::spelling::HIDDEN;

/// Output of a plan that is held back for a retry. One partition can yield rows while another still builds
/// its table, and a plan whose rows have been passed on cannot be run again.
const HELD_BYTES_MAX: usize = 4 << 20;
/// How long the first rows of a table wait for further ones, whose files may turn out to be missing.
pub(crate) const HOLD_TIME: Duration = Duration::from_millis(500);
/// A sort can spill only whole batches, and the retry divides the memory among many sorts.
const RETRY_BATCH_ROWS_MAX: usize = 1024;
/// The tasks of a dropped plan release their memory when they are next scheduled.
const RELEASE_PAUSE: Duration = Duration::from_millis(5);
const RELEASE_PAUSES_MAX: usize = 400;

/// The passes that follow type coercion.
const CORRECTIONS: [Rule; 5] =
    [duplicates::apply, comparisons::apply, overflow::apply, frames::apply, checked_calls::apply];

/// The plan with its final types.
pub(crate) fn analyze(state: &SessionState, plan: LogicalPlan) -> Result<LogicalPlan> {
    let options = state.config_options();
    decorrelate::apply(plan)
        .and_then(|plan| each_node(plan, &[duplicates::name_inputs]))
        .and_then(convert::apply)
        .and_then(|plan| state.analyzer().execute_and_check(plan, options, |_, _| {}))
        .and_then(|plan| each_node(plan, &CORRECTIONS))
        // Sharing replaces a query by a table, which would hide where false dependencies above it came from.
        .and_then(without_false_dependencies)
        .map_err(plan_error)
}

/// Coerces and corrects an expression that is evaluated outside of a plan.
pub(crate) fn analyze_expression(expr: Expr, schema: &DFSchema) -> Result<Expr, DataFusionError> {
    let expr = expr.rewrite(&mut TypeCoercionRewriter::new(schema))?.data;
    let expr = expr.transform_up(|expr| comparisons::rewrite(expr, schema))?.data;
    let expr = expr.transform_up(|expr| overflow::check_arithmetic(expr, schema))?.data;
    checked_calls::check_expression(expr, schema)
}

/// Optimises and starts a plan that [`analyze`] returned.
pub(crate) async fn start(
    mut state: SessionState,
    plan: LogicalPlan,
) -> Result<SendableRecordBatchStream> {
    optimize::select_rules(&mut state, &plan);
    // The rule that moves the access to a struct's member towards its scan can lose columns.
    if state.config_options().optimizer.enable_leaf_expression_pushdown {
        match run(state.clone(), &plan).boxed().await {
            Err(error) if error.kind == ErrorKind::Unsupported => {}
            outcome => return outcome,
        }
        state.config_mut().options_mut().optimizer.enable_leaf_expression_pushdown = false;
    }
    run(state, &plan).await
}

async fn run(mut state: SessionState, plan: &LogicalPlan) -> Result<SendableRecordBatchStream> {
    let reserved = state.runtime_env().memory_pool.reserved();
    let mut optimized = prepare(&mut state, plan, Reuse::Allowed).await?;
    if optimized.reuses_results {
        let rows = execute_stream(physical_plan(&state, &optimized).await?, state.task_ctx())?;
        match hold_back(rows, None).await {
            Err(error) if may_come_from_reuse(&error) => await_release(&state, reserved).await,
            outcome => return Ok(outcome?),
        }
        optimized = prepare(&mut state, plan, Reuse::Never).await?;
    }
    let physical = physical_plan(&state, &optimized).await?;
    let has_hash_join = physical.exists(|node| Ok(node.is::<HashJoinExec>()))?;
    let rows = execute_stream(physical, state.task_ctx())?;
    if !has_hash_join {
        return Ok(rows);
    }
    match hold_back(rows, None).await {
        Err(error) if matches!(error.find_root(), DataFusionError::ResourcesExhausted(_)) => {}
        outcome => return Ok(outcome?),
    }
    await_release(&state, reserved).await;
    limit_batches(state.config_mut(), RETRY_BATCH_ROWS_MAX);
    let options = state.config_mut().options_mut();
    options.optimizer.prefer_hash_join = false;
    // With one partition, DataFusion plans a hash join regardless.
    options.execution.target_partitions = options.execution.target_partitions.max(2);
    let physical = physical_plan(&state, &optimized).await?;
    Ok(execute_stream(physical, state.task_ctx())?)
}

async fn prepare(state: &mut SessionState, plan: &LogicalPlan, reuse: Reuse) -> Result<Optimized> {
    let optimized = optimize::statement(state, plan, reuse).boxed().await.map_err(unplanned)?;
    limit_batches(state.config_mut(), large_values::batch_rows_max(&optimized.plan)?);
    if optimize::has_nested_keys(&optimized.plan) {
        let rules = &mut state.config_mut().options_mut().optimizer;
        rules.enable_join_dynamic_filter_pushdown = false;
        rules.enable_topk_dynamic_filter_pushdown = false;
    }
    Ok(optimized)
}

/// Not so if the query was stopped, or if a table could not be read.
fn may_come_from_reuse(error: &DataFusionError) -> bool {
    QueryError::find(error).is_none_or(|error| error.kind == ErrorKind::InvalidInput)
}

/// Waits until a failed plan has returned its memory.
async fn await_release(state: &SessionState, reserved_before: usize) {
    for _ in 0..RELEASE_PAUSES_MAX {
        if state.runtime_env().memory_pool.reserved() <= reserved_before {
            break;
        }
        tokio::time::sleep(RELEASE_PAUSE).await;
    }
}

async fn physical_plan(
    state: &SessionState,
    optimized: &Optimized,
) -> Result<Arc<dyn ExecutionPlan>> {
    let with_sides = optimized.sides.added_to(state);
    let (state, plan) = (with_sides.as_ref().unwrap_or(state), &optimized.plan);
    let physical = state.query_planner().create_physical_plan(plan, state).await;
    physical.and_then(|physical| materialized::order_subqueries(plan, physical)).map_err(unplanned)
}

/// The statement has been found valid by now, so a missing column or an internal error is the planner's own fault.
fn unplanned(error: DataFusionError) -> QueryError {
    use DataFusionError::{Internal, NotImplemented, SchemaError};
    let is_own = QueryError::find(&error).is_none()
        && matches!(error.find_root(), Internal(_) | NotImplemented(_) | SchemaError(..));
    let error = plan_error(error);
    let cause = error.message.lines().next().unwrap_or_default().trim_end_matches('.');
    if !is_own || cause.contains("; ") {
        error
    } else if error.message.contains("<subquery>") {
        let message = "a subquery of this form is not supported in this place; \
                       rewrite it with a join or a window function";
        ErrorKind::Unsupported.error(message)
    } else {
        ErrorKind::Unsupported.error(format!(
            "this statement cannot be planned ({cause}); write its subqueries to tables first, or split it in another way"
        ))
    }
}

/// The same rows, once the first of them have been read without an error. `time_max` counts from the first batch.
pub(crate) async fn hold_back(
    rows: SendableRecordBatchStream,
    time_max: Option<Duration>,
) -> Result<SendableRecordBatchStream, DataFusionError> {
    let (schema, mut rows) = (rows.schema(), rows.fuse());
    let mut held = Vec::from_iter(rows.next().await.transpose()?);
    let size = |batch: &RecordBatch| size_of::<RecordBatch>() + batch.get_array_memory_size();
    let fill = async {
        let mut bytes = held.first().map_or(0, size);
        while bytes < HELD_BYTES_MAX
            && let Some(batch) = rows.next().await.transpose()?
        {
            bytes += size(&batch);
            held.push(batch);
        }
        Ok::<(), DataFusionError>(())
    };
    tokio::time::timeout(time_max.unwrap_or(Duration::MAX), fill).await.unwrap_or(Ok(()))?;
    Ok(Box::pin(RecordBatchStreamAdapter::new(schema, stream::iter(held).map(Ok).chain(rows))))
}

/// A stream of one batch.
pub(crate) fn single(batch: RecordBatch) -> SendableRecordBatchStream {
    Box::pin(RecordBatchStreamAdapter::new(batch.schema(), stream::iter([Ok(batch)])))
}

/// An error of planning, with the position of the column that it names.
pub(crate) fn plan_error(error: DataFusionError) -> QueryError {
    let span = match error.find_root() {
        DataFusionError::SchemaError(error, _) => match &**error {
            SchemaError::FieldNotFound { field, .. }
            | SchemaError::AmbiguousReference { field } => field.spans().first(),
            _ => None,
        },
        _ => None,
    };
    let mut error = QueryError::from(error);
    error.message = error.message.replace(HIDDEN, "");
    match (error, span) {
        (error, Some(span)) if error.position.is_none() => {
            error.at(span.start.line, span.start.column)
        }
        (error, _) => error,
    }
}
