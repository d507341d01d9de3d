//! Checks the arguments of a traversal against the columns of its table.
//! An optional argument that is null counts as absent.

use datafusion::arrow::datatypes::SchemaRef;
use nilas_search::graph::Direction;
use serde_json::{Map, Value};

use crate::error::{ErrorKind, QueryError, Result};
use crate::graph::{Goal, Id, IdKind, Request};
use crate::scan::TableScan;
use crate::service::Query;
use crate::sql::planning::filter::{column_named, row_filter};
use crate::type_names::type_name;

const HOPS_MAX: usize = 16;
const PATHS_MAX: usize = 10;
/// The optional arguments of every traversal.
const COMMON: [&str; 4] = ["weight", "direction", "filter", "limit"];

/// A route, and its table function.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TraversalKind {
    /// The edges of some nodes.
    Neighbors,
    /// The nodes near some nodes.
    Hops,
    /// The cheapest paths between two nodes.
    Paths,
}

impl TraversalKind {
    /// The required arguments after the table, in the order in which SQL takes them.
    pub(super) fn required(self) -> &'static [&'static str] {
        match self {
            Self::Neighbors => &["source", "target", "nodes"],
            Self::Hops => &["source", "target", "nodes", "hops"],
            Self::Paths => &["source", "target", "from", "to"],
        }
    }

    fn optional(self) -> &'static [&'static str] {
        match self {
            Self::Neighbors => &["columns"],
            Self::Hops => &[],
            Self::Paths => &["k"],
        }
    }
}

/// The request that `values` describe. They are all arguments except for the table.
pub(crate) fn graph_request(
    query: &Query,
    scan: &TableScan,
    kind: TraversalKind,
    values: Map<String, Value>,
) -> Result<Request> {
    let known = [kind.required(), kind.optional(), &COMMON].concat();
    if let Some(name) = values.keys().find(|name| !known.contains(&name.as_str())) {
        let message = format!("there is no argument `{name}`; use table, {}", known.join(", "));
        return Err(ErrorKind::InvalidInput.error(message));
    }
    if let Some(name) = kind.required().iter().find(|name| !values.contains_key(**name)) {
        return Err(ErrorKind::InvalidInput.error(format!("the argument `{name}` is missing")));
    }
    let arguments = Arguments { values, columns: scan.columns() };
    let (endpoints, id_kind) = arguments.endpoints()?;
    let weight = arguments.weight()?;
    let goal = match kind {
        TraversalKind::Neighbors => {
            let columns = arguments.columns(endpoints.into_iter().chain(weight))?;
            Goal::Neighbors { nodes: arguments.nodes(id_kind)?, columns }
        }
        TraversalKind::Hops => {
            let hops = arguments.number("hops", None, HOPS_MAX)? as u32;
            Goal::Hops { nodes: arguments.nodes(id_kind)?, hops }
        }
        TraversalKind::Paths => {
            let [from, to] = ["from", "to"].map(|name| node(id_kind, name, arguments.get(name)));
            let ends = from?.zip(to?).map(Into::into);
            Goal::Paths { ends, count: arguments.number("k", Some(1), PATHS_MAX)? }
        }
    };
    let direction = match arguments.text("direction")? {
        None | Some("out") => Direction::Out,
        Some("in") => Direction::In,
        Some("both") => Direction::Both,
        Some(_) => return Err(invalid("direction", "out, in or both")),
    };
    let filter = arguments.text("filter")?.map(|text| row_filter(query, scan, text)).transpose()?;
    let limit = arguments.number("limit", Some(usize::MAX), u32::MAX as usize)?;
    Ok(Request { endpoints, id_kind, weight, direction, filter, limit, goal })
}

struct Arguments<'a> {
    values: Map<String, Value>,
    columns: &'a SchemaRef,
}

impl Arguments<'_> {
    fn get(&self, name: &str) -> &Value {
        self.values.get(name).unwrap_or(&Value::Null)
    }

    fn text(&self, name: &str) -> Result<Option<&str>> {
        match self.get(name) {
            Value::Null => Ok(None),
            Value::String(text) => Ok(Some(text)),
            _ => Err(invalid(name, "a string")),
        }
    }

    fn number(&self, name: &str, default: Option<usize>, max: usize) -> Result<usize> {
        let number = match self.get(name) {
            Value::Null => default,
            value => value.as_u64().map(|it| it as usize).filter(|it| (1..=max).contains(it)),
        };
        number.ok_or_else(|| invalid(name, &format!("a whole number from 1 to {max}")))
    }

    fn column(&self, name: &str) -> Result<usize> {
        let text = self.text(name)?.ok_or_else(|| invalid(name, "the name of a column"))?;
        column_named(self.columns, text)
    }

    /// A column's name and type, for a message.
    fn describe(&self, column: usize) -> String {
        let field = self.columns.field(column);
        format!("{} has the type {}", field.name(), type_name(field.data_type()))
    }

    fn endpoints(&self) -> Result<([usize; 2], IdKind)> {
        let endpoints = [self.column("source")?, self.column("target")?];
        match endpoints.map(|column| IdKind::of(self.columns.field(column).data_type())) {
            [Some(source), Some(target)] if source == target => Ok((endpoints, source)),
            _ => Err(ErrorKind::InvalidInput.error(format!(
                "`source` and `target` must be both integers or both strings, but {}",
                endpoints.map(|column| self.describe(column)).join(" and ")
            ))),
        }
    }

    fn weight(&self) -> Result<Option<usize>> {
        if self.get("weight").is_null() {
            return Ok(None);
        }
        let column = self.column("weight")?;
        match self.columns.field(column).data_type().is_numeric() {
            true => Ok(Some(column)),
            false => Err(invalid("weight", &format!("numeric, but {}", self.describe(column)))),
        }
    }

    fn columns(&self, defaults: impl Iterator<Item = usize>) -> Result<Vec<usize>> {
        let mut columns = Vec::new();
        if self.get("columns").is_null() {
            for column in defaults {
                columns.extend(Some(column).filter(|column| !columns.contains(column)));
            }
            return Ok(columns);
        }
        let malformed = || invalid("columns", "a list of one or more column names");
        let names = self.get("columns").as_array().filter(|names| !names.is_empty());
        for name in names.ok_or_else(malformed)? {
            let column = column_named(self.columns, name.as_str().ok_or_else(malformed)?)?;
            if columns.contains(&column) {
                let message = format!("`columns` names {name} twice; remove one");
                return Err(ErrorKind::InvalidInput.error(message));
            }
            columns.push(column);
        }
        Ok(columns)
    }

    fn nodes(&self, kind: IdKind) -> Result<Vec<Id>> {
        let value = self.get("nodes");
        let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        values.iter().filter_map(|value| node(kind, "nodes", value).transpose()).collect()
    }
}

/// `None` for null, which matches no node.
fn node(kind: IdKind, name: &str, value: &Value) -> Result<Option<Id>> {
    let expected = match kind {
        IdKind::Integer => "a 64-bit integer",
        IdKind::String => "a string",
    };
    match kind.parse(value) {
        None if !value.is_null() => Err(ErrorKind::InvalidInput.error(format!(
            "a node in `{name}` must be {expected}, like those in the columns `source` and `target`"
        ))),
        id => Ok(id),
    }
}

fn invalid(name: &str, expected: &str) -> QueryError {
    ErrorKind::InvalidInput.error(format!("`{name}` must be {expected}"))
}
