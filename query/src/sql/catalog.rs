//! Statements that only list or change the catalog: `SHOW`, `DESCRIBE`, `CREATE`, `DROP` and `ALTER`.
//! `lakehouse` checks what the caller may see or change, and makes the requests.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, BooleanArray, RecordBatch, StringArray};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::sql::sqlparser::ast::{ObjectName, VisitorMut};

use super::parse::{Define, Show};
use super::planner::{Changed, Planner};
use super::{names, type_name, walk};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::{Access, Freshness, NamespaceChange};
use crate::service::Query;
use crate::write;

/// The columns of a listing.
pub fn columns(show: &Show) -> SchemaRef {
    let names: &[&str] = match show {
        Show::Catalogs => &["catalog"],
        Show::Schemas(_) => &["catalog", "schema"],
        Show::Tables(_) => &["catalog", "schema", "table"],
        Show::Columns(_) => &["column", "type"],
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
    let (lakehouse, defaults) = (&query.service.lakehouse, &query.options.defaults);
    let mut rows: Vec<Vec<String>> = Vec::new();
    match show {
        Show::Catalogs => rows.extend(lakehouse.catalogs().into_iter().map(|name| vec![name])),
        Show::Schemas(catalog) => {
            let found = namespaces(query, catalog.as_ref().map(names::catalog_spelling)).await?;
            rows.extend(
                found.into_iter().map(|(catalog, namespace)| vec![catalog, namespace.join(".")]),
            );
        }
        Show::Tables(name) => {
            let within = match (name, &defaults.schema) {
                (None, None) => namespaces(query, None).await?,
                (name, _) => vec![names::namespace(query, name.as_ref())?],
            };
            for (catalog, namespace) in within {
                let tables = lakehouse.tables(&query.caller, &catalog, &namespace).await?;
                rows.extend(
                    tables
                        .into_iter()
                        .map(|name| vec![name.catalog, name.namespace.join("."), name.table]),
                );
            }
        }
        Show::Columns(name) => return describe_table(query, name, columns(show)).await,
    }
    rows.sort();
    let schema = columns(show);
    let arrays = (0..schema.fields().len()).map(|index| texts(rows.iter().map(|row| &row[index])));
    Ok(RecordBatch::try_new(Arc::clone(&schema), arrays.collect())?)
}

async fn namespaces(query: &Query, catalog: Option<String>) -> Result<Vec<(String, Vec<String>)>> {
    let lakehouse = &query.service.lakehouse;
    let catalog = catalog.or_else(|| query.options.defaults.catalog.clone());
    let mut found = Vec::new();
    for catalog in catalog.map_or_else(|| lakehouse.catalogs(), |catalog| vec![catalog]) {
        let namespaces = lakehouse.namespaces(&query.caller, &catalog).await?;
        found.extend(namespaces.into_iter().map(|namespace| (catalog.clone(), namespace)));
    }
    Ok(found)
}

/// Gives every table in a statement this name.
struct Rename<'a>(&'a ObjectName);

impl VisitorMut for Rename<'_> {
    type Break = QueryError;

    fn post_visit_relation(&mut self, relation: &mut ObjectName) -> ControlFlow<QueryError> {
        relation.clone_from(self.0);
        ControlFlow::Continue(())
    }
}

async fn describe_table(
    query: &Arc<Query>,
    name: &ObjectName,
    schema: SchemaRef,
) -> Result<RecordBatch> {
    let (mut select, _) =
        super::parse::whole("SELECT * FROM t", |parser| Ok(parser.parse_query()?))?;
    walk::edit(&mut select, &mut Rename(name))?;
    let planner = Planner::with_tables(query, &None, &mut select, Changed::Nothing).await?;
    let fields = planner.query(select)?.schema().fields().clone();
    let nullable: BooleanArray = fields.iter().map(|field| Some(field.is_nullable())).collect();
    let arrays = vec![
        texts(fields.iter().map(|field| field.name())),
        texts(fields.iter().map(|field| type_name(field.data_type()))),
        Arc::new(nullable),
    ];
    Ok(RecordBatch::try_new(schema, arrays)?)
}

/// Carries out a statement that returns nothing.
pub(crate) async fn define(query: &Arc<Query>, define: Define) -> Result<()> {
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
            let definition =
                table.definition(Planner::new(query, &None).schema(&table.columns)?)?;
            let outcome = write::create_table(query, &name, definition).await;
            (outcome, table.if_not_exists.then_some(ErrorKind::Conflict))
        }
        Define::DropTable { name, if_exists } => {
            let outcome = lakehouse.drop_table(caller, &names::target(query, &name)?).await;
            (outcome, if_exists.then_some(ErrorKind::NotFound))
        }
        Define::DropIndex(index) => (Box::pin(super::index::drop(query, index)).await, None),
        Define::AddColumn { table, column, if_not_exists } => {
            let name = names::target(query, &table)?;
            let field = Planner::new(query, &None).schema(&[column])?.field(0).clone();
            let table = lakehouse.load(caller, &name, Access::Write, Freshness::Revalidate).await?;
            match table.metadata.current_schema().field_by_name_case_insensitive(field.name()) {
                Some(_) if if_not_exists => return Ok(()),
                Some(other) => {
                    let message = format!("{name} already has a column {}", other.name);
                    return Err(ErrorKind::Conflict.error(message));
                }
                None => (write::add_column(query, &name, field).await, None),
            }
        }
    };
    outcome.or_else(|error| if Some(error.kind) == tolerated { Ok(()) } else { Err(error) })
}
