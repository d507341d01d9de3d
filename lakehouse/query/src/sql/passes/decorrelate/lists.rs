//! A join with the `UNNEST` of a column. DataFusion plans it as a lateral subquery over one empty row. Putting the
//! join's left side in the place of that row needs no domain, so the rows stream and no list is hashed.

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, DFSchema, NullHandling};
use datafusion::error::Result;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, Join, JoinType, LogicalPlan, LogicalPlanBuilder, lit};

use super::build::{self, columns};
use crate::sql::passes::subqueries::has_subquery;

fn has_unnest(plan: &LogicalPlan) -> Result<bool> {
    plan.exists(|node| Ok(matches!(node, LogicalPlan::Unnest(_))))
}

/// `None` if the join has another form.
pub(crate) fn unnest_join(join: &Join) -> Result<Option<LogicalPlan>> {
    let keys = join.on.iter().map(|(left, right)| left.clone().eq(right.clone()));
    let condition = conjunction(keys.chain(join.filter.clone())).filter(|it| *it != lit(true));
    let is_outer = match join.join_type {
        JoinType::Inner => false,
        JoinType::Left if condition.is_none() => true,
        _ => return Ok(None),
    };
    if !has_unnest(&join.right)? || has_subquery(&join.right) {
        return Ok(None);
    }
    let Some(rows) = (Left { plan: &join.left, is_outer }).put_under(&join.right)? else {
        return Ok(None);
    };
    let rows = project(columns(rows.schema()), join.schema.columns(), rows)?;
    build::filter(rows, condition).map(Some)
}

fn project(exprs: Vec<Expr>, names: Vec<Column>, input: LogicalPlan) -> Result<LogicalPlan> {
    build::project(input, build::named_as(exprs, names))
}

/// The left side of a join. Its columns pass through the right side under names that cannot clash.
struct Left<'a> {
    plan: &'a LogicalPlan,
    /// Whether a row with an empty list is kept.
    is_outer: bool,
}

impl Left<'_> {
    fn column(position: usize) -> Column {
        Column::new_unqualified(format!("$left_{position}"))
    }

    /// The left columns, and then those of `right`.
    fn names(&self, right: &DFSchema) -> Vec<Column> {
        let left = (0..self.plan.schema().fields().len()).map(Self::column);
        left.chain(right.columns()).collect()
    }

    fn bind(&self, expr: &Expr) -> Result<Expr> {
        let bound = expr.clone().transform_up(|expr| {
            let position = match &expr {
                Expr::OuterReferenceColumn(_, name) => {
                    self.plan.schema().maybe_index_of_column(name)
                }
                _ => None,
            };
            let column = position.map(|position| Expr::Column(Self::column(position)));
            Ok(column.map_or(Transformed::no(expr), Transformed::yes))
        })?;
        Ok(bound.data)
    }

    /// The rows of `right` for each left row, or `None` if it does more than unnest, compute and filter.
    fn put_under(&self, right: &LogicalPlan) -> Result<Option<LogicalPlan>> {
        let names = self.names(right.schema());
        let input = match (right, &right.inputs()[..]) {
            (LogicalPlan::EmptyRelation(empty), _) if empty.produce_one_row => {
                return project(columns(self.plan.schema()), names, self.plan.clone()).map(Some);
            }
            (LogicalPlan::Subquery(lateral), _) => return self.put_under(&lateral.subquery),
            (_, [input]) => self.put_under(input)?,
            _ => None,
        };
        let Some(input) = input else { return Ok(None) };
        // Above the unnesting, the row of an empty list must stay null.
        let only_renames = self.is_outer && has_unnest(right.inputs()[0])?;
        let is_column = |expr: &Expr| matches!(expr.clone().unalias_nested().data, Expr::Column(_));
        Ok(Some(match right {
            LogicalPlan::SubqueryAlias(_) => project(columns(input.schema()), names, input)?,
            LogicalPlan::Projection(own) if !only_renames || own.expr.iter().all(is_column) => {
                let mut exprs = columns(input.schema());
                exprs.truncate(self.plan.schema().fields().len());
                for expr in &own.expr {
                    exprs.push(self.bind(expr)?);
                }
                project(exprs, names, input)?
            }
            LogicalPlan::Filter(own) if !self.is_outer => {
                build::filter(input, Some(self.bind(&own.predicate)?))?
            }
            LogicalPlan::Unnest(own) if !only_renames => {
                let mut options = own.options.clone();
                if self.is_outer {
                    // Each empty list within a list would get a row too.
                    if own.list_type_columns.iter().any(|(_, list)| list.depth > 1) {
                        return Ok(None);
                    }
                    options.null_handling = NullHandling::PreserveAndExpandEmpty;
                }
                let input = LogicalPlanBuilder::from(input);
                input.unnest_columns_with_options(own.exec_columns.clone(), options)?.build()?
            }
            _ => return Ok(None),
        }))
    }
}
