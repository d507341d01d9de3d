//! Estimates the rows of a logical plan from the row counts and column bounds in manifests.
//! Manifests do not count distinct values, so a join is assumed to follow a key of its smaller table.

use std::sync::Arc;

use datafusion::common::{DFSchema, Statistics};
use datafusion::datasource::source_as_provider;
use datafusion::error::Result;
use datafusion::logical_expr::{
    Aggregate, Expr, Join, JoinType, LogicalPlan, MaterializedCteId, MaterializedCtePlan, TableScan,
};
use futures::future::try_join_all;

use super::selectivity::{self, number};
use crate::sql::passes::subqueries::for_each_node;

/// The values of a column in its table, before any filter.
#[derive(Clone, Copy)]
pub(crate) struct Domain {
    pub table_rows: f64,
    /// The least and greatest value, in steps of the column's type.
    pub range: Option<(f64, f64)>,
}

impl Domain {
    pub(crate) fn distinct(&self) -> f64 {
        let steps = self.range.map_or(f64::INFINITY, |(min, max)| max - min + 1.0);
        steps.min(self.table_rows).max(1.0)
    }
}

/// The result of a plan.
#[derive(Clone)]
pub(crate) struct Estimate {
    pub rows: f64,
    /// In the order of the plan's schema.
    columns: Vec<Domain>,
}

impl Estimate {
    /// Nothing is known about the columns.
    fn of_rows(rows: f64, schema: &DFSchema) -> Self {
        Self {
            rows,
            columns: vec![Domain { table_rows: rows, range: None }; schema.fields().len()],
        }
    }

    pub(super) fn key(&self, expr: &Expr, schema: &DFSchema) -> Key {
        Key { domain: self.domain(expr, schema), rows: self.rows }
    }

    /// The domain of an expression on the plan's `schema`.
    pub(crate) fn domain(&self, expr: &Expr, schema: &DFSchema) -> Domain {
        let known = match expr {
            Expr::Column(column) => {
                let index = schema.maybe_index_of_column(column);
                index.and_then(|index| self.columns.get(index)).copied()
            }
            Expr::Alias(alias) => Some(self.domain(&alias.expr, schema)),
            Expr::Cast(cast) => Some(Domain { range: None, ..self.domain(&cast.expr, schema) }),
            _ => None,
        };
        known.unwrap_or(Domain { table_rows: self.rows, range: None })
    }
}

/// One side's key of a join.
pub(super) struct Key {
    domain: Domain,
    rows: f64,
}

/// The share of all pairs of rows whose `keys` are equal.
pub(super) fn matching_share(keys: impl Iterator<Item = (Key, Key)>) -> f64 {
    let (mut combinations, mut table_rows) = (1.0, 1.0_f64);
    for (left, right) in keys {
        table_rows = table_rows.max(left.domain.table_rows.min(right.domain.table_rows));
        let is_left_narrow = left.domain.distinct() < right.domain.distinct();
        let (narrow, wide) = if is_left_narrow { (left, right) } else { (right, left) };
        // A query that selects a year from a calendar of centuries selects one for which there is data.
        let is_within = narrow.domain.distinct() < narrow.domain.table_rows
            && wide.rows <= narrow.domain.distinct();
        combinations *= if is_within { narrow.domain.distinct() } else { wide.domain.distinct() };
    }
    1.0 / table_rows.min(combinations)
}

/// The statistics of each scan of one plan.
#[derive(Default)]
pub(crate) struct Estimator {
    scans: Vec<(TableScan, Estimate)>,
    materialized: Vec<(MaterializedCteId, Estimate)>,
}

