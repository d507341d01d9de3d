//! An index as an Iceberg table: its columns, and the properties that hold its definition.
//! docs/search/S3_VECTORS.md documents this format.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Schema};
use iceberg::spec::{PrimitiveType, Type};
use nilas_search::vector::{Metric, Parameters};

use super::buckets::CREATED_AT;
use super::names::IndexName;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Access, Table};
use crate::scan::{TableScan, Version};
use crate::search::{Definition, Source};
use crate::service::Query;
use crate::write::TableDefinition;

/// The positions of the columns.
pub(crate) const KEY: usize = 0;
pub(crate) const VECTOR: usize = 1;
pub(crate) const METADATA: usize = 2;
const COLUMNS: [&str; 3] = ["key", "vector", "metadata"];
/// Catalogs number the top-level columns first, from 1.
const VECTOR_FIELD_ID: i32 = 2;

const VERSION_PROPERTY: &str = "nilas.vectors.version";
const VERSION: &str = "1";
const NON_FILTERABLE_PROPERTY: &str = "nilas.vectors.non-filterable-keys";

const STANDARD_PROPERTIES: [(&str, &str); 7] = [
    ("history.expire.max-snapshot-age-ms", "900000"),
    // Writes wait while files are compacted, and a read of one row decodes its row group.
    ("write.target-file-size-bytes", "67108864"),
    ("write.parquet.row-group-size-bytes", "8388608"),
    ("write.metadata.delete-after-commit.enabled", "true"),
    // Processes that write to the same index conflict often.
    ("commit.retry.num-retries", "30"),
    ("commit.retry.min-wait-ms", "10"),
    ("commit.retry.max-wait-ms", "500"),
];

/// An index as one caller loaded it.
pub(crate) struct Index {
    pub table: Arc<Table>,
    pub dimension: usize,
    pub metric: Metric,
    pub non_filterable: Vec<String>,
}

impl Index {
    /// The table of a new index.
    pub(crate) fn table_definition(
        query: &Query,
        dimension: usize,
        metric: Metric,
        non_filterable: &[String],
    ) -> TableDefinition {
        let parameters = Parameters { metric, ..Parameters::default() };
        let own = [
            (VERSION_PROPERTY, VERSION.to_owned()),
            (NON_FILTERABLE_PROPERTY, serde_json::json!(non_filterable).to_string()),
            (CREATED_AT, query.service.clock.wall().0.to_string()),
        ];
        let standard = STANDARD_PROPERTIES.map(|(name, value)| (name, value.to_owned()));
        let properties = own.into_iter().chain(standard).map(|(name, value)| (name.into(), value));
        let search = Definition { parameters, dimension, search_list: None };
        TableDefinition {
            schema: Arc::new(Schema::new(columns().to_vec())),
            partitioning: Vec::new(),
            properties: properties.chain([search.property(VECTOR_FIELD_ID)]).collect(),
        }
    }

    /// Loads an index, if the caller has that access to it.
    pub(crate) async fn load(query: &Query, name: &IndexName, access: Access) -> Result<Self> {
        Self::new(query.load(&name.table(query)?, access).await?)
    }

    /// Fails unless CreateIndex made the table, and its definition is intact.
    pub(crate) fn new(table: Arc<Table>) -> Result<Self> {
        let changed = |problem: &str| {
            ErrorKind::Conflict.error(format!("the table {} cannot be used: {problem}", table.name))
        };
        if version(&table)? != VERSION {
            return Err(changed("a later version of Nilas created it; upgrade this process"));
        }
        let fields = table.metadata.current_schema().as_struct().fields();
        let is = |kind: &Type, primitive| kind.as_primitive_type() == Some(&primitive);
        let has_columns = fields.iter().map(|field| &field.name).take(COLUMNS.len()).eq(COLUMNS)
            && [KEY, METADATA].iter().all(|&at| is(&fields[at].field_type, PrimitiveType::String))
            && matches!(&*fields[VECTOR].field_type,
                Type::List(list) if is(&list.element_field.field_type, PrimitiveType::Float));
        if !has_columns {
            return Err(changed("restore key, vector and metadata as its first columns"));
        }
        let definition = Definition::of(&table, fields[VECTOR].id)?.ok_or_else(|| {
            changed("DROP INDEX has removed its metric; run CREATE INDEX on the column vector, WITH (metric = 'cosine') or 'euclidean' as before")
        })?;
        let keys = table.metadata.properties().get(NON_FILTERABLE_PROPERTY);
        let non_filterable = serde_json::from_str(keys.map_or("[]", String::as_str))
            .map_err(|_| changed(&format!("set {NON_FILTERABLE_PROPERTY} to a JSON list")))?;
        let (dimension, metric) = (definition.dimension, definition.parameters.metric);
        Ok(Self { table, dimension, metric, non_filterable })
    }

    /// The rows of one snapshot.
    pub(crate) async fn source(&self, query: &Arc<Query>, version: &Version) -> Result<Source> {
        let schema = self.table.metadata.current_schema().clone();
        let scan = TableScan::new(query, self.table.clone(), version)?.with_schema(schema)?;
        Source::new(query, scan).await
    }
}

/// The format version of an index. This API never touches other tables, so to it they do not exist.
pub(crate) fn version(table: &Table) -> Result<&str> {
    table.metadata.properties().get(VERSION_PROPERTY).map(String::as_str).ok_or_else(|| {
        ErrorKind::NotFound.error(format!("the table {} is not a vector index", table.name))
    })
}

/// The columns of a new index.
pub(crate) fn columns() -> [Field; 3] {
    [
        Field::new(COLUMNS[KEY], DataType::Utf8, false),
        Field::new(COLUMNS[VECTOR], DataType::new_list(DataType::Float32, true), false),
        Field::new(COLUMNS[METADATA], DataType::Utf8, true),
    ]
}
