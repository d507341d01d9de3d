//! Scalar functions that planning inserts into expressions, such as checked arithmetic and the conversion of a value
//! to its column. SQL cannot call them by name.

// Each `Function::Typed` is made in one place, so its copies have one address.
#![expect(unpredictable_function_pointer_comparisons)]

use std::hash::{Hash, Hasher};
use std::sync::{Arc, LazyLock};

use datafusion::arrow::array::{ArrayRef, AsArray, Datum};
use datafusion::arrow::compute::kernels::numeric;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Float64Type};
use datafusion::arrow::error::ArrowError;
use datafusion::common::{ScalarValue, internal_err, plan_err};
use datafusion::error::Result;
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, Operator, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, Volatility,
};
use datafusion::physical_expr_common::datum::apply;
use iceberg::spec::NestedFieldRef;

use crate::write;

/// The methods by which a wrapper has the name and types of the function in one of its fields.
macro_rules! same_signature {
    ($inner:tt) => {
        fn name(&self) -> &str {
            self.$inner.name()
        }

        fn signature(&self) -> &datafusion::logical_expr::Signature {
            self.$inner.signature()
        }

        fn return_type(&self, types: &[DataType]) -> Result<DataType> {
            self.$inner.return_type(types)
        }
    };
}
pub(crate) use same_signature;

/// One of the functions.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) enum Function {
    /// `+`, `-` or `*` on integers of one type, which fails on overflow.
    Checked(Operator),
    /// Division as doubles, which fails on a zero divisor like the division of exact numbers.
    Quotient,
    /// A number as a double, and any other value unchanged.
    Inexact,
    /// A value as the type of a column, or an error if it does not fit.
    Assign(TableColumn),
    /// Any function that is null for a null argument, with the name, type and metadata of its result.
    Typed(FieldRef, fn(ScalarFunctionArgs) -> Result<ColumnarValue>),
    /// A call that an expression planner replaces.
    Marker(&'static str),
}

/// A column of a table, and its type in a plan.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TableColumn(pub NestedFieldRef, pub DataType);

impl Hash for TableColumn {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.id.hash(state);
    }
}

impl TableColumn {
    /// A constant as the type of this column.
    pub(crate) fn assign_value(&self, value: &ScalarValue) -> crate::error::Result<ScalarValue> {
        Ok(ScalarValue::try_from_array(&self.assign(&value.to_array()?)?, 0)?)
    }

    /// The members of a nested column can have defaults.
    fn assign(&self, values: &ArrayRef) -> crate::error::Result<ArrayRef> {
        if self.1.is_nested() {
            return write::assign_to(values, &self.0);
        }
        write::assign(values, &self.1, &self.0.name)
    }
}

impl Function {
    pub(crate) fn udf(self) -> Arc<ScalarUDF> {
        Arc::new(ScalarUDF::new_from_impl(self))
    }

    pub(crate) fn call(self, args: Vec<Expr>) -> Expr {
        Expr::ScalarFunction(ScalarFunction::new_udf(self.udf(), args))
    }
}

fn quotient(dividend: &dyn Datum, divisor: &dyn Datum) -> Result<ArrayRef, ArrowError> {
    let result = numeric::div(dividend, divisor)?;
    // A null divided by zero is null.
    let mut values = result.as_primitive::<Float64Type>().iter().enumerate();
    let (divisors, is_scalar) = divisor.get();
    let is_zero =
        |row| divisors.as_primitive::<Float64Type>().value(if is_scalar { 0 } else { row }) == 0.0;
    if values.any(|(row, value)| value.is_some() && is_zero(row)) {
        return Err(ArrowError::DivideByZero);
    }
    Ok(result)
}

impl ScalarUDFImpl for Function {
    fn name(&self) -> &str {
        match self {
            Self::Checked(Operator::Plus) => "add",
            Self::Checked(Operator::Minus) => "subtract",
            Self::Checked(_) => "multiply",
            Self::Quotient => "divide",
            Self::Inexact => "inexact",
            Self::Assign(_) => "assign",
            Self::Typed(result, _) => result.name(),
            Self::Marker(name) => name,
        }
    }

    fn signature(&self) -> &Signature {
        static OWN: LazyLock<Signature> =
            LazyLock::new(|| Signature::user_defined(Volatility::Immutable));
        &OWN
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        let is_number = |data_type: &DataType| data_type.is_numeric() || data_type.is_null();
        match (self, types) {
            (Self::Quotient, [left, right]) if !is_number(left) || !is_number(right) => {
                plan_err!("cannot divide {left} by {right}")
            }
            (Self::Quotient | Self::Inexact, _) if types.iter().all(is_number) => {
                Ok(vec![DataType::Float64; types.len()])
            }
            _ => Ok(types.to_vec()),
        }
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        match (self, types.first()) {
            (Self::Typed(result, _), _) => Ok(result.data_type().clone()),
            (Self::Assign(column), _) => Ok(column.1.clone()),
            (Self::Marker(name), _) => plan_err!("there is no function {name}"),
            (_, Some(first)) => Ok(first.clone()),
            (_, None) => internal_err!("{} has no argument", self.name()),
        }
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let is_nullable = args.arg_fields.iter().any(|field| field.is_nullable());
        if let Self::Typed(result, _) = self {
            return Ok(Arc::new(Field::clone(result).with_nullable(is_nullable)));
        }
        let types: Vec<_> = args.arg_fields.iter().map(|field| field.data_type().clone()).collect();
        Ok(Arc::new(Field::new(self.name(), self.return_type(&types)?, is_nullable)))
    }

    fn is_strict(&self) -> bool {
        true
    }

    fn simplify(&self, mut args: Vec<Expr>, _: &SimplifyContext) -> Result<ExprSimplifyResult> {
        // Coercion has cast the argument.
        Ok(match (self, args.as_mut_slice()) {
            (Self::Inexact, [value]) => ExprSimplifyResult::Simplified(std::mem::take(value)),
            _ => ExprSimplifyResult::Original(args),
        })
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match (self, call.args.as_slice()) {
            (Self::Checked(Operator::Plus), [left, right]) => apply(left, right, numeric::add),
            (Self::Checked(Operator::Minus), [left, right]) => apply(left, right, numeric::sub),
            (Self::Checked(Operator::Multiply), [left, right]) => apply(left, right, numeric::mul),
            (Self::Quotient, [left, right]) => apply(left, right, quotient),
            (Self::Inexact, [value]) => Ok(value.clone()),
            (Self::Assign(column), [ColumnarValue::Scalar(value)]) => {
                Ok(column.assign_value(value)?.into())
            }
            (Self::Assign(column), [ColumnarValue::Array(values)]) => {
                Ok(column.assign(values)?.into())
            }
            (Self::Typed(_, compute), _) => compute(call),
            _ => internal_err!("{} was called with {} arguments", self.name(), call.args.len()),
        }
    }
}
