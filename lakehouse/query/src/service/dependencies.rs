//! Removes functional dependencies that DataFusion infers but that do not hold.
//! If the key of a grouped subquery is joined to many rows and then grouped with further keys, DataFusion takes it for a key of
//! the result by itself. It then drops the other keys from a later sort or grouping, and skips a `DISTINCT`.
//! It infers them again whenever it rebuilds a node, so they are removed before each rule that reads them.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, DFSchemaRef, Dependency, FunctionalDependencies};
use datafusion::error::Result;
use datafusion::logical_expr::{Distinct, LogicalPlan};
use datafusion::optimizer::{OptimizerConfig, OptimizerRule};

/// The rules that rely on dependencies.
const READING_RULES: [&str; 4] = [
    "replace_distinct_aggregate",
    "eliminate_join",
    "eliminate_duplicated_expr",
    "optimize_projections",
];

type Rule = Arc<dyn OptimizerRule + Send + Sync>;

/// `rules`, with the removal before each that relies on dependencies.
pub(super) fn guarded(rules: Vec<Rule>) -> Vec<Rule> {
    let mut all: Vec<Rule> = Vec::new();
    for rule in rules {
        if READING_RULES.contains(&rule.name()) {
            all.push(Arc::new(RemoveFalseDependencies));
        }
        all.push(rule);
    }
    all
}

/// The same plan, without any dependencies in the aggregates that may have false ones, or in the nodes above them.
pub(crate) fn without_false_dependencies(plan: LogicalPlan) -> Result<LogicalPlan> {
    if has_suspect(&plan) { Ok(remove(plan)?.data) } else { Ok(plan) }
}

/// The schema that [`without_false_dependencies`] would give the plan.
pub(crate) fn true_schema(plan: &LogicalPlan) -> DFSchemaRef {
    if has_suspect(plan) { without_dependencies(plan.schema()) } else { Arc::clone(plan.schema()) }
}

fn has_suspect(plan: &LogicalPlan) -> bool {
    let found = plan.apply_with_subqueries(|node| {
        Ok(if is_suspect(node) { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    !matches!(found, Ok(TreeNodeRecursion::Continue))
}

/// The same columns, of which none determines another.
pub(crate) fn without_dependencies(schema: &DFSchema) -> DFSchemaRef {
    let schema = schema.clone().with_functional_dependencies(FunctionalDependencies::empty());
    Arc::new(schema.expect("an empty list names no missing column"))
}

/// Whether the node is an aggregate that claims fewer keys than it has, although such keys can repeat in its input.
fn is_suspect(node: &LogicalPlan) -> bool {
    let LogicalPlan::Aggregate(aggregate) = node else { return false };
    let own = aggregate.schema.functional_dependencies();
    let inherited = aggregate.input.schema().functional_dependencies();
    own.iter().any(|it| it.source_indices.len() < aggregate.group_expr.len())
        && inherited.iter().any(|it| it.mode == Dependency::Multi)
}

fn remove(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let is_origin = is_suspect(&plan);
    let below = plan.map_subqueries(remove)?.data.map_children(remove)?;
    if !is_origin && !below.transformed {
        return Ok(below);
    }
    let mut plan = below.data;
    let schema = match &mut plan {
        LogicalPlan::Aggregate(it) => &mut it.schema,
        LogicalPlan::Distinct(Distinct::On(it)) => &mut it.schema,
        LogicalPlan::Join(it) => &mut it.schema,
        LogicalPlan::Projection(it) => &mut it.schema,
        LogicalPlan::SubqueryAlias(it) => &mut it.schema,
        LogicalPlan::Unnest(it) => &mut it.schema,
        LogicalPlan::Window(it) => &mut it.schema,
        // These have their input's schema, or no dependencies.
        _ => return Ok(Transformed::yes(plan)),
    };
    *schema = without_dependencies(schema);
    Ok(Transformed::yes(plan))
}

#[derive(Debug)]
struct RemoveFalseDependencies;

impl OptimizerRule for RemoveFalseDependencies {
    fn name(&self) -> &str {
        "remove_false_dependencies"
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        _: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        // The plan computes what it did, so this is no reason for another pass.
        without_false_dependencies(plan).map(Transformed::no)
    }
}
