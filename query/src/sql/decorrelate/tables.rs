//! Corrects the plans of subqueries in `FROM` and of `WITH` queries. DataFusion does not mark one as lateral if only its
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
    let planned =
        |plan, alias| Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias))));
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
        return planned(if is_lateral { build::subquery(plan) } else { plan }, alias);
    }
    if let TableFactor::Table { name, alias, args: None, .. } = &table
        && let Some(query) = context.get_cte(&context.object_name_to_table_reference(name.clone())?)
        && let Some(plan) = with_plain_names(query)?
    {
        return planned(plan, alias.clone());
    }
    Ok(RelationPlanning::Original(Box::new(table)))
}

/// `None` if `plan` selects no outer column.
fn with_plain_names(plan: &LogicalPlan) -> Result<Option<LogicalPlan>> {
    let mut names = plan.schema().columns();
    if !names.iter().any(|column| column.name.starts_with("outer_ref(")) {
        return Ok(None);
    }
    let mut exprs = build::columns(plan.schema());
    for reference in plan.all_out_ref_exprs() {
        let generated = reference.schema_name().to_string();
        if let Expr::OuterReferenceColumn(_, outer) = reference
            && let Some(position) = names.iter().position(|column| column.name == generated)
        {
            // Without a qualifier, the column could not stand beside the outer one.
            let table = names[position].relation.clone().unwrap_or_else(|| "$selected".into());
            let mut namesakes = names.iter().filter(|column| column.name == outer.name);
            if namesakes.any(|column| column.relation.as_ref().is_none_or(|own| *own == table)) {
                continue;
            }
            exprs[position] = exprs[position].clone().alias_qualified(Some(table), &outer.name);
            names[position].name = outer.name;
        }
    }
    build::project(plan.clone(), exprs).map(Some)
}
