//! Turns the constant of a `DEFAULT` clause into the value that table metadata stores.
//! Writers store a column's `write-default` in their files. Readers supply its `initial-default` where a file lacks it.

use datafusion::arrow::datatypes::DataType;
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::common::ScalarValue;
use iceberg::spec::{Literal, NestedField};
use serde_json::Value;

use super::columns::assign;
use crate::error::{ErrorKind, Result};
use crate::scan::arrow_type;

/// Some catalogs, such as SeaweedFS, pass a default through a double, and would change a larger one.
const INTEGER_MAX: u64 = 1 << 53;

/// `value` as a default of `field`, converted as if it were inserted. Null is the absence of a default.
pub(crate) fn default_literal(value: &ScalarValue, field: &NestedField) -> Result<Option<Literal>> {
    if value.is_null() {
        return Ok(None);
    }
    let NestedField { name, field_type, .. } = field;
    if !field_type.is_primitive() {
        let message = format!("the column \"{name}\" is nested, so its DEFAULT can only be NULL");
        return Err(ErrorKind::Unsupported.error(message));
    }
    let array = assign(&value.to_array()?, &arrow_type(field_type)?, name)?;
    let text = array_value_to_string(&array, 0)?;
    // Iceberg's JSON form of a value is Arrow's text, but for the spelling of UTC.
    let json = match array.data_type() {
        // `iceberg` cannot write the fraction of such a time.
        DataType::Timestamp(_, Some(_)) if text.as_str() < "1970" && text.contains('.') => None,
        DataType::Timestamp(_, Some(_)) => Some(Value::from(text.replace('Z', "+00:00"))),
        DataType::Int64 if text.parse().is_ok_and(|it: i64| it.unsigned_abs() > INTEGER_MAX) => {
            None
        }
        // `serde_json` misreads the last digit of some numbers, so engines would disagree on them.
        DataType::Float64 if serde_json::from_str::<f64>(&text).ok() != text.parse().ok() => None,
        kind if kind.is_integer() || kind.is_floating() || *kind == DataType::Boolean => {
            text.parse().ok()
        }
        _ => Some(Value::from(text.as_str())),
    };
    let literal = json.and_then(|json| Literal::try_from_json(json, field_type).ok()?);
    literal.map(Some).ok_or_else(|| {
        ErrorKind::InvalidInput.error(format!(
            "catalogs cannot store {text} reliably as the DEFAULT of \"{name}\"; choose another value"
        ))
    })
}
