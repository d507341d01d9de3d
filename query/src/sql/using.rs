//! `JOIN ... USING` and `NATURAL JOIN` merge each pair of key columns into one. DataFusion keeps both and, for `*`
//! or a bare name, picks one without regard to the kind of join, which in an outer join may be the null one.
//! So a join whose merged columns are used is marked in the syntax tree, and planned with only those.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::common::not_impl_err;
use datafusion::error::Result as PlanResult;
use datafusion::functions::core::expr_fn::coalesce;
use datafusion::logical_expr::{self as logical, JoinType, LogicalPlan, LogicalPlanBuilder};
use datafusion::sql::sqlparser::ast::{
    Expr, Ident, Join, JoinConstraint, JoinOperator, OrderBy, Select, SelectItem, Spanned,
    TableFactor, TableWithJoins, Visitor,
};

use super::{located, walk};
use crate::error::{ErrorKind, QueryError, Result};

/// The qualifier of a key that comes from both sides. DataFusion allows no bare name beside a qualified one.
const BOTH_SIDES: &str = "$using";

/// The condition of a join that yields the columns of both sides.
fn constraint(join: &Join) -> Option<&JoinConstraint> {
    match &join.join_operator {
        JoinOperator::Join(constraint)
        | JoinOperator::Inner(constraint)
        | JoinOperator::Left(constraint)
        | JoinOperator::LeftOuter(constraint)
        | JoinOperator::Right(constraint)
        | JoinOperator::RightOuter(constraint)
        | JoinOperator::FullOuter(constraint) => Some(constraint),
        _ => None,
    }
}

fn merges(join: &Join) -> bool {
    matches!(constraint(join), Some(JoinConstraint::Using(_) | JoinConstraint::Natural))
}

fn all_joins<'a>(table: &'a TableWithJoins, joins: &mut Vec<&'a Join>) {
    joins.extend(&table.joins);
    for factor in table.joins.iter().map(|join| &join.relation).chain([&table.relation]) {
        if let TableFactor::NestedJoin { table_with_joins, .. } = factor {
            all_joins(table_with_joins, joins);
        }
    }
}

/// The names that a `SELECT` uses outside of the tables in its `FROM`.
#[derive(Default)]
struct Uses {
    bare: Vec<String>,
    /// The qualifier and the name.
    qualified: Vec<(Ident, String)>,
}

