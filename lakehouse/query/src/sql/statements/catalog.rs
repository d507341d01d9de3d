//! Statements that only list or change the catalog: `SHOW`, `DESCRIBE`, `CREATE`, `DROP` and `ALTER`.
//! `lakehouse` checks what the caller may see or change, and makes the requests.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, BooleanArray, RecordBatch, StringArray};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::sql::sqlparser::ast::ObjectName;

use super::parse::{Define, Show};
use super::{alter, show_create, view_statements};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Access, NamespaceChange, RelationKind, TableName};
use crate::scan::arrow_schema;
use crate::service::Query;
use crate::sql::planning::planner::{Changed, Parameters, Planner};
use crate::sql::planning::{names, views};
use crate::sql::rewrites::selects;
use crate::type_names::type_name;
use crate::write;

/// The columns of a listing.
pub(crate) fn columns(show: &Show) -> SchemaRef {
    let names: &[&str] = match show {
        Show::Catalogs => &["catalog"],
        Show::Schemas(_) => &["catalog", "schema"],
        Show::Tables(_) => &["catalog", "schema", "table"],
        Show::Columns(_) => &["column", "type"],
        Show::Views(_) => &["catalog", "schema", "view"],
        Show::CreateTable(_) | Show::CreateView(_) => &["statement"],
    };
    let mut fields: Vec<_> =
        names.iter().map(|name| Field::new(*name, DataType::Utf8, false)).collect();
    if let Show::Columns(_) = show {
        fields.push(Field::new("nullable", DataType::Boolean, false));
    }
    Arc::new(Schema::new(fields))
}

fn texts<T: AsRef<str>>(values: impl IntoIterator<Item = T>) -> ArrayRef {
    Arc::new(StringArray::from_iter_values(values.into_iter().collect::<Vec<_>>()))
}

/// The rows of a listing. Without a name, it covers the request's default catalog and schema, or else all.
pub(crate) async fn show(query: &Arc<Query>, show: &Show) -> Result<RecordBatch> {
    let lakehouse = &query.service.lakehouse;
    let mut rows: Vec<Vec<String>> = Vec::new();
    match show {
        Show::Catalogs => rows.extend(lakehouse.catalogs().into_iter().map(|name| vec![name])),
        Show::Schemas(catalog) => {
            for catalog in catalogs(query, catalog.as_ref().map(names::catalog_spelling)) {
                let namespaces = lakehouse.namespaces(&query.caller, &catalog).await?;
                rows.extend(
                    namespaces.iter().map(|levels| vec![catalog.clone(), levels.join(".")]),
                );
            }
        }
        Show::Tables(name) => rows = relations(query, name.as_ref(), RelationKind::Table).await?,
        Show::Views(name) => rows = relations(query, name.as_ref(), RelationKind::View).await?,
        Show::CreateView(name) => rows.push(vec![view_statements::show_create(query, name).await?]),
        Show::CreateTable(name) => {
            let table = query.load(&names::target(query, name)?, Access::Read).await?;
            rows.push(vec![show_create::statement(&table)]);
        }
        Show::Columns(name) => return describe_table(query, name, columns(show)).await,
    }
    rows.sort();
    let schema = columns(show);
    let arrays = (0..schema.fields().len()).map(|index| texts(rows.iter().map(|row| &row[index])));
    Ok(RecordBatch::try_new(Arc::clone(&schema), arrays.collect())?)
}

async fn relations(
    query: &Query,
    within: Option<&ObjectName>,
    kind: RelationKind,
) -> Result<Vec<Vec<String>>> {
    let (lakehouse, caller) = (&query.service.lakehouse, &query.caller);
    let mut found = Vec::new();
    if within.is_some() || query.options.defaults.schema.is_some() {
        let (catalog, namespace) = names::namespace(query, within)?;
        found = match kind {
            RelationKind::Table => lakehouse.tables(caller, &catalog, &namespace).await?,
            RelationKind::View => lakehouse.views(caller, &catalog, &namespace).await?,
        };
    } else {
        let is_listed = |_: &[String], listed: RelationKind| listed == kind;
        for catalog in catalogs(query, None) {
            let all = lakehouse.relations_where(caller, &catalog, &is_listed, &|_| true).await?;
            found.extend(all.into_iter().map(|(name, _)| name));
        }
    }
    let row = |name: TableName| vec![name.catalog, name.namespace.join("."), name.table];
    Ok(found.into_iter().map(row).collect())
}

