//! The table functions `read_parquet`, `read_csv`, `read_json` and `read_xlsx`, which read files in a bucket.
//! Their named arguments are the options of an upload. The files are surveyed before the statement is planned.

use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, FunctionArg, FunctionArgExpr, Spanned, TableFactor, TableFunctionArgs,
    TableVersion, VisitMut,
};
use datafusion::sql::sqlparser::tokenizer::Span;
use serde_json::Map;

use super::calls::{Constants, plain_name};
use crate::error::{ErrorKind, QueryError, Result};
use crate::ingest::{self, Options, Parameters};
use crate::lakehouse::TableName;
use crate::service::Query;
use crate::sql::rewrites::restate;
use crate::sql::syntax::located;
use crate::sql::syntax::walk::{self, Step};

/// Each function with its format. The others are DuckDB's names.
const FUNCTIONS: [(&str, &str); 7] = [
    ("read_parquet", "parquet"),
    ("read_csv", "csv"),
    ("read_json", "json"),
    ("read_xlsx", "xlsx"),
    ("read_csv_auto", "csv"),
    ("read_json_auto", "json"),
    ("read_ndjson", "json"),
];
const OPTIONS: [&str; 13] = [
    "comment",
    "date_format",
    "decimal",
    "delimiter",
    "encoding",
    "escape",
    "header",
    "null",
    "quote",
    "range",
    "sheet",
    "short_rows",
    "text",
];

/// One call, with its arguments checked.
pub(crate) struct Call {
    function: &'static str,
    location: String,
    options: Options,
    span: Span,
}

/// The calls in `node`. Each becomes a reference to a table, numbered from `first` on.
pub(crate) fn take_calls(
    node: &mut impl VisitMut,
    constants: &Constants<'_>,
    first: usize,
) -> Result<Vec<Call>> {
    let mut calls = Vec::new();
    walk::try_edit(node, |step| {
        if let Step::EnterTable(TableFactor::Table { name, version, args, .. }) = step
            && let Some(written) = plain_name(name)
            && let Some(function) = FUNCTIONS.into_iter().find(|(it, _)| *it == written)
            && let Some(arguments) = args.take()
        {
            *version = Some(TableVersion::VersionAsOf(restate::number(first + calls.len())));
            let call = evaluate(function, arguments, constants, name.span());
            calls.push(call.map_err(|error| located(error, name.span()))?);
        }
        Ok(())
    })?;
    Ok(calls)
}

/// The rows of each call, under the name that `EXPLAIN` shows.
pub(crate) async fn providers(
    query: &Query,
    calls: Vec<Call>,
) -> Result<Vec<(TableName, Arc<dyn TableProvider>)>> {
    let mut providers = Vec::new();
    for Call { function, location, options, span } in calls {
        let provider = ingest::files_table(query, &location, &options).await.map_err(|error| {
            located(QueryError { message: with_named_arguments(&error.message), ..error }, span)
        })?;
        let namespace = vec![function.to_owned()];
        providers
            .push((TableName { catalog: "files".into(), namespace, table: location }, provider));
    }
    Ok(providers)
}

fn evaluate(
    (function, format): (&'static str, &str),
    arguments: TableFunctionArgs,
    constants: &Constants<'_>,
    span: Span,
) -> Result<Call> {
    let invalid = |problem: &str| ErrorKind::InvalidSql.error(format!("{function} {problem}"));
    let usage = || {
        invalid("takes a path such as 's3://bucket/folder/*', and then options as name => value")
    };
    let text = |expr| match (constants.evaluate)(expr) {
        Ok(Some(value)) if !value.is_null() && !value.data_type().is_nested() => {
            Ok(value.to_string())
        }
        _ if !constants.is_bound => Err(invalid("takes only constants in a prepared statement")),
        Ok(_) => Err(invalid("takes only single constants and parameters that are not null")),
        Err(error) => Err(error),
    };
    let mut given = arguments.args.into_iter().map(split);
    let (Some(Some((None, path))), None) = (given.next(), arguments.settings) else {
        return Err(usage());
    };
    let location = text(path)?;
    if !location.contains("://") {
        return Err(invalid("reads only s3://bucket/path; `nilas ingest` uploads a local file"));
    }
    let mut named = Map::from_iter([("format".to_owned(), format.into())]);
    for argument in given {
        let Some((Some(name), value)) = argument else { return Err(usage()) };
        if !OPTIONS.contains(&name.as_str()) {
            return Err(invalid(&format!("has no option {name}; use {}", OPTIONS.join(", "))));
        }
        if named.insert(name.clone(), text(value)?.into()).is_some() {
            return Err(invalid(&format!("has the option {name} twice; remove one")));
        }
    }
    let parameters: Parameters = serde_json::from_value(named.into()).map_err(|_| usage())?;
    Ok(Call { function, location, options: Options::new(&parameters)?, span })
}

/// The name, if any, and the value of an argument. DuckDB's `name = value` is accepted too.
fn split(argument: FunctionArg) -> Option<(Option<String>, Expr)> {
    match argument {
        FunctionArg::Named { name, arg: FunctionArgExpr::Expr(value), .. } => {
            Some((Some(name.value.to_lowercase()), value))
        }
        FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::BinaryOp {
            left,
            op: BinaryOperator::Eq,
            right,
        })) => Some((Some(left.to_string().trim_matches('"').to_lowercase()), *right)),
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Some((None, value)),
        _ => None,
    }
}

/// Spells advice such as `header=2` as SQL does. Values from the file, which are in quotes, stay as they are.
fn with_named_arguments(message: &str) -> String {
    let mut is_quoted = false;
    let words = message.split(' ').map(|word| {
        let option = word.split_once('=').filter(|(name, _)| !is_quoted && OPTIONS.contains(name));
        is_quoted ^= word.replace("\\\\", "").replace("\\\"", "").matches('"').count() % 2 == 1;
        let Some((name, rest)) = option else { return word.to_owned() };
        let value = rest.trim_end_matches([',', ';']);
        format!("{name} => '{value}'{}", &rest[value.len()..])
    });
    words.collect::<Vec<_>>().join(" ")
}
