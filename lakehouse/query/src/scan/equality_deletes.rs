//! Reads equality delete files into key sets.
//! A key may be a member of a struct, or a column that has been dropped since.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, new_empty_array};
use datafusion::arrow::compute::{is_null, nullif};
use datafusion::error::Result;
use datafusion::execution::memory_pool::MemoryReservation;
use futures::{StreamExt, TryStreamExt, stream};
use iceberg::spec::{
    Literal, NestedField, NestedFieldRef, Schema, StructType, TableMetadata, Type,
};

use super::key_set::{KeySet, Keys, Rank};
use super::plan::{LiveFile, damaged};
use super::schema::column;
use super::storage::Storage;

/// Delete files that one key set loads at a time.
const FILES_IN_FLIGHT_MAX: usize = 8;

/// The keys of a series of delete files that have the same key columns.
pub(super) struct DeletedKeys {
    pub set: KeySet,
    _reservation: MemoryReservation,
}

impl DeletedKeys {
    /// `fields` are from [`key_fields`].
    pub(crate) async fn load(
        storage: Arc<Storage>,
        fields: Vec<NestedFieldRef>,
        files: Vec<LiveFile>,
    ) -> Result<Self> {
        let decoded = storage.reservation();
        let batches: Vec<Keys> = stream::iter(0..files.len())
            .map(|index| read_keys(&storage, &files[index], index as Rank + 1, &fields, &decoded))
            .buffered(FILES_IN_FLIGHT_MAX)
            .try_concat()
            .await?;
        let types = fields.iter().map(|field| {
            Ok(key(&new_empty_array(column(field)?.data_type()))?.data_type().clone())
        });
        let reservation = storage.reservation();
        let set = KeySet::new(&types.collect::<Result<Vec<_>>>()?, &batches, &reservation)?;
        Ok(Self { set, _reservation: reservation })
    }
}

async fn read_keys(
    storage: &Storage,
    file: &LiveFile,
    rank: Rank,
    fields: &[NestedFieldRef],
    reservation: &MemoryReservation,
) -> Result<Vec<Keys>> {
    let mut batches = Vec::new();
    let read = storage.read_deletes(file, fields, |columns| {
        for column in &columns {
            reservation.try_grow(column.to_data().get_slice_memory_size()?)?;
        }
        batches.push((rank, columns.iter().map(key).collect::<Result<_>>()?));
        Ok(())
    });
    read.await?;
    Ok(batches)
}

/// For each key of `file`, the top-level field that holds it, without any other struct members.
pub(super) fn key_fields(
    file: &LiveFile,
    schema: &Schema,
    metadata: &TableMetadata,
) -> Result<Vec<NestedFieldRef>> {
    let ids = file.entry.data_file().equality_ids().unwrap_or_default();
    let fields = ids.iter().map(|&id| {
        path_to(schema.as_struct(), id).or_else(|| {
            // The latest schema has the widest type.
            let schemas = metadata.schemas_iter().filter(|old| old.field_by_id(id).is_some());
            path_to(schemas.max_by_key(|old| old.schema_id())?.as_struct(), id)
        })
    });
    let fields = fields.collect::<Option<Vec<_>>>().filter(|fields| !fields.is_empty());
    fields.ok_or_else(|| {
        let reason = format_args!("its equality IDs {ids:?} are not primitive fields of the table");
        damaged(file.entry.file_path(), reason).into()
    })
}

fn path_to(parent: &StructType, id: i32) -> Option<NestedFieldRef> {
    parent.fields().iter().find_map(|field| match &*field.field_type {
        Type::Primitive(_) if field.id == id => Some(field.clone()),
        Type::Struct(members) => {
            let narrowed = Type::Struct(StructType::new(vec![path_to(members, id)?]));
            let mut parent = NestedField::new(field.id, &field.name, narrowed, field.required);
            let default = field.initial_default.as_ref();
            parent.initial_default = default.map(|_| Literal::Struct([None].into_iter().collect()));
            Some(Arc::new(parent))
        }
        _ => None,
    })
}

/// The key inside a column of one of [`key_fields`]. It is null where a struct around it is.
pub(super) fn key(column: &ArrayRef) -> Result<ArrayRef> {
    match column.as_struct_opt() {
        Some(parent) => Ok(nullif(&key(parent.column(0))?, &is_null(parent)?)?),
        None => Ok(column.clone()),
    }
}
