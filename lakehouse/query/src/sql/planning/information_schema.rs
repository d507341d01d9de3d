//! The tables `schemata`, `tables`, `views` and `columns` of `information_schema`, with what the caller may see.
//! Each begins with the names of a catalog, a schema and a table. A filter on those is evaluated as soon as they are
//! known, so that only the matching schemas are listed and only the matching tables are loaded.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, RecordBatch, StringArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::DFSchema;
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::expr_rewriter::unnormalize_col;
use datafusion::physical_plan::PhysicalExpr;
use futures::{FutureExt, StreamExt, stream};
use iceberg::spec::{NestedField, PrimitiveType};

use super::views::stored_type;
use crate::error::Result;
use crate::lakehouse::{Access, NameDefaults, RelationKind, TableName, unless_unreadable};
use crate::search::{Deferred, Wanted};
use crate::service::Query;

/// The schema's own name.
const NAME: &str = "information_schema";
const LOADS_IN_FLIGHT_MAX: usize = 8;
const ROWS_ESTIMATE: usize = 1000;

/// A table of `information_schema`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listing {
    Schemata,
    Tables,
    Views,
    Columns,
}

/// The values of a row as text.
type Row = Vec<Option<String>>;

/// The table of `information_schema` that a name refers to, if any. Its catalog is empty if it covers all.
pub(crate) fn find(
    query: &Query,
    parts: &[String],
    defaults: &NameDefaults,
) -> Result<Option<(TableName, Listing)>> {
    let (catalog, schema, table) = match parts {
        [table] => (defaults.catalog.as_ref(), defaults.schema.as_ref(), table),
        [schema, table] => (defaults.catalog.as_ref(), Some(schema), table),
        [catalog, schema, table] => (Some(catalog), Some(schema), table),
        _ => return Ok(None),
    };
    let Some(listing) = Listing::named(table).filter(|_| schema.is_some_and(|it| it == NAME))
    else {
        return Ok(None);
    };
    let name = match catalog {
        Some(_) => query.service.lakehouse.table_name(parts, defaults)?,
        None => {
            TableName { catalog: String::new(), namespace: vec![NAME.into()], table: table.clone() }
        }
    };
    Ok(Some((name, listing)))
}

impl Listing {
    fn named(name: &str) -> Option<Self> {
        match name {
            "schemata" => Some(Self::Schemata),
            "tables" => Some(Self::Tables),
            "views" => Some(Self::Views),
            "columns" => Some(Self::Columns),
            _ => None,
        }
    }

    fn schema(self) -> Schema {
        let text = |name: &str| Field::new(name, DataType::Utf8, true);
        let number = |name: &str| Field::new(name, DataType::Int64, true);
        let table = ["table_catalog", "table_schema", "table_name"].map(text);
        Schema::new(match self {
            Self::Schemata => vec![text("catalog_name"), text("schema_name")],
            Self::Tables => [&table[..], &[text("table_type")]].concat(),
            Self::Views => [&table[..], &[text("view_definition"), text("dialect")]].concat(),
            Self::Columns => {
                let column = [
                    text("column_name"),
                    number("ordinal_position"),
                    text("column_default"),
                    text("is_nullable"),
                    text("data_type"),
                    number("numeric_precision"),
                    number("numeric_scale"),
                    text("comment"),
                ];
                [&table[..], &column].concat()
            }
        })
    }
}

/// One such table. An empty `catalog` stands for all.
pub(crate) fn provider(
    query: &Arc<Query>,
    listing: Listing,
    catalog: &str,
) -> Arc<dyn TableProvider> {
    let mut catalogs = query.service.lakehouse.catalogs();
    catalogs.retain(|name| catalog.is_empty() || name == catalog);
    let run = move |query: Arc<Query>, wanted: Wanted| {
        let filters = NameFilters::new(&query.session(), &listing.schema(), &wanted.filters);
        let table = InformationSchema { query, listing, catalogs: catalogs.clone() };
        let rows = async move {
            let rows = table.batch(&table.rows(&filters).await?)?;
            Ok((rows.project(&wanted.columns)?, format!("{listing:?}")))
        };
        rows.boxed()
    };
    Arc::new(Deferred::new(NAME, query, Arc::new(listing.schema()), ROWS_ESTIMATE, run))
}

struct InformationSchema {
    query: Arc<Query>,
    listing: Listing,
    catalogs: Vec<String>,
}

impl InformationSchema {
    async fn rows(&self, filters: &NameFilters) -> Result<Vec<Row>> {
        let (lakehouse, caller) = (&self.query.service.lakehouse, &self.query.caller);
        let mut rows = Vec::new();
        for catalog in self.catalogs.iter().filter(|catalog| filters.may_match(&[catalog])) {
            let is_wanted = |levels: &[String]| filters.may_match(&[catalog, &levels.join(".")]);
            if self.listing == Listing::Schemata {
                let found =
                    lakehouse.namespaces_where(caller, catalog, |it| Ok(is_wanted(it))).await?;
                rows.extend(found.iter().map(|it| vec![Some(catalog.clone()), Some(it.join("."))]));
                continue;
            }
            let is_table_wanted = |name: &TableName| {
                filters.may_match(&[catalog, &name.namespace.join("."), &name.table])
            };
            let is_listed = |levels: &[String], kind: RelationKind| {
                (self.listing != Listing::Views || kind == RelationKind::View) && is_wanted(levels)
            };
            let names =
                lakehouse.relations_where(caller, catalog, &is_listed, &is_table_wanted).await?;
            let mut tables = stream::iter(0..names.len())
                .map(|index| self.rows_of(&names[index].0, names[index].1))
                .buffered(LOADS_IN_FLIGHT_MAX);
            while let Some(table) = tables.next().await {
                rows.extend(table?);
            }
        }
        Ok(rows)
    }

