//! DataFusion compares, sorts and groups intervals by their parts, so that 36 hours are less than one day. In sorts,
//! windows and some functions it also tells `-0.0` from `0.0`. This pass, which runs after type coercion, makes it
//! work on a canonical form of such values. It changes no column's name or type.

use std::sync::Arc;

use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::compute::nullif;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::float_semantics::{has_float_leaf, normalize_floats};
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, not_impl_err};
use datafusion::error::Result;
use datafusion::functions_aggregate::expr_fn::first_value;
use datafusion::logical_expr::expr::{
    AggregateFunction, InSubquery, ScalarFunction, SetComparison, Sort, WindowFunction,
};
use datafusion::logical_expr::utils::{grouping_set_to_exprlist, merge_schema};
use datafusion::logical_expr::{Aggregate, Cast, Distinct, Expr, LogicalPlan, TryCast, when};
use datafusion::physical_expr_common::datum::compare_with_eq;

use super::convert::rewrite_expressions;
use super::decorrelate::build;
use crate::sql::builtins::conversions::{is_comparison, type_of};
use crate::sql::builtins::intervals::{
    self, FROM_DURATION, INTERVAL, PACK, PACKED, UNPACK, has_intervals,
};
use crate::sql::builtins::kernel::Kernel;
use crate::sql::builtins::nans;

const CANONICAL: Kernel =
    Kernel { name: "canonical", returns: DataType::clone, compute: |args| canonical(&args[0]) };
const NULL_IF_SAME: Kernel =
    Kernel { name: "null_if_same", returns: DataType::clone, compute: null_if_same };
/// Functions that compare elements and return none.
const SEARCHES: [&str; 5] =
    ["array_has", "array_has_any", "array_has_all", "array_position", "array_positions"];
/// Prefixes of functions that compare values and return some.
const SELECTIONS: [&str; 11] = [
    "greatest",
    "least",
    "array_sort",
    "array_distinct",
    "array_max",
    "array_min",
    "array_union",
    "array_intersect",
    "array_except",
    "array_remove",
    "array_replace",
];

fn canonical(values: &ArrayRef) -> Result<ArrayRef> {
    intervals::normalize(&normalize_floats(values))
}

fn null_if_same(args: &[ArrayRef]) -> Result<ArrayRef> {
    let is_nested = args[0].data_type().is_nested();
    let is_same = compare_with_eq(&canonical(&args[0])?, &canonical(&args[1])?, is_nested)?;
    Ok(nullif(&args[0], &is_same)?)
}

fn has_variants(data_type: &DataType) -> bool {
    has_intervals(data_type) || has_float_leaf(data_type)
}

/// Rewrites one node.
pub(crate) fn apply(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    rewrite_expressions(plan, rewrite)?.transform_data(rewrite_node)
}

/// Rewrites one expression, but not its operands.
pub(crate) fn rewrite(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let mut keys = Keys { schema, is_changed: false };
    match &mut expr {
        Expr::Cast(Cast { expr: value, field }) | Expr::TryCast(TryCast { expr: value, field })
            if *field.data_type() == INTERVAL =>
        {
            keys.wrap(value, |data_type| matches!(data_type, DataType::Duration(_)), FROM_DURATION);
        }
        Expr::BinaryExpr(binary) if is_comparison(binary.op) => {
            keys.intervals([&mut *binary.left, &mut *binary.right]);
        }
        Expr::Between(between) => {
            keys.intervals([&mut *between.expr, &mut *between.low, &mut *between.high]);
        }
        Expr::InList(list) if has_intervals(&type_of(&list.expr, schema)) => {
            keys.intervals(list.list.iter_mut().chain([&mut *list.expr]));
        }
        Expr::Case(case) => {
            if let Some(operand) = case.expr.as_deref_mut() {
                keys.all(case.when_then_expr.iter_mut().map(|(when, _)| &mut **when));
                keys.all([operand]);
            }
        }
        Expr::InSubquery(InSubquery { expr, subquery, .. })
        | Expr::SetComparison(SetComparison { expr, subquery, .. })
            if has_intervals(&type_of(expr, schema)) =>
        {
            keys.intervals([&mut **expr]);
            let input = LogicalPlan::clone(&subquery.subquery);
            let columns = build::columns(input.schema()).into_iter().map(|it| CANONICAL.call([it]));
            subquery.subquery = Arc::new(build::project(input, columns)?);
        }
        Expr::ScalarFunction(call) => {
            if let Some(replacement) = keys.scalar(call)? {
                return Ok(Transformed::yes(replacement));
            }
        }
        Expr::AggregateFunction(call) => keys.aggregate(call)?,
        Expr::WindowFunction(call) => keys.window(call)?,
        _ => {}
    }
    let is_changed = nans::make_positive(&mut expr, schema) || keys.is_changed;
    Ok(Transformed::new_transformed(expr, is_changed))
}

