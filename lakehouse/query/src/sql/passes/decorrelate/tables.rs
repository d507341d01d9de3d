//! Corrects the plans of subqueries in `FROM`. DataFusion does not mark one as lateral if only its
//! own subqueries read the tables before it. It also names a selected outer column `outer_ref(t.a)`, so that `a` would
//! not mean this result but the outer column.

use std::sync::Arc;

use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan, Projection};

use super::build;
use crate::service::without_dependencies;

/// Corrects the plan that DataFusion made of one such subquery.
pub(crate) fn correct_table(plan: LogicalPlan, is_lateral: bool) -> Result<LogicalPlan> {
    let plan = with_plain_names(plan)?;
    Ok(if is_lateral { build::subquery(without_keys(plan)?) } else { plan })
}

/// A key of a lateral subquery holds only within the rows of one outer row. DataFusion would rely on it in the whole join.
fn without_keys(plan: LogicalPlan) -> Result<LogicalPlan> {
    if plan.schema().functional_dependencies().is_empty() {
        return Ok(plan);
    }
    let (exprs, schema) = (build::columns(plan.schema()), without_dependencies(plan.schema()));
    Projection::try_new_with_schema(exprs, Arc::new(plan), schema).map(LogicalPlan::Projection)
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
