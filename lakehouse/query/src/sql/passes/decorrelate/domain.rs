//! Pushes a domain down through the nodes of a subquery, until the plan below reads no outer column. There the plan is
//! joined with the domain. Above, each node treats the rows of each key separately. Only the key is passed up, and a
//! higher node that reads outer columns joins the domain again.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, NullEquality, not_impl_err};
use datafusion::datasource::cte_worktable::CteWorkTable;
use datafusion::datasource::provider_as_source;
use datafusion::error::Result;
use datafusion::functions::core::expr_fn::coalesce;
use datafusion::logical_expr::{
    AsOfJoin, Expr, Join, JoinType, LogicalPlan, LogicalPlanBuilder, MaterializedCte,
    MaterializedCtePlan, RecursiveQuery,
};

use super::{Rewriter, aggregates, build, equivalents, joins, scope};
use crate::memory;
use crate::sql::passes::convert::{rewrite_expressions, rewrite_windows};
use crate::sql::passes::materialized::{Materialized, is_scan, replace_scans};
use crate::sql::passes::subqueries::{has_expression, has_node};

pub(crate) struct Domain<'a> {
    pub rewriter: &'a Rewriter,
    /// The key, and then the values, under the unique names by which the subquery refers to them.
    pub rows: LogicalPlan,
}

