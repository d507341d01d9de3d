//! Parses table metadata, manifest lists and manifests with `iceberg`, and estimates their heap size for the cache.
//! Metadata that the library cannot represent is refused with the name of the feature.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use iceberg::spec::{
    Datum, FormatVersion, Manifest, ManifestEntry, ManifestFile, ManifestList, ManifestStatus,
    PrimitiveLiteral, Snapshot, SnapshotReference, TableMetadata, TableMetadataRef, Type,
};
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::TableName;
use super::cache::{Content, FileCache, FileKey};
use crate::error::{ErrorKind, QueryError, Result};

/// Parsed metadata is a few times larger than its JSON, mostly because each schema has five lookup tables.
const METADATA_BYTES_PER_JSON_BYTE: usize = 4;
/// Each manifest has its own copy of the table's schema, with those lookup tables.
const SCHEMA_BYTES_PER_FIELD: usize = 512;

#[derive(Clone)]
pub(super) struct ParsedMetadata {
    pub(super) metadata: TableMetadataRef,
    pub(super) refs: Arc<BTreeMap<String, SnapshotReference>>,
}

#[derive(Deserialize)]
struct References {
    refs: Option<BTreeMap<String, SnapshotReference>>,
}

/// The metadata of a catalog's response. Callers that get the same JSON share the result.
pub(super) async fn parse(
    name: &TableName,
    location: &str,
    json: &Bytes,
    cache: &FileCache,
) -> Result<Arc<ParsedMetadata>> {
    let table = Arc::new(name.clone());
    let content = Content::Metadata { digest: Sha256::digest(json).into() };
    let key = FileKey {
        table: Arc::clone(&table),
        uuid: uuid::Uuid::nil(),
        location: location.to_owned(),
        content,
    };
    let load = || {
        let (table, json) = (Arc::clone(&table), json.clone());
        async move {
            let refuse = |error| refusal(&table, &json, &error);
            let metadata = serde_json::from_slice(&json);
            let metadata = metadata.or_else(|error| without_null_properties(&json).ok_or(error));
            let metadata = metadata.map_err(refuse)?;
            let References { refs } = serde_json::from_slice(&json).map_err(refuse)?;
            let parsed =
                ParsedMetadata { metadata: metadata.into(), refs: refs.unwrap_or_default().into() };
            Ok((parsed, json.len() * METADATA_BYTES_PER_JSON_BYTE))
        }
    };
    cache.get(key, load).await
}

/// SeaweedFS writes `"properties": null` for a statistics blob that has none, which `iceberg` refuses.
fn without_null_properties(json: &[u8]) -> Option<TableMetadata> {
    let mut document: Value = serde_json::from_slice(json).ok()?;
    for file in document.get_mut("statistics")?.as_array_mut()? {
        for blob in file.get_mut("blob-metadata")?.as_array_mut()? {
            blob.as_object_mut()?.retain(|_, value| !value.is_null());
        }
    }
    serde_json::from_value(document).ok()
}

/// The base location in metadata that may not be readable otherwise.
pub(super) fn location(json: &[u8]) -> Option<String> {
    Some(serde_json::from_slice::<Value>(json).ok()?["location"].as_str()?.to_owned())
}

fn refusal(name: &TableName, json: &[u8], error: &serde_json::Error) -> QueryError {
    match serde_json::from_slice(json).ok().and_then(|json| unsupported_feature(&json)) {
        Some(feature) => unsupported(name, &feature),
        None => ErrorKind::Internal
            .error(format!("the metadata of the table {name} cannot be parsed: {error}")),
    }
}

pub(super) fn unsupported(name: &TableName, feature: &str) -> QueryError {
    ErrorKind::Unsupported.error(format!(
        "the table {name} uses {feature}, which is not supported; read it with Spark or Trino \
         through the node (see `nilas connect`)"
    ))
}

fn unsupported_feature(metadata: &Value) -> Option<String> {
    let items = |name: &str| metadata[name].as_array().into_iter().flatten();
    if let Some(version) = metadata["format-version"].as_u64().filter(|&version| version > 3) {
        return Some(format!("format version {version}"));
    }
    if let Some(name) = items("schemas").chain([&metadata["schema"]]).find_map(unknown_type) {
        return Some(format!("the type {name}"));
    }
    if items("snapshots").any(|snapshot| snapshot.get("manifests").is_some()) {
        return Some("snapshots that list their manifests in the table metadata".to_owned());
    }
    let mut partition_fields =
        items("partition-specs").filter_map(|spec| spec["fields"].as_array()).flatten();
    partition_fields
        .any(|field| field.get("source-ids").is_some())
        .then(|| "a partition transform with several source columns".to_owned())
}

/// The depth is bounded by that of `serde_json`.
fn unknown_type(kind: &Value) -> Option<&str> {
    if let Some(name) = kind.as_str() {
        return serde_json::from_value::<Type>(kind.clone()).is_err().then_some(name);
    }
    let fields = kind.get("fields").and_then(Value::as_array).into_iter().flatten();
    let elements = ["element", "key", "value"].into_iter().filter_map(|name| kind.get(name));
    fields.filter_map(|field| field.get("type")).chain(elements).find_map(unknown_type)
}

