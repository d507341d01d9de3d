//! Clauses that parse, but that DataFusion or this module would ignore or compute wrongly.
//! Each is refused by name, because a result that ignores a clause looks like a correct one.

use datafusion::execution::SessionState;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr,
    MergeAction, MergeInsertKind, Query, Select, SetExpr, Spanned, Statement, TableAlias,
    TableFactor, TableVersion, Visit,
};

use crate::error::Result;
use crate::sql::builtins::shorthands;
use crate::sql::syntax::{unsupported_at, walk};

/// Fails with the first clause that is present.
fn refuse(node: &impl Spanned, clauses: &[(bool, &str)]) -> Result<()> {
    let Some((_, clause)) = clauses.iter().find(|(is_present, _)| *is_present) else {
        return Ok(());
    };
    let message = match clause.split_once(';') {
        Some((clause, advice)) => format!("{clause} is not supported;{advice}"),
        None => format!("{clause} is not supported"),
    };
    Err(unsupported_at(message, node.span()))
}

pub(crate) fn query(query: &Query) -> Result<()> {
    let fetch = query.fetch.as_ref();
    refuse(
        query,
        &[
            (!query.locks.is_empty(), "locking with FOR UPDATE or FOR SHARE"),
            (query.for_clause.is_some(), "FOR XML, FOR JSON or FOR BROWSE"),
            (
                fetch.is_some_and(|fetch| fetch.with_ties),
                "WITH TIES; use QUALIFY rank() OVER (...)",
            ),
            (fetch.is_some_and(|fetch| fetch.percent), "FETCH with PERCENT"),
        ],
    )?;
    let mut bodies = vec![&*query.body];
    while let Some(body) = bodies.pop() {
        match body {
            SetExpr::SetOperation { left, right, .. } => bodies.extend([&**left, &**right]),
            SetExpr::Select(_) | SetExpr::Query(_) | SetExpr::Values(_) => {}
            SetExpr::Table(_) => refuse(query, &[(true, "TABLE as a query; use SELECT * FROM")])?,
            _ => refuse(
                query,
                &[(true, "a write within a query; send it as a statement of its own")],
            )?,
        }
    }
    Ok(())
}

pub(crate) fn select(select: &Select) -> Result<()> {
    let (GroupByExpr::All(modifiers) | GroupByExpr::Expressions(_, modifiers)) = &select.group_by;
    refuse(
        select,
        &[
            (!modifiers.is_empty(), "GROUPING SETS after keys without a comma; list only the sets"),
            (select.into.is_some(), "SELECT INTO; use CREATE TABLE AS"),
            (!select.distribute_by.is_empty(), "DISTRIBUTE BY"),
            (!select.connect_by.is_empty(), "CONNECT BY; use WITH RECURSIVE"),
            (select.prewhere.is_some(), "PREWHERE; use WHERE"),
            (select.exclude.is_some(), "EXCLUDE apart from *"),
            (select.value_table_mode.is_some(), "SELECT AS STRUCT or AS VALUE"),
        ],
    )
}

pub(crate) fn table(table: &TableFactor) -> Result<()> {
    const SAMPLE: &str = "TABLESAMPLE; use WHERE random() < fraction";
    const TYPED: &str = "a type in a table alias; use CAST";
    let is_typed = |alias: &Option<TableAlias>| {
        alias.iter().flat_map(|it| &it.columns).any(|column| column.data_type.is_some())
    };
    match table {
        TableFactor::Table {
            alias,
            args,
            with_hints,
            version,
            with_ordinality,
            partitions,
            sample,
            ..
        } => refuse(
            table,
            &[
                (sample.is_some(), SAMPLE),
                (is_typed(alias), TYPED),
                (args.as_ref().is_some_and(|args| args.settings.is_some()), "SETTINGS"),
                (!with_hints.is_empty(), "a table hint"),
                (*with_ordinality, "WITH ORDINALITY"),
                (!partitions.is_empty(), "PARTITION after a table; use WHERE"),
                (args.is_some() && version.is_some(), "time travel on a function"),
                (
                    matches!(
                        version,
                        Some(TableVersion::Function(_) | TableVersion::Changes { .. })
                    ),
                    "AT, BEFORE or CHANGES; use VERSION AS OF or TIMESTAMP AS OF",
                ),
            ],
        ),
        TableFactor::Derived { sample, alias, .. } => {
            refuse(table, &[(sample.is_some(), SAMPLE), (is_typed(alias), TYPED)])
        }
        TableFactor::Function { with_ordinality, args, .. } => {
            // DataFusion takes each argument by its position.
            let is_misplaced = args.iter().enumerate().any(|(at, argument)| match argument {
                FunctionArg::Named { name, .. } => {
                    ["start", "stop", "step"]
                        .get(at)
                        .is_none_or(|own| !name.value.eq_ignore_ascii_case(own))
                        && !(args.len() == 1 && name.value.eq_ignore_ascii_case("stop"))
                }
                other => !matches!(other, FunctionArg::Unnamed(_)),
            });
            refuse(
                table,
                &[
                    (*with_ordinality, "WITH ORDINALITY"),
                    (is_misplaced, "this named argument after LATERAL; give them by position"),
                ],
            )
        }
        TableFactor::UNNEST { .. } | TableFactor::NestedJoin { .. } => Ok(()),
        TableFactor::Pivot { .. } | TableFactor::Unpivot { .. } => {
            refuse(table, &[(true, "PIVOT or UNPIVOT")])
        }
        _ => refuse(table, &[(true, "this kind of table expression")]),
    }
}

