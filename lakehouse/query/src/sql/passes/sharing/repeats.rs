//! Finds the copies of `WITH` queries in an analysed plan. Each mention of a table in the text has a scan with a name
//! of its own, so equal subplans that read tables are copies of the same text.

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::Result;
use datafusion::logical_expr::{LogicalPlan, SubqueryAlias};

use crate::scan::TableScan;
use crate::sql::passes::subqueries::{count_nodes, has_node, scans};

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
        } else if let Some(nodes) = shareable_nodes(node) {
            repeated.push((nodes, query.clone()));
            return Ok(TreeNodeRecursion::Jump);
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    repeated.sort_by_key(|(nodes, _)| *nodes);
    Ok(repeated.into_iter().map(|(_, query)| query).collect())
}

/// The size of `query`, if it aggregates Iceberg tables and its result is the same wherever it is used.
fn shareable_nodes(query: &LogicalPlan) -> Option<usize> {
    let is_table = scans::<TableScan>;
    let is_local = |node: &LogicalPlan| {
        matches!(node, LogicalPlan::TableScan(_) | LogicalPlan::MaterializedCte(_))
            && !is_table(node)
            || node.contains_outer_reference()
    };
    let aggregates =
        |node: &LogicalPlan| matches!(node, LogicalPlan::Aggregate(_) | LogicalPlan::Distinct(_));
    (!has_node(query, &is_local) && has_node(query, &aggregates) && has_node(query, &is_table))
        .then(|| count_nodes(query, usize::MAX))
}
