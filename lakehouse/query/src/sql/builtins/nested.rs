//! Lists, structs and maps as arguments of text functions, which DataFusion would convert to their text.
//! A function that other engines have for lists too is planned as that, and the others are refused.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::{DFSchema, plan_err};
use datafusion::error::Result;
use datafusion::functions_nested::expr_fn::{
    array_concat, array_element, array_length, array_reverse, cardinality,
};
use datafusion::logical_expr::planner::RawScalarExpr;
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::logical_expr::{Expr, ExprSchemable, TypeSignature, cast};

use super::conversions::type_of;

/// Whether values of the type are of the type `wanted`, or have such values within them.
pub(crate) fn contains(data_type: &DataType, wanted: &DataType) -> bool {
    match data_type {
        DataType::List(item)
        | DataType::LargeList(item)
        | DataType::FixedSizeList(item, _)
        | DataType::Map(item, _) => contains(item.data_type(), wanted),
        DataType::Struct(fields) => fields.iter().any(|field| contains(field.data_type(), wanted)),
        other => other == wanted,
    }
}

/// The replacement for a call of one of DataFusion's functions, if it needs one.
pub(crate) fn plan(call: &RawScalarExpr, schema: &DFSchema) -> Result<Option<Expr>> {
    let types: Vec<DataType> = call.args.iter().map(|arg| type_of(arg, schema)).collect();
    if !types.iter().any(DataType::is_nested) {
        return Ok(None);
    }
    let first = || call.args[0].clone();
    Ok(Some(match (call.func.name(), &types[..]) {
        ("character_length", [list]) if list.is_list() => {
            cast(array_length(first()), DataType::Int64)
        }
        ("character_length", [DataType::Map(..)]) => cast(cardinality(first()), DataType::Int64),
        ("reverse", [list]) if list.is_list() => array_reverse(first()),
        ("map_extract", [list, _]) if list.is_list() => {
            array_element(first(), call.args[1].clone())
        }
        ("concat", _) if types.iter().all(|it| it.is_list() || it.is_null()) => {
            array_concat(call.args.clone())
        }
        (name, _) if needs_plain_values(call, schema) => return refuse(name),
        _ => return Ok(None),
    }))
}

/// Whether the function would take a nested argument as text, or takes none at all.
fn needs_plain_values(call: &RawScalarExpr, schema: &DFSchema) -> bool {
    let fields = call.args.iter().map(|arg| Ok(arg.to_field(schema)?.1));
    let Ok(given) = fields.collect::<Result<Vec<_>>>() else { return false };
    match fields_with_udf(&given, call.func.as_ref()) {
        Ok(taken) => given
            .iter()
            .zip(taken)
            .any(|(given, taken)| given.data_type().is_nested() && taken.data_type().is_string()),
        Err(_) => matches!(call.func.signature().type_signature, TypeSignature::Coercible(_)),
    }
}

pub(crate) fn refuse<T>(function: &str) -> Result<T> {
    plan_err!(
        "{function} cannot take a list, struct or map here; \
         select an element, or make text of it with array_to_string or to_json"
    )
}