impl Domain<'_> {
    fn is_read_in(&self, plan: &LogicalPlan) -> bool {
        let is_own = |expr: &Expr| {
            matches!(expr, Expr::OuterReferenceColumn(_, column)
                if scope::defines(self.rows.schema(), column))
        };
        has_node(plan, &|node| has_expression(node, &is_own))
    }

    /// Whether the node's own expressions or their subqueries read the domain.
    fn is_read_by(&self, node: &LogicalPlan) -> Result<bool> {
        let alone = node.clone().map_children(|_| Ok(Transformed::yes(LogicalPlan::default())))?;
        Ok(self.is_read_in(&alone.data))
    }

    /// The keys, in a column with a new name.
    pub(crate) fn keys(&self) -> Result<LogicalPlan> {
        build::project(self.rows.clone(), [self.new_key()])
    }

    fn new_key(&self) -> Expr {
        build::column(&self.rows, 0).alias(self.rewriter.name("key"))
    }

    /// Like [`Self::push`], with the domain's columns before the key if `needs_values`.
    fn input(&self, plan: &LogicalPlan, needs_values: bool) -> Result<LogicalPlan> {
        if !needs_values {
            return self.push(plan.clone());
        }
        let values = build::extend(self.rows.clone(), [self.new_key()])?;
        if !self.is_read_in(plan) {
            return build::join(plan.clone(), JoinType::Inner, values, None);
        }
        let rows = self.push(plan.clone())?;
        let condition = build::last_column(&rows).eq(build::last_column(&values));
        build::join(rows, JoinType::Inner, values, Some(condition))
    }

    /// The rows of `plan` for every key. They have the columns of `plan`, and then the key.
    pub(crate) fn push(&self, plan: LogicalPlan) -> Result<LogicalPlan> {
        memory::check()?;
        if !self.is_read_in(&plan) {
            return build::join(plan, JoinType::Inner, self.keys()?, None);
        }
        let needs_values = self.is_read_by(&plan)?;
        match plan {
            LogicalPlan::Values(_) | LogicalPlan::Limit(_) => {
                self.push(equivalents::of(self.rewriter, plan)?)
            }
            LogicalPlan::Projection(_)
            | LogicalPlan::Filter(_)
            | LogicalPlan::Aggregate(_)
            | LogicalPlan::Window(_)
            | LogicalPlan::Sort(_)
            | LogicalPlan::Distinct(_)
            | LogicalPlan::Unnest(_)
            | LogicalPlan::SubqueryAlias(_) => {
                let input = self.input(plan.inputs()[0], needs_values)?;
                self.unary(plan, input)
            }
            LogicalPlan::Subquery(lateral) => self.push(Arc::unwrap_or_clone(lateral.subquery)),
            LogicalPlan::Union(union) => {
                let inputs = union.inputs.iter().map(|input| self.input(input, false));
                let name = self.rewriter.name("union");
                build::rename(build::union(inputs.collect::<Result<_>>()?, &name)?, &union.schema)
            }
            LogicalPlan::Join(join) => self.join(join, needs_values),
            LogicalPlan::AsOfJoin(join) if !needs_values => self.as_of_join(join),
            LogicalPlan::RecursiveQuery(query) => self.recursive(query),
            LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(with)) => self.stored(with),
            other => not_impl_err!(
                "an outer query's column is not supported in {}; move the condition to WHERE",
                other.display()
            ),
        }
    }

    fn unary(&self, node: LogicalPlan, input: LogicalPlan) -> Result<LogicalPlan> {
        aggregates::check_level(&node)?;
        let (mut columns, key) = (build::columns(node.schema()), build::last_column(&input));
        let mut node = bind(build::with_input(node, input)?)?;
        match &mut node {
            LogicalPlan::Aggregate(aggregate) => return aggregates::by_key(self, aggregate),
            LogicalPlan::SubqueryAlias(_) | LogicalPlan::Distinct(_) => {
                return node.recompute_schema();
            }
            LogicalPlan::Projection(projection) => {
                projection.expr.push(key);
                return node.recompute_schema();
            }
            LogicalPlan::Window(_) => {
                node =
                    rewrite_windows(node, |it, _| it.params.partition_by.insert(0, key.clone()))?
                        .data;
            }
            _ => {}
        }
        columns.push(key);
        build::project(node.recompute_schema()?, columns)
    }

    /// A side needs keys if it reads the domain, or if the join returns its rows without a partner's columns.
    fn join(&self, mut join: Join, needs_values: bool) -> Result<LogicalPlan> {
        use JoinType::{Full, Inner, Right, RightAnti, RightSemi};
        let (kind, mut columns) = (join.join_type, build::columns(&join.schema));
        let is_lateral = joins::is_lateral(&join)?;
        let follows_right = matches!(kind, Right | RightSemi | RightAnti);
        // `INTERSECT ALL` and `EXCEPT ALL` count the copies of a row by the join's keys.
        let needs_both = kind == Full || join.null_equality == NullEquality::NullEqualsNull;
        let has_right =
            !is_lateral && (needs_both || follows_right || self.is_read_in(&join.right));
        let has_left =
            !has_right || (kind != Inner && !follows_right) || self.is_read_in(&join.left);
        if has_left {
            join.left = Arc::new(self.input(&join.left, needs_values || is_lateral)?);
        }
        if has_right {
            join.right = Arc::new(self.input(&join.right, needs_values && !has_left)?);
        } else if is_lateral {
            // It finds the domain's values in the left side when its own turn comes.
            join.right = Arc::new(build::subquery(Arc::unwrap_or_clone(join.right)));
        }
        let is_from_right = has_right && (follows_right || !has_left);
        let mut key = build::last_column(if is_from_right { &join.right } else { &join.left });
        if has_left && has_right {
            let (left, right) = (build::last_column(&join.left), build::last_column(&join.right));
            join.on.push((left.clone(), right.clone()));
            if kind == Full {
                key = coalesce(vec![left, right]).alias(self.rewriter.name("key"));
            }
        }
        columns.push(key);
        build::project(bind(LogicalPlan::Join(join))?.recompute_schema()?, columns)
    }

    fn as_of_join(&self, mut join: AsOfJoin) -> Result<LogicalPlan> {
        let mut columns = build::columns(&join.schema);
        join.left = Arc::new(self.input(&join.left, false)?);
        join.right = Arc::new(self.input(&join.right, false)?);
        join.on.push((build::last_column(&join.left), build::last_column(&join.right)));
        columns.push(build::last_column(&join.left));
        build::project(LogicalPlan::AsOfJoin(join).recompute_schema()?, columns)
    }

    /// All keys take each step together, in a work table that has the key as a further column.
    fn recursive(&self, query: RecursiveQuery) -> Result<LogicalPlan> {
        let name = self.rewriter.name("recursion");
        let start = build::prefix(self.input(&query.static_term, false)?, &name)?;
        let fields = start.schema().fields().iter().map(|it| Field::clone(it).with_nullable(true));
        let table = CteWorkTable::new(&name, Arc::new(Schema::new(fields.collect::<Vec<_>>())));
        let table = provider_as_source(Arc::new(table));
        let table = LogicalPlanBuilder::scan(name.as_str(), table, None)?.build()?;
        let step = self.reading(&query.recursive_term, &table, &|node| {
            matches!(node, LogicalPlan::TableScan(scan) if scan.table_name.table() == query.name)
        })?;
        let step = Arc::new(build::prefix(step, &name)?);
        let rows = RecursiveQuery::try_new(name, Arc::new(start), step, query.is_distinct)?;
        build::rename(LogicalPlan::RecursiveQuery(rows), &query.schema)
    }

    fn stored(&self, mut with: MaterializedCte) -> Result<LogicalPlan> {
        if !self.is_read_in(&with.cte) {
            with.continuation = Arc::new(self.input(&with.continuation, false)?);
            return Ok(LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(with)));
        }
        let stored = Materialized::new(with.name.clone(), self.input(&with.cte, false)?);
        let rest =
            self.reading(&with.continuation, &stored.scan(), &|node| is_scan(node, with.id))?;
        Ok(stored.around(rest))
    }

    /// Pushes the domain into `plan`, in which some scans are replaced by the rows of `table` with the current key.
    fn reading(
        &self,
        plan: &LogicalPlan,
        table: &LogicalPlan,
        is_replaced: &dyn Fn(&LogicalPlan) -> bool,
    ) -> Result<LogicalPlan> {
        let name = self.rows.schema().field(0).name();
        let field = Arc::new(Field::new(name, DataType::LargeBinary, true));
        let key = Expr::OuterReferenceColumn(field, Column::new_unqualified(name));
        let rows = build::filter(table.clone(), Some(build::last_column(table).eq(key)))?;
        let mut columns = build::columns(table.schema());
        columns.pop();
        self.push(replace_scans(plan.clone(), is_replaced, &|scan| {
            build::project(rows.clone(), build::named(columns.clone(), scan.schema()))
        })?)
    }
}

/// Makes a node read the outer columns from its input.
fn bind(node: LogicalPlan) -> Result<LogicalPlan> {
    let bound = rewrite_expressions(node, |expr, _| match expr {
        Expr::OuterReferenceColumn(_, column) => Ok(Transformed::yes(Expr::Column(column))),
        other => Ok(Transformed::no(other)),
    })?;
    Ok(bound.data)
}
