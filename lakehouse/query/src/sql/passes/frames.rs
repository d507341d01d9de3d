//! Aggregates over window frames that rows leave. DataFusion subtracts such a row from a running value, so a NaN
//! or a rounding error stays after its row has gone, and many aggregates cannot subtract at all.
//! Here a result is computed only from the rows that are in its frame.

use std::collections::VecDeque;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef};
use datafusion::arrow::compute::concat;
use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, ScalarValue, internal_err};
use datafusion::error::Result;
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, LogicalPlan, WindowFunctionDefinition,
};
use datafusion::physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};

use super::checked_windows::checked;
use super::convert::rewrite_windows;
use crate::sql::builtins::conversions::type_of;
use crate::sql::builtins::functions::same_signature;

/// Aggregates that take rows in any order, and whose states merge as accurately as rows are added.
const MERGEABLE: [&str; 7] = ["sum", "avg", "bool_and", "bool_or", "bit_and", "bit_or", "bit_xor"];
/// Prefixes of aggregates that take rows in any order, but whose merged states give equal values a variance.
const STATISTICS: [&str; 5] = ["var", "stddev", "covar", "corr", "regr_"];

/// Rewrites one node, after type coercion. It changes no column's name or type.
pub(crate) fn apply(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    rewrite_windows(plan, wrap)
}

/// The optimiser gives a shared key an alias in only some calls of a window, and the planner asserts that their keys are equal.
pub(crate) fn unalias_keys(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    rewrite_windows(plan, |call, _| {
        let order = call.params.order_by.iter_mut().map(|key| &mut key.expr);
        for key in call.params.partition_by.iter_mut().chain(order) {
            *key = std::mem::take(key).unalias_nested().data;
        }
    })
}

fn wrap(call: &mut WindowFunction, schema: &DFSchema) {
    let WindowFunctionDefinition::AggregateUDF(inner) = &call.fun else { return };
    let subtracts_exactly = match (inner.name(), &call.params.args[..]) {
        ("count" | "min" | "max", _) => true,
        // `overflow` has turned integers into decimals.
        ("sum", [value]) => !call.params.distinct && type_of(value, schema).is_decimal(),
        _ => false,
    };
    let frame = &call.params.window_frame;
    let is_open_ended = frame.end_bound.is_unbounded();
    let is_whole = is_open_ended && frame.start_bound.is_unbounded();
    let framed = Framed { inner: Arc::clone(inner), subtracts_exactly, is_open_ended, is_whole };
    call.fun = WindowFunctionDefinition::AggregateUDF(Arc::new(framed.into()));
}

/// Stands in for an aggregate in a window. It declares no reverse, so the optimiser cannot turn a frame that
/// grows into one that shrinks. Nor does it declare that its result grows, from which DataFusion would conclude that a
/// moving `count(*)` is sorted.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Framed {
    inner: Arc<AggregateUDF>,
    subtracts_exactly: bool,
    /// The frame ends with its partition, so all rows enter before any leaves.
    is_open_ended: bool,
    /// It also starts with its partition.
    is_whole: bool,
}

impl AggregateUDFImpl for Framed {
    same_signature!(inner);

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.inner.coerce_types(types)
    }

    fn return_field(&self, fields: &[FieldRef]) -> Result<FieldRef> {
        self.inner.return_field(fields)
    }

    fn default_value(&self, data_type: &DataType) -> Result<ScalarValue> {
        self.inner.default_value(data_type)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(checked(self.inner.accumulator(args.clone())?, &args, self.is_whole))
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if self.subtracts_exactly {
            return Ok(checked(
                self.inner.create_sliding_accumulator(args.clone())?,
                &args,
                self.is_whole,
            ));
        }
        let call = AggregateExprBuilder::new(Arc::clone(&self.inner), args.exprs.to_vec())
            .schema(Arc::new(args.schema.clone()))
            .alias(args.name)
            .with_ignore_nulls(args.ignore_nulls)
            .with_distinct(args.is_distinct)
            .build()?;
        let name = self.name();
        let is_statistic = STATISTICS.iter().any(|prefix| name.starts_with(prefix));
        let has_stacks =
            !args.is_distinct && (MERGEABLE.contains(&name) || is_statistic && self.is_open_ended);
        let frame = Frame {
            total: has_stacks.then(|| call.create_accumulator()).transpose()?,
            call,
            older: Vec::new(),
            newer: VecDeque::new(),
            is_open_ended: self.is_open_ended,
        };
        Ok(checked(Box::new(frame), &args, self.is_whole))
    }
}

