//! Parses table metadata with `iceberg`, and estimates its heap size for the cache.
//! Metadata that the library cannot represent is refused with the name of the feature.

mod incremental;
mod lenient;

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use iceberg::spec::{FormatVersion, SnapshotReference, TableMetadata, TableMetadataRef, Type};
use serde_json::Value;

use self::incremental::Members;
use super::cache::{Content, FileCache, FileKey};
use super::schema_history::FieldTypes;
use super::{FileVersion, TableName};
use crate::error::{ErrorKind, QueryError, Result};

/// Parsed metadata is a few times larger than its JSON, which it keeps, mostly because each schema has five lookup tables.
const METADATA_BYTES_PER_JSON_BYTE: usize = 5;

#[derive(Clone)]
pub(super) struct ParsedMetadata {
    pub(super) metadata: TableMetadataRef,
    pub(super) format_version: FormatVersion,
    pub(super) refs: Arc<BTreeMap<String, SnapshotReference>>,
    pub(super) types: Arc<FieldTypes>,
    /// The document, if `metadata` represents it without adjustments.
    pub(super) members: Option<Arc<Members>>,
}

/// Names the metadata of a catalog's response. Callers that get the same JSON share the parsed form.
pub(super) fn key(name: &TableName, location: &str, json: &[u8]) -> FileKey {
    // With a secret key, no writer can make two documents collide.
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    FileKey {
        table: Arc::new(name.clone()),
        uuid: uuid::Uuid::nil(),
        location: location.to_owned(),
        // The digest identifies the bytes.
        version: FileVersion::WriteOnce,
        content: Content::Metadata { digest: HASHER.hash_one(json) },
    }
}

/// The metadata with this [`key`]. An earlier version of the table can save most of the work.
pub(super) async fn parse(
    key: FileKey,
    json: &Bytes,
    previous: Option<Arc<ParsedMetadata>>,
    cache: &FileCache,
) -> Result<Arc<ParsedMetadata>> {
    let table = Arc::clone(&key.table);
    let load = || {
        let (table, json, previous) = (Arc::clone(&table), json.clone(), previous.clone());
        async move {
            let parsed =
                read(&json, previous.as_deref()).map_err(|error| refusal(&table, &json, &error))?;
            Ok((parsed, json.len() * METADATA_BYTES_PER_JSON_BYTE))
        }
    };
    cache.get(key, load).await
}

fn read(json: &Bytes, previous: Option<&ParsedMetadata>) -> serde_json::Result<ParsedMetadata> {
    let members = Members::parse(json)?;
    let derived = previous.and_then(|it| members.follow(it.members.as_deref()?, &it.metadata));
    let exact: Option<TableMetadata> = derived.or_else(|| serde_json::from_slice(json).ok());
    let is_exact = exact.is_some();
    let metadata = exact.map_or_else(|| lenient::parse(json), Ok)?;
    // `TableMetadata` does not give the references and the version as the document has them.
    let refs: Option<BTreeMap<String, SnapshotReference>> = members.get("refs")?;
    let mut refs = refs.unwrap_or_default();
    refs.retain(|_, reference| metadata.snapshot_by_id(reference.snapshot_id).is_some());
    Ok(ParsedMetadata {
        types: FieldTypes::new(&metadata).into(),
        metadata: metadata.into(),
        format_version: members.get("format-version")?,
        refs: refs.into(),
        members: is_exact.then(|| Arc::new(members)),
    })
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
