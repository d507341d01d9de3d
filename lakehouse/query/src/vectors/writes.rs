//! PutVectors and DeleteVectors: checks each request as a whole, and commits a group of them as one snapshot.
//! The commit deletes the rows that hold the keys in its base snapshot, and is planned again after a conflict,
//! so no key appears twice however many processes write.

use std::collections::BTreeMap;
use std::iter::repeat_n;
use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, BooleanArray, Float32Array, ListArray, RecordBatch, StringArray, UInt32Array,
    new_null_array,
};
use datafusion::arrow::buffer::OffsetBuffer;
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::execution::SendableRecordBatchStream;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::future::BoxFuture;
use futures::{FutureExt, stream};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::index::{self, Index};
use super::input::{Input, check_keys, within};
use super::names::IndexName;
use super::{invalid, keys};
use crate::caller::Caller;
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::{Access, Table};
use crate::scan::{FILE_COLUMN, POSITION_COLUMN, Reads, Version};
use crate::service::Query;
use crate::write::{self, Target};

const KEYS_MAX: usize = 500;
/// Counted without white space and needless escapes.
const METADATA_BYTES_MAX: usize = 40 << 10;
/// Metadata is stored as it was sent, and an escape takes up to six bytes for one.
const METADATA_TEXT_BYTES_MAX: usize = 6 * METADATA_BYTES_MAX;

/// A request that has been checked and authorised.
pub(crate) struct Write {
    pub caller: Arc<Caller>,
    /// The table that it was checked against.
    pub table: Arc<Table>,
    /// Each key with its new content, or none to delete it.
    changes: Vec<(String, Option<Content>)>,
    pub memory: MemoryReservation,
}

struct Content {
    vector: Vec<f32>,
    metadata: Option<String>,
}

pub(crate) async fn put(query: &Query, mut input: Input<'_>) -> Result<Write> {
    let name = IndexName::of(&mut input)?;
    let vectors: Vec<&RawValue> = input.required("vectors")?;
    input.finish()?;
    within("the number of vectors", vectors.len(), 1..=KEYS_MAX)?;
    let index = Index::load(query, &name, Access::Write).await?;
    if let Ok(changes) = changes_of(&index, &vectors) {
        return Write::new(query, index, changes);
    }
    // Another process may have changed the index since it was cached, and clients do not retry a refusal.
    let index = Index::new(write::load(query, &index.table.name).await?)?;
    let changes = changes_of(&index, &vectors)?;
    Write::new(query, index, changes)
}

fn changes_of(index: &Index, vectors: &[&RawValue]) -> Result<Vec<(String, Option<Content>)>> {
    let mut changes = Vec::new();
    for vector in vectors {
        let mut input = Input::parse(vector.get().as_bytes())?;
        let key: String = input.required("key")?;
        check_keys([key.as_str()].into_iter(), 1)?;
        let content = content(index, input).map_err(|error| QueryError {
            message: format!("cannot put the key {key:?}: {error}; nothing was written"),
            ..error
        })?;
        changes.push((key, Some(content)));
    }
    check_keys(changes.iter().map(|(key, _)| key.as_str()), KEYS_MAX)?;
    Ok(changes)
}

fn content(index: &Index, mut input: Input<'_>) -> Result<Content> {
    let vector = input.vector("data")?;
    index.metric.check(&vector, index.dimension).map_err(|reason| invalid(reason.to_string()))?;
    let metadata = input.optional::<&RawValue>("metadata")?.map(RawValue::get);
    metadata.map(check_metadata).transpose()?;
    input.finish()?;
    Ok(Content { vector, metadata: metadata.map(str::to_owned) })
}

fn check_metadata(text: &str) -> Result<()> {
    let too_large = || invalid(format!("metadata may take at most {METADATA_BYTES_MAX} bytes"));
    if text.len() > METADATA_TEXT_BYTES_MAX {
        return Err(too_large());
    }
    let object: Map<String, Value> = serde_json::from_str(text)
        .map_err(|error| invalid(format!("metadata must be a JSON object: {error}")))?;
    let is_too_large = text.len() > METADATA_BYTES_MAX
        && Value::Object(object).to_string().len() > METADATA_BYTES_MAX;
    if is_too_large { Err(too_large()) } else { Ok(()) }
}

pub(crate) async fn delete(query: &Query, mut input: Input<'_>) -> Result<Write> {
    let (name, keys) = (IndexName::of(&mut input)?, input.keys(KEYS_MAX)?);
    input.finish()?;
    let index = Index::load(query, &name, Access::Write).await?;
    Write::new(query, index, keys.into_iter().map(|key| (key, None)).collect())
}

