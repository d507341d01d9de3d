//! Expands the wildcards of a `SELECT`, and gives its items the distinct names that DataFusion needs.
//! A repeated name gets a suffix, which `labels` removes from the result. An outer query that uses the name gets the first.

use datafusion::common::{Column, plan_err};
use datafusion::error::Result;
use datafusion::logical_expr::LogicalPlan;
use datafusion::logical_expr::utils::expand_wildcard;
use datafusion::sql::sqlparser::ast::{
    ExcludeSelectItem, Expr, Ident, ObjectName, OrderBy, OrderByKind, SelectItem,
    SelectItemQualifiedWildcardKind, WildcardAdditionalOptions,
};
use nilas_base::HashMap;

use super::{restate, using};

/// Stands between a repeated name and a number.
const REPEAT: &str = "$repeat:";

/// A planned name without the suffix of a repeat.
pub(crate) fn written_name(planned: &str) -> &str {
    planned.split_once(REPEAT).map_or(planned, |(name, _)| name)
}

fn table_of(column: &Column) -> Vec<String> {
    column.relation.as_ref().map(|table| table.to_vec()).unwrap_or_default()
}

fn parts(name: &ObjectName) -> Vec<Ident> {
    name.0.iter().filter_map(|part| part.as_ident().cloned()).collect()
}

/// Whether the name of the column's table ends with `table`.
pub(crate) fn belongs_to(column: &Column, table: &[Ident]) -> bool {
    table_of(column).ends_with(&table.iter().map(|part| part.value.clone()).collect::<Vec<_>>())
}

/// Replaces each wildcard with the columns of `from` that it stands for.
pub(crate) fn expand(items: Vec<SelectItem>, from: &LogicalPlan) -> Result<Vec<SelectItem>> {
    let mut expanded = Vec::new();
    for item in items {
        match item {
            SelectItem::Wildcard(options) => {
                let all = expand_wildcard(from.schema(), from, None)?;
                let mut columns: Vec<_> =
                    all.iter().filter_map(|it| it.try_as_col().cloned()).collect();
                columns.retain(|column| using::key_name(&column.name) == column.name);
                expanded.extend(with_options(columns, options)?);
            }
            SelectItem::QualifiedWildcard(
                SelectItemQualifiedWildcardKind::ObjectName(name),
                options,
            ) => {
                let (mut columns, table) = (using::own_columns(from.schema()), parts(&name));
                columns.retain(|column| belongs_to(column, &table));
                if columns.is_empty() {
                    return plan_err!("{name}.* names no table in FROM");
                }
                if columns.iter().any(|column| column.relation != columns[0].relation) {
                    return plan_err!("{name}.* is ambiguous; give the tables different aliases");
                }
                expanded.extend(with_options(columns, options)?);
            }
            other => expanded.push(other),
        }
    }
    if expanded.is_empty() {
        return plan_err!("SELECT has no column left; exclude fewer");
    }
    Ok(expanded)
}

/// Applies `EXCLUDE`, `EXCEPT` and `REPLACE`. The dialect has no other option.
fn with_options(
    mut columns: Vec<Column>,
    options: WildcardAdditionalOptions,
) -> Result<Vec<SelectItem>> {
    let mut excluded = match options.opt_exclude {
        Some(ExcludeSelectItem::Single(name)) => vec![name],
        Some(ExcludeSelectItem::Multiple(names)) => names,
        None => Vec::new(),
    };
    if let Some(except) = options.opt_except {
        let names = [except.first_element].into_iter().chain(except.additional_elements);
        excluded.extend(names.map(ObjectName::from));
    }
    let is_named = |column: &Column, name: &Ident| using::key_name(&column.name) == name.value;
    for name in excluded {
        let count = columns.len();
        if let [table @ .., last] = &parts(&name)[..] {
            columns.retain(|column| !(is_named(column, last) && belongs_to(column, table)));
        }
        if columns.len() == count {
            return plan_err!("* has no column {name} to exclude");
        }
    }
    let mut items: Vec<SelectItem> = columns.iter().map(item_for).collect();
    for replacement in options.opt_replace.into_iter().flat_map(|replace| replace.items) {
        let (expr, alias) = (replacement.expr, replacement.column_name);
        let mut named =
            columns.iter().zip(&mut items).filter(|(column, _)| is_named(column, &alias));
        let (Some((_, item @ SelectItem::UnnamedExpr(_))), None) = (named.next(), named.next())
        else {
            return plan_err!(
                "REPLACE needs exactly one column {alias} in *, and one value for it"
            );
        };
        *item = SelectItem::ExprWithAlias { expr, alias: alias.clone() };
    }
    Ok(items)
}

