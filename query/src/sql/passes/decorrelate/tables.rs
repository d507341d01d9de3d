//! Corrects the plans of subqueries in `FROM`. DataFusion does not mark one as lateral if only its
//! own subqueries read the tables before it. It also names a selected outer column `outer_ref(t.a)`, so that `a` would
//! not mean this result but the outer column.

use datafusion::error::Result;
use datafusion::logical_expr::planner::{
    PlannedRelation, RelationPlannerContext, RelationPlanning,
};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::sql::sqlparser::ast::{Ident, TableAlias, TableFactor};

use super::build;

/// The alias of a subquery that is handed back to DataFusion.
const HANDED_BACK: &str = "(handed back)";

/// Leaves other kinds of tables to DataFusion.
pub fn plan_table(
    mut table: TableFactor,
    context: &mut dyn RelationPlannerContext,
) -> Result<RelationPlanning> {
    if let TableFactor::Derived { lateral, alias, .. } = &mut table
        && alias.take_if(|alias| alias.name.value == HANDED_BACK).is_none()
    {
        let mark = TableAlias {
            explicit: true,
            name: Ident::new(HANDED_BACK),
            columns: Vec::new(),
            at: None,
        };
        let (is_lateral, alias) = (*lateral, alias.replace(mark));
        let plan = context.plan(table)?;
        let plan = with_plain_names(&plan)?.unwrap_or(plan);
        let plan = if is_lateral { build::subquery(plan) } else { plan };
        return Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias))));
    }
    Ok(RelationPlanning::Original(Box::new(table)))
}

/// `None` if `plan` selects no outer column.
fn with_plain_names(plan: &LogicalPlan) -> Result<Option<LogicalPlan>> {
    let names = plan.schema().columns();
    if !names.iter().any(|column| column.name.starts_with("outer_ref(")) {
        return Ok(None);
    }
    let mut exprs = build::columns(plan.schema());
    for reference in plan.all_out_ref_exprs() {
        let generated = reference.schema_name().to_string();
        if let Expr::OuterReferenceColumn(_, outer) = reference
            && let Some(position) = names.iter().position(|column| column.name == generated)
        {
            // Without a qualifier of its own, the column could stand neither beside the outer one nor beside a namesake.
            let table = format!("$selected{position}");
            exprs[position] =
                build::column(plan, position).alias_qualified(Some(table), outer.name);
        }
    }
    build::project(plan.clone(), exprs).map(Some)
}
