//! Checks the definitions of new tables, and adds columns.
//! A definition that no write could use is refused before the catalog sees it.

use std::sync::Arc;

use datafusion::arrow::datatypes::Field;
use iceberg::spec::{
    FormatVersion, PartitionSpec, PrimitiveType, Schema, TableProperties, Transform, Type,
};
use iceberg::{TableCreation, TableRequirement, TableUpdate};

use super::retries::Retries;
use super::{TableDefinition, load, parquet_format, reload, schema};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::{CommitOutcome, LAST_ADDED, TableName};
use crate::service::Query;

/// What to send to the catalog for a new table.
pub fn creation(name: &TableName, definition: TableDefinition) -> Result<TableCreation> {
    let columns = schema::columns(definition.schema.fields(), &[], 0)?;
    let schema = Schema::builder().with_fields(columns).build().map_err(invalid)?;
    let mut properties = definition.properties;
    let version = properties.entry(TableProperties::PROPERTY_FORMAT_VERSION.into());
    let format_version = match version.or_insert_with(|| "2".into()).as_str() {
        "1" => FormatVersion::V1,
        "2" => FormatVersion::V2,
        "3" => FormatVersion::V3,
        other => {
            return Err(ErrorKind::InvalidInput
                .error(format!("format-version must be 1, 2 or 3, not '{other}'")));
        }
    };
    let creation = TableCreation::builder()
        .name(name.table.clone())
        .partition_spec(partition_spec(&schema, &definition.partitioning)?.into_unbound())
        .schema(schema)
        .properties(properties)
        .format_version(format_version)
        .build();
    check_properties(&TableProperties::new(&creation.properties))?;
    Ok(creation)
}

/// Adds an optional column after the last one.
pub(crate) async fn add_column(query: &Arc<Query>, name: &TableName, field: Field) -> Result<()> {
    if !field.is_nullable() {
        return Err(ErrorKind::Unsupported
            .error("a new column cannot be NOT NULL, because existing rows have no value for it"));
    }
    let field = [Arc::new(field)];
    let mut table = load(query, name).await?;
    let mut retries = Retries::new(&table)?;
    loop {
        let metadata = table.metadata.clone();
        let current = metadata.current_schema();
        let added =
            schema::columns(&field, current.as_struct().fields(), metadata.last_column_id())?;
        let schema_id =
            metadata.schemas_iter().map(|schema| schema.schema_id()).max().unwrap_or(0) + 1;
        let schema = Schema::clone(current)
            .into_builder()
            .with_fields(added.clone())
            .with_schema_id(schema_id);
        let requirements = vec![
            TableRequirement::CurrentSchemaIdMatch {
                current_schema_id: metadata.current_schema_id(),
            },
            TableRequirement::LastAssignedFieldIdMatch {
                last_assigned_field_id: metadata.last_column_id(),
            },
        ];
        let updates = vec![
            TableUpdate::AddSchema { schema: schema.build().map_err(invalid)? },
            TableUpdate::SetCurrentSchema { schema_id: LAST_ADDED },
        ];
        let commit = query.service.lakehouse.commit(&query.caller, &table, requirements, updates);
        let outcome = commit.await?;
        if matches!(outcome, CommitOutcome::Committed) {
            return Ok(());
        }
        table = reload(query, &table).await?;
        if table.metadata.current_schema().as_struct().fields().contains(&added[0]) {
            return Ok(());
        }
        retries.after(outcome, name).await?;
    }
}

/// Names the partition fields as Iceberg's Java library does.
fn partition_spec(schema: &Schema, partitioning: &[(String, Transform)]) -> Result<PartitionSpec> {
    let mut spec = PartitionSpec::builder(schema.clone());
    for (column, transform) in partitioning {
        let is_uuid = schema
            .field_by_name(column)
            .is_some_and(|field| *field.field_type == Type::Primitive(PrimitiveType::Uuid));
        let name = match *transform {
            Transform::Identity if is_uuid => {
                let message = format!(
                    "partitioning by a uuid is not supported; partition by a bucket of \"{column}\""
                );
                return Err(ErrorKind::Unsupported.error(message));
            }
            Transform::Bucket(size) | Transform::Truncate(size)
                if size == 0 || i32::try_from(size).is_err() =>
            {
                let message =
                    format!("the number in {transform} must be between 1 and {}", i32::MAX);
                return Err(ErrorKind::InvalidInput.error(message));
            }
            Transform::Identity => column.clone(),
            Transform::Bucket(_) => format!("{column}_bucket"),
            Transform::Truncate(_) => format!("{column}_trunc"),
            other => format!("{column}_{other}"),
        };
        spec = spec.add_partition_field(column, name, *transform).map_err(invalid)?;
    }
    spec.build().map_err(invalid)
}

/// A malformed property would otherwise fail every later write.
fn check_properties(properties: &TableProperties<'_>) -> Result<()> {
    let checks = [
        properties.commit_num_retries().err(),
        properties.commit_min_retry_wait_ms().err(),
        properties.commit_max_retry_wait_ms().err(),
        properties.commit_total_retry_timeout_ms().err(),
        properties.write_target_file_size_bytes().err(),
        properties.parquet_row_group_size_bytes().err(),
        properties.parquet_page_size_bytes().err(),
        properties.parquet_page_row_limit().err(),
        properties.parquet_dict_size_bytes().err(),
        properties.max_snapshot_age_ms().err(),
        properties.min_snapshots_to_keep().err(),
        properties.max_ref_age_ms().err(),
        properties.gc_enabled().err(),
    ];
    if let Some(error) = checks.into_iter().flatten().next() {
        return Err(invalid(error));
    }
    if properties.encryption_key_id().map_err(invalid)?.is_some() {
        return Err(ErrorKind::Unsupported.error("table encryption is not supported"));
    }
    parquet_format::compression(properties.parquet_compression_codec().map_err(invalid)?).map(drop)
}

fn invalid(error: iceberg::Error) -> QueryError {
    ErrorKind::InvalidInput.error(format!("the table definition is not valid: {}", error.message()))
}