fn item_for(column: &Column) -> SelectItem {
    let name = Ident::with_quote('"', column.name.clone());
    if column.relation.is_none() {
        return SelectItem::UnnamedExpr(Expr::Identifier(name));
    }
    let table = table_of(column).into_iter().map(|part| Ident::with_quote('"', part));
    SelectItem::UnnamedExpr(Expr::CompoundIdentifier(table.chain([name]).collect()))
}

/// The expression of an item that is not a wildcard.
pub(crate) fn value_of(item: &SelectItem) -> Option<&Expr> {
    match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
        _ => None,
    }
}

/// The value and the name of an item that has one.
pub(crate) fn name_of(item: &SelectItem) -> Option<(&Expr, &Ident)> {
    match item {
        SelectItem::ExprWithAlias { expr, alias: name }
        | SelectItem::UnnamedExpr(expr @ Expr::Identifier(name)) => Some((expr, name)),
        SelectItem::UnnamedExpr(expr @ Expr::CompoundIdentifier(parts)) => {
            Some((expr, parts.last()?))
        }
        _ => None,
    }
}

/// A select item that has a name in the result.
struct Named {
    index: usize,
    expr: Expr,
    is_alias: bool,
}

/// DataFusion tells `t.a` from `u.a`. An outer query can read the latter as `u.a`, or through an alias as `z."a:1"`.
fn differ_in_table(left: &Expr, right: &Expr) -> bool {
    let table = |expr: &Expr| match expr {
        Expr::CompoundIdentifier(parts) => {
            parts.iter().nth_back(1).map(|it| it.value.to_lowercase())
        }
        _ => None,
    };
    table(left).zip(table(right)).is_some_and(|(left, right)| left != right)
}

/// Renames each item whose name clashes with an earlier one. A sort key that names an item becomes its position.
pub(crate) fn separate(items: &mut [SelectItem], order_by: Option<&mut OrderBy>) -> Result<()> {
    // A wildcard may have brought the repeats of a subquery.
    let taken = items
        .iter()
        .filter_map(|item| name_of(item)?.1.value.rsplit_once(REPEAT)?.1.parse::<u32>().ok());
    let mut repeats = u64::from(taken.max().unwrap_or(0));
    let mut by_name: HashMap<String, Vec<Named>> = HashMap::default();
    for (index, item) in items.iter_mut().enumerate() {
        let is_alias = matches!(item, SelectItem::ExprWithAlias { .. });
        let Some((expr, name)) = name_of(item) else { continue };
        let (expr, name) = (expr.clone(), using::key_name(&name.value).to_owned());
        let namesakes = by_name.entry(name.clone()).or_default();
        if !namesakes.iter().all(|it| !is_alias && !it.is_alias && differ_in_table(&it.expr, &expr))
        {
            repeats += 1;
            let alias = Ident::with_quote('"', format!("{name}{REPEAT}{repeats}"));
            *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
        }
        namesakes.push(Named { index, expr, is_alias });
    }
    let Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) = order_by else {
        return Ok(());
    };
    for key in keys {
        let Expr::Identifier(name) = &key.expr else { continue };
        let Some(namesakes) = by_name.get(&name.value) else { continue };
        if matches!(&namesakes[..], [only] if only.is_alias || only.expr == key.expr) {
            continue;
        }
        // As in DuckDB, an alias hides a column.
        let has_alias = namesakes.iter().any(|it| it.is_alias);
        let meant: Vec<&Named> = namesakes.iter().filter(|it| it.is_alias == has_alias).collect();
        if meant.iter().all(|it| it.expr == meant[0].expr) {
            key.expr = restate::number(meant[0].index + 1);
        } else if has_alias {
            return plan_err!("ORDER BY {name} is ambiguous; use the position of the column");
        }
    }
    Ok(())
}
