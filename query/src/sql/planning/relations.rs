//! Plans each numbered table reference as a scan of the provider that was loaded for it.
//! It also completes what `selects`, `using` and `with_queries` marked, and names the column of `UNNEST(list) AS name`.

use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::common::{TableReference, internal_datafusion_err};
use datafusion::datasource::provider_as_source;
use datafusion::error::Result;
use datafusion::logical_expr::planner::{
    PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning,
};
use datafusion::logical_expr::{Expr, LogicalPlanBuilder};
use datafusion::sql::sqlparser::ast::{TableAliasColumnDef, TableFactor};

use super::names::reference_number;
use crate::lakehouse::TableName;
use crate::sql::passes::decorrelate;
use crate::sql::rewrites::{aliases, selects, typed_aliases, unnest_names, using, with_queries};
use crate::sql::syntax::spelling::Spellings;

/// The tables of one statement.
#[derive(Debug)]
pub struct Relations {
    /// By the number of the reference.
    pub providers: Vec<(TableName, Arc<dyn TableProvider>)>,
    pub spellings: Spellings,
    pub parts: selects::Parts,
    pub results: Arc<with_queries::Results>,
}

impl RelationPlanner for Relations {
    fn plan_relation(
        &self,
        mut relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        let planned = |plan, alias| {
            Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias))))
        };
        if let TableFactor::Derived { subquery, alias: Some(alias), .. } = &relation
            && let Some(mark) = selects::mark_of(alias)
        {
            let query = (**subquery).clone();
            let plan = match self.parts.get(mark) {
                Some(plan) => plan,
                None if mark == selects::MARK => self.parts.plan(query, context)?,
                None if mark == selects::TABLES => self.parts.plan_tables(query, context)?,
                None if mark == selects::NAMED => {
                    aliases::restore(context.plan(selects::subquery(query, None))?)?
                }
                None => self.results.plan(query, mark, context)?,
            };
            return planned(plan, None);
        }
        if let Some(alias) = typed_aliases::take_types(&mut relation) {
            return planned(typed_aliases::plan(relation, &alias, context)?, Some(alias));
        }
        if using::take_mark(&mut relation) {
            let plan = using::merge_keys(context.plan(relation)?, false)?;
            return planned(plan, None);
        }
        if let TableFactor::UNNEST { array_exprs, .. } = &mut relation {
            unnest_names::resolve(array_exprs, context);
        }
        if let TableFactor::UNNEST { alias, .. } = &mut relation
            && let Some(mut alias) = alias.take_if(|alias| alias.columns.is_empty())
        {
            let plan = context.plan(relation)?;
            if plan.schema().fields().len() == 1 {
                alias
                    .columns
                    .push(TableAliasColumnDef { name: alias.name.clone(), data_type: None });
            }
            return planned(plan, Some(alias));
        }
        let TableFactor::Table { name, alias, version: Some(version), .. } = relation else {
            return decorrelate::plan_table(relation, context);
        };
        let (number, (table, provider)) = reference_number(&version)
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
        if alias.is_none() {
            plan = plan.alias(context.object_name_to_table_reference(name)?)?;
        }
        planned(plan.build()?, alias)
    }
}
