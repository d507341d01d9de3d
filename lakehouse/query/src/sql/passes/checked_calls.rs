//! Makes calls that return text, bytes or lists stop at a memory limit. A call cannot be interrupted, and its result
//! can be far larger than its arguments. So a call that may return much is made for a few rows at a time, and a single
//! row's result is compared with the limits before it is built. This pass changes no column's name or type.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, UInt64Array};
use datafusion::arrow::compute::kernels::concat_elements::concat_elements_dyn;
use datafusion::arrow::compute::{concat, take};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::config::ConfigOptions;
use datafusion::error::Result;
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::sort_properties::{ExprProperties, SortProperties};
use datafusion::logical_expr::{
    BinaryExpr, ColumnarValue, Expr, ExprSchemable, ExpressionPlacement, LogicalPlan, Operator,
    ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
};

use super::convert::rewrite_expressions;
use super::large_values;
use crate::memory::{self, expanded_bytes};
use crate::service::check_growth;
use crate::sql::builtins::functions::{Function, same_signature};
use crate::sql::builtins::kernel::Kernel;

/// The most that a call for several rows may return.
const CALL_BYTES_MAX: usize = 32 << 20;
/// Functions that build nothing, and that the optimiser rewrites.
const UNCHECKED: [&str; 6] = ["get_field", "struct", "named_struct", "coalesce", "nvl", "nvl2"];
const CONCATENATION: &str = "||";
/// What an element of a list counts as.
const ELEMENT_BYTES: usize = 8;

/// Rewrites one node.
pub(crate) fn apply(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    rewrite_expressions(plan, check_call)
}

/// Rewrites one expression whose types have been coerced, and fails if simplifying it would take too much memory.
pub(crate) fn check_expression(expr: Expr, schema: &DFSchema) -> Result<Expr> {
    check_growth(&expr)?;
    Ok(expr.transform_up(|expr| check_call(expr, schema))?.data)
}

fn check_call(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let is_call = match &expr {
        Expr::ScalarFunction(call) => !UNCHECKED.contains(&call.name()),
        Expr::BinaryExpr(binary) => binary.op == Operator::StringConcat,
        _ => false,
    };
    let result = if is_call { expr.get_type(schema).ok() } else { None };
    let Some(result) = result.filter(has_any_size) else { return Ok(Transformed::no(expr)) };
    Ok(Transformed::yes(match expr {
        Expr::ScalarFunction(call) => checked(call.func, call.args),
        Expr::BinaryExpr(BinaryExpr { left, right, .. }) => {
            // One call for a chain, since planning takes cubic time in the depth of calls.
            let mut operands = match *left {
                Expr::ScalarFunction(call) if call.name() == CONCATENATION => call.args,
                left => vec![left],
            };
            operands.push(*right);
            let result = Arc::new(Field::new(CONCATENATION, result, true));
            checked(
                Function::Typed(result, |call| CONCATENATE.invoke_with_args(call)).udf(),
                operands,
            )
        }
        other => other,
    }))
}

pub(crate) fn has_any_size(result: &DataType) -> bool {
    !(result.is_primitive() || matches!(result, DataType::Boolean | DataType::Null))
}

fn checked(function: Arc<ScalarUDF>, args: Vec<Expr>) -> Expr {
    Expr::ScalarFunction(ScalarFunction::new_udf(Arc::new(Checked(function).into()), args))
}

/// The bytes of an argument, counting a constant once.
fn bytes(value: &ColumnarValue) -> usize {
    match value {
        ColumnarValue::Array(array) => expanded_bytes(array),
        ColumnarValue::Scalar(value) => value.size().saturating_sub(size_of::<ScalarValue>()),
    }
}

fn text(value: &ColumnarValue) -> Option<String> {
    let first = match value {
        ColumnarValue::Array(array) if array.is_empty() => return None,
        ColumnarValue::Array(array) => ScalarValue::try_from_array(array, 0).ok()?,
        ColumnarValue::Scalar(value) => value.clone(),
    };
    first.try_as_str().flatten().map(str::to_owned)
}

/// The most that `function` returns for so many rows. `None` if that is at most about the size of its arguments.
fn result_bytes_max(function: &str, args: &[ColumnarValue], rows: usize) -> Option<usize> {
    let repeated = |first, units: usize, others: &[ColumnarValue]| {
        let each: usize = others.iter().map(bytes).sum();
        (all_rows_bytes(first, rows) / units).saturating_mul(each.max(1))
    };
    let sum = || args.iter().map(|arg| all_rows_bytes(arg, rows)).sum::<usize>();
    Some(match (function, args) {
        ("replace", [within, from, to]) if rows == 1 => {
            let (within, from) = (text(within)?, text(from)?);
            within.len() + within.matches(&from).count().saturating_mul(text(to)?.len())
        }
        // Without the flag g, only the first match is replaced.
        ("regexp_replace", [within, _, to]) => {
            let groups = text(to).map_or(0, |to| to.matches(['\\', '$']).count());
            sum().saturating_add(all_rows_bytes(within, rows).saturating_mul(groups))
        }
        ("replace" | "regexp_replace", [within, _, rest @ ..]) => {
            repeated(within, 1, rest.get(..1)?)
        }
        ("array_to_string", [list, rest @ ..])
        | ("array_replace_all" | "array_replace_n", [list, _, rest @ ..]) => {
            sum().saturating_add(repeated(list, ELEMENT_BYTES, rest))
        }
        ("concat_ws", [separator, ..]) => sum() + all_rows_bytes(separator, rows) * args.len(),
        (CONCATENATION | "concat" | "array_concat" | "make_array", _) => sum(),
        _ => return None,
    })
}

