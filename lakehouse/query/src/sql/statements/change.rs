//! Plans `DELETE`, `UPDATE` and `MERGE`, each as one query with the columns that `write::change` takes: the file
//! and position of the row to delete, whether to insert a row, and that row's values and ID.

use std::sync::Arc;

use datafusion::common::{Column, DFSchema};
use datafusion::functions::core::expr_fn::{get_field, r#struct};
use datafusion::logical_expr::{Case, Expr, JoinType, LogicalPlan, LogicalPlanBuilder, ident, lit};
use datafusion::sql::sqlparser::ast::{
    self, Assignment, AssignmentTarget, Delete, FromTable, Ident, Merge, MergeAction,
    MergeClauseKind, MergeInsertExpr, MergeInsertKind, MergeUpdateKind, ObjectName, SetExpr,
    Spanned, Statement, TableFactor, TableWithJoins, UpdateTableFromKind,
};
use iceberg::spec::NestedFieldRef;

use super::insert::{Columns, check_count};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;
use crate::scan::{FILE_COLUMN, POSITION_COLUMN, lineage_fields};
use crate::sql::passes::decorrelate::build;
use crate::sql::passes::run::plan_error;
use crate::sql::planning::planner::Planner;
use crate::sql::rewrites::{outer_wildcards, selects, using};
use crate::sql::syntax::spelling::column_index;
use crate::sql::syntax::{invalid_at, located};

const INSERT_COLUMN: &str = "_insert";
/// True in each row of a merge's source, and so null where the join found none.
const SOURCE_COLUMN: &str = "$source";
/// The number of the `WHEN` clause that applies to a joined row; -1 for `DO NOTHING`.
const CLAUSE_COLUMN: &str = "$clause";

/// The name of the table that `statement` changes.
pub(crate) fn target(statement: &Statement) -> Result<&ObjectName> {
    let alone = |table: &'_ TableWithJoins| table.joins.is_empty();
    let table = match statement {
        Statement::Delete(Delete {
            from: FromTable::WithFromKeyword(tables) | FromTable::WithoutKeyword(tables),
            ..
        }) if tables.len() == 1 && alone(&tables[0]) => Some(&tables[0].relation),
        Statement::Update(update) if alone(&update.table) => Some(&update.table.relation),
        Statement::Merge(merge) => Some(&merge.table),
        _ => None,
    };
    match table {
        Some(TableFactor::Table { name, args: None, version: None, .. }) => Ok(name),
        _ => {
            let message = "the target must be one table, without AS OF; \
                           join others with DELETE ... USING or UPDATE ... FROM";
            Err(invalid_at(message, statement.span()))
        }
    }
}

/// The query for a statement that [`target`] accepted.
pub(crate) fn plan(planner: &Planner, table: &Table, statement: Statement) -> Result<LogicalPlan> {
    let lineage = lineage_fields(table);
    let change = Change { planner, columns: Columns::of(table)?, lineage };
    match statement {
        Statement::Delete(delete) => change.delete(delete),
        Statement::Update(mut update) => {
            let mut from = vec![update.table];
            if let Some(
                UpdateTableFromKind::BeforeSet(more) | UpdateTableFromKind::AfterSet(more),
            ) = update.from
            {
                from.extend(more);
            }
            let mut rows = change.rows(from, update.selection)?;
            outer_wildcards::expand(&mut update.assignments, &change.without_ids(&rows)?)?;
            using::rename_own_keys(&mut update.assignments, rows.schema());
            let (schema, mut subqueries) = (rows.schema(), Vec::new());
            let values = change.updated(update.assignments, schema, schema, &mut subqueries)?;
            rows = with_subqueries(rows, subqueries)?;
            change.finish(rows, lit(true), values)
        }
        Statement::Merge(merge) => change.merge(merge),
        _ => Err(ErrorKind::Internal.error("the statement changes no rows")),
    }
}

/// The pairs of rows that the `ON` condition of a `MERGE` matches.
pub(super) fn matches(planner: &Planner, table: &Table, merge: &Merge) -> Result<LogicalPlan> {
    let change = Change { planner, columns: Columns::of(table)?, lineage: lineage_fields(table) };
    change.join(&Merge { clauses: Vec::new(), ..merge.clone() })
}

/// In every plan here, the target's columns come first, followed by its file, position and lineage.
struct Change<'a> {
    planner: &'a Planner,
    columns: Columns<'a>,
    lineage: Vec<NestedFieldRef>,
}

fn column(schema: &DFSchema, position: usize) -> Expr {
    Expr::Column(Column::from(schema.qualified_field(position)))
}

