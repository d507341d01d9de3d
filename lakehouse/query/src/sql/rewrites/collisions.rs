//! DataFusion identifies aggregates, windows and grouping keys by a name that leaves out casts, brackets and
//! subqueries, so `sum(a * (b - 1))` collides with `sum(a * b - 1)`. Here the later of two such expressions gets a
//! number.

use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use datafusion::arrow::datatypes::DataType;
use datafusion::execution::SessionStateDefaults;
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::expr::WindowFunctionParams;
use datafusion::sql::sqlparser::ast::{
    self, CastKind, GroupByExpr, Ident, OrderBy, OrderByKind, Select, SelectItem, Value,
};
use nilas_base::{HashMap, HashSet};

use super::outer_columns::has_query;
use super::restate::{self, AGGREGATES};
use super::select_items;
use crate::sql::builtins::kernel::Kernel;
use crate::sql::builtins::{json_building, ordered_sets};
use crate::sql::syntax::function_calls::{call, take};
use crate::sql::syntax::walk::{self, Step};

/// `(value, number)`: the value. It only gives a grouping key another name.
pub(crate) const NUMBERED: Kernel =
    Kernel { name: "$key", returns: DataType::clone, compute: |args| Ok(Arc::clone(&args[0])) };

/// The aggregate and window calls of one statement, by name.
#[derive(Debug, Default)]
pub(crate) struct Calls(Mutex<HashMap<String, Vec<Expr>>>);

impl Calls {
    /// Gives a part of `call` an alias, if another call has its name.
    pub(crate) fn separate(&self, mut call: Expr) -> Expr {
        let mut calls = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let namesakes = calls.entry(call.schema_name().to_string()).or_default();
        let number = namesakes.iter().position(|other| *other == call).unwrap_or(namesakes.len());
        if number == namesakes.len() {
            namesakes.push(call.clone());
        }
        let part = match &mut call {
            Expr::AggregateFunction(call) => call.params.args.first_mut(),
            Expr::WindowFunction(call) => {
                let WindowFunctionParams { args, partition_by, order_by, .. } = &mut call.params;
                args.iter_mut()
                    .chain(partition_by)
                    .chain(order_by.iter_mut().map(|key| &mut key.expr))
                    .next()
            }
            _ => None,
        };
        if let Some(part) = part.filter(|_| number > 0) {
            let name = format!("{}:{number}", part.schema_name());
            *part = std::mem::take(part).alias(name);
        }
        call
    }
}

/// Rewrites one `SELECT`, with the `ORDER BY` that belongs to it.
pub(crate) fn separate(select: &mut Select, mut order_by: Option<&mut OrderBy>) {
    if matches!(&select.group_by, GroupByExpr::All(modifiers) if modifiers.is_empty())
        && let Some(keys) = positions_of_keys(&select.projection)
    {
        select.group_by = GroupByExpr::Expressions(keys, Vec::new());
    }
    let colliding = colliding_keys(select, order_by.as_deref());
    if !colliding.is_empty() {
        let mut rename = |expr: &mut ast::Expr| {
            let structure = structure_of(expr);
            if let Some(number) = colliding.iter().position(|key| *key == structure) {
                *expr = call(NUMBERED.name, vec![expr.clone(), restate::number(number)]);
            }
        };
        walk::edit_expressions(select, &mut rename);
        order_by.iter_mut().for_each(|keys| walk::edit_expressions(&mut **keys, &mut rename));
    }
}

/// The keys of `GROUP BY ALL`. DataFusion would group by their aliases, and not find them in `HAVING` or `ORDER BY`.
/// `None` if there is no key, or if the syntax alone does not tell.
fn positions_of_keys(items: &[SelectItem]) -> Option<Vec<ast::Expr>> {
    let is_unclear = |expr: &ast::Expr| match expr {
        ast::Expr::Function(call) => {
            call.over.is_some() || call.name.to_string().eq_ignore_ascii_case("unnest")
        }
        other => has_query(other),
    };
    let aggregates = |expr: &ast::Expr| matches!(expr, ast::Expr::Function(call) if is_aggregate(&call.name.to_string()));
    let mut keys = Vec::new();
    for (index, item) in items.iter().enumerate() {
        let expr = select_items::value_of(item)?;
        if walk::any(expr, is_unclear) {
            return None;
        }
        if walk::any(expr, is_column) && !walk::any(expr, aggregates) {
            keys.push(restate::number(index + 1));
        }
    }
    Some(keys).filter(|keys| !keys.is_empty())
}

