//! Restates `GROUP BY` in the forms that DataFusion reads correctly.
//!
//! DataFusion takes a list in brackets for one struct, and a position for a constant unless it is a plain key. It also
//! adds every column that a plain key determines to all grouping sets, so that a subtotal keeps a column which should
//! be null. Beside grouping sets, the plain keys therefore become a set of their own.

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, GroupByExpr, Select, SelectItem, Spanned, Value, ValueWithSpan,
};

use super::restate::{binary, number};
use super::select_items;
use crate::error::{ErrorKind, Result};
use crate::sql::syntax::function_calls::{arguments, call, take};
use crate::sql::syntax::invalid_at;

/// The items of a `CUBE` or `ROLLUP` whose sets are listed here. A cube of so many has DataFusion's limit of 4,096 sets.
const LISTED_ITEMS_MAX: usize = 12;

type Sets = Vec<Vec<Expr>>;

/// Whether a key may be the position of a column of `*`, so that `selects` has to expand that first.
pub(crate) fn needs_columns(select: &Select) -> bool {
    let is_wildcard = |item: &SelectItem| {
        matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..))
    };
    matches!(&select.group_by, GroupByExpr::Expressions(keys, _) if !keys.is_empty())
        && select.projection.iter().any(is_wildcard)
}

/// Rewrites one `SELECT`.
pub(crate) fn restate(select: &mut Select) -> Result<()> {
    let GroupByExpr::Expressions(keys, _) = &mut select.group_by else { return Ok(()) };
    if keys.is_empty() {
        // `HAVING` makes all rows one group, but DataFusion groups only for an aggregate.
        if let Some(having) = &mut select.having {
            let always = binary(call("count", vec![number(1)]), BinaryOperator::GtEq, number(0));
            *having = binary(take(having), BinaryOperator::And, always);
        }
        return Ok(());
    }
    let (mut plain, mut groupings) = (Vec::new(), Vec::new());
    for key in flatten(std::mem::take(keys)) {
        let are_single = |items: &Sets| items.iter().all(|item| flatten(item.clone()).len() == 1);
        match key {
            Expr::Rollup(ref items) | Expr::Cube(ref items) if are_single(items) => {
                groupings.push(key);
            }
            Expr::Rollup(items) => groupings.push(Expr::GroupingSets(list(&items, false)?)),
            Expr::Cube(items) => groupings.push(Expr::GroupingSets(list(&items, true)?)),
            Expr::GroupingSets(sets) => groupings.push(Expr::GroupingSets(list_nested(sets)?)),
            key => plain.push(key),
        }
    }
    if groupings.is_empty() && !plain.is_empty() {
        *keys = plain;
        return Ok(());
    }
    if groupings.is_empty() || !plain.is_empty() {
        groupings.insert(0, Expr::GroupingSets(vec![plain]));
    }
    for grouping in &mut groupings {
        if let Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets) = grouping {
            for set in sets {
                *set = flatten(std::mem::take(set));
                set.iter_mut().try_for_each(|key| resolve_position(key, &select.projection))?;
            }
        }
    }
    *keys = groupings;
    Ok(())
}

fn flatten(keys: Vec<Expr>) -> Vec<Expr> {
    let members = |key| match key {
        Expr::Tuple(members) => flatten(members),
        Expr::Nested(inner) => flatten(vec![*inner]),
        key => vec![key],
    };
    keys.into_iter().flat_map(members).collect()
}

/// The sets of a `ROLLUP` or `CUBE`.
fn list(items: &[Vec<Expr>], is_cube: bool) -> Result<Sets> {
    if items.len() > LISTED_ITEMS_MAX {
        return Err(ErrorKind::LimitExceeded.error(format!(
            "a ROLLUP or CUBE that is nested or has lists takes at most {LISTED_ITEMS_MAX} items; \
             list the combinations that you need in GROUPING SETS"
        )));
    }
    let mut sets = vec![Vec::new()];
    for item in items {
        let shorter = if is_cube { &sets[..] } else { &sets[sets.len() - 1..] };
        let longer: Sets = shorter.iter().map(|set| [&set[..], &item[..]].concat()).collect();
        sets.extend(longer);
        crate::memory::expect(0)?;
    }
    Ok(sets)
}

/// Within `GROUPING SETS`, the parser takes `ROLLUP` and `CUBE` for functions.
fn list_nested(written: Sets) -> Result<Sets> {
    let mut sets = Vec::new();
    for set in written {
        if let [Expr::Function(call)] = &set[..]
            && let name @ ("rollup" | "cube") = call.name.to_string().to_lowercase().as_str()
            && let Some(items) = arguments(call)
        {
            let items: Sets = items.into_iter().map(|item| vec![item]).collect();
            sets.extend(list(&items, name == "cube")?);
        } else {
            sets.push(set);
        }
    }
    Ok(sets)
}

/// Replaces a number with the select item at that position.
pub(crate) fn resolve_position(key: &mut Expr, items: &[SelectItem]) -> Result<()> {
    let Expr::Value(ValueWithSpan { value: Value::Number(digits, _), .. }) = &*key else {
        return Ok(());
    };
    let mut known = items.iter().map_while(select_items::value_of);
    let index = digits.parse::<usize>().ok().and_then(|position| position.checked_sub(1));
    let Some(selected) = index.and_then(|index| known.nth(index)) else {
        let message = format!("{digits} is not the position of a select item; name the column");
        return Err(invalid_at(message, key.span()));
    };
    *key = selected.clone();
    Ok(())
}
