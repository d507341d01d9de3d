//! DataFusion moves a projection below a filter without regard to the filter's own projection. It then mistakes one column
//! for another of the same name, as in a self-join. So such a filter gives up its projection before that rule runs again.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};
use datafusion::physical_plan::projection::ProjectionExec;

use super::{Expression, Plan};

pub(super) fn separate(node: Plan) -> Result<Transformed<Plan>> {
    let Some(filter) = node.downcast_ref::<FilterExec>() else { return Ok(Transformed::no(node)) };
    let schema = filter.input().schema();
    let names: BTreeSet<&String> = schema.fields().iter().map(|field| field.name()).collect();
    let Some(kept) = filter.projection().as_ref().filter(|_| names.len() < schema.fields().len())
    else {
        return Ok(Transformed::no(node));
    };
    let columns = kept.iter().map(|&index| -> (Expression, String) {
        let name = schema.field(index).name();
        (Arc::new(Column::new(name, index)), name.clone())
    });
    let plain = Arc::new(FilterExecBuilder::from(filter).apply_projection(None)?.build()?);
    Ok(Transformed::yes(Arc::new(ProjectionExec::try_new(columns, plain)?)))
}