impl Write {
    fn new(query: &Query, index: Index, changes: Vec<(String, Option<Content>)>) -> Result<Self> {
        let content_bytes = |content: &Content| {
            size_of_val(&content.vector[..]) + content.metadata.as_ref().map_or(0, String::len)
        };
        let bytes = changes.iter().map(|change| {
            size_of_val(change) + change.0.len() + change.1.as_ref().map_or(0, content_bytes)
        });
        let memory = write::reservation(query, "vectors that wait for a commit");
        // The commit makes a copy in Arrow's format.
        memory.try_grow(2 * bytes.sum::<usize>())?;
        Ok(Self { caller: query.caller.clone(), table: index.table, changes, memory })
    }
}

/// Commits writes to one table as if they ran in order.
pub(crate) async fn commit(query: &Arc<Query>, writes: &[Write]) -> Result<()> {
    let checked = &writes[0].table;
    let changes = writes.iter().flat_map(|write| &write.changes);
    let last: BTreeMap<&str, _> = changes.map(|(key, content)| (key.as_str(), content)).collect();
    let keys: Vec<&str> = last.keys().copied().collect();
    let inserted = last.iter().filter_map(|(key, content)| Some((*key, content.as_ref()?)));
    let (keys, inserted) = (&keys, &inserted_rows(&inserted.collect::<Vec<_>>())?);
    let rows = |table: Arc<Table>| -> BoxFuture<'_, Result<SendableRecordBatchStream>> {
        Box::pin(async move {
            if table.metadata.uuid() != checked.metadata.uuid() {
                let message = format!("{} was deleted and created again", table.name);
                return Err(ErrorKind::Conflict.error(message));
            }
            let source = Index::new(table)?.source(query, &Version::Current).await?;
            let found = keys::find(&source, keys).await?;
            let path = |file: usize| source.files()[file].data.entry.file_path();
            let deleted = found.iter().map(|&(_, (file, position))| (path(file), position));
            let batches = [Ok(deleted_rows(deleted.unzip())?), Ok(inserted.clone())];
            let rows = RecordBatchStreamAdapter::new(inserted.schema(), stream::iter(batches));
            Ok(Box::pin(rows) as SendableRecordBatchStream)
        })
    };
    let target = Target { query, name: &checked.name, branch: None, digest: [0; 32] };
    match write::change(&target, &rows, &Reads::unknown()).boxed().await {
        // AWS's writes never conflict, so its clients would not retry.
        Err(error) if error.kind == ErrorKind::Conflict => {
            Err(ErrorKind::Unavailable.error(error.message))
        }
        result => result.map(drop),
    }
}

/// The columns that [`write::change`] takes.
fn change_schema() -> SchemaRef {
    let control = [
        Field::new(FILE_COLUMN, DataType::Utf8, true),
        Field::new(POSITION_COLUMN, DataType::UInt32, true),
        Field::new("_insert", DataType::Boolean, false),
    ];
    let values = index::columns().map(|field| field.with_nullable(true));
    Arc::new(Schema::new([control, values].concat()))
}

fn deleted_rows((files, positions): (Vec<&str>, Vec<u32>)) -> Result<RecordBatch> {
    let count = files.len();
    let mut columns: Vec<ArrayRef> = vec![
        Arc::new(StringArray::from(files)),
        Arc::new(UInt32Array::from(positions)),
        Arc::new(BooleanArray::from(vec![false; count])),
    ];
    columns.extend(index::columns().map(|field| new_null_array(field.data_type(), count)));
    Ok(RecordBatch::try_new(change_schema(), columns)?)
}

fn inserted_rows(rows: &[(&str, &Content)]) -> Result<RecordBatch> {
    let vectors = rows.iter().map(|(_, content)| &content.vector[..]).collect::<Vec<_>>();
    let vectors = ListArray::try_new(
        Arc::new(Field::new_list_field(DataType::Float32, true)),
        OffsetBuffer::from_lengths(vectors.iter().map(|vector| vector.len())),
        Arc::new(Float32Array::from(vectors.concat())),
        None,
    )?;
    let columns: Vec<ArrayRef> = vec![
        new_null_array(&DataType::Utf8, rows.len()),
        new_null_array(&DataType::UInt32, rows.len()),
        Arc::new(BooleanArray::from_iter(repeat_n(Some(true), rows.len()))),
        Arc::new(StringArray::from_iter_values(rows.iter().map(|(key, _)| key))),
        Arc::new(vectors),
        Arc::new(StringArray::from_iter(rows.iter().map(|(_, it)| it.metadata.as_deref()))),
    ];
    Ok(RecordBatch::try_new(change_schema(), columns)?)
}
