//! `GROUP BY` on text or on several keys, with DataFusion's accumulators and our own table of keys.
//! The partial stage keeps its table small, so that the memory goes to the final stage, which spills by hash, without sorting.

mod groups;

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::internal_datafusion_err;
use datafusion::error::Result;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::expressions::{Column, Literal};
use datafusion::physical_plan::aggregates::{
    AggregateExec, AggregateInputMode, AggregateMode, GroupClusteringMode, evaluate_group_by,
};
use futures::TryStreamExt;

pub(crate) use self::groups::{Aggregation, Rows};
use self::groups::{Arguments, Groups};
use super::replacement::{Output, Task};
use super::{Expression, Plan};

/// Aggregates whose state does not grow with their rows.
const FUNCTIONS: [&str; 7] = ["count", "sum", "avg", "min", "max", "bool_and", "bool_or"];
/// The partial stage passes on its groups at this size.
const PARTIAL_BYTES_MAX: usize = 32 << 20;
/// After so many rows, the partial stage gives up if nearly each has a group of its own. The values are DataFusion's.
const PROBED_ROWS: usize = 100_000;
const PROBED_GROUPS_PERCENT_MAX: usize = 80;

pub(crate) fn supports(plan: &Plan) -> bool {
    let Some(node) = plan.downcast_ref::<AggregateExec>() else { return false };
    let keys = key_types(plan, node);
    // Floats have equal values with different bits.
    let is_plain = |key: &DataType| {
        key.is_string() || *key == DataType::Boolean || key.is_primitive() && !key.is_floating()
    };
    let is_simple = |call: &Arc<AggregateFunctionExpr>| {
        FUNCTIONS.contains(&call.fun().name())
            && !call.is_distinct()
            && call.order_bys().is_empty()
            && call.groups_accumulator_supported()
    };
    (keys.len() > 1 || keys.iter().any(DataType::is_string))
        && keys.iter().all(is_plain)
        && node.aggr_expr().iter().all(is_simple)
        && node.group_expr().is_single()
        && node.limit_options().is_none()
        && *node.mode() != AggregateMode::PartialReduce
        && *node.group_clustering_mode() == GroupClusteringMode::None
        && plan.properties().output_ordering().is_none()
}

fn key_types(plan: &Plan, node: &AggregateExec) -> Vec<DataType> {
    let schema = plan.schema();
    let keys = schema.fields().iter().take(node.group_expr().expr().len());
    keys.map(|field| field.data_type().clone()).collect()
}

pub(crate) fn execute(task: Task) -> Result<SendableRecordBatchStream> {
    let input = task.input()?;
    Ok(task.stream(move |task, output| run(task, input, output)))
}

async fn run(task: Task, mut input: SendableRecordBatchStream, mut output: Output) -> Result<()> {
    let node = task.plan.downcast_ref::<AggregateExec>();
    let node = node.ok_or_else(|| internal_datafusion_err!("only an aggregation has groups"))?;
    if *node.mode() == AggregateMode::Partial {
        return run_partial(&task, node, input, output).await;
    }
    let mut aggregation = Aggregation::new(&task, key_types(&task.plan, node), node.aggr_expr())?;
    while let Some(batch) = input.try_next().await? {
        task.timed(|| match node.mode().input_mode() {
            AggregateInputMode::Raw => {
                let (keys, arguments) = evaluate(node, &batch)?;
                aggregation.add(Rows::Values(&keys, &arguments))
            }
            AggregateInputMode::Partial => aggregation.add(Rows::States(batch.columns())),
        })?;
    }
    drop(input);
    while let Some(columns) = aggregation.next_results().await? {
        output.emit(RecordBatch::try_new(task.plan.schema(), columns)?).await;
    }
    Ok(())
}

async fn run_partial(
    task: &Task,
    node: &AggregateExec,
    mut input: SendableRecordBatchStream,
    mut output: Output,
) -> Result<()> {
    let memory = task.reservation("PartialGrouping");
    let new_groups = || Groups::new(&key_types(&task.plan, node), node.aggr_expr(), 0);
    let mut reduces = true;
    while reduces {
        let (mut groups, mut rows) = (new_groups()?, 0);
        let has_ended = loop {
            let Some(batch) = input.try_next().await? else { break true };
            let (keys, arguments) = task.timed(|| evaluate(node, &batch))?;
            task.timed(|| groups.add(Rows::Values(&keys, &arguments)))?;
            rows += batch.num_rows();
            let is_useless =
                rows >= PROBED_ROWS && groups.count() * 100 > rows * PROBED_GROUPS_PERCENT_MAX;
            let bytes = groups.bytes();
            if is_useless || bytes > PARTIAL_BYTES_MAX || memory.try_resize(bytes).is_err() {
                break false;
            }
        };
        reduces = groups.count() * 2 <= rows;
        let mut states = groups.into_states()?;
        while let Some(columns) = task.timed(|| states.next_batch(task.batch_rows()))? {
            output.emit(RecordBatch::try_new(task.plan.schema(), columns)?).await;
        }
        if has_ended {
            return Ok(());
        }
        memory.free();
    }
    drop(memory);
    let groups = new_groups()?;
    while let Some(batch) = input.try_next().await? {
        let (mut columns, arguments) = task.timed(|| evaluate(node, &batch))?;
        columns.extend(groups.states_of_rows(&arguments)?);
        output.emit(RecordBatch::try_new(task.plan.schema(), columns)?).await;
    }
    Ok(())
}

/// The keys of a batch, and the arguments of each aggregate.
fn evaluate(node: &AggregateExec, batch: &RecordBatch) -> Result<(Vec<ArrayRef>, Vec<Arguments>)> {
    let mut arguments = Vec::new();
    for (call, filter) in node.aggr_expr().iter().zip(node.filter_expr()) {
        let filter = selection(filter.as_ref(), batch)?;
        let values = call.expressions().into_iter().map(|it| selected(&it, batch, filter.as_ref()));
        arguments.push(Arguments { values: values.collect::<Result<_>>()?, filter });
    }
    Ok((evaluate_group_by(node.group_expr(), batch)?.remove(0), arguments))
}

/// The rows that pass a `FILTER` clause, without nulls. `None` stands for all.
pub(crate) fn selection(
    filter: Option<&Expression>,
    batch: &RecordBatch,
) -> Result<Option<BooleanArray>> {
    let Some(filter) = filter else { return Ok(None) };
    let mask = selected(filter, batch, None)?;
    let mask = mask.as_boolean_opt().cloned();
    // A bare NULL has a type of its own.
    let mask = mask.unwrap_or_else(|| BooleanArray::new_null(batch.num_rows()));
    let passes = match mask.into_parts() {
        (values, Some(nulls)) => &values & nulls.inner(),
        (values, None) => values,
    };
    Ok((passes.count_set_bits() < passes.len()).then(|| BooleanArray::new(passes, None)))
}

/// A value for each row. Rows that are not selected get any value, and cannot cause an error.
pub(crate) fn selected(
    expr: &Expression,
    batch: &RecordBatch,
    selection: Option<&BooleanArray>,
) -> Result<ArrayRef> {
    let may_fail = !expr.is::<Column>() && !expr.is::<Literal>();
    let values = match selection {
        Some(selection) if may_fail => expr.evaluate_selection(batch, selection)?,
        _ => expr.evaluate(batch)?,
    };
    values.into_array(batch.num_rows())
}
