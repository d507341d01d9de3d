//! The aggregates `mode` and `percentile_disc`, which pick one of a group's values. Each is restated as a function
//! of `array_agg`, so it takes any type, and its memory is counted and spilled as that aggregate's is.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, ListArray, UInt32Array};
use datafusion::arrow::buffer::OffsetBuffer;
use datafusion::arrow::compute::{SortOptions, partition, sort_to_indices, take};
use datafusion::arrow::datatypes::{DataType, Field, Float64Type};
use datafusion::common::float_semantics::normalize_floats;
use datafusion::common::{DFSchema, exec_err, plan_err};
use datafusion::error::Result;
use datafusion::functions_nested::expr_fn::{array_element, make_array};
use datafusion::logical_expr::{Expr, ExprSchemable, cast, lit};
use datafusion::sql::sqlparser::ast::{self, FunctionArguments, OrderBySort, Value};

use super::kernel::Kernel;
use crate::scan::with_positive_nan;
use crate::sql::syntax::function_calls::{arguments, as_array_agg, call};

pub(crate) const AGGREGATES: [&str; 3] = ["mode", "percentile_disc", "quantile_disc"];
/// The function that [`restate`] puts around `array_agg`: `(values, is_descending[, fractions])`.
pub(crate) const PICK: &str = "$pick";

const MODE: Kernel = Kernel { name: "mode", returns: element_type, compute: modes };

const PERCENTILE_LIST: Kernel = Kernel {
    name: "percentile_disc_list",
    returns: |list| DataType::new_list(element_type(list), true),
    compute: percentile_lists,
};

/// The replacement for a call of one of [`AGGREGATES`], or what is wrong with the call.
pub(crate) fn restate(name: &str, function: &ast::Function) -> Result<ast::Expr, &'static str> {
    let (usage, count) = match name {
        "mode" => ("takes the form mode() WITHIN GROUP (ORDER BY x), or mode(x)", 1),
        _ => ("takes a fraction and WITHIN GROUP (ORDER BY x), or x and a fraction", 2),
    };
    if function.over.is_some() {
        return Err("is not a window function; join a query with GROUP BY instead");
    }
    let keys = &function.within_group;
    let mut args: Vec<ast::Expr> = keys.iter().map(|key| key.expr.clone()).collect();
    args.extend(arguments(function).ok_or(usage)?);
    let has_clauses =
        matches!(&function.args, FunctionArguments::List(list) if !list.clauses.is_empty());
    if args.len() != count || keys.len() > 1 || has_clauses {
        return Err(usage);
    }
    let is_descending = match keys.first().and_then(|key| key.options.sort.as_ref()) {
        None | Some(OrderBySort::Asc) => false,
        Some(OrderBySort::Desc) => true,
        Some(_) => return Err(usage),
    };
    let value = std::mem::replace(&mut args[0], ast::Expr::value(Value::Boolean(is_descending)));
    let unordered = ast::Function { within_group: Vec::new(), ..function.clone() };
    args.insert(0, as_array_agg(unordered, value));
    Ok(call(PICK, args))
}

/// Plans a call of [`PICK`].
pub(crate) fn expand(args: &[Expr], schema: &DFSchema) -> Result<Expr> {
    let types = args.iter().map(|arg| arg.get_type(schema)).collect::<Result<Vec<_>>>()?;
    let picked = |fractions: Expr| {
        let fractions = cast(fractions, DataType::new_list(DataType::Float64, true));
        PERCENTILE_LIST.call([args[0].clone(), args[1].clone(), fractions])
    };
    Ok(match &types[..] {
        [list, ..] if matches!(element_type(list), DataType::Interval(_)) => {
            return plan_err!("mode and percentile_disc cannot sort intervals; use their epoch");
        }
        [DataType::List(_), DataType::Boolean] => MODE.call(args),
        [DataType::List(_), DataType::Boolean, many] if many.is_list() => picked(args[2].clone()),
        [DataType::List(_), DataType::Boolean, _] => {
            array_element(picked(make_array(vec![args[2].clone()])), lit(1_i64))
        }
        _ => return plan_err!("there is no function {PICK}"),
    })
}

fn element_type(list: &DataType) -> DataType {
    match list {
        DataType::List(element) => element.data_type().clone(),
        _ => DataType::Null,
    }
}

/// The values of one group.
struct Group {
    keys: ArrayRef,
    /// The indexes of the keys that are not null, in their order.
    order: UInt32Array,
    /// Where the keys start among the values of all groups.
    offset: u32,
}

impl Group {
    /// `None` if the group has no value.
    fn sort(args: &[ArrayRef], row: usize) -> Result<Option<Self>> {
        let lists = args[0].as_list::<i32>();
        let mut keys = lists.value(row);
        let count = keys.len() - keys.logical_null_count();
        if lists.is_null(row) || count == 0 {
            return Ok(None);
        }
        // Arrow tells zeros and NaNs apart by their signs, and SQL does not.
        if keys.data_type().is_floating() {
            keys = normalize_floats(&with_positive_nan(keys));
        }
        let options =
            SortOptions { descending: args[1].as_boolean().value(row), nulls_first: false };
        let order = sort_to_indices(&keys, Some(options), None)?.slice(0, count);
        Ok(Some(Self { keys, order, offset: lists.value_offsets()[row] as u32 }))
    }

    /// The first of the most frequent values.
    fn mode(&self) -> Result<u32> {
        let runs = partition(&[take(&self.keys, &self.order, None)?])?.ranges();
        let longest = runs.into_iter().rev().max_by_key(|run| run.end - run.start);
        Ok(self.offset + self.order.value(longest.map_or(0, |run| run.start)))
    }

    /// The first value at or after this fraction of them.
    fn percentile(&self, fraction: f64) -> Result<u32> {
        if !(0.0..=1.0).contains(&fraction) {
            return exec_err!(
                "the fraction of percentile_disc is {fraction}, but must be from 0 to 1"
            );
        }
        let rank = (fraction * self.order.len() as f64).ceil() as usize;
        Ok(self.offset + self.order.value(rank.saturating_sub(1)))
    }
}

fn values_at(lists: &ArrayRef, indexes: Vec<Option<u32>>) -> Result<ArrayRef> {
    Ok(take(lists.as_list::<i32>().values(), &UInt32Array::from(indexes), None)?)
}

fn modes(args: &[ArrayRef]) -> Result<ArrayRef> {
    let mut indexes = Vec::new();
    for row in 0..args[0].len() {
        indexes.push(Group::sort(args, row)?.map(|group| group.mode()).transpose()?);
    }
    values_at(&args[0], indexes)
}

fn percentile_lists(args: &[ArrayRef]) -> Result<ArrayRef> {
    let (mut indexes, mut lengths, mut are_valid) = (Vec::new(), Vec::new(), Vec::<bool>::new());
    for (row, fractions) in args[2].as_list::<i32>().iter().enumerate() {
        let both = Group::sort(args, row)?.zip(fractions);
        are_valid.push(both.is_some());
        lengths.push(both.as_ref().map_or(0, |(_, fractions)| fractions.len()));
        let Some((group, fractions)) = both else { continue };
        for fraction in fractions.as_primitive::<Float64Type>() {
            indexes.push(fraction.map(|fraction| group.percentile(fraction)).transpose()?);
        }
    }
    let values = values_at(&args[0], indexes)?;
    let field = Arc::new(Field::new_list_field(values.data_type().clone(), true));
    let offsets = OffsetBuffer::from_lengths(lengths);
    Ok(Arc::new(ListArray::try_new(field, offsets, values, Some(are_valid.into()))?))
}
