//! Restates the syntax of other engines in forms that DataFusion plans: aggregates that are others with a filter or
//! an order, units without quotes, intervals of a computed length, casts to JSON, and forms of `UNNEST`.

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, CastKind, DataType, Expr, Function, FunctionArg, FunctionArgExpr,
    FunctionArgumentClause, FunctionArguments, Ident, NullTreatment, ObjectName, OrderByExpr,
    OrderByOptions, OrderBySort, Spanned, TableAlias, TableFactor, Value, ValueWithSpan,
};

use crate::error::Result;
use crate::sql::builtins::calendar::WITH_UNIT;
use crate::sql::builtins::{json_building, ordered_sets};
use crate::sql::syntax::function_calls::{arguments, arguments_mut, call, take, unnamed};
use crate::sql::syntax::{invalid_at, unsupported_at, walk};

/// The aggregates that are restated.
pub(crate) const AGGREGATES: [&str; 5] = ["count_if", "max_by", "min_by", "arg_max", "arg_min"];

/// Other engines' names for DataFusion's functions and ours.
const SYNONYMS: [(&str, &str); 19] = [
    ("variance", "var_samp"),
    ("json_build_object", "json_object"),
    ("jsonb_build_object", "json_object"),
    ("json_build_array", "json_array"),
    ("jsonb_build_array", "json_array"),
    ("jsonb_agg", "json_agg"),
    ("json_group_array", "json_agg"),
    ("jsonb_object_agg", "json_object_agg"),
    ("json_group_object", "json_object_agg"),
    ("to_jsonb", "to_json"),
    ("row_to_json", "to_json"),
    ("array_to_json", "to_json"),
    ("len", "length"),
    ("size", "length"),
    ("regexp_matches", "regexp_like"),
    ("list", "array_agg"),
    ("listagg", "string_agg"),
    ("approx_count_distinct", "approx_distinct"),
    ("approx_percentile", "approx_percentile_cont"),
];

/// DataFusion's name for a function that it has under another one.
pub(crate) fn synonym(name: &str) -> Option<&'static str> {
    SYNONYMS.into_iter().find_map(|(other, own)| (other == name).then_some(own))
}

pub(crate) fn number(value: usize) -> Expr {
    Expr::value(Value::Number(value.to_string(), false))
}

pub(crate) fn cast(value: Expr, data_type: DataType) -> Expr {
    Expr::Cast { kind: CastKind::Cast, expr: Box::new(value), data_type, format: None }
}

pub(crate) fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) }
}

/// Restates one expression, but not its operands.
pub(crate) fn expression(expr: &mut Expr) -> Result<()> {
    match expr {
        Expr::Function(function) => {
            let name = function.name.to_string().to_lowercase();
            sort_by_argument(function)?;
            if AGGREGATES.contains(&name.as_str()) {
                aggregate(&name, function)?;
            } else if name == "any_value" {
                order_any_value(function);
            } else if WITH_UNIT.contains(&name.as_str()) {
                quote_unit(function);
            } else if let Some(own) = synonym(&name) {
                function.name = ObjectName::from(Ident::with_span(function.name.span(), own));
            }
            let name = synonym(&name).unwrap_or(&name);
            if matches!(name, "json_object" | "json_array") {
                json_building::mark_arguments(function);
            } else if let Some(replacement) = collected(name, function)? {
                *expr = replacement;
            }
        }
        // Within `[...]`, DataFusion forgets the `WITH` queries.
        Expr::Array(list) if walk::any(&list.elem, super::outer_columns::has_query) => {
            *expr = call("make_array", std::mem::take(&mut list.elem));
        }
        Expr::AtTimeZone { timestamp, time_zone } => {
            *expr = call("timezone", vec![take(time_zone), take(timestamp)]);
        }
        // DataFusion would ignore all but the first.
        Expr::Trim { trim_characters: Some(characters), .. } if characters.len() > 1 => {
            let others = call("concat", characters.split_off(1));
            characters[0] = binary(characters[0].clone(), BinaryOperator::StringConcat, others);
        }
        Expr::Interval(interval)
            if interval.leading_field.is_some() && !is_literal(&interval.value) =>
        {
            let one = Expr::value(Value::SingleQuotedString("1".into()));
            let count = std::mem::replace(&mut *interval.value, one);
            *expr = binary(expr.clone(), BinaryOperator::Multiply, count);
        }
        Expr::Cast {
            kind: CastKind::Cast | CastKind::DoubleColon,
            expr: value,
            data_type: DataType::JSON | DataType::JSONB,
            format: None,
        } => *expr = call("json", vec![take(value)]),
        _ => {}
    }
    Ok(())
}

/// The replacement for an aggregate that is a function of the list of its values.
fn collected(name: &str, function: &mut Function) -> Result<Option<Expr>> {
    let restated = if matches!(name, "percentile_cont" | "quantile_cont") {
        return Ok(percentile_list(function));
    } else if ordered_sets::AGGREGATES.contains(&name) {
        ordered_sets::restate(name, function)
    } else if json_building::AGGREGATES.contains(&name) {
        json_building::restate(name, function)
    } else {
        return Ok(None);
    };
    let span = function.name.span();
    restated.map(Some).map_err(|problem| invalid_at(format!("{name} {problem}"), span))
}

/// With a list of fractions, `percentile_cont` returns a list, or null if it has no values.
fn percentile_list(function: &Function) -> Option<Expr> {
    let Expr::Array(fractions) = arguments(function)?.pop()? else { return None };
    let calls = fractions.elem.into_iter().map(|fraction| {
        let mut single = function.clone();
        if let Some(last) = arguments_mut(&mut single).pop() {
            *last = fraction;
        }
        Expr::Function(single)
    });
    let calls: Vec<Expr> = calls.collect();
    let has_values = Expr::IsNotNull(Box::new(calls.first()?.clone()));
    Some(call("if", vec![has_values, call("make_array", calls), Expr::value(Value::Null)]))
}

