//! Keeps `IS NOT DISTINCT FROM` from becoming a join's key until the optimiser has finished.
//! A join has one flag for whether null keys match, and DataFusion's rules go on adding the keys of `=` to a
//! join that has it set, and copy it to the joins around it. Those keys would then match nulls too.

use std::sync::Arc;

use datafusion::common::NullEquality;
use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::extract_equijoin_predicate::ExtractEquijoinPredicate;
use datafusion::optimizer::{ApplyOrder, Optimizer, OptimizerConfig, OptimizerRule};

use super::totals::FiltersAboveTotals;

type Rule = Arc<dyn OptimizerRule + Send + Sync>;

/// DataFusion's rules, of which the one that finds keys accepts only `=`, and filters stay above totals.
pub(super) fn optimizer_rules() -> Vec<Rule> {
    let replace = |rule: Rule| -> Rule {
        let own: [Rule; 2] = [Arc::new(EqualKeys), Arc::new(FiltersAboveTotals)];
        own.into_iter().find(|own| own.name() == rule.name()).unwrap_or(rule)
    };
    Optimizer::new().rules.into_iter().map(replace).collect()
}

/// Gives the joins of an optimised plan that have no keys those of `IS NOT DISTINCT FROM`.
pub(crate) fn add_null_safe_keys(
    plan: LogicalPlan,
    config: &dyn OptimizerConfig,
) -> Result<LogicalPlan> {
    let plan = plan.transform_up_with_subqueries(|node| match &node {
        LogicalPlan::Join(join) if join.on.is_empty() => {
            ExtractEquijoinPredicate::new().rewrite(node, config)
        }
        _ => Ok(Transformed::no(node)),
    });
    Ok(plan?.data)
}

#[derive(Debug)]
struct EqualKeys;

impl OptimizerRule for EqualKeys {
    fn name(&self) -> &str {
        "extract_equijoin_predicate"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        if !matches!(&plan, LogicalPlan::Join(join) if join.filter.is_some()) {
            return Ok(Transformed::no(plan));
        }
        let rewritten = ExtractEquijoinPredicate::new().rewrite(plan.clone(), config)?;
        let matches_nulls = matches!(&rewritten.data, LogicalPlan::Join(join)
            if join.null_equality == NullEquality::NullEqualsNull);
        Ok(if matches_nulls { Transformed::no(plan) } else { rewritten })
    }
}
