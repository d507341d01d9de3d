//! One pass over a parsed statement. It applies the `refusals`, and restates what DataFusion would reject
//! or misread: `FETCH FIRST`, select items without a name, numbers with an exponent, and parameters.

use datafusion::sql::sqlparser::ast::{
    self, DataType, Distinct, ExactNumberInfo, Expr, Ident, LimitClause, OrderBy, OrderByKind,
    Query, SelectItem, SetExpr, Spanned, TableFactor, UnaryOperator, Value, ValueWithSpan,
    VisitMut,
};
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Span;
use nilas_base::HashSet;

use super::labels::Labels;
use super::select_items::{name_of, value_of};
use super::{
    collisions, group_keys, outer_columns, refusals, repeats, restate, row_counts, typed_aliases,
    using,
};
use crate::error::Result;
use crate::sql::syntax::function_calls::{CASE, call, take};
use crate::sql::syntax::grammar::Parsed;
use crate::sql::syntax::invalid_at;
use crate::sql::syntax::tokens::STRING_MARK;
use crate::sql::syntax::walk::{self, Step};

/// The function that stands for a parameter, until planning replaces it with the value.
pub(crate) const PARAMETER: &str = "$parameter";

/// A query, with the names that its columns get in the result.
#[derive(Clone)]
pub(crate) struct Select {
    pub query: Box<Query>,
    pub labels: Labels,
}

impl Select {
    pub(crate) fn new(mut query: Box<Query>) -> Result<Self> {
        let labels = Labels::of(&query);
        apply(&mut query)?;
        Ok(Self { query, labels })
    }
}

pub(crate) fn select(parser: &mut Parser) -> Parsed<Select> {
    Ok(Select::new(parser.parse_query()?)?)
}

/// Checks and rewrites a statement or a part of one.
pub(crate) fn apply(node: &mut impl VisitMut) -> Result<()> {
    outer_columns::prepare(node)?;
    walk::try_edit(node, visit)
}

fn visit(step: Step) -> Result<()> {
    match step {
        Step::EnterStatement(statement) => refusals::statement(statement)?,
        Step::EnterQuery(query) => restate_query(query)?,
        Step::LeaveQuery(query) => widen_to_doubles(&mut query.body),
        Step::EnterSelect(select) => refusals::select(select)?,

        Step::EnterTable(table) => {
            if let TableFactor::NestedJoin { alias: Some(_), .. } = table {
                using::mark_nested(table);
            }
            restate::table(table);
            typed_aliases::cast_lists(table);
            refusals::table(table)?;
        }
        Step::LeaveExpr(expr) => {
            refusals::expression(expr)?;
            restate::expression(expr)?;
            prepare(expr)?;
        }
        _ => {}
    }
    Ok(())
}

fn restate_query(query: &mut Query) -> Result<()> {
    refusals::query(query)?;
    query.with.iter_mut().for_each(typed_aliases::cast_definitions);
    if let Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) = &mut query.order_by {
        keys.iter_mut().for_each(|key| remove_brackets(&mut key.expr));
    }
    let mut bodies = vec![(&mut *query.body, query.order_by.as_mut())];
    while let Some((body, mut order_by)) = bodies.pop() {
        match body {
            SetExpr::Select(select) => {
                using::check_conditions(select)?;
                select.projection.iter_mut().for_each(name_item);
                restate_distinct(select, order_by.as_deref_mut());
                row_counts::restate(select, order_by.as_deref_mut());
                if !group_keys::needs_columns(select) {
                    group_keys::restate(select)?;
                }
                collisions::separate(select, order_by.as_deref_mut());
                repeats::copy_keys(select, order_by);
            }
            SetExpr::SetOperation { left, right, .. } => {
                bodies.extend([(&mut **left, None), (&mut **right, None)]);
            }
            _ => {}
        }
    }
    fetch_to_limit(query)
}