impl Estimator {
    pub(crate) async fn load(plan: &LogicalPlan) -> Result<Self> {
        let (mut scans, mut bodies) = (Vec::new(), Vec::new());
        for_each_node(plan, &mut |node| match node {
            LogicalPlan::TableScan(scan) => scans.push(scan.clone()),
            LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(node)) => {
                bodies.push((node.id, Arc::clone(&node.cte)));
            }
            _ => {}
        });
        let scans = try_join_all(scans.into_iter().map(load_scan)).await?;
        let scans = scans.into_iter().flatten().collect();
        let mut estimator = Self { scans, materialized: Vec::new() };
        for (id, body) in bodies {
            if let Some(estimate) = estimator.of(&body) {
                estimator.materialized.push((id, estimate));
            }
        }
        Ok(estimator)
    }

    /// `None` if the plan reads anything but Iceberg tables.
    pub(crate) fn of(&self, plan: &LogicalPlan) -> Option<Estimate> {
        let estimate = match plan {
            LogicalPlan::TableScan(scan) => {
                let is_same = |it: &TableScan| Arc::ptr_eq(&it.source, &scan.source) && it == scan;
                self.scans.iter().find(|(other, _)| is_same(other))?.1.clone()
            }
            LogicalPlan::Filter(filter) => {
                let input = self.of(&filter.input)?;
                let share = selectivity::of(&filter.predicate, &input, plan.schema());
                Estimate { rows: input.rows * share, ..input }
            }
            LogicalPlan::Projection(projection) => {
                let (input, schema) = (self.of(&projection.input)?, projection.input.schema());
                let columns = projection.expr.iter().map(|it| input.domain(it, schema)).collect();
                Estimate { columns, ..input }
            }
            LogicalPlan::SubqueryAlias(alias) => self.of(&alias.input)?,
            LogicalPlan::Aggregate(aggregate) => self.of_aggregate(aggregate)?,
            LogicalPlan::Join(join) => self.of_join(join)?,
            LogicalPlan::MaterializedCte(MaterializedCtePlan::Scan(scan)) => {
                self.materialized.iter().find(|(id, _)| *id == scan.id)?.1.clone()
            }
            LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(node)) => {
                self.of(&node.continuation)?
            }
            _ if plan.inputs().is_empty() => return None,
            _ => {
                let inputs = plan.inputs().into_iter().map(|input| Some(self.of(input)?.rows));
                let rows_max = plan.max_rows().map_or(f64::INFINITY, |rows| rows as f64);
                Estimate::of_rows(inputs.sum::<Option<f64>>()?.min(rows_max), plan.schema())
            }
        };
        Some(Estimate { rows: estimate.rows.max(1.0), ..estimate })
    }

    fn of_aggregate(&self, aggregate: &Aggregate) -> Option<Estimate> {
        let (input, schema) = (self.of(&aggregate.input)?, aggregate.input.schema());
        let keys: Vec<_> = aggregate.group_expr.iter().map(|it| input.domain(it, schema)).collect();
        let groups: f64 = keys.iter().map(Domain::distinct).product();
        let mut estimate = Estimate::of_rows(groups.min(input.rows), &aggregate.schema);
        for (column, key) in estimate.columns.iter_mut().zip(keys) {
            *column = Domain { table_rows: key.table_rows.min(groups), ..key };
        }
        Some(estimate)
    }

    fn of_join(&self, join: &Join) -> Option<Estimate> {
        let (left, right) = (self.of(&join.left)?, self.of(&join.right)?);
        let keys = join.on.iter().map(|(left_key, right_key)| {
            (left.key(left_key, join.left.schema()), right.key(right_key, join.right.schema()))
        });
        let pairs = left.rows * right.rows * matching_share(keys);
        let rows = match join.join_type {
            JoinType::Inner => pairs,
            JoinType::Left => pairs.max(left.rows),
            JoinType::Right => pairs.max(right.rows),
            JoinType::Full => pairs.max(left.rows).max(right.rows),
            JoinType::LeftSemi => return Some(Estimate { rows: pairs.min(left.rows), ..left }),
            JoinType::RightSemi => return Some(Estimate { rows: pairs.min(right.rows), ..right }),
            JoinType::LeftAnti | JoinType::LeftMark => return Some(left),
            JoinType::RightAnti | JoinType::RightMark => return Some(right),
        };
        Some(Estimate { rows, columns: [left.columns, right.columns].concat() })
    }
}

async fn load_scan(scan: TableScan) -> Result<Option<(TableScan, Estimate)>> {
    let provider = source_as_provider(&scan.source)?;
    let Some(table) = provider.downcast_ref::<crate::scan::TableScan>() else { return Ok(None) };
    let all = || (0..provider.schema().fields().len()).collect();
    let projection: Vec<usize> = scan.projection.clone().unwrap_or_else(all);
    let Statistics { num_rows, column_statistics, .. } =
        table.estimate(&projection, &scan.filters).await?;
    let rows = num_rows.get_value().map_or(0.0, |rows| *rows as f64);
    let columns = projection.iter().map(|&index| {
        let column = &column_statistics[index];
        let [min, max] = [&column.min_value, &column.max_value].map(|it| number(it.get_value()?));
        Domain { table_rows: rows, range: min.zip(max) }
    });
    let columns = columns.collect();
    Ok(Some((scan, Estimate { rows, columns })))
}
