//! Builds calls of functions in a syntax tree, and takes them apart.

use datafusion::sql::sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList, FunctionArguments, Ident,
    ObjectName, Spanned, Value,
};

/// The function around each `CASE`, through which planning can settle the type of its result.
pub(crate) const CASE: &str = "$case";

pub(crate) fn call(name: &str, arguments: Vec<Expr>) -> Expr {
    let args = arguments.into_iter().map(|it| FunctionArg::Unnamed(FunctionArgExpr::Expr(it)));
    Expr::Function(Function {
        name: ObjectName::from(Ident::new(name)),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList {
            duplicate_treatment: None,
            args: args.collect(),
            clauses: Vec::new(),
        }),
        within_group: Vec::new(),
        filter: None,
        null_treatment: None,
        over: None,
    })
}

/// `array_agg(value)` with the clauses of another aggregate.
pub(crate) fn as_array_agg(mut function: Function, value: Expr) -> Expr {
    function.name = ObjectName::from(Ident::with_span(function.name.span(), "array_agg"));
    if let FunctionArguments::List(list) = &mut function.args {
        list.args = vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(value))];
    }
    Expr::Function(function)
}

/// The arguments of a call, if all are expressions without names.
pub(crate) fn arguments(function: &Function) -> Option<Vec<Expr>> {
    let FunctionArguments::List(list) = &function.args else { return None };
    list.args.iter().map(unnamed).collect()
}

/// The arguments of a call that are expressions without names.
pub(crate) fn arguments_mut(function: &mut Function) -> Vec<&mut Expr> {
    let FunctionArguments::List(list) = &mut function.args else { return Vec::new() };
    let values = list.args.iter_mut().filter_map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Some(value),
        _ => None,
    });
    values.collect()
}

/// The value of an argument that has no name.
pub(crate) fn unnamed(argument: &FunctionArg) -> Option<Expr> {
    match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr.clone()),
        _ => None,
    }
}

/// Moves `expr` out, and leaves a null.
pub(crate) fn take(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, Expr::value(Value::Null))
}

/// The members of `(a, b)` or `ROW(a, b)`.
pub(crate) fn row_members(row: &Expr) -> Option<Vec<Expr>> {
    match row {
        Expr::Tuple(members) => Some(members.clone()),
        Expr::Nested(inner) => row_members(inner),
        Expr::Function(it) if it.name.to_string().eq_ignore_ascii_case("row") => arguments(it),
        _ => None,
    }
}