    /// A table that cannot be read has no columns here.
    async fn rows_of(&self, name: &TableName, kind: RelationKind) -> Result<Vec<Row>> {
        let start = [name.catalog.clone(), name.namespace.join("."), name.table.clone()].map(Some);
        if kind == RelationKind::View {
            let rows = self.rows_of_view(name).await?;
            return Ok(rows.iter().map(|rest| [&start[..], &rest[..]].concat()).collect());
        }
        if self.listing == Listing::Tables {
            return Ok(vec![[&start[..], &[Some("BASE TABLE".to_owned())]].concat()]);
        }
        let Some(table) = unless_unreadable(self.query.load(name, Access::Read).await)? else {
            return Ok(Vec::new());
        };
        let fields = table.metadata.current_schema().as_struct().fields().iter().zip(1..);
        Ok(fields
            .map(|(field, position)| [&start[..], &column(field, position)].concat())
            .collect())
    }

    /// The values after the view's name. A view that cannot be read has no columns and no definition here.
    async fn rows_of_view(&self, name: &TableName) -> Result<Vec<Row>> {
        if self.listing == Listing::Tables {
            return Ok(vec![vec![Some("VIEW".to_owned())]]);
        }
        let loaded = self.query.service.lakehouse.view(&self.query.caller, name).await;
        let view = unless_unreadable(loaded.and_then(|view| view.definition))?;
        if self.listing == Listing::Views {
            let (sql, dialect) = view.map(|view| (view.sql, view.dialect)).unzip();
            return Ok(vec![vec![sql, dialect]]);
        }
        let fields = view.iter().flat_map(|view| view.schema.as_struct().fields());
        Ok(fields.zip(1..).map(|(field, position)| column(field, position)).collect())
    }

    fn batch(&self, rows: &[Row]) -> Result<RecordBatch> {
        let (schema, mut arrays) = (Arc::new(self.listing.schema()), Vec::new());
        for (index, field) in schema.fields().iter().enumerate() {
            let texts: StringArray = rows.iter().map(|row| row[index].as_deref()).collect();
            arrays.push(cast(&texts, field.data_type())?);
        }
        Ok(RecordBatch::try_new(schema, arrays)?)
    }
}

/// The values from `column_name` on.
fn column(field: &NestedField, position: usize) -> Row {
    let kind = &*field.field_type;
    let default = field.write_default.clone().and_then(|value| value.try_into_json(kind).ok());
    let (precision, scale) = match kind.as_primitive_type() {
        Some(PrimitiveType::Decimal { precision, scale }) => (Some(precision), Some(scale)),
        _ => (None, None),
    };
    vec![
        Some(field.name.clone()),
        Some(position.to_string()),
        default.map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned)),
        Some(if field.required { "NO" } else { "YES" }.to_owned()),
        Some(stored_type(kind)),
        precision.map(u32::to_string),
        scale.map(u32::to_string),
        field.doc.clone(),
    ]
}

/// For the first one, two and three columns: their schema, and the filters that use no other column.
struct NameFilters(Vec<(SchemaRef, Vec<Arc<dyn PhysicalExpr>>)>);

impl NameFilters {
    fn new(state: &dyn Session, schema: &Schema, filters: &[Expr]) -> Self {
        let level = |count: usize| {
            let names = Arc::new(Schema::new(schema.fields().get(..count)?.to_vec()));
            let known = DFSchema::try_from(Arc::clone(&names)).ok()?;
            let plan =
                |it: &Expr| state.create_physical_expr(unnormalize_col(it.clone()), &known).ok();
            Some((names, filters.iter().filter(|it| !it.is_volatile()).filter_map(plan).collect()))
        };
        Self((1..=3).map_while(level).collect())
    }

    /// A filter that fails excludes nothing. Its error could show a name that the caller may not see.
    fn may_match(&self, names: &[&String]) -> bool {
        let (schema, filters) = &self.0[names.len() - 1];
        let array =
            |name: &&String| -> ArrayRef { Arc::new(StringArray::from(vec![name.as_str()])) };
        let Ok(row) = RecordBatch::try_new(Arc::clone(schema), names.iter().map(array).collect())
        else {
            return true;
        };
        filters.iter().all(|filter| {
            let value = filter.evaluate(&row).and_then(|value| value.into_array(1)).ok();
            let value = value.as_ref().and_then(|value| value.as_boolean_opt());
            value.is_none_or(|value| value.is_valid(0) && value.value(0))
        })
    }
}
