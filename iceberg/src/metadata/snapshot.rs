//! Snapshots, references, statistics files and the metadata log. Each is parsed from one element of
//! the document, and tolerates the absence of any member that is not essential.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::Value;

use super::json::{Integer, integer};

/// A state of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    pub id: i64,
    /// The parent may have expired.
    pub parent_id: Option<i64>,
    /// 0 in format 1.
    pub sequence_number: i64,
    /// When it was committed, in milliseconds since 1970.
    pub timestamp_ms: i64,
    /// If `None`, `manifests` holds the list.
    pub manifest_list: Option<Arc<str>>,
    /// Manifests that are inline in the document, as early format 1 writers stored them.
    pub manifests: Vec<Arc<str>>,
    pub summary: Summary,
    /// The manifest list is encrypted with a table key, so the snapshot's files cannot be listed.
    pub encrypted: bool,
}

/// A snapshot's summary, as its writer reported it. The manifests may contradict it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Early writers omit the operation.
    pub operation: Option<Operation>,
    /// Data files that the commit added.
    pub added_data_files: Option<u64>,
    /// Data files that the commit removed.
    pub deleted_data_files: Option<u64>,
}

/// The kinds of commit.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    /// Data files were added, and nothing removed.
    Append,
    /// Files were replaced by others with the same rows.
    Replace,
    /// Rows were replaced.
    Overwrite,
    /// Rows were removed.
    Delete,
    /// An unknown operation, verbatim.
    Other(Box<str>),
}

impl Operation {
    /// The operation as the summary spells it.
    pub fn text(&self) -> &str {
        match self {
            Operation::Append => "append",
            Operation::Replace => "replace",
            Operation::Overwrite => "overwrite",
            Operation::Delete => "delete",
            Operation::Other(text) => text,
        }
    }

    fn read(text: &str) -> Operation {
        match text {
            "append" => Operation::Append,
            "replace" => Operation::Replace,
            "overwrite" => Operation::Overwrite,
            "delete" => Operation::Delete,
            other => Operation::Other(other.into()),
        }
    }
}

/// A branch or a tag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    pub name: Box<str>,
    /// The snapshot that it names.
    pub snapshot_id: i64,
    pub kind: ReferenceKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReferenceKind {
    Branch,
    Tag,
    /// A type that this build does not know.
    Other,
}

/// A file with statistics of one snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatisticsFile {
    pub snapshot_id: i64,
    pub path: Arc<str>,
    /// In bytes, or 0 if the document has no size.
    pub size: u64,
    /// Size of the Puffin footer in bytes, or 0 if there is none.
    pub footer_size: u64,
}

/// An earlier metadata.json of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetadataLogEntry {
    /// When it was superseded, in milliseconds since 1970.
    pub timestamp_ms: i64,
    pub path: Arc<str>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct SnapshotText {
    snapshot_id: Integer,
    #[serde(default)]
    parent_snapshot_id: Value,
    #[serde(default)]
    sequence_number: Value,
    #[serde(default)]
    timestamp_ms: Value,
    #[serde(default)]
    manifest_list: Option<Box<str>>,
    #[serde(default)]
    manifests: Option<Vec<Box<str>>>,
    #[serde(default)]
    summary: Value,
    #[serde(default)]
    key_id: Value,
}

impl<'de> Deserialize<'de> for Snapshot {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Snapshot, D::Error> {
        let mut text = SnapshotText::deserialize(from)?;
        text.manifest_list.take_if(|path| path.is_empty());
        if text.manifest_list.is_none() && text.manifests.is_none() {
            return Err(serde::de::Error::missing_field("manifest-list"));
        }
        Ok(Snapshot {
            id: text.snapshot_id.0,
            parent_id: integer(&text.parent_snapshot_id).filter(|id| *id != -1),
            sequence_number: integer(&text.sequence_number).unwrap_or(0),
            timestamp_ms: integer(&text.timestamp_ms).unwrap_or(0),
            manifest_list: text.manifest_list.map(Arc::from),
            manifests: text.manifests.into_iter().flatten().map(Arc::from).collect(),
            summary: Summary::read(&text.summary),
            encrypted: text.key_id.as_str().is_some_and(|id| !id.is_empty()),
        })
    }
}

impl Summary {
    fn read(summary: &Value) -> Summary {
        // The specification requires strings, but some writers use numbers.
        let count = |name: &str| match &summary[name] {
            Value::String(text) => text.parse().ok(),
            other => other.as_u64(),
        };
        Summary {
            operation: summary["operation"].as_str().map(Operation::read),
            added_data_files: count("added-data-files"),
            deleted_data_files: count("deleted-data-files"),
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct ReferenceText {
    snapshot_id: Integer,
    #[serde(default)]
    r#type: Value,
}

/// The references of a table, by name.
pub(super) fn references(texts: BTreeMap<String, ReferenceText>) -> Vec<Reference> {
    texts
        .into_iter()
        .map(|(name, text)| Reference {
            name: name.into(),
            snapshot_id: text.snapshot_id.0,
            kind: match text.r#type.as_str() {
                Some("branch") => ReferenceKind::Branch,
                Some("tag") => ReferenceKind::Tag,
                _ => ReferenceKind::Other,
            },
        })
        .collect()
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct StatisticsText {
    snapshot_id: Integer,
    statistics_path: Box<str>,
    #[serde(default)]
    file_size_in_bytes: Value,
    #[serde(default)]
    file_footer_size_in_bytes: Value,
}

impl<'de> Deserialize<'de> for StatisticsFile {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<StatisticsFile, D::Error> {
        let text = StatisticsText::deserialize(from)?;
        Ok(StatisticsFile {
            snapshot_id: text.snapshot_id.0,
            path: text.statistics_path.into(),
            size: text.file_size_in_bytes.as_u64().unwrap_or(0),
            footer_size: text.file_footer_size_in_bytes.as_u64().unwrap_or(0),
        })
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct MetadataLogText {
    #[serde(default)]
    timestamp_ms: Value,
    metadata_file: Box<str>,
}

impl<'de> Deserialize<'de> for MetadataLogEntry {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<MetadataLogEntry, D::Error> {
        let text = MetadataLogText::deserialize(from)?;
        let timestamp_ms = integer(&text.timestamp_ms).unwrap_or(0);
        Ok(MetadataLogEntry { timestamp_ms, path: text.metadata_file.into() })
    }
}