/// The aggregate of one row of [`Frame::older`] and the rows that follow it there.
#[derive(Debug)]
struct Suffix {
    result: ScalarValue,
    /// Empty in an open-ended frame, which has nothing to merge it with.
    state: Vec<ScalarValue>,
}

/// The rows of a frame. With a `total`, they form a queue of two stacks, and each row is aggregated twice.
/// Without one, all rows stay in `newer`, and are aggregated again for each result.
#[derive(Debug)]
struct Frame {
    call: AggregateFunctionExpr,
    /// The row that leaves next is last.
    older: Vec<Suffix>,
    /// Runs of rows in their order, each with one array per argument.
    newer: VecDeque<Vec<ArrayRef>>,
    /// The aggregate of `newer`.
    total: Option<Box<dyn Accumulator>>,
    is_open_ended: bool,
}

fn slice(run: &[ArrayRef], start: usize, rows: usize) -> Vec<ArrayRef> {
    run.iter().map(|values| values.slice(start, rows)).collect()
}

impl Frame {
    fn move_newer_to_older(&mut self) -> Result<()> {
        let mut suffix = self.call.create_accumulator()?;
        while let Some(run) = self.newer.pop_back() {
            for row in (0..run[0].len()).rev() {
                suffix.update_batch(&slice(&run, row, 1))?;
                let state = if self.is_open_ended { Vec::new() } else { suffix.state()? };
                self.older.push(Suffix { result: suffix.evaluate()?, state });
            }
        }
        self.total = Some(self.call.create_accumulator()?);
        Ok(())
    }

    fn recompute(&mut self) -> Result<ScalarValue> {
        // One long run is faster than many short ones. Joined string views would keep every buffer they ever had.
        if self.newer.len() > 1 && self.newer[0].iter().all(|it| it.data_type().is_primitive()) {
            let joined = (0..self.newer[0].len()).map(|argument| {
                concat(&self.newer.iter().map(|run| run[argument].as_ref()).collect::<Vec<_>>())
            });
            self.newer = VecDeque::from([joined.collect::<Result<Vec<_>, _>>()?]);
        }
        let mut all = self.call.create_accumulator()?;
        self.newer.iter().try_for_each(|run| all.update_batch(run))?;
        all.evaluate()
    }
}

impl Accumulator for Frame {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        if values[0].is_empty() {
            return Ok(());
        }
        self.newer.push_back(values.to_vec());
        self.total.as_mut().map_or(Ok(()), |total| total.update_batch(values))
    }

    /// Rows leave in the order in which they entered, so only their number matters.
    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let mut rows = values[0].len();
        if self.total.is_some() {
            for _ in 0..rows {
                if self.older.is_empty() {
                    self.move_newer_to_older()?;
                }
                self.older.pop();
            }
            return Ok(());
        }
        while rows > 0
            && let Some(run) = self.newer.pop_front()
        {
            let length = run[0].len();
            if length > rows {
                self.newer.push_front(slice(&run, rows, length - rows));
            }
            rows = rows.saturating_sub(length);
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let Some(total) = &mut self.total else { return self.recompute() };
        let Some(older) = self.older.last() else { return total.evaluate() };
        if self.newer.is_empty() {
            return Ok(older.result.clone());
        }
        let mut all = self.call.create_accumulator()?;
        for state in [&older.state, &total.state()?] {
            all.merge_batch(&state.iter().map(ScalarValue::to_array).collect::<Result<Vec<_>>>()?)?;
        }
        all.evaluate()
    }

    fn size(&self) -> usize {
        size_of::<Self>()
            + self.older.capacity() * size_of::<Suffix>()
            + self.newer.capacity() * size_of::<Vec<ArrayRef>>()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a window frame has no partial state")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        internal_err!("a window frame has no partial state")
    }
}
