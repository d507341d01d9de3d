//! `CREATE OR REPLACE TABLE`: a new definition and new rows in one commit, for a table that keeps its history.
//! As in Spark, the snapshot is an append without a parent. Other engines' concurrent changes therefore fail their
//! validation, and no manifest of the new snapshot needs a column that is gone.

use std::sync::Arc;

use datafusion::execution::SendableRecordBatchStream;
use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt};
use iceberg::TableUpdate;
use iceberg::spec::{
    FormatVersion, NestedField, NestedFieldRef, Operation, PartitionSpec, PrimitiveType, Schema,
    SortOrder, TableMetadata, Transform, Type,
};
use nilas_iceberg::idempotency::REPLACED_SNAPSHOT;
use serde_json::json;

use super::alter::columns::can_become;
use super::alter::commit::Commit;
use super::alter::{guards, replacements, schema, settings};
use super::commit::Statement;
use super::creation::create_filled;
use super::data::{Order, write_rows};
use super::definition::{Layout, check_types};
use super::delivery::{Delivery, Request};
use super::partition_spec::NextSpec;
use super::removal::Removal;
use super::retries::Retries;
use super::snapshot::{Changes, write_snapshot};
use super::{Target, WriteResult, fields, load, reload};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::{Access, Freshness, LAST_ADDED, Table};
use crate::scan::children;
use crate::service::INDEX_PROPERTY_PREFIX;

/// Plans the new table from the current snapshots of its sources. It is called again after a conflict.
pub(crate) type Replacement<'a> =
    &'a (dyn Fn() -> BoxFuture<'a, Result<Content<'a>>> + Send + Sync);

type Start<'a> =
    Box<dyn Fn() -> BoxFuture<'a, Result<SendableRecordBatchStream>> + Send + Sync + 'a>;

/// A table's new definition, and its rows.
pub(crate) struct Content<'a> {
    /// The definition. Its properties are added to the table's.
    pub layout: Layout,
    /// Whether the columns are those of a query, and not declared.
    pub is_from_query: bool,
    /// Starts the query.
    pub rows: Start<'a>,
}

/// Replaces a table, or creates it if there is none.
pub(crate) async fn create_or_replace(
    target: &Target<'_>,
    replacement: Replacement<'_>,
) -> Result<WriteResult> {
    let Target { query, name, .. } = *target;
    query.permit(Access::Admin)?;
    let lakehouse = &query.service.lakehouse;
    match lakehouse.load(&query.caller, name, Access::Admin, Freshness::Revalidate).await {
        Ok(_) => {}
        Err(error) if error.kind == ErrorKind::NotFound => {
            let Content { layout, rows, .. } = replacement().await?;
            let rows = |_| -> BoxFuture<'_, Result<SendableRecordBatchStream>> { rows() };
            match create_filled(target, layout, &rows).boxed().await {
                // Another writer has created it meanwhile.
                Err(error) if error.kind == ErrorKind::Conflict => {}
                outcome => return outcome,
            }
        }
        Err(error) => return Err(error),
    }
    let mut statement = Statement::new(target);
    let result = replace(&mut statement, replacement).boxed().await;
    statement.finish(result).await
}

async fn replace(
    statement: &mut Statement<'_>,
    replacement: Replacement<'_>,
) -> Result<WriteResult> {
    let (target, files) = (statement.target, &mut statement.uncommitted);
    let query = target.query;
    let mut table = load(query, target.name).await?;
    let mut retries = Retries::new(&table)?;
    loop {
        if let Some(result) = target.replay(&table).await? {
            return Ok(result);
        }
        // The query reads this snapshot of the table or a later one, and after a later one the commit fails.
        let mut content = replacement().await?;
        if content.is_from_query {
            let earlier = table.metadata.current_schema().as_struct().fields();
            content.layout.columns = with_uuids(&content.layout.columns, earlier);
        }
        let (commit, empty) = redefine(target, &table, content.layout)?;
        let rows = (content.rows)().await?.map_err(QueryError::from);
        let added = write_rows(query, &empty, rows, Order::Arbitrary, files).await?;
        let (rows, removed) = (added.rows(), Removal::default());
        let changes = Changes { operation: Operation::Append, rows, added: vec![added], removed };
        let mut record = target.record(rows);
        let replaced = table.metadata.current_snapshot_id();
        record.extend(replaced.map(|id| (REPLACED_SNAPSHOT.to_owned(), id.to_string())));
        let nothing = changes.removed.apply(&empty).await?;
        let snapshot = write_snapshot(&empty, &changes, nothing, record, files).await?;
        let mut request = Request::new(&table, &snapshot);
        request.requirements.extend(commit.requirements);
        request.updates.splice(..0, commit.updates);
        if request.send(query, files, &mut retries).await? == Delivery::Committed {
            return Ok(WriteResult {
                rows,
                snapshot_id: Some(snapshot.snapshot_id()),
                replayed: false,
            });
        }
        files.discard_after(0);
        retries.after_conflict(target.name).await?;
        table = reload(query, &table).await?;
    }
}