fn prepare(expr: &mut Expr) -> Result<()> {
    match expr {
        Expr::Value(ValueWithSpan { value: Value::Number(digits, _), span })
            if digits.contains(['e', 'E']) =>
        {
            if !digits.replace('_', "").parse().is_ok_and(f64::is_finite) {
                return Err(invalid_at(format!("{digits} is not a valid DOUBLE"), *span));
            }
            *expr = double(digits, *span);
        }
        Expr::Value(ValueWithSpan { value: Value::Placeholder(name), span }) => {
            if let Some(text) = name.strip_prefix(STRING_MARK) {
                *expr = Expr::Value(Value::SingleQuotedString(text.to_owned()).with_span(*span));
            } else if let Some(number) = name.strip_prefix('$') {
                let number = Value::Number(number.to_owned(), false).with_span(*span);
                *expr = call(PARAMETER, vec![Expr::Value(number)]);
            } else {
                let message = format!("invalid parameter {name}: use $1, $2... or ?");
                return Err(invalid_at(message, *span));
            }
        }
        // A window frame takes the length of an interval only as a string.
        Expr::Interval(interval) if interval.leading_field.is_some() => {
            if let Expr::Value(ValueWithSpan { value, .. }) = &mut *interval.value
                && let Value::Number(digits, _) = value
            {
                *value = Value::SingleQuotedString(std::mem::take(digits));
            }
        }
        // As in SQLite and MySQL, a plus sign leaves a value of any type as it is.
        Expr::UnaryOp { op: UnaryOperator::Plus, expr: operand } if !matches!(&**operand, Expr::Value(it) if it.value != Value::Null) =>
        {
            *expr = Expr::Nested(Box::new(take(operand)));
        }
        Expr::Case { .. } => *expr = call(CASE, vec![take(expr)]),
        _ => {}
    }
    Ok(())
}

fn double(digits: &str, span: Span) -> Expr {
    let text = Value::SingleQuotedString(digits.replace('_', "")).with_span(span);
    restate::cast(Expr::Value(text), DataType::Double(ExactNumberInfo::None))
}

fn fetch_to_limit(query: &mut Query) -> Result<()> {
    let Some(fetch) = query.fetch.take() else { return Ok(()) };
    let offset = match query.limit_clause.take() {
        None => None,
        Some(LimitClause::LimitOffset { limit: None, offset, .. }) => offset,
        Some(_) => {
            return Err(invalid_at("use either LIMIT or FETCH", query.span()));
        }
    };
    let limit = fetch.quantity.or_else(|| Some(Expr::value(Value::Number("1".into(), false))));
    query.limit_clause = Some(LimitClause::LimitOffset { limit, offset, limit_by: Vec::new() });
    Ok(())
}

/// `(2)` is a position, and `(a)` a name.
fn remove_brackets(expr: &mut Expr) {
    while let Expr::Nested(inner) = expr {
        *expr = take(inner);
    }
}

/// Names a computed item by its text. DataFusion's own name leaves out casts, brackets and subqueries.
fn name_item(item: &mut SelectItem) {
    let SelectItem::UnnamedExpr(expr) = item else { return };
    remove_brackets(expr);
    if !collisions::is_column(expr) {
        let alias = Ident::with_quote('"', expr.to_string());
        *item = SelectItem::ExprWithAlias { expr: take(expr), alias };
    }
}

/// With `DISTINCT`, DataFusion does not find a computed sort key among the select items.
fn restate_distinct(select: &mut ast::Select, order_by: Option<&mut OrderBy>) {
    let keys = match (&mut select.distinct, order_by.map(|order_by| &mut order_by.kind)) {
        (Some(Distinct::On(keys)), _) => return keys.iter_mut().for_each(remove_brackets),
        (Some(Distinct::Distinct), Some(OrderByKind::Expressions(keys))) => keys,
        _ => return,
    };
    // A number or a name already stands for a select item.
    for key in keys.iter_mut().filter(|it| !matches!(it.expr, Expr::Value(_) | Expr::Identifier(_)))
    {
        let (wanted, items) = (collisions::structure_of(&key.expr), select.projection.iter());
        let is_wanted = |item: &Expr| collisions::structure_of(item) == wanted;
        // After a wildcard, the position of an item is not known yet.
        if let Some(index) = items.clone().map_while(value_of).position(is_wanted) {
            key.expr = restate::number(index + 1);
        } else if let Some((_, name)) = items.filter_map(name_of).find(|it| is_wanted(it.0)) {
            key.expr = Expr::Identifier(name.clone());
        }
    }
}

/// DataFusion would give a column with `1e-20` and `0.5` a decimal type, and lose the former.
fn widen_to_doubles(body: &mut SetExpr) {
    fn unsigned(expr: &mut Expr) -> &mut Expr {
        match expr {
            Expr::UnaryOp { expr, .. } => expr,
            other => other,
        }
    }
    let SetExpr::Values(values) = body else { return };
    let mut doubles = HashSet::default();
    for (column, cell) in values.rows.iter_mut().flat_map(|row| row.content.iter_mut().enumerate())
    {
        if let Expr::Cast { data_type: DataType::Double(_) | DataType::DoublePrecision, .. } =
            unsigned(cell)
        {
            doubles.insert(column);
        }
    }
    for (column, cell) in values.rows.iter_mut().flat_map(|row| row.content.iter_mut().enumerate())
    {
        let cell = unsigned(cell);
        if let Expr::Value(ValueWithSpan { value: Value::Number(digits, _), span }) = cell
            && doubles.contains(&column)
            && digits.contains('.')
        {
            *cell = double(digits, *span);
        }
    }
}
