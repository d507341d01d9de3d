//! Views in queries. Each use is parsed and planned by itself, so it sees none of the statement's `WITH` queries,
//! columns or defaults. DataFusion then inlines that plan, and optimises it like a subquery.
//!
//! A view names its tables, and nothing keeps those from changing. So each use loads them with the caller's rights, looks
//! for cycles, and compares the query's columns with the stored ones.

mod columns;
mod sources;

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::catalog::TableProvider;
use datafusion::datasource::ViewTable;
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder};
use futures::future::BoxFuture;
use iceberg::spec::{PrimitiveType, Type};

pub(crate) use self::columns::StoredColumns;
pub(crate) use self::sources::Sources;
use super::planner::{Changed, Parameters, Planner};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::{DIALECT, ViewDefinition};
use crate::scan::arrow_type;
use crate::service::Query;
use crate::sql::builtins::temporal::cast_in_place;
use crate::sql::passes::decorrelate::build;
use crate::sql::passes::run;
use crate::sql::passes::subqueries::count_nodes;
use crate::sql::rewrites::rewrite::{Select, select};
use crate::sql::syntax::grammar::whole;
use crate::type_names::type_name;
use crate::write;

/// The limit on relations holds for each text alone, but views and `WITH` queries multiply each other's.
const PLAN_NODES_MAX: usize = 10_000;

/// The rows of one use of a view.
pub(crate) fn provider<'a>(
    query: &'a Arc<Query>,
    view: &'a ViewDefinition,
    changed: Changed<'a>,
    sources: &'a mut Sources,
) -> BoxFuture<'a, Result<Arc<dyn TableProvider>>> {
    Box::pin(async move {
        query.check()?;
        check_dialect(view)?;
        // A position within the view's text would be taken for one in the statement.
        let in_view =
            |error: QueryError| error.kind.error(format!("{error} (in the view {})", view.name));
        let select = parse_query(&view.sql).map_err(in_view)?;
        // A write must know what the view reads of its table, but finds the rows to change elsewhere.
        let changed = match changed {
            Changed::Rows(table, reads) => Changed::Appended(table, reads),
            other => other,
        };
        let (names, fields) = (view.source_columns.clone(), view.source_fields.clone());
        sources.enter(
            &view.name,
            &view.defaults,
            StoredColumns { names, fields, lost: Vec::new() },
        )?;
        let labels = select.labels.clone();
        let (plan, analyzed) = plan(query, select, changed, sources).await.map_err(in_view)?;
        let lost = sources
            .leave()
            .find_lost(&analyzed)?
            .map(|it| format!("the column {it} that it reads is gone"));
        let columns = labels.apply(analyzed.schema().as_arrow());
        if let Some(change) = lost.or_else(|| changed_columns(view, &columns)) {
            return Err(ErrorKind::InvalidSql.error(format!(
                "the view {} is out of date: {change}; define it again with CREATE OR REPLACE VIEW",
                view.name
            )));
        }
        let mut named = build::columns(plan.schema());
        for ((value, stored), found) in
            named.iter_mut().zip(view.schema.as_struct().fields()).zip(columns.fields())
        {
            if was_unsigned(view, &stored.field_type, found) {
                cast_in_place(value, arrow_type(&stored.field_type)?);
            }
            *value = std::mem::take(value).alias(&stored.name);
        }
        let plan = LogicalPlanBuilder::from(plan).project(named)?.build()?;
        Ok(Arc::new(ViewTable::new(plan, None)) as Arc<dyn TableProvider>)
    })
}

/// Refuses a plan that its views have made too large to optimise.
pub(crate) fn check_size(plan: &LogicalPlan) -> Result<()> {
    if count_nodes(plan, PLAN_NODES_MAX) > PLAN_NODES_MAX {
        return Err(ErrorKind::InvalidSql.error(format!(
            "with its views, the statement has more than {PLAN_NODES_MAX} steps; store a part with \
             CREATE TABLE AS"
        )));
    }
    Ok(())
}

/// The same text can mean something else in another dialect, as `7 / 2` and `list[1]` do.
pub(crate) fn check_dialect(ViewDefinition { name, dialect, .. }: &ViewDefinition) -> Result<()> {
    if dialect == DIALECT {
        return Ok(());
    }
    Err(ErrorKind::Unsupported.error(format!(
        "the view {name} is written in the dialect {dialect}, and Nilas runs only its own; use that \
         engine, or create another view from the text in information_schema.views"
    )))
}

pub(crate) fn parse_query(text: &str) -> Result<Select> {
    match whole(text, select)? {
        (select, 0) => Ok(select),
        _ => Err(ErrorKind::InvalidSql.error("a view cannot have parameters; write their values")),
    }
}

/// The plan before its analysis, which the statement's own includes, and after it.
pub(crate) async fn plan(
    query: &Arc<Query>,
    mut select: Select,
    changed: Changed<'_>,
    sources: &mut Sources,
) -> Result<(LogicalPlan, LogicalPlan)> {
    let parameters: Parameters = Some(Arc::from([]));
    let planner =
        Planner::with_sources(query, &parameters, &mut select.query, changed, sources).await?;
    let plan = planner.query(select.query)?;
    planner.bare_names.check(&plan)?;
    let analyzed = run::analyze(&planner.state, plan.clone())?;
    Ok((plan, analyzed))
}

/// How the columns of the query differ from the stored ones.
fn changed_columns(view: &ViewDefinition, found: &Schema) -> Option<String> {
    let (stored, found) = (view.schema.as_struct().fields(), found.fields());
    if stored.len() != found.len() {
        return Some(format!(
            "its query now has {} columns instead of {}",
            found.len(),
            stored.len()
        ));
    }
    // Otherwise the text and the stored columns of its sources decide which column stands where.
    let may_move = view.sql.contains('*') && view.source_columns.is_empty();
    for (index, (stored, found)) in stored.iter().zip(found.iter()).enumerate() {
        let name = view.query_columns.as_ref().and_then(|it| it.get(index)).unwrap_or(&stored.name);
        if may_move && name.to_lowercase() != found.name().to_lowercase() {
            return Some(format!(
                "its query now has the column {} in place of {name}",
                found.name()
            ));
        }
        let (before, now) = (stored_type(&stored.field_type), type_to_store(found));
        if before.to_lowercase() != now.to_lowercase()
            && !was_unsigned(view, &stored.field_type, found)
        {
            return Some(format!("its column {} is now {now} instead of {before}", stored.name));
        }
    }
    None
}

/// In release 0.2.0, arithmetic on `row_number` and other counts gave decimals and doubles. Its views keep those types.
fn was_unsigned(view: &ViewDefinition, stored: &Type, found: &Field) -> bool {
    matches!(stored, Type::Primitive(PrimitiveType::Decimal { .. } | PrimitiveType::Double))
        && *found.data_type() == DataType::Int64
        && view.source_fields.is_empty()
}

/// Without field IDs, comments and nullability.
pub(crate) fn stored_type(kind: &Type) -> String {
    arrow_type(kind).map_or_else(|_| kind.to_string(), |known| type_name(&known))
}

fn type_to_store(field: &Field) -> String {
    write::field_type(field, &mut 0)
        .map_or_else(|_| type_name(field.data_type()), |it| stored_type(&it))
}