fn is_literal(expr: &Expr) -> bool {
    match expr {
        Expr::UnaryOp { expr, .. } => is_literal(expr),
        other => matches!(other, Expr::Value(_)),
    }
}

/// In an aggregate, `ORDER BY 1` means the first argument, as in MySQL. DataFusion would take the table's first column.
fn sort_by_argument(function: &mut Function) -> Result<()> {
    let FunctionArguments::List(list) = &mut function.args else { return Ok(()) };
    for clause in &mut list.clauses {
        let FunctionArgumentClause::OrderBy(keys) = clause else { continue };
        for key in keys {
            let Expr::Value(ValueWithSpan { value: Value::Number(digits, _), .. }) = &key.expr
            else {
                continue;
            };
            let first = list.args.first().and_then(unnamed).filter(|_| digits == "1");
            let message = "a position in an aggregate's ORDER BY is not supported; name the column";
            key.expr = Expr::Nested(Box::new(
                first.ok_or_else(|| unsupported_at(message, function.name.span()))?,
            ));
        }
    }
    Ok(())
}

/// DataFusion ignores the order in `any_value`. With an order, it is the first value that is not null.
fn order_any_value(function: &mut Function) {
    if let FunctionArguments::List(list) = &function.args
        && let [FunctionArgumentClause::OrderBy(_)] = &list.clauses[..]
    {
        function.name = ObjectName::from(Ident::with_span(function.name.span(), "first_value"));
        function.null_treatment.get_or_insert(NullTreatment::IgnoreNulls);
    }
}

fn quote_unit(function: &mut Function) {
    if let [unit, _, _] = &mut arguments_mut(function)[..]
        && let Expr::Identifier(Ident { value, quote_style: None, span }) = unit
    {
        **unit = Expr::Value(Value::SingleQuotedString(std::mem::take(value)).with_span(*span));
    }
}

/// `count_if(c)` counts the rows where `c`. `max_by(x, y)` is the first `x` by descending `y`.
fn aggregate(name: &str, function: &mut Function) -> Result<()> {
    let span = function.name.span();
    let invalid = |problem: &str| Err(invalid_at(format!("{name} {problem}"), span));
    let list = match &mut function.args {
        FunctionArguments::List(list)
            if list.duplicate_treatment.is_none() && list.clauses.is_empty() =>
        {
            list
        }
        _ => return invalid("takes no DISTINCT or ORDER BY"),
    };
    let present = |value: &Expr| Expr::IsNotNull(Box::new(value.clone()));
    let (replacement, condition) = match (name, &mut list.args[..]) {
        ("count_if", [FunctionArg::Unnamed(FunctionArgExpr::Expr(condition))]) => {
            ("count", std::mem::replace(condition, number(1)))
        }
        ("count_if", _) => return invalid("takes one condition"),
        _ if function.over.is_some() => {
            return invalid("is not a window function; use first_value(x) OVER (ORDER BY y)");
        }
        (
            _,
            [
                FunctionArg::Unnamed(FunctionArgExpr::Expr(value)),
                FunctionArg::Unnamed(FunctionArgExpr::Expr(key)),
            ],
        ) => {
            let condition = match name.starts_with("arg") {
                true => binary(present(key), BinaryOperator::And, present(value)),
                false => present(key),
            };
            let sort = if name.contains("max") { OrderBySort::Desc } else { OrderBySort::Asc };
            let options = OrderByOptions { sort: Some(sort), nulls_first: None };
            let order = OrderByExpr { expr: key.clone(), options, with_fill: None };
            list.clauses.push(FunctionArgumentClause::OrderBy(vec![order]));
            list.args.truncate(1);
            ("first_value", condition)
        }
        _ => return invalid("takes a value and the key to compare"),
    };
    function.name = ObjectName::from(Ident::with_span(span, replacement));
    function.filter = Some(Box::new(match function.filter.take() {
        Some(filter) => binary(*filter, BinaryOperator::And, condition),
        None => condition,
    }));
    Ok(())
}

pub(crate) fn unnest(
    array_exprs: Vec<Expr>,
    alias: Option<TableAlias>,
    with_ordinality: bool,
) -> TableFactor {
    let (with_offset, with_offset_alias) = (false, None);
    TableFactor::UNNEST { alias, array_exprs, with_offset, with_offset_alias, with_ordinality }
}

/// Restates the forms of `UNNEST` in `FROM`.
pub(crate) fn table(table: &mut TableFactor) {
    // `UNNEST` is always lateral, but after that keyword it is parsed as any other function.
    if let TableFactor::Function { name, args, alias, with_ordinality, .. } = table
        && name.to_string().eq_ignore_ascii_case("unnest")
        && let Some(array_exprs) = args.iter().map(unnamed).collect()
    {
        *table = unnest(array_exprs, alias.take(), *with_ordinality);
    }
    let TableFactor::UNNEST { array_exprs, with_ordinality, .. } = table else { return };

    // Within `[...]`, DataFusion does not find the columns of other tables.
    walk::edit_expressions(array_exprs, &mut |expr| {
        if let Expr::Array(list) = expr {
            *expr = call("make_array", std::mem::take(&mut list.elem));
        }
    });
    // The positions are one more list.
    if std::mem::take(with_ordinality) {
        let lengths = array_exprs.iter().map(|list| call("array_length", vec![list.clone()]));
        let length = call("greatest", lengths.collect());
        array_exprs.push(call("generate_series", vec![number(1), length]));
    }
}
