//! Runs `CREATE VIEW`, `ALTER VIEW` and `SHOW CREATE VIEW`.
//! A new view is planned as its readers will plan it, so its creator needs the right to read its tables.

use std::sync::Arc;

use datafusion::arrow::datatypes::{Field, Fields};
use datafusion::sql::sqlparser::ast::ObjectName;
use iceberg::spec::Schema;

use super::alter;
use super::show_create::{full_name, lines, quoted, string, with_clause};
use super::view_grammar::CreateView;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{DIALECT, NameDefaults, ViewDefinition};
use crate::service::Query;
use crate::sql::passes::uuid_columns;
use crate::sql::planning::names;
use crate::sql::planning::planner::Changed;
use crate::sql::planning::views::{Sources, StoredColumns, check_dialect, parse_query, plan};
use crate::write;

/// Creates or replaces a view.
pub(crate) async fn create(query: &Arc<Query>, statement: &CreateView) -> Result<()> {
    let (lakehouse, caller) = (&query.service.lakehouse, &query.caller);
    let (view, now_ms) = (define(query, statement).await?, query.service.clock.wall().0);
    if statement.or_replace {
        return lakehouse.replace_view(caller, &view, now_ms).await;
    }
    lakehouse.create_view(caller, &view, now_ms).await
}

/// A missing namespace for the new name is an error even with `if_exists`.
pub(crate) async fn rename(
    query: &Query,
    name: &ObjectName,
    to: ObjectName,
    if_exists: bool,
) -> Result<()> {
    let (lakehouse, caller) = (&query.service.lakehouse, &query.caller);
    let from = names::target(query, name)?;
    if if_exists
        && lakehouse.view(caller, &from).await.is_err_and(|it| it.kind == ErrorKind::NotFound)
    {
        return Ok(());
    }
    lakehouse.rename_view(caller, &from, &alter::new_name(query, &from, to)?).await
}

async fn define(query: &Arc<Query>, statement: &CreateView) -> Result<ViewDefinition> {
    let name = names::target(query, &statement.name)?;
    // Readers parse this text. The statement's own tree is planned here, for the positions in its errors.
    parse_query(&statement.sql)?;
    let mut defaults = query.options.defaults.clone();
    defaults.catalog.get_or_insert_with(|| name.catalog.clone());
    defaults.schema.get_or_insert_with(|| name.namespace.join("."));
    query.read_current_snapshots();
    let mut sources = Sources::new(query);
    sources.enter(&name, &defaults, StoredColumns::default())?;
    let (rows, analyzed) =
        plan(query, statement.select.clone(), Changed::Nothing, &mut sources).await?;
    query.uuids.set_traced(uuid_columns::trace(&rows)?);
    let columns = query.uuids.mark(&statement.select.labels.apply(analyzed.schema().as_arrow()));
    let stored = sources.leave();
    let query_columns = columns.fields().iter().map(|field| field.name().clone()).collect();
    Ok(ViewDefinition {
        name,
        dialect: DIALECT.to_owned(),
        sql: statement.sql.clone(),
        defaults,
        schema: schema(columns.fields(), &statement.columns)?,
        query_columns: (!statement.columns.is_empty()).then_some(query_columns),
        source_columns: stored.names,
        source_fields: stored.fields,
        properties: statement.properties.clone(),
    })
}

fn schema(planned: &Fields, declared: &[(String, Option<String>)]) -> Result<Schema> {
    if !declared.is_empty() && declared.len() != planned.len() {
        return Err(ErrorKind::InvalidSql.error(format!(
            "the view names {} columns, but its query has {}",
            declared.len(),
            planned.len()
        )));
    }
    let mut named = planned.to_vec();
    for (field, (name, _)) in named.iter_mut().zip(declared) {
        *field = Arc::new(Field::clone(field).with_name(name));
    }
    let mut fields = write::struct_fields(&named, &mut 0)?;
    for (field, (_, comment)) in fields.iter_mut().zip(declared) {
        Arc::make_mut(field).doc.clone_from(comment);
    }
    Ok(Schema::builder().with_fields(fields).build()?)
}

/// The statement that creates a view again. A comment names the defaults that its request needs, if any.
pub(crate) async fn show_create(query: &Query, name: &ObjectName) -> Result<String> {
    let name = names::target(query, name)?;
    let view = query.service.lakehouse.view(&query.caller, &name).await?.definition?;
    check_dialect(&view)?;
    let namespace = name.namespace.join(".");

    let columns = view.schema.as_struct().fields().iter().map(|field| match &field.doc {
        Some(doc) => format!("{} COMMENT {}", quoted(&field.name), string(doc)),
        None => quoted(&field.name),
    });
    let mut text = format!("CREATE VIEW {} {}", full_name(&name), lines(columns));
    if !view.properties.is_empty() {
        text += &with_clause(view.properties.iter().map(|(key, it)| (&**key, &**it)));
    }
    if let NameDefaults { catalog: Some(catalog), schema: Some(schema) } = &view.defaults
        && (*catalog != name.catalog || *schema != namespace)
    {
        text +=
            &format!("\n-- Run this with the default catalog {catalog:?} and schema {schema:?}.");
    }
    Ok(format!("{text}\nAS {}", view.sql))
}
