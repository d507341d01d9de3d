//! The tables `"name$snapshots"` and `"name$files"`. Their column names follow Spark and Trino.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, Int32Array, Int64Array, ListArray, MapBuilder, RecordBatch, StringArray,
    StringBuilder, TimestampMillisecondArray,
};
use datafusion::arrow::datatypes::Int32Type;
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::catalog::TableProvider;
use datafusion::datasource::MemTable;
use futures::{StreamExt, stream};
use iceberg::spec::{Literal, ManifestEntryRef, PartitionField, SnapshotRef};

use super::plan::MANIFESTS_IN_FLIGHT_MAX;
use super::schema::literal_value;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;

/// The metadata table named by what follows the `$`.
pub(crate) async fn metadata_table(
    table: Arc<Table>,
    kind: &str,
) -> Result<Arc<dyn TableProvider>> {
    let columns = match kind {
        "snapshots" => snapshots(&table)?,
        "files" => files(&table).await?,
        "refs" => super::history_tables::refs(&table),
        "history" => super::history_tables::history(&table),
        _ => {
            return Err(ErrorKind::NotFound.error(format!("there is no metadata table ${kind}")));
        }
    };
    let columns = columns.into_iter().map(|(name, column)| (name, column, true));
    let rows = RecordBatch::try_from_iter_with_nullable(columns)?;
    Ok(Arc::new(MemTable::try_new(rows.schema(), vec![vec![rows]])?))
}

type Columns = Vec<(&'static str, ArrayRef)>;

fn text_maps() -> MapBuilder<StringBuilder, StringBuilder> {
    let names = datafusion::arrow::array::MapFieldNames {
        entry: "entries".into(),
        key: "key".into(),
        value: "value".into(),
    };
    MapBuilder::new(Some(names), StringBuilder::new(), StringBuilder::new())
}

/// All snapshots, oldest first.
fn snapshots(table: &Table) -> Result<Columns> {
    let mut snapshots: Vec<&SnapshotRef> = table.metadata.snapshots().collect();
    snapshots.sort_by_key(|snapshot| (snapshot.sequence_number(), snapshot.timestamp_ms()));
    let mut summaries = text_maps();
    for snapshot in &snapshots {
        for (key, value) in BTreeMap::from_iter(&snapshot.summary().additional_properties) {
            summaries.keys().append_value(key);
            summaries.values().append_value(value);
        }
        summaries.append(true)?;
    }
    let all = || snapshots.iter();
    let longs = |value: fn(&SnapshotRef) -> Option<i64>| -> ArrayRef {
        Arc::new(Int64Array::from_iter(all().map(|snapshot| value(snapshot))))
    };
    let texts = |value: fn(&SnapshotRef) -> &str| -> ArrayRef {
        Arc::new(StringArray::from_iter_values(all().map(|snapshot| value(snapshot))))
    };
    let times = TimestampMillisecondArray::from_iter_values(all().map(|each| each.timestamp_ms()));
    Ok(vec![
        ("committed_at", Arc::new(times.with_timezone("UTC"))),
        ("snapshot_id", longs(|snapshot| Some(snapshot.snapshot_id()))),
        ("parent_id", longs(|snapshot| snapshot.parent_snapshot_id())),
        ("sequence_number", longs(|snapshot| Some(snapshot.sequence_number()))),
        ("operation", texts(|snapshot| snapshot.summary().operation.as_str())),
        ("manifest_list", texts(|snapshot| snapshot.manifest_list())),
        ("summary", Arc::new(summaries.finish())),
    ])
}

fn partition_text(table: &Table, field: &PartitionField, value: &Literal) -> Result<String> {
    let types = table.types.of_partition(field);
    let stored = value.as_primitive_literal();
    let own = types.iter().find(|it| stored.as_ref().is_some_and(|stored| it.compatible(stored)));
    let array = literal_value(Some(value), &own.unwrap_or(&types[0]).clone().into())?.to_array()?;
    Ok(array_value_to_string(&array, 0)?)
}

/// The data and delete files of the current snapshot.
async fn files(table: &Table) -> Result<Columns> {
    let list = match table.metadata.current_snapshot() {
        Some(snapshot) => Some(table.manifest_list(snapshot).await?),
        None => None,
    };
    let manifests = list.as_ref().map(|list| list.entries()).unwrap_or_default();
    let mut loads = stream::iter(0..manifests.len())
        .map(|index| table.manifest(&manifests[index]))
        .buffered(MANIFESTS_IN_FLIGHT_MAX)
        .enumerate();
    let (mut entries, mut spec_ids, mut partitions) = (Vec::new(), Vec::new(), text_maps());
    while let Some((index, manifest)) = loads.next().await {
        let manifest = manifest?;
        let fields = manifest.metadata().partition_spec.fields();
        for entry in manifest.entries().iter().filter(|entry| entry.is_alive()) {
            for (field, value) in fields.iter().zip(entry.data_file().partition().iter()) {
                let text = value.map(|value| partition_text(table, field, value)).transpose()?;
                partitions.keys().append_value(&field.name);
                partitions.values().append_option(text);
            }
            partitions.append(true)?;
            spec_ids.push(manifests[index].partition_spec_id);
            entries.push(entry.clone());
        }
    }

    let longs = |value: fn(&ManifestEntryRef) -> Option<i64>| -> ArrayRef {
        Arc::new(Int64Array::from_iter(entries.iter().map(value)))
    };
    let texts = |value: fn(&ManifestEntryRef) -> Option<String>| -> ArrayRef {
        Arc::new(StringArray::from_iter(entries.iter().map(value)))
    };
    let contents = entries.iter().map(|entry| entry.content_type() as i32);
    let keys =
        entries.iter().map(|entry| Some(entry.data_file().equality_ids()?.into_iter().map(Some)));
    Ok(vec![
        ("content", Arc::new(Int32Array::from_iter_values(contents))),
        ("file_path", texts(|entry| Some(entry.file_path().to_owned()))),
        ("file_format", texts(|entry| Some(entry.file_format().to_string().to_uppercase()))),
        ("spec_id", Arc::new(Int32Array::from(spec_ids))),
        ("partition", Arc::new(partitions.finish())),
        ("record_count", longs(|entry| entry.record_count().try_into().ok())),
        ("file_size_in_bytes", longs(|entry| entry.file_size_in_bytes().try_into().ok())),
        ("sequence_number", longs(|entry| entry.sequence_number())),
        ("equality_ids", Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(keys))),
        ("referenced_data_file", texts(|entry| entry.data_file().referenced_data_file())),
    ])
}
