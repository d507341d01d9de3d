//! Finds the copies of `WITH` queries in an analysed plan. Each mention of a table in the text has a scan with a name
//! of its own, so equal subplans that read tables are copies of the same text.

use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::datasource::source_as_provider;
use datafusion::error::Result;
use datafusion::logical_expr::{Distinct, Expr, LogicalPlan, SubqueryAlias};

use crate::scan::TableScan;

pub(super) fn are_copies(one: &SubqueryAlias, other: &SubqueryAlias) -> bool {
    one.alias == other.alias && one.input == other.input
}

/// The queries that can be shared and would otherwise run more than once, each after those that it uses.
pub(super) fn find(plan: &LogicalPlan) -> Result<Vec<SubqueryAlias>> {
    let mut seen: Vec<SubqueryAlias> = Vec::new();
    let mut repeated: Vec<(usize, SubqueryAlias)> = Vec::new();
    plan.apply_with_subqueries(|node| {
        let LogicalPlan::SubqueryAlias(query) = node else {
            return Ok(TreeNodeRecursion::Continue);
        };
        // The alias of a table, or that of one use.
        if matches!(*query.input, LogicalPlan::TableScan(_) | LogicalPlan::SubqueryAlias(_)) {
            return Ok(TreeNodeRecursion::Continue);
        }
        if repeated.iter().any(|(_, other)| are_copies(other, query)) {
            return Ok(TreeNodeRecursion::Jump);
        }
        if !seen.iter().any(|other| are_copies(other, query)) {
            seen.push(query.clone());
        } else if let Some(nodes) = shareable_nodes(node)? {
            repeated.push((nodes, query.clone()));
            return Ok(TreeNodeRecursion::Jump);
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    repeated.sort_by_key(|(nodes, _)| *nodes);
    Ok(repeated.into_iter().map(|(_, query)| query).collect())
}

/// The size of `query`, if it aggregates Iceberg tables and its result is the same wherever it is used.
fn shareable_nodes(query: &LogicalPlan) -> Result<Option<usize>> {
    let (mut nodes, mut aggregates, mut reads_table) = (0, false, false);
    let stop_if =
        |stops: bool| Ok(if stops { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue });
    let varies =
        |expr: &Expr| Ok(expr.is_volatile_node() || matches!(expr, Expr::OuterReferenceColumn(..)));
    let outcome = query.apply_with_subqueries(|node| {
        nodes += 1;
        match node {
            LogicalPlan::Aggregate(_) | LogicalPlan::Distinct(Distinct::All(_)) => {
                aggregates = true;
            }
            // A use may rely on the order, which a materialised result does not keep.
            LogicalPlan::Sort(_) | LogicalPlan::Distinct(Distinct::On(_)) => return stop_if(true),
            LogicalPlan::TableScan(scan) => {
                reads_table = true;
                let provider = source_as_provider(&scan.source)?;
                return stop_if(provider.downcast_ref::<TableScan>().is_none());
            }
            _ => {}
        }
        node.apply_expressions(|expr| stop_if(expr.exists(varies)?))
    })?;
    Ok((outcome != TreeNodeRecursion::Stop && aggregates && reads_table).then_some(nodes))
}
