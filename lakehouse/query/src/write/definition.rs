//! The columns, partitioning and properties of a new table, and the request that creates it.
//! A definition that no write could use is refused before the catalog sees it.

use iceberg::TableCreation;
use iceberg::spec::{FormatVersion, NestedFieldRef, Schema, TableProperties};
use nilas_base::HashMap;

use super::partition_spec::{self, PartitionTerm};
use super::{TableDefinition, fields, properties, schema};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::TableName;
use crate::service::Query;

/// A table in Iceberg's own types, which can say more than Arrow's.
#[derive(Clone)]
pub(crate) struct Layout {
    /// The columns. Their IDs have no meaning yet.
    pub columns: Vec<NestedFieldRef>,
    /// The partition fields.
    pub partitioning: Vec<PartitionTerm>,
    /// Iceberg table properties, including `format-version`.
    pub properties: HashMap<String, String>,
}

impl Layout {
    /// The schema of a new table.
    pub(crate) fn schema(&self) -> Result<Schema> {
        fields::check(&self.columns, 0)?;
        let columns = fields::number_anew(&self.columns, &mut 0);
        Schema::builder().with_fields(columns).build().map_err(invalid)
    }
}

impl TryFrom<TableDefinition> for Layout {
    type Error = QueryError;

    fn try_from(definition: TableDefinition) -> Result<Self> {
        let terms = definition.partitioning.into_iter();
        Ok(Self {
            columns: schema::struct_fields(definition.schema.fields(), &mut 0)?,
            partitioning: terms.map(|(name, kind)| PartitionTerm::of_column(name, kind)).collect(),
            properties: definition.properties,
        })
    }
}

/// What to send to the catalog for a new table.
pub(crate) fn creation(query: &Query, name: &TableName, layout: Layout) -> Result<TableCreation> {
    let schema = layout.schema()?;
    let mut properties = layout.properties;
    let version = properties.entry(TableProperties::PROPERTY_FORMAT_VERSION.into());
    let needed = if has_defaults(&schema) { "3" } else { "2" };
    let format_version = properties::format_version(version.or_insert_with(|| needed.into()))?;
    check_types(&schema, format_version)?;
    properties::check_values(&properties)?;
    properties::check_paths(query, None, &properties)?;
    Ok(TableCreation::builder()
        .name(name.table.clone())
        .partition_spec(partition_spec::first(&schema, &layout.partitioning)?)
        .schema(schema)
        .properties(properties)
        .format_version(format_version)
        .build())
}

fn has_defaults(schema: &Schema) -> bool {
    schema.field_id_to_fields().values().any(|field| field.write_default.is_some())
}

/// Fails if a column has a type or a default that the format version lacks.
pub(crate) fn check_types(schema: &Schema, version: FormatVersion) -> Result<()> {
    if version < FormatVersion::V3 && has_defaults(schema) {
        let message =
            "a DEFAULT needs format version 3; set the table property 'format-version' = 3";
        return Err(ErrorKind::InvalidInput.error(message));
    }
    schema.check_format_compatibility(version).map_err(|error| {
        let message = format!("{}; set the table property 'format-version' = 3", error.message());
        ErrorKind::InvalidInput.error(message)
    })
}

/// The error for a definition that `iceberg` refuses.
pub(crate) fn invalid(error: iceberg::Error) -> QueryError {
    ErrorKind::InvalidInput.error(format!("the table definition is not valid: {}", error.message()))
}