pub(crate) fn expression(expr: &Expr) -> Result<()> {
    match expr {
        // Engines disagree on whether it is a power or an exclusive or.
        Expr::BinaryOp { op: BinaryOperator::BitwiseXor, .. } => {
            refuse(expr, &[(true, "the operator ^; use power(x, y)")])
        }
        Expr::Function(call) => {
            refuse(
                expr,
                &[(call.parameters != FunctionArguments::None, "a second argument list")],
            )?;
            let FunctionArguments::List(list) = &call.args else { return Ok(()) };
            let is_row = |it: &FunctionArg| {
                matches!(it, FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(_)))
            };
            let clause = "table.* as an argument here; name a column";
            refuse(expr, &[(list.args.iter().any(is_row), clause)])
        }
        _ => Ok(()),
    }
}

/// DataFusion drops the clauses of aggregates from a call of a scalar function.
pub(crate) fn aggregate_clauses(node: &impl Visit, state: &SessionState) -> Result<()> {
    walk::expressions(node, |expr| {
        let Expr::Function(call) = expr else { return Ok(()) };
        let has_clause = call.filter.is_some()
            || call.over.is_some()
            || call.null_treatment.is_some()
            || !call.within_group.is_empty()
            || matches!(&call.args, FunctionArguments::List(list)
                if list.duplicate_treatment.is_some() || !list.clauses.is_empty());
        let is_scalar = |name: &str| {
            state.scalar_functions().contains_key(name)
                || state.higher_order_functions().contains_key(name)
                || matches!(name, "unnest" | "unnest_outer" | "make_map")
                || shorthands::contains(name)
        };
        let is_ignored =
            has_clause && is_scalar(call.name.to_string().to_lowercase().trim_matches('"'));
        let clause = "DISTINCT, ORDER BY, FILTER or OVER with a scalar function";
        refuse(expr, &[(is_ignored, clause)])
    })
}

pub(crate) fn statement(statement: &Statement) -> Result<()> {
    const RETURNING: &str = "RETURNING or OUTPUT";
    const LIMIT: &str = "ORDER BY or LIMIT in a write; use a subquery in WHERE";
    let clauses: &[(bool, &str)] = match statement {
        Statement::Insert(insert) => &[
            (insert.on.is_some(), "ON CONFLICT or ON DUPLICATE KEY; use MERGE"),
            (insert.or.is_some() || insert.replace_into, "INSERT OR ...; use MERGE"),
            (insert.ignore, "INSERT IGNORE; use MERGE"),
            (
                insert.partitioned.is_some() && !insert.overwrite,
                "INSERT INTO with PARTITION; give the values as columns",
            ),
            (!insert.after_columns.is_empty(), "a second list of columns"),
            (insert.returning.is_some() || insert.output.is_some(), RETURNING),
        ],
        Statement::Delete(delete) => &[
            (!delete.tables.is_empty(), "a list of tables before FROM; use DELETE FROM ... USING"),
            (delete.limit.is_some() || !delete.order_by.is_empty(), LIMIT),
            (delete.returning.is_some() || delete.output.is_some(), RETURNING),
        ],
        Statement::Update(update) => &[
            (update.or.is_some(), "UPDATE OR ..."),
            (update.limit.is_some() || !update.order_by.is_empty(), LIMIT),
            (update.returning.is_some() || update.output.is_some(), RETURNING),
        ],
        Statement::Merge(merge) => {
            for clause in &merge.clauses {
                merge_action(&clause.action)?;
            }
            &[
                (merge.output.is_some(), RETURNING),
                (merge.clauses.is_empty(), "MERGE without a WHEN clause"),
            ]
        }
        _ => &[],
    };
    refuse(statement, clauses)
}

fn merge_action(action: &MergeAction) -> Result<()> {
    const WHERE: &str = "WHERE after an action of MERGE; use WHEN ... AND condition";
    let clauses: &[(bool, &str)] = match action {
        MergeAction::Insert(insert) => &[
            (insert.insert_predicate.is_some(), WHERE),
            (insert.kind == MergeInsertKind::Row, "INSERT ROW; use INSERT *"),
        ],
        MergeAction::Update(update) => {
            &[(update.update_predicate.is_some() || update.delete_predicate.is_some(), WHERE)]
        }
        MergeAction::Delete { .. } | MergeAction::DoNothing { .. } => &[],
    };
    refuse(action, clauses)
}