/// A snapshot's manifest list and its heap size.
pub(super) fn manifest_list(
    bytes: &[u8],
    snapshot: &Snapshot,
    version: FormatVersion,
) -> Result<(ManifestList, usize)> {
    let list = match ManifestList::parse_with_version(bytes, version) {
        // A snapshot from before the table's upgrade may lack the counts that later versions require.
        Err(_) if snapshot.sequence_number() == 0 => {
            ManifestList::parse_with_version(bytes, FormatVersion::V1)
        }
        parsed => parsed,
    };
    let list = list.map_err(|error| damaged(snapshot.manifest_list(), error))?;
    let weigh = |file: &ManifestFile| {
        let summaries = file.partitions.iter().flatten().map(|summary| {
            let bounds = summary.lower_bound.iter().chain(&summary.upper_bound);
            size_of_val(summary) + bounds.map(|bound| bound.len()).sum::<usize>()
        });
        size_of_val(file) + file.manifest_path.len() + summaries.sum::<usize>()
    };
    let bytes = list.entries().iter().map(weigh).sum();
    Ok((list, bytes))
}

/// A manifest with the snapshot IDs and sequence numbers that its entries inherit from `file`, and its heap size.
pub(super) fn manifest(bytes: &[u8], file: &ManifestFile) -> Result<(Manifest, usize)> {
    let parsed =
        Manifest::parse_avro(bytes).map_err(|error| damaged(&file.manifest_path, error))?;
    let (entries, metadata) = parsed.into_parts();
    // An Avro file that is cut between two blocks is still valid.
    let counts = [file.added_files_count, file.existing_files_count];
    let live_files: u64 = counts.into_iter().flatten().map(u64::from).sum();
    if (bytes.len() as i64) < file.manifest_length && (entries.len() as u64) < live_files {
        return Err(damaged(&file.manifest_path, "it is shorter than the manifest list says"));
    }
    let entries = entries.into_iter().map(|entry| inherit(Arc::unwrap_or_clone(entry), file));
    let entries = entries.collect::<Result<Vec<_>>>()?;
    let schema_bytes = metadata.schema.field_id_to_name_map().len() * SCHEMA_BYTES_PER_FIELD;
    let bytes = schema_bytes + entries.iter().map(entry_bytes).sum::<usize>();
    Ok((Manifest::new(metadata, entries), bytes))
}

/// Follows "Sequence Number Inheritance" in the Iceberg specification.
fn inherit(mut entry: ManifestEntry, file: &ManifestFile) -> Result<ManifestEntry> {
    entry.snapshot_id.get_or_insert(file.added_snapshot_id);
    if entry.status == ManifestStatus::Added || file.sequence_number == 0 {
        entry.sequence_number.get_or_insert(file.sequence_number);
        entry.file_sequence_number.get_or_insert(file.sequence_number);
    }
    // Without it, nobody can tell which deletes apply.
    if entry.is_alive() && entry.sequence_number.is_none() {
        return Err(damaged(&file.manifest_path, "an existing file has no sequence number"));
    }
    Ok(entry)
}

fn entry_bytes(entry: &ManifestEntry) -> usize {
    let file = entry.data_file();
    let counts = [
        file.column_sizes(),
        file.value_counts(),
        file.null_value_counts(),
        file.nan_value_counts(),
    ];
    let counts = counts.map(|map| map.capacity() * size_of::<(i32, u64)>());
    let bounds = [file.lower_bounds(), file.upper_bounds()].map(|map| {
        let values = map.values().map(|bound| match bound.literal() {
            PrimitiveLiteral::String(text) => text.len(),
            PrimitiveLiteral::Binary(bytes) => bytes.len(),
            _ => 0,
        });
        map.capacity() * size_of::<(i32, Datum)>() + values.sum::<usize>()
    });
    size_of_val(entry)
        + file.file_path().len()
        + size_of_val(file.partition().fields())
        + file.split_offsets().map_or(0, size_of_val)
        + counts.iter().chain(&bounds).sum::<usize>()
}

fn damaged(location: &str, cause: impl std::fmt::Display) -> QueryError {
    ErrorKind::Internal.error(format!("the file {location} cannot be parsed: {cause}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_unsupported_feature_is_named() {
        let list = json!({"type": "list", "element": "geometry(srid:4326)"});
        let schema = json!({"type": "struct", "fields": [{"type": "long"}, {"type": list}]});
        for (metadata, feature) in [
            (json!({"format-version": 4}), Some("format version 4")),
            (json!({"schemas": [schema]}), Some("the type geometry(srid:4326)")),
            (json!({"format-version": 3, "schema": {"fields": [{"type": "long"}]}}), None),
        ] {
            assert_eq!(unsupported_feature(&metadata).as_deref(), feature);
        }
    }
}