/// Replaces expressions by their canonical forms.
struct Keys<'a> {
    schema: &'a DFSchema,
    is_changed: bool,
}

impl Keys<'_> {
    fn wrap(&mut self, expr: &mut Expr, applies: fn(&DataType) -> bool, kernel: Kernel) {
        if applies(&type_of(expr, self.schema)) {
            kernel.wrap(expr);
            self.is_changed = true;
        }
    }

    /// For the places where DataFusion compares floats correctly.
    fn intervals<'e>(&mut self, exprs: impl IntoIterator<Item = &'e mut Expr>) {
        exprs.into_iter().for_each(|expr| self.wrap(expr, has_intervals, CANONICAL));
    }

    fn all<'e>(&mut self, exprs: impl IntoIterator<Item = &'e mut Expr>) {
        exprs.into_iter().for_each(|expr| self.wrap(expr, has_variants, CANONICAL));
    }

    /// The zeros of the last key may come in any order, and a plain column lets `LIMIT` skip files.
    fn sort(&mut self, sorts: &mut [Sort]) {
        if let Some((last, others)) = sorts.split_last_mut() {
            self.all(others.iter_mut().map(|sort| &mut sort.expr));
            self.intervals([&mut last.expr]);
        }
    }

    /// The replacement of the whole call, if it needs one.
    fn scalar(&mut self, call: &mut ScalarFunction) -> Result<Option<Expr>> {
        let name = call.func.name();
        if SEARCHES.contains(&name) {
            self.all(call.args.iter_mut().take(2));
            return Ok(None);
        }
        let selects = SELECTIONS.iter().any(|prefix| name.starts_with(prefix));
        let Some(first) = call.args.first().filter(|_| selects || name == "nullif") else {
            return Ok(None);
        };
        match (name, type_of(first, self.schema)) {
            ("nullif", compared) if has_variants(&compared) => {
                Ok(Some(NULL_IF_SAME.call(std::mem::take(&mut call.args))))
            }
            ("greatest" | "least", INTERVAL) => {
                let packed = call.args.drain(..).map(|arg| PACK.call([arg])).collect();
                Ok(Some(UNPACK.call([call.func.call(packed)])))
            }
            (_, compared) if has_intervals(&compared) => refuse(name),
            _ => Ok(None),
        }
    }

    /// [`rewrite_node`] unpacks the result of `min` and `max`.
    fn arguments(&mut self, name: &str, args: &mut [Expr], is_distinct: bool) -> Result<()> {
        let Some(value) = args.first_mut() else { return Ok(()) };
        match (name, is_distinct, type_of(value, self.schema)) {
            ("min" | "max", _, INTERVAL) => self.wrap(value, has_intervals, PACK),
            ("count", true, _) | ("approx_distinct", ..) => self.all(args),
            ("min" | "max", _, compared) | (_, true, compared) if has_intervals(&compared) => {
                return refuse(name);
            }
            _ => {}
        }
        Ok(())
    }

    fn aggregate(&mut self, call: &mut AggregateFunction) -> Result<()> {
        self.sort(&mut call.params.order_by);
        self.arguments(call.func.name(), &mut call.params.args, call.params.distinct)
    }

    fn window(&mut self, call: &mut WindowFunction) -> Result<()> {
        let params = &mut call.params;
        self.all(&mut params.partition_by);
        self.all(params.order_by.iter_mut().map(|key| &mut key.expr));
        self.arguments(call.fun.name(), &mut params.args, params.distinct)
    }
}