pub(crate) fn is_column(expr: &ast::Expr) -> bool {
    matches!(expr, ast::Expr::Identifier(_) | ast::Expr::CompoundIdentifier(_))
}

pub(crate) fn is_aggregate(name: &str) -> bool {
    static NAMES: LazyLock<HashSet<String>> = LazyLock::new(|| {
        let mut names: HashSet<String> = AGGREGATES.map(str::to_owned).into_iter().collect();
        let picked = ordered_sets::AGGREGATES.into_iter();
        names.extend(picked.chain(json_building::AGGREGATES).map(str::to_owned));
        for function in SessionStateDefaults::default_aggregate_functions() {
            names.insert(function.name().to_owned());
            names.extend(function.aliases().iter().cloned());
        }
        names
    });
    let name = name.to_lowercase();
    NAMES.contains(restate::synonym(&name).unwrap_or(&name))
}

fn aliased<'a>(select: &'a Select, name: &Ident) -> Option<&'a ast::Expr> {
    select.projection.iter().find_map(|item| match item {
        SelectItem::ExprWithAlias { expr, alias }
            if alias.value.to_lowercase() == name.value.to_lowercase() =>
        {
            Some(expr)
        }
        _ => None,
    })
}

/// The structures of the computed grouping keys that have the name of a different sort key or earlier grouping key.
fn colliding_keys(select: &Select, order_by: Option<&OrderBy>) -> Vec<ast::Expr> {
    let GroupByExpr::Expressions(written, _) = &select.group_by else { return Vec::new() };
    let keys = written.iter().flat_map(members);
    let is_computed = |key: &&ast::Expr| !is_column(key);
    let mut by_name: HashMap<String, Vec<ast::Expr>> = HashMap::default();
    if let Some(OrderBy { kind: OrderByKind::Expressions(sorts), .. }) = order_by {
        for key in sorts.iter().map(|sort| &sort.expr).filter(is_computed) {
            by_name.entry(name_of(key)).or_default().push(structure_of(key));
        }
    }
    let mut colliding = Vec::new();
    for key in keys.map(|key| selected(select, key).unwrap_or(key)).filter(is_computed) {
        let (namesakes, structure) = (by_name.entry(name_of(key)).or_default(), structure_of(key));
        if namesakes.iter().any(|other| *other != structure) {
            colliding.push(structure.clone());
        }
        namesakes.push(structure);
    }
    colliding
}

/// The keys in one item of `GROUP BY`.
pub(crate) fn members(item: &ast::Expr) -> Vec<&ast::Expr> {
    match item {
        ast::Expr::Rollup(sets) | ast::Expr::Cube(sets) | ast::Expr::GroupingSets(sets) => {
            sets.iter().flatten().collect()
        }
        key => vec![key],
    }
}

/// The select item that a grouping key names by its position or alias.
pub(crate) fn selected<'a>(select: &'a Select, key: &ast::Expr) -> Option<&'a ast::Expr> {
    let position = match key {
        ast::Expr::Identifier(name) => return aliased(select, name),
        ast::Expr::Value(value) => value.to_string().parse::<usize>().ok()?,
        _ => return None,
    };
    select_items::value_of(select.projection.get(position.checked_sub(1)?)?)
}

/// The text of `key` without what DataFusion leaves out of a name.
pub(crate) fn name_of(key: &ast::Expr) -> String {
    let mut bare = key.clone();
    walk::edit_expressions(&mut bare, &mut |expr| match expr {
        ast::Expr::Cast { expr: inner, .. } | ast::Expr::Nested(inner) => {
            *expr = take(inner);
        }
        _ if has_query(expr) => *expr = ast::Expr::value(Value::Null),
        _ => {}
    });
    bare.to_string().to_lowercase()
}

/// A tree that is the same for all spellings of `expr`: without brackets, with one kind of cast, and with unquoted
/// names in lower case.
pub(crate) fn structure_of(expr: &ast::Expr) -> ast::Expr {
    let mut plain = expr.clone();
    walk::edit(&mut plain, |step| match step {
        Step::LeaveExpr(expr) => match expr {
            ast::Expr::Cast { kind: kind @ CastKind::DoubleColon, .. } => *kind = CastKind::Cast,
            ast::Expr::Nested(inner) => *expr = take(inner),
            _ => {}
        },
        Step::Name(name) if name.quote_style.is_none() => name.value = name.value.to_lowercase(),
        _ => {}
    });
    plain
}