/// The named catalog, or the request's default, or else all.
fn catalogs(query: &Query, named: Option<String>) -> Vec<String> {
    let catalog = named.or_else(|| query.options.defaults.catalog.clone());
    catalog.map_or_else(|| query.service.lakehouse.catalogs(), |catalog| vec![catalog])
}

async fn describe_table(
    query: &Arc<Query>,
    name: &ObjectName,
    schema: SchemaRef,
) -> Result<RecordBatch> {
    let mut select = Box::new(selects::select_table(name.clone()));
    let (mut sources, reference) = (views::Sources::new(query), names::reference(query, name)?);
    sources.load(query, std::slice::from_ref(&reference)).await?;
    // The stored columns also describe a view that cannot run here.
    let fields = if let Some(view) = sources.view(&reference.name) {
        arrow_schema(&view.schema)?.fields().clone()
    } else {
        let planner =
            Planner::with_sources(query, &None, &mut select, Changed::Nothing, &mut sources)
                .await?;
        planner.query(select)?.schema().fields().clone()
    };
    let nullable: BooleanArray = fields.iter().map(|field| Some(field.is_nullable())).collect();
    let arrays = vec![
        texts(fields.iter().map(|field| field.name())),
        texts(fields.iter().map(|field| type_name(field.data_type()))),
        Arc::new(nullable),
    ];
    Ok(RecordBatch::try_new(schema, arrays)?)
}

/// Carries out a statement that returns nothing.
pub(crate) async fn define(
    query: &Arc<Query>,
    define: Define,
    parameters: &Parameters,
) -> Result<()> {
    let (lakehouse, caller) = (&query.service.lakehouse, &query.caller);
    query.permit(Access::Admin)?;
    let (outcome, tolerated) = match define {
        Define::CreateSchema { name, if_not_exists } => {
            let (catalog, namespace) = names::namespace(query, Some(&name))?;
            let outcome = lakehouse
                .change_namespace(caller, &catalog, &namespace, NamespaceChange::Create(&[]))
                .await;
            (outcome, if_not_exists.then_some(ErrorKind::Conflict))
        }
        Define::DropSchema { name, if_exists } => {
            let (catalog, namespace) = names::namespace(query, Some(&name))?;
            let outcome = lakehouse
                .change_namespace(caller, &catalog, &namespace, NamespaceChange::Drop)
                .await;
            (outcome, if_exists.then_some(ErrorKind::NotFound))
        }
        Define::CreateTable(table) => {
            let name = names::target(query, &table.name)?;
            let layout = table.declared(&Planner::new(query, &None))?;
            let outcome = write::create_empty(query, &name, layout).await;
            (outcome, table.if_not_exists.then_some(ErrorKind::Conflict))
        }
        Define::DropTable { name, if_exists } => {
            let outcome = lakehouse.drop_table(caller, &names::target(query, &name)?).await;
            (outcome, if_exists.then_some(ErrorKind::NotFound))
        }
        Define::PurgeTable { name, if_exists } => {
            let outcome = Box::pin(write::purge_table(query, &names::target(query, &name)?)).await;
            (outcome, if_exists.then_some(ErrorKind::NotFound))
        }
        Define::DropIndex(index) => (Box::pin(super::index::drop(query, index)).await, None),
        Define::CreateView(view) => {
            let outcome = Box::pin(view_statements::create(query, &view)).await;
            (outcome, view.if_not_exists.then_some(ErrorKind::Conflict))
        }
        Define::RenameView { name, to, if_exists } => {
            (Box::pin(view_statements::rename(query, &name, to, if_exists)).await, None)
        }
        Define::DropView { name, if_exists } => {
            let outcome =
                Box::pin(lakehouse.drop_view(caller, &names::target(query, &name)?)).await;
            (outcome, if_exists.then_some(ErrorKind::NotFound))
        }
        Define::UndropTable(name) => {
            (Box::pin(lakehouse.undrop_table(caller, &names::target(query, &name)?)).await, None)
        }
        Define::AlterTable(table) => {
            (Box::pin(alter::execute(query, table, parameters)).await, None)
        }
    };
    outcome.or_else(|error| if Some(error.kind) == tolerated { Ok(()) } else { Err(error) })
}
