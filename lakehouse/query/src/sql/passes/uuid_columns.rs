//! Follows a result's values of 16 bytes back to the columns that they come from.
//! Within a plan, `uuid` and `FIXED(16)` are the same type, and only the tables' schemas tell them apart.

use datafusion::common::Column;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::datasource::source_as_provider;
use datafusion::error::Result;
use datafusion::logical_expr::{Distinct, Expr, LogicalPlan, MaterializedCte, MaterializedCtePlan};
use iceberg::spec::{PrimitiveType, Type};
use nilas_base::HashSet;

use crate::scan::{TableScan, children};
use crate::sql::builtins::conversions::type_of;
use crate::sql::builtins::nested;
use crate::text::uuids::UUID;

/// For each column, whether its values of 16 bytes are UUIDs. None if they are mixed, or their origin is unknown.
pub(crate) fn trace(plan: &LogicalPlan) -> Result<Vec<Option<bool>>> {
    let mut columns = vec![None; plan.schema().fields().len()];
    for (index, field) in plan.schema().fields().iter().enumerate() {
        if !nested::contains(field.data_type(), &UUID) {
            continue;
        }
        let mut search = Search { pending: vec![(plan, index)], ..Search::default() };
        let mut seen = HashSet::default();
        while let Some((node, position)) = search.pending.pop() {
            if seen.insert((std::ptr::from_ref(node), position)) {
                search.visit(node, position)?;
            }
        }
        let is_unclear = search.is_lost || (search.has_uuid && search.has_fixed);
        columns[index] = (!is_unclear).then_some(!search.has_fixed);
    }
    Ok(columns)
}

/// The search for the origins of one column.
#[derive(Default)]
struct Search<'a> {
    /// Nodes, each with the position of one of its columns.
    pending: Vec<(&'a LogicalPlan, usize)>,
    stored: Vec<&'a MaterializedCte>,
    has_uuid: bool,
    has_fixed: bool,
    is_lost: bool,
}

impl<'a> Search<'a> {
    fn visit(&mut self, node: &'a LogicalPlan, index: usize) -> Result<()> {
        if index >= node.schema().fields().len() {
            self.is_lost = true;
            return Ok(());
        }
        let column = Column::from(node.schema().qualified_field(index));
        let is_named = |expr: &&Expr| expr.schema_name().to_string() == column.name;
        let computed = match node {
            LogicalPlan::Projection(it) => it.expr.get(index),
            LogicalPlan::Distinct(Distinct::On(it)) => it.select_expr.get(index),
            LogicalPlan::Aggregate(it) => it.group_expr.iter().chain(&it.aggr_expr).find(is_named),
            LogicalPlan::Window(it) => it.window_expr.iter().find(is_named),
            _ => None,
        };
        if let (Some(expr), Some(input)) = (computed, node.inputs().first().copied()) {
            return self.follow_expression(expr, input);
        }
        match node {
            LogicalPlan::TableScan(scan) => {
                let provider = source_as_provider(&scan.source).ok();
                let table = provider.as_ref().and_then(|it| it.downcast_ref::<TableScan>());
                match table
                    .and_then(|it| it.iceberg_schema().as_struct().field_by_name(&column.name))
                {
                    Some(field) => self.note(&field.field_type),
                    None => self.is_lost = true,
                }
            }
            LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) => {
                self.pending.extend(node.inputs().into_iter().map(|input| (input, index)));
            }
            LogicalPlan::Unnest(it) => match it.dependency_indices.get(index) {
                Some(position) => self.pending.push((&*it.input, *position)),
                None => self.is_lost = true,
            },
            LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(stored)) => {
                self.stored.push(stored);
                self.pending.push((&*stored.continuation, index));
            }
            LogicalPlan::MaterializedCte(MaterializedCtePlan::Scan(scan)) => {
                match self.stored.iter().copied().find(|it| it.id == scan.id) {
                    Some(stored) => self.pending.push((&*stored.cte, index)),
                    None => self.is_lost = true,
                }
            }
            LogicalPlan::RecursiveQuery(_) => self.is_lost = true,
            _ => self.follow_column(&column, &node.inputs()),
        }
        Ok(())
    }

    fn follow_column(&mut self, column: &Column, inputs: &[&'a LogicalPlan]) {
        match inputs.iter().find_map(|it| Some((*it, it.schema().maybe_index_of_column(column)?))) {
            Some(found) => self.pending.push(found),
            None => self.is_lost = true,
        }
    }

    fn follow_expression(&mut self, expr: &'a Expr, input: &'a LogicalPlan) -> Result<()> {
        expr.apply(|part| {
            let data_type = type_of(part, input.schema());
            // Such a part is a condition or a text, for example. A null type may be one that is not known yet.
            if !data_type.is_null() && !nested::contains(&data_type, &UUID) {
                return Ok(TreeNodeRecursion::Jump);
            }
            match part {
                Expr::Column(column) => self.follow_column(column, &[input]),
                Expr::ScalarSubquery(it) => self.pending.push((&*it.subquery, 0)),
                Expr::OuterReferenceColumn(..) => self.is_lost = true,
                _ => {}
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
        Ok(())
    }

    fn note(&mut self, kind: &Type) {
        self.has_uuid |= matches!(kind, Type::Primitive(PrimitiveType::Uuid));
        self.has_fixed |= matches!(kind, Type::Primitive(PrimitiveType::Fixed(16)));
        for child in children(kind) {
            self.note(&child.field_type);
        }
    }
}
