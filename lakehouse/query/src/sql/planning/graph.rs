//! The arguments of graph traversals, and the table functions `graph_neighbors`, `graph_hops` and `graph_paths`.
//! A call's arguments are turned into the JSON of the HTTP routes, so that both are checked by the same code.

mod arguments;

use std::sync::Arc;

use datafusion::arrow::array::Array;
use datafusion::catalog::TableProvider;
use datafusion::common::ScalarValue;
use futures::FutureExt;
use serde_json::{Map, Value};

pub(crate) use self::arguments::{TraversalKind, graph_request};
use crate::error::{ErrorKind, Result};
use crate::graph::traverse;
use crate::scan::TableScan;
use crate::search::{Call, Deferred, Source, Wanted};
use crate::service::Query;

/// The size of a result, as far as the order of joins is concerned. Most traversals reach a small part of a graph.
const ROWS_ESTIMATE: usize = 1000;
/// The arguments that determine the columns of a result.
const COLUMN_ARGUMENTS: [&str; 4] = ["source", "target", "weight", "columns"];

/// Checks the arguments of a call.
pub(crate) fn provider(
    query: &Arc<Query>,
    scan: TableScan,
    call: Call,
    kind: TraversalKind,
) -> Result<Arc<dyn TableProvider>> {
    let request = Arc::new(graph_request(query, &scan, kind, by_name(call, kind)?)?);
    let schema = request.schema(scan.columns())?;
    let run = move |query: Arc<Query>, wanted: Wanted| {
        let (scan, request) = (scan.clone(), Arc::clone(&request));
        let rows = async move {
            let found = traverse(&Source::new(&query, scan).await?, &request).await?;
            Ok((found.rows.project(&wanted.columns)?, format!("truncated={}", found.is_truncated)))
        };
        rows.boxed()
    };
    Ok(Arc::new(Deferred::new("GraphTraversal", query, schema, ROWS_ESTIMATE, run)))
}

fn by_name(call: Call, kind: TraversalKind) -> Result<Map<String, Value>> {
    let invalid =
        |problem: String| ErrorKind::InvalidSql.error(format!("{} {problem}", call.function));
    let required = kind.required();
    if call.positional.len() != required.len() {
        return Err(invalid(format!(
            "takes the arguments table, {}, and then optional ones by name, as in direction => 'both'",
            required.join(", ")
        )));
    }
    let positional = required.iter().map(|name| (*name).to_owned()).zip(call.positional);
    let mut arguments = Map::new();
    for (name, value) in positional.chain(call.named) {
        let is_unbound = value.is_null() && !call.is_bound;
        if is_unbound && COLUMN_ARGUMENTS.contains(&name.as_str()) {
            return Err(invalid(format!(
                "cannot take `{name}` as a parameter in a prepared statement"
            )));
        }
        let value = if is_unbound && name == "hops" { 1.into() } else { json(&value)? };
        if arguments.insert(name.clone(), value).is_some() {
            return Err(invalid(format!("has the argument `{name}` twice; remove one")));
        }
    }
    Ok(arguments)
}

/// A value of a type that no argument has becomes `false`, which is then refused with the argument's name.
fn json(value: &ScalarValue) -> Result<Value> {
    let elements = match value {
        _ if value.is_null() => return Ok(Value::Null),
        ScalarValue::List(list) => list.value(0),
        ScalarValue::LargeList(list) => list.value(0),
        ScalarValue::FixedSizeList(list) => list.value(0),
        _ if value.data_type().is_integer() => {
            return Ok(value.to_string().parse::<i64>().map_or(false.into(), Value::from));
        }
        _ => return Ok(value.try_as_str().flatten().map_or(false.into(), Value::from)),
    };
    (0..elements.len()).map(|index| json(&ScalarValue::try_from_array(&elements, index)?)).collect()
}