/// The column with the row of a subquery that is assigned to several columns. They all get their values from it, since
/// two runs of the subquery could pick different rows.
fn subquery_column(number: usize) -> String {
    format!("$assigned_{number}")
}

fn with_subqueries(mut rows: LogicalPlan, subqueries: Vec<Expr>) -> Result<LogicalPlan> {
    for (number, subquery) in subqueries.into_iter().enumerate() {
        rows = build::extend(rows, [subquery.alias(subquery_column(number))])?;
    }
    Ok(rows)
}

impl Change<'_> {
    /// All columns of `FROM from WHERE selection`.
    fn rows(
        &self,
        mut from: Vec<TableWithJoins>,
        mut selection: Option<ast::Expr>,
    ) -> Result<LogicalPlan> {
        if using::has_merges(&from) {
            from = selects::with_own_keys(from);
            using::rename_own_keys(&mut selection, self.rows(from.clone(), None)?.schema());
        }
        if outer_wildcards::are_in(&selection) {
            let tables = self.without_ids(&self.rows(from.clone(), None)?)?;
            outer_wildcards::expand(&mut selection, &tables)?;
        }
        let mut query = Box::new(selects::select_one(from));
        if let SetExpr::Select(select) = &mut *query.body {
            select.selection = selection;
        }
        match self.planner.query(query)? {
            LogicalPlan::Projection(projection) => Ok(Arc::unwrap_or_clone(projection.input)),
            _ => {
                Err(ErrorKind::Internal
                    .error("the rows to change were planned without a projection"))
            }
        }
    }

    /// `rows` without the target's file, position and lineage, which `t.*` does not include.
    fn without_ids(&self, rows: &LogicalPlan) -> Result<LogicalPlan> {
        let count = self.columns.fields.len();
        let later = count + 2 + self.lineage.len()..rows.schema().fields().len();
        let columns = (0..count).chain(later).map(|position| column(rows.schema(), position));
        Ok(build::project(rows.clone(), columns)?)
    }

    fn output(&self, rows: &DFSchema, is_inserted: Expr, values: Vec<Expr>) -> Vec<Expr> {
        let count = self.columns.fields.len();
        let first = [
            column(rows, count).alias(FILE_COLUMN),
            column(rows, count + 1).alias(POSITION_COLUMN),
            is_inserted.alias(INSERT_COLUMN),
        ];
        let values = values.into_iter().zip(&self.columns.fields);
        first.into_iter().chain(values.map(|(value, field)| value.alias(field.name()))).collect()
    }

    fn finish(
        &self,
        rows: LogicalPlan,
        is_inserted: Expr,
        values: Vec<Expr>,
    ) -> Result<LogicalPlan> {
        let mut output = self.output(rows.schema(), is_inserted, values);
        // An updated row keeps its ID. It inherits its sequence number from the commit, and a new row both.
        if let Some(row_id) = self.lineage.first() {
            output.push(column(rows.schema(), self.columns.fields.len() + 2).alias(&row_id.name));
        }
        build::project(rows, output).map_err(plan_error)
    }

    fn nulls(&self) -> Result<Vec<Expr>> {
        (0..self.columns.fields.len()).map(|position| self.columns.null(position)).collect()
    }

    fn delete(&self, delete: Delete) -> Result<LogicalPlan> {
        let (FromTable::WithFromKeyword(mut from) | FromTable::WithoutKeyword(mut from)) =
            delete.from;
        from.extend(delete.using.into_iter().flatten());
        let is_joined = from.len() > 1;
        let rows = self.rows(from, delete.selection)?;
        let mut output = self.output(rows.schema(), lit(false), self.nulls()?);
        let mut rows = LogicalPlanBuilder::from(rows);
        if is_joined {
            // A row that joins several others is deleted once.
            let ids = output.splice(..2, [FILE_COLUMN, POSITION_COLUMN].map(ident));
            rows = rows.project(ids)?.distinct()?;
        }
        Ok(rows.project(output)?.build()?)
    }

    /// The only row of a subquery as a struct, whose `width` members are `c0`, `c1`...
    fn row_of(&self, subquery: Box<ast::Query>, width: usize, visible: &DFSchema) -> Result<Expr> {
        let span = subquery.span();
        let exists = ast::Expr::Exists { subquery, negated: false };
        let mut row = match self.planner.expression(exists, visible)? {
            Expr::Exists(it) if it.subquery.subquery.schema().fields().len() == width => {
                it.subquery
            }
            _ => {
                let message = "a list of columns needs a subquery with as many columns";
                return Err(invalid_at(message, span));
            }
        };
        let (members, rows) = (build::columns(row.subquery.schema()), row.subquery);
        row.subquery = Arc::new(build::project(Arc::unwrap_or_clone(rows), [r#struct(members)])?);
        Ok(Expr::ScalarSubquery(row))
    }

    /// The target's columns in `rows` after `assignments`, whose values can use the columns in `visible`.
    /// They also read the `subqueries` that are added here; see [`subquery_column`].
    fn updated(
        &self,
        assignments: Vec<Assignment>,
        rows: &DFSchema,
        visible: &DFSchema,
        subqueries: &mut Vec<Expr>,
    ) -> Result<Vec<Expr>> {
        let (mut names, mut assigned) = (Vec::new(), Vec::new());
        let (mut row_names, mut members) = (Vec::new(), Vec::new());
        for Assignment { target, value } in assignments {
            match (target, value) {
                (AssignmentTarget::ColumnName(name), value) => {
                    names.push(name);
                    assigned.push(value);
                }
                (AssignmentTarget::Tuple(targets), ast::Expr::Tuple(values))
                    if targets.len() == values.len() =>
                {
                    names.extend(targets);
                    assigned.extend(values);
                }
                (AssignmentTarget::Tuple(targets), ast::Expr::Subquery(subquery)) => {
                    let row = ident(subquery_column(subqueries.len()));
                    subqueries.push(self.row_of(subquery, targets.len(), visible)?);
                    members.extend(
                        (0..targets.len()).map(|at| get_field(row.clone(), format!("c{at}"))),
                    );
                    row_names.extend(targets);
                }
                (target, _) => {
                    let message = "a list of columns needs a list of as many values";
                    return Err(invalid_at(message, target.span()));
                }
            }
        }
        names.extend(row_names);
        let table = rows.qualified_field(0).0.map(|qualifier| qualifier.table());
        for ObjectName(parts) in &mut names {
            if parts.len() == 2 && parts[0].as_ident().map(|ident| ident.value.as_str()) == table {
                parts.remove(0);
            }
        }
        let mut values: Vec<Expr> =
            (0..self.columns.fields.len()).map(|position| column(rows, position)).collect();
        let mut positions = self.columns.positions(&names)?;
        for (position, member) in positions.split_off(assigned.len()).into_iter().zip(members) {
            values[position] = self.columns.assign(member, position)?;
        }
        for (position, value) in positions.into_iter().zip(assigned) {
            values[position] = self.columns.value(self.planner, position, value, visible)?;
        }
        Ok(values)
    }

    fn inserted(&self, insert: MergeInsertExpr, source: &DFSchema) -> Result<Vec<Expr>> {
        let span = insert.insert_token.0.span;
        let MergeInsertKind::Values(list) = insert.kind else {
            return self.copied(source).map_err(|error| located(error, span));
        };
        let Ok([row]) = <[_; 1]>::try_from(list.rows) else {
            return Err(invalid_at("INSERT in MERGE takes one row", span));
        };
        let positions = self.columns.positions(&insert.columns)?;
        let mut values = self.columns.defaults()?;
        check_count(row.content.len(), positions.len(), span)?;
        for (position, value) in positions.into_iter().zip(row.content) {
            values[position] = self.columns.value(self.planner, position, value, source)?;
        }
        Ok(values)
    }

    /// For `INSERT *` and `UPDATE SET *`: the source's column of the same name for each of the target's.
    fn copied(&self, source: &DFSchema) -> Result<Vec<Expr>> {
        let values = self.columns.fields.iter().enumerate().map(|(target, field)| {
            let position = column_index(source.fields(), &Ident::with_quote('"', field.name()))?;
            self.columns.assign(column(source, position), target)
        });
        values.collect()
    }

    /// Joins target and source, and keeps the unmatched rows that some clause needs.
    fn join(&self, merge: &Merge) -> Result<LogicalPlan> {
        let rows = |relation: &TableFactor| self.rows(vec![selects::alone(relation.clone())], None);
        let target = rows(&merge.table)?;
        let source = build::extend(rows(&merge.source)?, [lit(true).alias(SOURCE_COLUMN)])?;
        let both = target.schema().join(source.schema())?;
        let mut on = (*merge.on).clone();
        using::rename_own_keys(&mut on, &both);
        let on = self.planner.expression(on, &both)?;
        let has = |kind| merge.clauses.iter().any(|clause| clause.clause_kind == kind);
        let keeps_source =
            has(MergeClauseKind::NotMatched) || has(MergeClauseKind::NotMatchedByTarget);
        let join_type = match (has(MergeClauseKind::NotMatchedBySource), keeps_source) {
            (false, false) => JoinType::Inner,
            (true, false) => JoinType::Left,
            (false, true) => JoinType::Right,
            (true, true) => JoinType::Full,
        };
        let joined = LogicalPlanBuilder::from(target).join_on(source, join_type, [on]);
        joined.and_then(|plan| plan.build()).map_err(plan_error)
    }

    fn merge(&self, mut merge: Merge) -> Result<LogicalPlan> {
        let joined = self.join(&merge)?;
        outer_wildcards::expand(&mut merge.clauses, &self.without_ids(&joined)?)?;
        using::rename_own_keys(&mut merge.clauses, joined.schema());
        let (both, count) = (Arc::clone(joined.schema()), self.columns.fields.len());
        let side = |positions: std::ops::Range<usize>| {
            let fields = both.iter().take(positions.end).skip(positions.start);
            let fields = fields.map(|(qualifier, field)| (qualifier.cloned(), Arc::clone(field)));
            DFSchema::new_with_metadata(fields.collect(), both.metadata().clone())
        };
        let source_start = count + 2 + self.lineage.len();
        let (target, source) = (side(0..count)?, side(source_start..both.fields().len() - 1)?);
        let (position, marker) = (column(&both, count + 1), ident(SOURCE_COLUMN));
        let (mut conditions, mut new_rows, mut subqueries) = (Vec::new(), Vec::new(), Vec::new());
        for (number, clause) in (0_i64..).zip(merge.clauses) {
            let (mut condition, visible) = match clause.clause_kind {
                MergeClauseKind::Matched => {
                    (position.clone().is_not_null().and(marker.clone().is_not_null()), &*both)
                }
                MergeClauseKind::NotMatchedBySource => (marker.clone().is_null(), &target),
                _ => (position.clone().is_null(), &source),
            };
            if let Some(predicate) = clause.predicate {
                // Unlike AND, CASE never evaluates the predicate on rows of another kind.
                let predicate = self.planner.expression(predicate, visible)?;
                condition = choose(None, vec![(condition, predicate.is_true())]);
            }
            let is_skipped = matches!(clause.action, MergeAction::DoNothing { .. });
            conditions.push((condition, lit(if is_skipped { -1 } else { number })));
            let earlier = subqueries.len();
            let values = match clause.action {
                MergeAction::Delete { .. } | MergeAction::DoNothing { .. } => continue,
                MergeAction::Insert(insert) => self.inserted(insert, &source)?,
                MergeAction::Update(update) => match update.kind {
                    MergeUpdateKind::Set(assignments) => {
                        self.updated(assignments, &both, visible, &mut subqueries)?
                    }
                    MergeUpdateKind::Wildcard if clause.clause_kind == MergeClauseKind::Matched => {
                        self.copied(&source)?
                    }
                    MergeUpdateKind::Wildcard => {
                        return Err(invalid_at(
                            "UPDATE SET * needs a source row",
                            clause.when_token.0.span,
                        ));
                    }
                },
            };
            for row in &mut subqueries[earlier..] {
                *row = choose(Some(ident(CLAUSE_COLUMN)), vec![(lit(number), row.clone())]);
            }
            new_rows.push((lit(number), values));
        }
        let clause = ident(CLAUSE_COLUMN);
        let rows = build::extend(joined, [choose(None, conditions).alias(CLAUSE_COLUMN)])?;
        let rows = build::filter(rows, Some(clause.clone().gt_eq(lit(0_i64))))?;
        let rows = with_subqueries(rows, subqueries)?;
        if new_rows.is_empty() {
            return self.finish(rows, lit(false), self.nulls()?);
        }
        let values = (0..count).map(|position| {
            let cases =
                new_rows.iter().map(|(number, values)| (number.clone(), values[position].clone()));
            choose(Some(clause.clone()), cases.collect())
        });
        let numbers = new_rows.iter().map(|(number, _)| number.clone()).collect();
        self.finish(rows, clause.clone().in_list(numbers, false), values.collect())
    }
}

/// `CASE [operand] WHEN ... THEN ... END`.
fn choose(operand: Option<Expr>, cases: Vec<(Expr, Expr)>) -> Expr {
    let cases = cases.into_iter().map(|(when, then)| (Box::new(when), Box::new(then)));
    Expr::Case(Case::new(operand.map(Box::new), cases.collect(), None))
}