fn all_rows_bytes(value: &ColumnarValue, rows: usize) -> usize {
    bytes(value) * if matches!(value, ColumnarValue::Scalar(_)) { rows } else { 1 }
}

/// The arguments for some of the rows.
fn slice(args: &[ColumnarValue], start: usize, rows: usize) -> Vec<ColumnarValue> {
    let sliced = args.iter().map(|arg| match arg {
        ColumnarValue::Array(array) => ColumnarValue::Array(array.slice(start, rows)),
        constant => constant.clone(),
    });
    sliced.collect()
}

/// A slice of lists keeps the elements of all rows, and functions size their results by those.
fn detach(arg: ColumnarValue) -> Result<ColumnarValue> {
    Ok(match arg {
        ColumnarValue::Array(array) if array.data_type().is_nested() => {
            let rows = UInt64Array::from_iter_values(0..array.len() as u64);
            ColumnarValue::Array(take(&array, &rows, None)?)
        }
        other => other,
    })
}

/// Stands in for the function that it holds.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Checked(Arc<ScalarUDF>);

impl Checked {
    /// The bytes that a call is known to need, unless it must be made for fewer rows.
    fn fits(&self, args: &[ColumnarValue], rows: usize) -> Option<usize> {
        let result_bytes = result_bytes_max(self.name(), args, rows);
        let args_bytes = || args.iter().map(|arg| all_rows_bytes(arg, rows)).sum();
        let fits = rows <= 1 || result_bytes.unwrap_or_else(args_bytes) <= CALL_BYTES_MAX;
        fits.then_some(result_bytes.unwrap_or(0))
    }

    fn invoke(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        large_values::check_call(self.name(), &call)?;
        self.0.invoke_with_args(call)
    }

    fn invoke_in_pieces(&self, call: &ScalarFunctionArgs) -> Result<ColumnarValue> {
        let (mut results, mut start, mut rows) = (Vec::new(), 0, call.number_rows / 2);
        while start < call.number_rows {
            rows = rows.min(call.number_rows - start);
            let args = slice(&call.args, start, rows);
            let Some(result_bytes) = self.fits(&args, rows) else {
                rows /= 2;
                continue;
            };
            memory::expect(result_bytes)?;
            let piece = ScalarFunctionArgs {
                args: args.into_iter().map(detach).collect::<Result<_>>()?,
                arg_fields: call.arg_fields.clone(),
                number_rows: rows,
                return_field: Arc::clone(&call.return_field),
                config_options: Arc::clone(&call.config_options),
            };
            results.push(self.invoke(piece)?.into_array(rows)?);
            (start, rows) = (start + rows, 2 * rows);
        }
        let results: Vec<&dyn Array> = results.iter().map(AsRef::as_ref).collect();
        Ok(ColumnarValue::Array(concat(&results)?))
    }
}

impl ScalarUDFImpl for Checked {
    same_signature!(0);

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let is_constant = call.args.iter().all(|arg| matches!(arg, ColumnarValue::Scalar(_)));
        let rows = if is_constant { 1 } else { call.number_rows };
        let Some(result_bytes) = self.fits(&call.args, rows) else {
            return self.invoke_in_pieces(&call);
        };
        memory::expect(result_bytes)?;
        self.invoke(call)
    }

    fn simplify(&self, args: Vec<Expr>, context: &SimplifyContext) -> Result<ExprSimplifyResult> {
        Ok(match self.0.simplify(args, context)? {
            ExprSimplifyResult::Simplified(Expr::ScalarFunction(call))
                if call.name().starts_with("concat")
                    && call.func.inner().downcast_ref::<Self>().is_none() =>
            {
                ExprSimplifyResult::Simplified(checked(call.func, call.args))
            }
            other => other,
        })
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        self.0.schema_name(args)
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.0.coerce_types(types)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        self.0.return_field_from_args(args)
    }

    fn with_updated_config(&self, config: &ConfigOptions) -> Option<ScalarUDF> {
        Some(Self(Arc::new(self.0.inner().with_updated_config(config)?)).into())
    }

    fn is_strict(&self) -> bool {
        self.0.inner().is_strict()
    }

    fn should_evaluate_const(&self, args: &[&ScalarValue]) -> bool {
        self.0.inner().should_evaluate_const(args)
    }

    fn output_ordering(&self, inputs: &[ExprProperties]) -> Result<SortProperties> {
        self.0.output_ordering(inputs)
    }

    fn placement(&self, args: &[ExpressionPlacement]) -> ExpressionPlacement {
        self.0.inner().placement(args)
    }
}

/// A chain of the operator `||`.
const CONCATENATE: Kernel =
    Kernel { name: CONCATENATION, returns: DataType::clone, compute: concatenate };

/// A balanced tree, since a chain would copy the first operand once for each of the others.
fn concatenate(operands: &[ArrayRef]) -> Result<ArrayRef> {
    if let [only] = operands {
        return Ok(Arc::clone(only));
    }
    let (left, right) = operands.split_at(operands.len() / 2);
    Ok(concat_elements_dyn(&concatenate(left)?, &concatenate(right)?)?)
}
