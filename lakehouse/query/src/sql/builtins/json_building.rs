//! Functions and aggregates that build JSON objects and arrays. JSON is text, so they must tell a nested document
//! from a string. An argument is a document if it is written as a call or operator that returns JSON, or if its field
//! has the mark of [`document`], which a built value keeps as a column of a subquery.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, StringArray};
use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::{DFSchema, exec_err, plan_err};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, ExprSchemable, cast, lit};
use datafusion::sql::sqlparser::ast::{self, BinaryOperator, SelectItem};

use super::conversions::type_of;
use super::functions::Function;
use super::kernel::Kernel;
use super::shorthands;
use crate::sql::syntax::function_calls::{CASE, arguments, arguments_mut, as_array_agg, call};
use crate::sql::syntax::tokens::JSON_ARROW;

/// The functions that [`expand`] plans. Those with a `$` come from restating.
pub(crate) const FUNCTIONS: [&str; 6] =
    ["json_object", "json_array", "$json", "$json_member", "$json_agg", "$json_object_agg"];
pub(crate) const AGGREGATES: [&str; 2] = ["json_agg", "json_object_agg"];
const MARK: &str = "nilas.json";

/// `(key, value)`, both as JSON. A null key gives null, and fails later unless `FILTER` removes its row.
const MEMBER: Kernel =
    Kernel { name: "json_member", returns: |_| DataType::Utf8, compute: members };
/// `(is_object, part, ...)` or `(is_object, list of parts)`.
const ENCLOSE: Kernel =
    Kernel { name: "json_enclose", returns: |_| DataType::Utf8, compute: enclose };

/// Marks the arguments of a call that are documents by their syntax.
pub(crate) fn mark_arguments(function: &mut ast::Function) {
    for value in arguments_mut(function).into_iter().filter(|value| returns_json(value)) {
        *value = call("$json", vec![value.clone()]);
    }
}

/// The operands of `expr` have been restated.
fn returns_json(expr: &ast::Expr) -> bool {
    match expr {
        ast::Expr::Nested(inner) => returns_json(inner),
        ast::Expr::BinaryOp { op: BinaryOperator::Custom(name), .. } => name == JSON_ARROW,
        ast::Expr::Case { conditions, else_result, .. } => {
            conditions.iter().map(|it| &it.result).chain(else_result.as_deref()).any(returns_json)
        }
        ast::Expr::Subquery(query) => matches!(
            query.body.as_select().map(|select| &select.projection[..]),
            Some([SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }]) if returns_json(expr)
        ),
        ast::Expr::Function(function) => match function.name.to_string().to_lowercase().as_str() {
            "json" | "to_json" | "json_extract" => true,
            "coalesce" | CASE => arguments(function).iter().flatten().any(returns_json),
            name => FUNCTIONS.contains(&name),
        },
        _ => false,
    }
}

/// The replacement for a call of one of [`AGGREGATES`], or what is wrong with the call.
pub(crate) fn restate(name: &str, function: &mut ast::Function) -> Result<ast::Expr, &'static str> {
    mark_arguments(function);
    let mut args = arguments(function).unwrap_or_default();
    let value = match (name, args.len()) {
        ("json_agg", 1) => args.remove(0),
        ("json_agg", _) => return Err("takes one value"),
        (_, 2) => call("$json_member", args),
        _ => return Err("takes a key and a value"),
    };
    Ok(call(&format!("${name}"), vec![as_array_agg(function.clone(), value)]))
}

/// The expression for a call of one of [`FUNCTIONS`].
pub(crate) fn expand(name: &str, args: &[Expr], schema: &DFSchema) -> Result<Expr> {
    let convert = |function: &str, value: &Expr| -> Result<Expr> {
        let json = shorthands::expand(function, std::slice::from_ref(value), schema)?;
        Ok(cast(json, DataType::Utf8))
    };
    let encode = |value: &Expr| convert("to_json", value);
    let member = |pair: &[Expr]| -> Result<Expr> {
        let key = encode(&cast(pair[0].clone(), DataType::Utf8))?;
        Ok(MEMBER.call([key, encode(&pair[1])?]))
    };
    let enclosed = |is_object: bool, mut parts: Vec<Expr>| {
        parts.insert(0, lit(is_object));
        ENCLOSE.call(parts)
    };
    let texts = |list: &Expr| vec![cast(list.clone(), DataType::new_list(DataType::Utf8, true))];
    let built = match (name, args) {
        ("json_array", _) => enclosed(false, args.iter().map(encode).collect::<Result<_>>()?),
        ("json_object", _)
            if args.len().is_multiple_of(2)
                && !args.iter().step_by(2).any(|key| type_of(key, schema).is_nested()) =>
        {
            enclosed(true, args.chunks(2).map(member).collect::<Result<_>>()?)
        }
        ("$json", [value]) if is_marked(value, schema) => return Ok(value.clone()),
        ("$json", [value]) => convert("json", value)?,
        ("$json_member", [_, _]) => return member(args),
        ("$json_object_agg", [list]) => enclosed(true, texts(list)),
        ("$json_agg", [list]) if collects_documents(list, schema) => {
            // An alternative such as that of `coalesce` may be any text.
            convert("json", &enclosed(false, texts(list)))?
        }
        ("$json_agg", [list]) => encode(list)?,
        _ => {
            return plan_err!("json_object takes keys and values in turn, as in ('id', 1, 'n', 2)");
        }
    };
    Ok(document(built))
}

