//! Plans each numbered table reference as a scan of the provider that was loaded for it.
//! It also completes what `selects`, `using` and `with_queries` marked, and names the column of `UNNEST(list) AS name`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::catalog::TableProvider;
use datafusion::common::{TableReference, internal_datafusion_err};
use datafusion::datasource::provider_as_source;
use datafusion::error::Result;
use datafusion::logical_expr::planner::{
    PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning,
};
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder};
use datafusion::sql::sqlparser::ast::{ObjectName, TableAliasColumnDef, TableFactor, TableVersion};

use super::names::reference_number;
use crate::lakehouse::TableName;
use crate::service::without_false_dependencies;
use crate::sql::passes::decorrelate;
use crate::sql::rewrites::{selects, typed_aliases, unnest_names, using, with_queries};
use crate::sql::syntax::spelling::Spellings;

/// The tables of one statement.
#[derive(Debug)]
pub(crate) struct Relations {
    /// By the number of the reference.
    pub providers: Vec<(TableName, Arc<dyn TableProvider>)>,
    pub spellings: Spellings,
    pub parts: selects::Parts,
    pub results: Arc<with_queries::Results>,
    /// Set while a relation is on its way to DataFusion's own planner, which leads through this one again.
    pub is_passing: AtomicBool,
}

impl RelationPlanner for Relations {
    fn plan_relation(
        &self,
        relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        if self.is_passing.swap(false, Ordering::Relaxed) {
            return Ok(RelationPlanning::Original(Box::new(relation)));
        }
        let mut planned = self.plan(relation, context)?;
        // DataFusion adds to a `GROUP BY` all columns that seem to depend on its keys.
        if !planned.plan.schema().functional_dependencies().is_empty() {
            planned.plan = without_false_dependencies(planned.plan)?;
        }
        Ok(RelationPlanning::Planned(Box::new(planned)))
    }
}

impl Relations {
    fn plan(
        &self,
        mut relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<PlannedRelation> {
        let planned = |plan, alias| Ok(PlannedRelation::new(plan, alias));
        if let Some(alias) = typed_aliases::take_types(&mut relation) {
            return planned(typed_aliases::plan(relation, &alias, context)?, Some(alias));
        }
        if using::take_mark(&mut relation) {
            return planned(using::merge_keys(context.plan(relation)?, false)?, None);
        }
        match &mut relation {
            TableFactor::Derived { subquery, alias: Some(alias), .. }
                if let Some(mark) = selects::mark_of(alias) =>
            {
                let query = (**subquery).clone();
                let plan = match self.parts.get(mark) {
                    Some(plan) => plan,
                    None if [selects::MARK, selects::TABLES].contains(&mark) => {
                        self.parts.plan(query, mark, context)?
                    }
                    None => self.results.plan(query, mark, context)?,
                };
                planned(plan, None)
            }
            TableFactor::Derived { lateral, alias, .. } => {
                let (is_lateral, alias) = (*lateral, alias.take());
                planned(
                    decorrelate::correct_table(self.pass(relation, context)?, is_lateral)?,
                    alias,
                )
            }
            TableFactor::UNNEST { array_exprs, alias, .. } => {
                unnest_names::resolve(array_exprs, context);
                let mut alias = alias.take_if(|alias| alias.columns.is_empty());
                let plan = self.pass(relation, context)?;
                if let (Some(alias), 1) = (&mut alias, plan.schema().fields().len()) {
                    let name = alias.name.clone();
                    alias.columns.push(TableAliasColumnDef { name, data_type: None });
                }
                planned(plan, alias)
            }
            TableFactor::Table { name, alias, version: Some(version), .. } => {
                let mut plan = self.scan(name, version)?;
                if alias.is_none() {
                    plan = plan.alias(context.object_name_to_table_reference(name.clone())?)?;
                }
                planned(plan.build()?, alias.take())
            }
            _ => planned(self.pass(relation, context)?, None),
        }
    }

    /// Leaves a relation to DataFusion, but not those within it.
    fn pass(
        &self,
        relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<LogicalPlan> {
        self.is_passing.store(true, Ordering::Relaxed);
        context.plan(relation)
    }

    fn scan(&self, name: &ObjectName, version: &TableVersion) -> Result<LogicalPlanBuilder> {
        let (number, (table, provider)) = reference_number(version)
            .and_then(|number| Some((number, self.providers.get(number)?)))
            .ok_or_else(|| internal_datafusion_err!("the table {name} was not resolved"))?;
        // DataFusion takes scans with the same name for the same rows, even of different snapshots.
        let scanned = TableReference::bare(format!("{table} #{}", number + 1));
        let mut plan =
            LogicalPlanBuilder::scan(scanned, provider_as_source(Arc::clone(provider)), None)?;
        let fields = plan.schema().fields().clone();
        let spelled: Vec<&str> =
            fields.iter().map(|field| self.spellings.column(&fields, field.name())).collect();
        if fields.iter().zip(&spelled).any(|(field, name)| field.name() != name) {
            let columns = plan.schema().columns().into_iter().zip(spelled);
            plan = plan.project(columns.map(|(column, name)| Expr::Column(column).alias(name)))?;
        }
        Ok(plan)
    }
}
