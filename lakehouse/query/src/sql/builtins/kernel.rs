//! Scalar functions that are plain functions of arrays. The expression that calls one has cast its arguments,
//! so a kernel has no signature, and SQL cannot call it by name.

use std::hash::{Hash, Hasher};
use std::sync::{Arc, LazyLock};

use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::error::Result;
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

/// One function.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Kernel {
    /// Identifies the kernel, so no two have the same.
    pub name: &'static str,
    /// The type of the result, given that of the first argument.
    pub returns: fn(&DataType) -> DataType,
    /// Gets arrays of one length.
    pub compute: fn(&[ArrayRef]) -> Result<ArrayRef>,
}

impl Kernel {
    /// There must be at least one argument.
    pub(crate) fn call(self, args: impl Into<Vec<Expr>>) -> Expr {
        let function = Arc::new(ScalarUDF::new_from_impl(self));
        Expr::ScalarFunction(ScalarFunction::new_udf(function, args.into()))
    }

    /// The arguments of `expr`, if it is a call of this kernel.
    pub(crate) fn arguments(self, expr: &Expr) -> Option<&[Expr]> {
        match expr {
            Expr::ScalarFunction(call) if call.name() == self.name => Some(call.args.as_slice()),
            _ => None,
        }
    }

    /// Replaces `expr` by a call with it.
    pub(crate) fn wrap(self, expr: &mut Expr) {
        *expr = self.call([std::mem::take(expr)]);
    }
}

impl PartialEq for Kernel {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Kernel {}

impl Hash for Kernel {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl ScalarUDFImpl for Kernel {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        static ANY: LazyLock<Signature> =
            LazyLock::new(|| Signature::variadic_any(Volatility::Immutable));
        &ANY
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok((self.returns)(types.first().unwrap_or(&DataType::Null)))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let result = (self.compute)(&ColumnarValue::values_to_arrays(&call.args)?)?;
        if call.args.iter().all(|arg| matches!(arg, ColumnarValue::Scalar(_))) {
            return Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&result, 0)?));
        }
        Ok(ColumnarValue::Array(result))
    }
}

/// The parsed form of the most recent text, for an argument that is usually the same in every row.
pub(crate) struct LastParsed<'a, T>(Option<(&'a str, T)>);

impl<'a, T> LastParsed<'a, T> {
    pub(crate) fn new() -> Self {
        Self(None)
    }

    pub(crate) fn get(
        &mut self,
        text: &'a str,
        parse: impl FnOnce(&str) -> Result<T>,
    ) -> Result<&T> {
        let entry = match self.0.take() {
            Some(entry) if entry.0 == text => entry,
            _ => (text, parse(text)?),
        };
        Ok(&self.0.insert(entry).1)
    }
}
