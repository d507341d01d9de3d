//! Corrects the plans of subqueries in `FROM`. DataFusion does not mark one as lateral if only its
//! own subqueries read the tables before it. It also names a selected outer column `outer_ref(t.a)`, so that `a` would
//! not mean this result but the outer column.

use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan};

use super::build;

/// Corrects the plan that DataFusion made of one such subquery.
pub fn correct_table(plan: LogicalPlan, is_lateral: bool) -> Result<LogicalPlan> {
    let plan = with_plain_names(plan)?;
    Ok(if is_lateral { build::subquery(plan) } else { plan })
}

fn with_plain_names(plan: LogicalPlan) -> Result<LogicalPlan> {
    let names = plan.schema().columns();
    if !names.iter().any(|column| column.name.starts_with("outer_ref(")) {
        return Ok(plan);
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
                build::column(&plan, position).alias_qualified(Some(table), outer.name);
        }
    }
    build::project(plan, exprs)
}