impl Visitor for Uses {
    type Break = QueryError;

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<QueryError> {
        match expr {
            Expr::Identifier(name) => self.bare.push(name.value.to_lowercase()),
            Expr::CompoundIdentifier(parts) => {
                self.bare.extend(parts.first().map(|name| name.value.to_lowercase()));
                let pairs = parts.windows(2);
                self.qualified
                    .extend(pairs.map(|pair| (pair[0].clone(), pair[1].value.to_lowercase())));
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

impl Uses {
    fn of(select: &Select, order_by: Option<&OrderBy>, joins: &[&Join]) -> Self {
        let mut uses = Self::default();
        let rest = Select { from: Vec::new(), ..select.clone() };
        let _ = (walk::read(&rest, &mut uses), order_by.map(|it| walk::read(it, &mut uses)));
        for join in joins {
            let _ = walk::read(&join.join_operator, &mut uses);
        }
        uses
    }

    /// Whether a merged column of `join` is used, and the first use of a key that merging takes away.
    fn of_keys(&self, join: &Join) -> (bool, Option<&Ident>) {
        let Some(JoinConstraint::Using(keys)) = constraint(join) else {
            return (merges(join), None);
        };
        let keys: Vec<String> =
            keys.iter().filter_map(|key| key.0.last()?.as_ident()).map(lower).collect();
        let right = match &join.relation {
            TableFactor::Table { alias: Some(alias), .. }
            | TableFactor::Derived { alias: Some(alias), .. } => Some(lower(&alias.name)),
            TableFactor::Table { name, .. } => {
                name.0.last().and_then(|part| part.as_ident()).map(lower)
            }
            _ => None,
        };
        let is_lost = |qualifier: &Ident| match join.join_operator {
            JoinOperator::FullOuter(_) => true,
            JoinOperator::Right(_) | JoinOperator::RightOuter(_) => Some(lower(qualifier)) != right,
            _ => Some(lower(qualifier)) == right,
        };
        let lost = self
            .qualified
            .iter()
            .find(|(qualifier, name)| keys.contains(name) && is_lost(qualifier));
        (self.bare.iter().any(|name| keys.contains(name)), lost.map(|(qualifier, _)| qualifier))
    }
}

fn lower(name: &Ident) -> String {
    name.value.to_lowercase()
}

/// Marks the joins of `select` if it uses a merged column. It then cannot use the keys of the other side.
pub fn mark_select(select: &mut Select, order_by: Option<&OrderBy>) -> Result<()> {
    let mut joins = Vec::new();
    select.from.iter().for_each(|table| all_joins(table, &mut joins));
    if let Some(join) = joins.iter().find(|join| constraint(join) == Some(&JoinConstraint::None)) {
        let error =
            ErrorKind::InvalidSql.error("JOIN needs ON or USING; otherwise write CROSS JOIN");
        return Err(located(error, join.relation.span()));
    }
    if !joins.iter().any(|join| merges(join)) {
        return Ok(());
    }
    let uses = Uses::of(select, order_by, &joins);
    let (named, lost): (Vec<_>, Vec<_>) = joins.iter().map(|join| uses.of_keys(join)).unzip();
    let has_wildcard = select.projection.iter().any(|item| matches!(item, SelectItem::Wildcard(_)));
    if !has_wildcard && !named.contains(&true) {
        return Ok(());
    }
    let one_side =
        select.projection.iter().find(|item| matches!(item, SelectItem::QualifiedWildcard(..)));
    let lost = lost.into_iter().flatten().next().map(|qualifier| qualifier.span);
    let Some(span) = lost.or(one_side.map(Spanned::span)) else {
        select.from.iter_mut().for_each(mark);
        return Ok(());
    };
    // For a bare name DataFusion takes the left key, which is the merged value in these joins.
    let keeps_left = |join: &&Join| {
        use JoinOperator::{FullOuter, Right, RightOuter};
        !merges(join) || !matches!(join.join_operator, Right(_) | RightOuter(_) | FullOuter(_))
    };
    if !has_wildcard && joins.iter().all(keeps_left) {
        return Ok(());
    }
    let message = "using both the merged column of USING (by its name or with *) and one table's own \
                   is not supported; join with ON";
    Err(located(ErrorKind::Unsupported.error(message), span))
}

/// Puts each merging join into brackets with all that precedes it, and sets its otherwise unused flag `global`.
pub fn mark(table: &mut TableWithJoins) {
    mark_nested(&mut table.relation);
    for mut join in std::mem::take(&mut table.joins) {
        mark_nested(&mut join.relation);
        let is_marked = merges(&join);
        table.joins.push(Join { global: is_marked, ..join });
        if is_marked {
            let table_with_joins = Box::new(table.clone());
            let relation = TableFactor::NestedJoin { table_with_joins, alias: None };
            *table = TableWithJoins { relation, joins: Vec::new() };
        }
    }
}

/// [`mark`] for joins in brackets.
pub fn mark_nested(factor: &mut TableFactor) {
    if let TableFactor::NestedJoin { table_with_joins, .. } = factor {
        mark(table_with_joins);
    }
}

/// Whether `factor` is a marked join. The mark is removed.
pub fn take_mark(factor: &mut TableFactor) -> bool {
    let TableFactor::NestedJoin { table_with_joins, alias: None } = factor else { return false };
    table_with_joins
        .joins
        .last_mut()
        .is_some_and(|join| std::mem::take(&mut join.global) && merges(join))
}

/// The plan of a marked join with one column for each pair of keys, in the place of the left one.
pub fn merge_keys(plan: LogicalPlan) -> PlanResult<LogicalPlan> {
    let LogicalPlan::Join(mut join) = plan else { return Ok(plan) };
    if join.filter.is_some() {
        return not_impl_err!("USING is not supported for columns of this type; join with ON");
    }
    join.join_constraint = logical::JoinConstraint::On;
    let columns = join.schema.columns().into_iter().filter_map(|column| {
        let (name, column) = (column.name.clone(), logical::Expr::Column(column));
        match (join.on.iter().find(|(left, _)| *left == column), join.join_type) {
            (Some((_, right)), JoinType::Right) => Some(right.clone()),
            (Some((_, right)), JoinType::Full) => {
                Some(coalesce(vec![column, right.clone()]).alias_qualified(Some(BOTH_SIDES), name))
            }
            _ => Some(column).filter(|column| join.on.iter().all(|(_, right)| right != column)),
        }
    });
    let columns: Vec<_> = columns.collect();
    LogicalPlanBuilder::new_from_arc(Arc::new(LogicalPlan::Join(join))).project(columns)?.build()
}
