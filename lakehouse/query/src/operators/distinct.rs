//! `DISTINCT` in aggregates. DataFusion keeps a set of values for each group, and cannot spill a part of one.
//! Here an operator below the aggregation marks one row for each pair of a group and a value, and
//! `count(DISTINCT x)` becomes `count(x) FILTER (WHERE marked)`. The input is read once, whatever the other aggregates are.

mod marks;
mod operator;
mod seen;

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};
use datafusion::physical_plan::aggregates::{
    AggregateExec, AggregateInputMode, AggregateMode, PhysicalGroupBy,
};

use self::marks::{Layout, Mark};
use self::operator::MarkDistinctExec;
use super::Plan;

/// Aggregates that return a list or a text hold all values anyway, and may order them.
fn can_mark(call: &AggregateFunctionExpr) -> bool {
    call.is_distinct()
        && call.expressions().len() == 1
        && call.order_bys().is_empty()
        && call.field().data_type().is_numeric()
}

/// Rewrites both stages of an aggregation, before anything has been put between them.
pub(crate) fn rewrite(plan: Plan) -> Result<Transformed<Plan>> {
    if let Some(last) = plan.downcast_ref::<AggregateExec>()
        && let Some(first) = last.input().downcast_ref::<AggregateExec>()
        && matches!(last.mode().input_mode(), AggregateInputMode::Partial)
        && *first.mode() == AggregateMode::Partial
        && first.aggr_expr().iter().any(|call| can_mark(call))
    {
        return with_marks(first, *last.mode()).map(Transformed::yes);
    }
    Ok(Transformed::no(plan))
}

fn with_marks(first: &AggregateExec, last_mode: AggregateMode) -> Result<Plan> {
    let (mut marks, mut mark_of_call) = (Vec::new(), Vec::new());
    for (call, filter) in first.aggr_expr().iter().zip(first.filter_expr()) {
        let value = can_mark(call).then(|| call.expressions().remove(0));
        let mark = Mark { value, filter: filter.clone() };
        let known = marks.iter().position(|other| *other == mark);
        mark_of_call.push(known.unwrap_or(marks.len()));
        if known.is_none() {
            marks.push(mark);
        }
    }
    let layout = Layout::new(&first.input().schema(), first.group_expr().clone(), marks)?;
    let schema = Arc::clone(&layout.schema);
    let (mut calls, mut filters) = (first.aggr_expr().to_vec(), Vec::new());
    for (call, mark) in calls.iter_mut().zip(mark_of_call) {
        let position = layout.mark_position(mark);
        filters.push(Some(layout.column(position)));
        if can_mark(call) {
            let function = Arc::new(call.fun().clone());
            let plain = AggregateExprBuilder::new(function, vec![layout.column(position + 1)]);
            let plain = plain.schema(Arc::clone(&schema)).with_ignore_nulls(call.ignore_nulls());
            *call = Arc::new(plain.alias(call.name()).build()?);
        }
    }
    let keys =
        layout.keys.clone().map(|key| (layout.column(key), schema.field(key).name().clone()));
    let keys = match layout.keys.is_empty() {
        true => first.group_expr().clone(),
        false => PhysicalGroupBy::new_single(keys.collect()),
    };
    let stage = |mode, keys: PhysicalGroupBy, calls, input: Plan| {
        AggregateExec::try_new(mode, keys, calls, filters.clone(), input, Arc::clone(&schema))
    };
    let marked = MarkDistinctExec::new(Arc::clone(first.input()), Arc::new(layout));
    let first = stage(AggregateMode::Partial, keys, calls, Arc::new(marked))?;
    let (keys, calls) = (first.group_expr().as_final(), first.aggr_expr().to_vec());
    Ok(Arc::new(stage(last_mode, keys, calls, Arc::new(first))?))
}