/// Marks a `CASE` that chooses among documents, as DataFusion does not pass their mark on.
pub(crate) fn keep_mark(case: Expr, schema: &DFSchema) -> Expr {
    if !is_document(&case, schema) {
        return case;
    }
    document(case)
}

fn is_marked(value: &Expr, schema: &DFSchema) -> bool {
    matches!(
        value,
        Expr::Column(_)
            | Expr::ScalarFunction(_)
            | Expr::ScalarSubquery(_)
            | Expr::OuterReferenceColumn(..)
    ) && value.to_field(schema).is_ok_and(|(_, field)| {
        field.data_type().is_string() && field.metadata().contains_key(MARK)
    })
}

/// Whether the value is text that one of these functions has built.
pub(crate) fn is_document(value: &Expr, schema: &DFSchema) -> bool {
    match value {
        Expr::Alias(alias) => is_document(&alias.expr, schema),
        Expr::ScalarFunction(call) if call.name() == "coalesce" => {
            call.args.iter().any(|value| is_document(value, schema))
        }
        Expr::Case(case) => {
            let results = case.when_then_expr.iter().map(|(_, result)| result);
            results.chain(&case.else_expr).any(|result| is_document(result, schema))
        }
        _ => is_marked(value, schema),
    }
}

/// Whether the value is `array_agg` of documents.
pub(crate) fn collects_documents(list: &Expr, schema: &DFSchema) -> bool {
    let args = match list {
        Expr::AggregateFunction(call) if call.func.name() == "array_agg" => &call.params.args,
        Expr::WindowFunction(call) if call.fun.name() == "array_agg" => &call.params.args,
        _ => return false,
    };
    args.iter().any(|value| is_document(value, schema))
}

fn members(args: &[ArrayRef]) -> Result<ArrayRef> {
    let pairs = args[0].as_string::<i32>().iter().zip(args[1].as_string::<i32>());
    let members = pairs.map(|(key, value)| Some(format!("{}:{}", key?, value.unwrap_or("null"))));
    Ok(Arc::new(members.collect::<StringArray>()))
}

fn enclose(args: &[ArrayRef]) -> Result<ArrayRef> {
    let lists = args.get(1).and_then(|parts| parts.as_list_opt::<i32>());
    let mut texts: Vec<Option<String>> = Vec::new();
    for (row, is_object) in args[0].as_boolean().values().iter().enumerate() {
        texts.push(match lists {
            Some(lists) if lists.is_null(row) => None,
            Some(lists) => Some(join(lists.value(row).as_string::<i32>().iter(), is_object)?),
            None => {
                let columns = args[1..].iter().map(|parts| parts.as_string::<i32>());
                Some(join(columns.map(|it| it.is_valid(row).then(|| it.value(row))), is_object)?)
            }
        });
    }
    Ok(Arc::new(StringArray::from(texts)))
}

fn join<'a>(parts: impl Iterator<Item = Option<&'a str>>, is_object: bool) -> Result<String> {
    let mut text = String::from(if is_object { '{' } else { '[' });
    for (index, part) in parts.enumerate() {
        if is_object && part.is_none() {
            return exec_err!("the key of a JSON object must not be null");
        }
        text.extend([if index == 0 { "" } else { "," }, part.unwrap_or("null")]);
    }
    text.push(if is_object { '}' } else { ']' });
    Ok(text)
}

/// `text`, in a field that is marked as JSON.
fn document(text: Expr) -> Expr {
    let field = Field::new("json_document", DataType::Utf8, true).with_metadata([(MARK, "")]);
    let marked = Function::Typed(Arc::new(field), |mut call| Ok(call.args.remove(0)));
    marked.call(vec![cast(text, DataType::Utf8)])
}
