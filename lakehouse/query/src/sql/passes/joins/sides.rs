//! Chooses which side of each hash join is hashed, and whether all cores share one hash table. DataFusion's own
//! estimates often hash a whole table although the other side is filtered, and then no keys reach that table's scan.
//! Estimates are made on the logical plan, and a physical join finds its own by the names of its inputs' columns.
//! A join without estimates stays as DataFusion planned it.

use std::sync::Arc;

use datafusion::arrow::datatypes::Schema;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::config::ConfigOptions;
use datafusion::error::Result;
use datafusion::execution::{SessionState, SessionStateBuilder};
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::join_selection::JoinSelection;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::joins::{HashJoinExec, PartitionMode};
use nilas_base::HashMap;

use super::Estimator;
use crate::scan::value_bytes;
use crate::sql::passes::subqueries::for_each_node;

type Plan = Arc<dyn ExecutionPlan>;
type Names = Vec<String>;

/// Each estimate walks the whole input, so further joins get none.
const JOINS_MAX: usize = 128;
/// What a hash table takes for a row, apart from its values.
const ENTRY_BYTES: usize = 16;
/// One core hashes so many rows sooner than all cores partition both sides.
const SHARED_ROWS_MAX: f64 = 250_000.0;

/// A rule of the physical optimiser, for one plan.
#[derive(Debug, Default)]
pub(crate) struct HashedSides {
    /// The rows of an input, by its columns and those of the opposite input. Of equal joins, the largest counts.
    rows: HashMap<(Names, Names), f64>,
}

impl HashedSides {
    pub(crate) fn new(plan: &LogicalPlan, estimator: &Estimator) -> Self {
        let (mut sides, mut joins) = (Self::default(), 0);
        for_each_node(plan, &mut |node| {
            let (LogicalPlan::Join(join), ..JOINS_MAX) = (node, joins) else { return };
            for (own, other) in [(&join.left, &join.right), (&join.right, &join.left)] {
                let key = (names(own.schema().as_arrow()), names(other.schema().as_arrow()));
                let rows = sides.rows.entry(key).or_default();
                *rows = rows.max(estimator.of(own).map_or(f64::INFINITY, |it| it.rows));
            }
            joins += 1;
        });
        sides
    }

    /// `state` with this rule right after DataFusion's own choice, unless the plan has no joins.
    pub(crate) fn added_to(self: &Arc<Self>, state: &SessionState) -> Option<SessionState> {
        if self.rows.is_empty() {
            return None;
        }
        let mut rules = state.physical_optimizers().to_vec();
        let index = rules.iter().position(|rule| rule.name() == JoinSelection::new().name())?;
        rules.insert(index + 1, self.clone());
        let builder = SessionStateBuilder::new_from_existing(state.clone());
        Some(builder.with_physical_optimizer_rules(rules).build())
    }

    fn rows_of(&self, own: &Plan, other: &Plan) -> Option<f64> {
        let rows = self.rows.get(&(names(&own.schema()), names(&other.schema())));
        rows.copied().filter(|rows| rows.is_finite())
    }

    fn choose(&self, node: &Plan, cores: usize) -> Option<Result<Plan>> {
        // `NOT IN` needs the mode that DataFusion gave it.
        let join = node.downcast_ref::<HashJoinExec>().filter(|join| !join.null_aware)?;
        let (left, right) = (join.left(), join.right());
        let (left_rows, right_rows) = (self.rows_of(left, right)?, self.rows_of(right, left)?);
        let swaps = join.join_type().supports_swap()
            && right_rows * row_bytes(right) < left_rows * row_bytes(left);
        let (hashed, probing) =
            if swaps { (right_rows, left_rows) } else { (left_rows, right_rows) };
        let is_shared = hashed <= SHARED_ROWS_MAX || hashed * cores as f64 <= probing;
        let mode = if is_shared { PartitionMode::CollectLeft } else { PartitionMode::Partitioned };
        if swaps {
            return Some(join.swap_inputs(mode));
        }
        (is_shared && *join.partition_mode() != mode)
            .then(|| join.builder().with_partition_mode(mode).build_exec())
    }
}

fn names(schema: &Schema) -> Names {
    schema.fields().iter().map(|field| field.name().clone()).collect()
}

fn row_bytes(plan: &Plan) -> f64 {
    let values: usize = plan.schema().fields().iter().map(|it| value_bytes(it.data_type())).sum();
    (values + ENTRY_BYTES) as f64
}

impl PhysicalOptimizerRule for HashedSides {
    fn optimize(&self, plan: Plan, options: &ConfigOptions) -> Result<Plan> {
        let chosen = plan.transform_up(|node| {
            let better = self.choose(&node, options.execution.target_partitions).transpose()?;
            Ok(better.map_or(Transformed::no(node), Transformed::yes))
        });
        Ok(chosen?.data)
    }

    fn name(&self) -> &str {
        "hashed_sides"
    }

    fn schema_check(&self) -> bool {
        true
    }
}