/// The updates that give a table the new definition, and the table as it would be with them and without any snapshot.
fn redefine(target: &Target<'_>, table: &Table, layout: Layout) -> Result<(Commit, Arc<Table>)> {
    guards::refuse_for_vectors_api(table, "be replaced")?;
    let (metadata, mut commit) = (&*table.metadata, Commit::default());
    let mut given: Vec<_> =
        layout.properties.into_iter().map(|(key, it)| (key, Some(it))).collect();
    let version = settings::upgrade(table, &mut given, &mut commit)?;
    fields::check(&layout.columns, 0)?;
    let schema = schema::build(metadata, numbered(metadata, &layout.columns), Vec::new())?;
    check_types(&schema, version)?;
    settings::check(target.query, table, &schema, &given)?;
    let mut spec = NextSpec::new(metadata, &schema, version);
    spec.set(&layout.partitioning)?;
    let spec = spec.build()?;

    let mut changes = schema::dependent_properties(metadata, &schema)?;
    // An index is defined for vectors of one length and meaning.
    let indexes = metadata.properties().keys().filter(|key| key.starts_with(INDEX_PROPERTY_PREFIX));
    changes.extend(indexes.map(|key| (key.clone(), None)));
    changes.extend(given);
    changes.extend(replacements::record(metadata, &schema));
    let empty = table.with_metadata(empty_metadata(metadata, version, &schema, &spec, &changes)?);

    commit.assert_definition(metadata);
    commit.set_schema(metadata, &schema);
    commit.set_spec(metadata, &spec);
    if !metadata.default_sort_order().is_unsorted() {
        commit.updates.extend([
            TableUpdate::AddSortOrder { sort_order: SortOrder::unsorted_order() },
            TableUpdate::SetDefaultSortOrder { sort_order_id: LAST_ADDED.into() },
        ]);
    }
    commit.change_properties(changes);
    Ok((commit, Arc::new(empty)))
}

/// A query returns a UUID as 16 plain bytes. Such a column stays a UUID if it was one.
fn with_uuids(columns: &[NestedFieldRef], earlier: &[NestedFieldRef]) -> Vec<NestedFieldRef> {
    let restore = |new: &NestedFieldRef| {
        let Some(old) = earlier.iter().find(|old| old.name == new.name) else { return new.clone() };
        let field_type = match (&*old.field_type, &*new.field_type) {
            (Type::Primitive(PrimitiveType::Uuid), Type::Primitive(PrimitiveType::Fixed(16))) => {
                PrimitiveType::Uuid.into()
            }
            (old, new) => fields::with_children(new, with_uuids(&children(new), &children(old))),
        };
        Arc::new(NestedField { field_type: Box::new(field_type), ..NestedField::clone(new) })
    };
    columns.iter().map(restore).collect()
}

/// A column keeps the ID of the one with its name, if that one's files could be read as its type. So does a column
/// that has given its name to a partition field, even with another type or after it was dropped: no other ID may have
/// that name.
fn numbered(metadata: &TableMetadata, columns: &[NestedFieldRef]) -> Vec<NestedFieldRef> {
    let partition_fields = || metadata.partition_specs_iter().flat_map(|spec| spec.fields());
    let names_partition = |old: &NestedField| {
        let mut own = partition_fields().filter(|field| field.source_id == old.id);
        own.any(|field| field.transform == Transform::Identity && field.name == old.name)
    };
    let continues = |old: &NestedField, new: &NestedField| {
        let mut own = partition_fields().filter(|field| field.source_id == old.id);
        can_become(&old.field_type, &new.field_type)
            || names_partition(old)
                && own.all(|it| it.transform.result_type(&new.field_type).is_ok())
    };
    let current = metadata.current_schema();
    let all = metadata.schemas_iter().flat_map(|schema| schema.as_struct().fields());
    let dropped = all.filter(|old| current.field_by_id(old.id).is_none() && names_partition(old));
    let earlier: Vec<_> = current.as_struct().fields().iter().chain(dropped).cloned().collect();
    fields::number(columns, &earlier, &continues, &mut metadata.last_column_id())
}

/// What the writers of files and snapshots need. `iceberg`'s builder cannot make it, since it refuses some specs of
/// format version 1.
fn empty_metadata(
    old: &TableMetadata,
    version: FormatVersion,
    schema: &Schema,
    spec: &PartitionSpec,
    changes: &[(String, Option<String>)],
) -> Result<TableMetadata> {
    let mut properties = old.properties().clone();
    for (key, value) in changes {
        match value {
            Some(value) => properties.insert(key.clone(), value.clone()),
            None => properties.remove(key),
        };
    }
    let document = json!({
        "format-version": version,
        "table-uuid": old.uuid(),
        "location": old.location(),
        "last-sequence-number": old.last_sequence_number(),
        "next-row-id": old.next_row_id(),
        "last-updated-ms": old.last_updated_ms(),
        "snapshot-log": Vec::from_iter(old.history().last()),
        "last-column-id": old.last_column_id().max(schema.highest_field_id()),
        "schemas": [schema],
        "current-schema-id": schema.schema_id(),
        "last-partition-id": spec.highest_field_id().unwrap_or(0).max(old.last_partition_id()),
        "partition-specs": [spec],
        "default-spec-id": spec.spec_id(),
        "sort-orders": [SortOrder::unsorted_order()],
        "default-sort-order-id": SortOrder::unsorted_order().order_id,
        "properties": properties,
    });
    serde_json::from_value(document).map_err(|error| {
        ErrorKind::Internal.error(format!("the table's new metadata is not valid: {error}"))
    })
}