fn refuse<T>(what: &str) -> Result<T> {
    not_impl_err!(
        "{what} is not supported on these intervals; use their seconds, extract(epoch FROM x)"
    )
}

/// Rewrites the keys that a node compares by itself.
fn rewrite_node(mut plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let has_interval_column =
        || plan.schema().fields().iter().any(|field| has_intervals(field.data_type()));
    match &plan {
        LogicalPlan::Aggregate(_) | LogicalPlan::Window(_) if has_interval_column() => {
            return regroup(plan).map(Transformed::yes);
        }
        LogicalPlan::Distinct(Distinct::All(input)) if has_interval_column() => {
            let columns = build::columns(input.schema());
            let grouped = Aggregate::try_new(Arc::clone(input), columns, Vec::new())?;
            return regroup(LogicalPlan::Aggregate(grouped)).map(Transformed::yes);
        }
        LogicalPlan::RecursiveQuery(query) if query.is_distinct && has_interval_column() => {
            return refuse("a recursive UNION without ALL");
        }
        LogicalPlan::Sort(_) | LogicalPlan::Join(_) | LogicalPlan::AsOfJoin(_) => {}
        _ => return Ok(Transformed::no(plan)),
    }
    let schema = merge_schema(&plan.inputs());
    let mut keys = Keys { schema: &schema, is_changed: false };
    match &mut plan {
        LogicalPlan::Sort(sort) => keys.sort(&mut sort.expr),
        LogicalPlan::Join(join) => keys.intervals(sides(&mut join.on)),
        LogicalPlan::AsOfJoin(join) => {
            keys.intervals(sides(&mut join.on));
            keys.intervals([&mut join.match_condition.left, &mut join.match_condition.right]);
        }
        _ => {}
    }
    Ok(Transformed::new_transformed(plan, keys.is_changed))
}

fn sides(pairs: &mut [(Expr, Expr)]) -> impl Iterator<Item = &mut Expr> {
    pairs.iter_mut().flat_map(|(left, right)| [left, right])
}

/// Groups by canonical intervals, and restores the columns of an aggregate or window in a projection above it.
/// A group shows one of its rows' intervals, since the canonical form of 30 days is a month.
fn regroup(mut plan: LogicalPlan) -> Result<LogicalPlan> {
    let before = Arc::clone(plan.schema());
    // The positions of the keys that have an aggregate for their value, in the order of those aggregates.
    let mut replaced = Vec::new();
    if let LogicalPlan::Aggregate(Aggregate { input, group_expr, aggr_expr, .. }) = &mut plan {
        for (position, key) in grouping_set_to_exprlist(group_expr)?.into_iter().enumerate() {
            if has_intervals(before.field(position).data_type()) {
                let value = first_value(key.clone().unalias(), Vec::new());
                aggr_expr.push(value.alias(format!("$value_{position}")));
                replaced.push(position);
            }
        }
        let mut keys = Keys { schema: input.schema(), is_changed: false };
        let mut canonical_key = |mut key: Expr| {
            keys.intervals([&mut key]);
            Ok(Transformed::yes(key))
        };
        for key in group_expr {
            *key = match std::mem::take(key) {
                sets @ Expr::GroupingSet(_) => sets.map_children(&mut canonical_key)?.data,
                plain => canonical_key(plain)?.data,
            };
        }
    }
    let plan = plan.recompute_schema()?;
    let mut columns = build::columns(plan.schema());
    let values = columns.split_off(before.fields().len());
    for (position, value) in replaced.into_iter().zip(values) {
        // A grouping set has null for the keys that it leaves out.
        columns[position] = when(columns[position].clone().is_not_null(), value).end()?;
    }
    for (position, (qualifier, field)) in before.iter().enumerate() {
        let column = &mut columns[position];
        if *field.data_type() == INTERVAL && *plan.schema().field(position).data_type() == PACKED {
            UNPACK.wrap(column);
        }
        if !matches!(column, Expr::Column(_)) {
            *column = std::mem::take(column).alias_qualified(qualifier.cloned(), field.name());
        }
    }
    build::project(plan, columns)
}
