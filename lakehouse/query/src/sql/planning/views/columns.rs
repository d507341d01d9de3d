//! Shows a view each of its sources with the columns that it had when the view was defined, found by field ID where
//! there is one. A new column could change `DISTINCT *` or `NATURAL JOIN`, and the name of a lost one could mean a
//! column of an outer query. So a lost column keeps its name too, and fails the view if that reads it.

use std::sync::Arc;

use datafusion::arrow::array::new_null_array;
use datafusion::arrow::datatypes::DataType;
use datafusion::catalog::TableProvider;
use datafusion::common::TableReference;
use datafusion::datasource::{ViewTable, provider_as_source};
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder, ident, lit};
use datafusion::optimizer::optimize_projections::OptimizeProjections;
use datafusion::optimizer::{Optimizer, OptimizerContext};

use crate::error::Result;
use crate::lakehouse::{SourceFields, TableName};
use crate::scan::TableScan;
use crate::sql::builtins::kernel::Kernel;
use crate::sql::passes::subqueries::{has_expression, has_node};

/// `(name)`: the value of a lost column.
const LOST: Kernel = Kernel {
    name: "$lost",
    returns: |_| DataType::Null,
    compute: |args| Ok(new_null_array(&DataType::Null, args[0].len())),
};

/// The `source_columns` and `source_fields` of a view's definition.
#[derive(Default)]
pub(crate) struct StoredColumns {
    pub names: Vec<Vec<String>>,
    pub fields: Vec<Option<SourceFields>>,
    /// Those that the sources no longer have.
    pub lost: Vec<String>,
}

impl StoredColumns {
    /// Restricts one source to its stored columns, or notes those of a new view.
    pub(super) fn adapt(
        &mut self,
        index: usize,
        name: &TableName,
        provider: &mut Arc<dyn TableProvider>,
    ) -> Result<()> {
        let current: Vec<String> =
            provider.schema().fields().iter().map(|it| it.name().clone()).collect();
        let now = provider.downcast_ref::<TableScan>().map(|scan| {
            let names = scan.iceberg_schema().field_id_to_name_map().iter();
            let ids = names.map(|(id, name)| (name.clone(), *id)).collect();
            SourceFields { table: scan.table().metadata.uuid().to_string(), ids }
        });
        let Some(stored) = self.names.get(index) else {
            self.names.push(current);
            self.fields.push(now);
            return Ok(());
        };
        let ids = self.fields.get(index).and_then(Option::as_ref).zip(now.as_ref());
        let found = stored.iter().map(|column| match ids {
            Some((then, now)) if then.table == now.table => {
                current.iter().find(|it| is_same(then, column, now, it))
            }
            _ => current
                .iter()
                .filter(|it| it.eq_ignore_ascii_case(column))
                .min_by_key(|it| *it != column),
        });
        let found: Vec<Option<&String>> = found.collect();
        if *stored == current && found.iter().zip(stored).all(|(now, then)| *now == Some(then)) {
            return Ok(());
        }
        let columns = stored.iter().zip(found).map(|(column, found)| match found {
            Some(now) => ident(now).alias(column),
            None => {
                self.lost.push(column.clone());
                LOST.call([lit(column)]).alias(column)
            }
        });
        let scanned = TableReference::bare(format!("{name} #{}", index + 1));
        let scan =
            LogicalPlanBuilder::scan(scanned, provider_as_source(Arc::clone(provider)), None)?;
        *provider = Arc::new(ViewTable::new(scan.project(columns)?.build()?, None));
        Ok(())
    }

    /// A lost column that the view's analysed plan needs.
    pub(crate) fn find_lost(&self, plan: &LogicalPlan) -> Result<Option<&String>> {
        if self.lost.is_empty() {
            return Ok(None);
        }
        let pruning = Optimizer::with_rules(vec![Arc::new(OptimizeProjections::new())]);
        let plan = pruning.optimize(plan.clone(), &OptimizerContext::new(), |_, _| {})?;
        Ok(self.lost.iter().find(|column| {
            let value = LOST.call([lit(*column)]);
            has_node(&plan, &|node| has_expression(node, &|it| *it == value))
        }))
    }
}

/// Whether two columns have one ID, and no name of a member has passed to another member.
fn is_same(then: &SourceFields, column: &str, now: &SourceFields, other: &str) -> bool {
    let keeps_name = |(path, id): (&String, &i32)| {
        let member = path.strip_prefix(column).filter(|rest| rest.starts_with('.'));
        member.and_then(|it| now.ids.get(&format!("{other}{it}"))).is_none_or(|it| it == id)
    };
    then.ids.get(column) == now.ids.get(other) && then.ids.iter().all(keeps_name)
}
