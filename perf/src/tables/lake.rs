//! What the catalog's tables are made of, in the origin's folder: metadata files, and one large table, its manifests
//! and a commit after another, made before anything is measured. Its data files are named and are not there.

use std::path::Path;

use apache_avro::types::Value;
use apache_avro::{Schema, Writer};
use serde_json::json;

use crate::error::{Doing, Result};
use crate::object::{BUCKET, Object};

/// Documents that a flooding catalog goes through, and bytes of each.
const DOCUMENTS: u64 = 64;
const DOCUMENT_BYTES: usize = 256 << 10;
/// Commits that are made.
pub(super) const COMMITS_MAX: u64 = 48;

/// Files that a compaction of the hot table brings, and bytes of each: nearly what one prefetch may fill.
const REWRITTEN_FILES: u64 = 7;
const REWRITTEN_FILE_BYTES: u64 = 16 << 20;
/// All of them.
pub(super) const REWRITTEN_BYTES: u64 = REWRITTEN_FILES * REWRITTEN_FILE_BYTES;

/// Places and documents of tables' metadata.
pub(super) struct Lake {
    small: (String, String),
    documents: Vec<(String, String)>,
    large: Vec<(String, String)>,
    /// The table of the objects that the load reads, and the same after a compaction.
    hot: [(String, String); 2],
    /// Files of the large table before its first commit, and of each commit.
    pub(super) files: u64,
    pub(super) files_a_commit: u64,
}

/// How large the large table is.
#[derive(Clone, Copy, Debug)]
pub(super) struct LakePlan {
    pub(super) manifests: u64,
    pub(super) files_a_manifest: u64,
}

/// A manifest as its list tells of it.
struct Listed {
    path: String,
    bytes: usize,
    commit: u64,
}

impl Lake {
    /// Makes all of it under the origin's root.
    pub(super) fn make(root: &Path, plan: LakePlan, objects: &[Object]) -> Result<Lake> {
        let bucket = root.join(BUCKET);
        for folder in ["tables", "large/metadata", "hot/metadata"] {
            std::fs::create_dir_all(bucket.join(folder)).doing("making the tables' folders")?;
        }
        let put = |path: &str, body: &[u8]| {
            std::fs::write(bucket.join(path), body).doing(format!("writing {path}"))
        };
        let small = (location("tables/small.metadata.json"), document("tables", 0, &json!({})));
        put("tables/small.metadata.json", small.1.as_bytes())?;
        let mut documents = Vec::new();
        for number in 0..DOCUMENTS {
            let path = format!("tables/{number:05}.metadata.json");
            let padding = "x".repeat(DOCUMENT_BYTES);
            let text =
                document("tables", 0, &json!({"padding": padding, "number": number.to_string()}));
            put(&path, text.as_bytes())?;
            documents.push((location(&path), text));
        }
        let schema = manifest_schema();
        let manifest = |number: u64, commit: u64| -> Result<Listed> {
            let path = format!("large/metadata/{number:06}-m0.avro");
            let body = large_manifest(&schema, number, plan.files_a_manifest);
            put(&path, &body)?;
            Ok(Listed { path: location(&path), bytes: body.len(), commit })
        };
        let mut listed = Vec::new();
        for number in 0..plan.manifests {
            listed.push(manifest(number, 0)?);
        }
        let mut large = Vec::new();
        for commit in 0..=COMMITS_MAX {
            if commit > 0 {
                listed.push(manifest(plan.manifests + commit, commit)?);
            }
            put(&list_path("large", commit), &manifest_list(&listed, plan.files_a_manifest))?;
            let path = format!("large/metadata/{commit:05}.metadata.json");
            let text = document("large", commit, &json!({}));
            put(&path, text.as_bytes())?;
            large.push((location(&path), text));
        }
        let files_a_commit = plan.files_a_manifest;
        let files = plan.manifests * files_a_commit;
        Ok(Lake { small, documents, large, hot: hot_table(objects, &put)?, files, files_a_commit })
    }

    /// A table without any file.
    pub(super) fn small(&self) -> (&str, &str) {
        (&self.small.0, &self.small.1)
    }

    /// A table without any file and with a long document, which is another for another number.
    pub(super) fn document(&self, number: u64) -> (&str, &str) {
        let (location, text) = &self.documents[(number % DOCUMENTS) as usize];
        (location, text)
    }

    /// The hot table before any commit, or after its compaction.
    pub(super) fn hot(&self, commit: u64) -> (&str, &str) {
        let (location, text) = &self.hot[usize::from(commit > 0)];
        (location, text)
    }

    /// The large table at a commit.
    pub(super) fn large(&self, commit: u64) -> (&str, &str) {
        let (location, text) = &self.large[commit.min(COMMITS_MAX) as usize];
        (location, text)
    }
}

/// Makes the hot table. Its files pass for ORC, into which the node does not look.
fn hot_table(
    objects: &[Object],
    put: &dyn Fn(&str, &[u8]) -> Result<()>,
) -> Result<[(String, String); 2]> {
    let commit = |commit: u64, files: Vec<(String, u64)>| -> Result<(String, String)> {
        let (path, count) = (format!("hot/metadata/{commit}-m0.avro"), files.len() as u64);
        let body = manifest(&manifest_schema(), "2026-01-01", "ORC", files.into_iter());
        put(&path, &body)?;
        let listed = Listed { path: location(&path), bytes: body.len(), commit };
        put(&list_path("hot", commit), &manifest_list(&[listed], count))?;
        let path = format!("hot/metadata/{commit}.metadata.json");
        let text = document("hot", commit, &json!({}));
        put(&path, text.as_bytes())?;
        Ok((location(&path), text))
    };
    let mut rewritten = Vec::new();
    for number in 0..REWRITTEN_FILES {
        let path = format!("hot/{number}.orc");
        put(&path, &vec![1; REWRITTEN_FILE_BYTES as usize])?;
        rewritten.push((location(&path), REWRITTEN_FILE_BYTES));
    }
    let read = objects.iter().map(|it| (location(&it.key), it.bytes.len() as u64));
    Ok([commit(0, read.collect())?, commit(1, rewritten)?])
}

fn location(path: &str) -> String {
    format!("s3://{BUCKET}/{path}")
}

fn list_path(folder: &str, commit: u64) -> String {
    format!("{folder}/metadata/snap-{commit:05}.avro")
}

/// A table's metadata; it has the snapshots of this commit and of the one before, if it has any files.
fn document(folder: &str, commit: u64, properties: &serde_json::Value) -> String {
    let has_files = folder != "tables";
    let snapshot = |commit: u64| {
        let operation = if folder == "hot" && commit > 0 { "replace" } else { "append" };
        json!({"snapshot-id": commit + 1, "sequence-number": commit + 1, "timestamp-ms": commit + 1,
               "manifest-list": location(&list_path(folder, commit)), "summary": {"operation": operation},
               "schema-id": 0, "parent-snapshot-id": (commit > 0).then_some(commit)})
    };
    let first = commit.saturating_sub(1);
    let snapshots: Vec<_> =
        if has_files { (first..=commit).map(snapshot).collect() } else { Vec::new() };
    let current = if has_files { json!(commit + 1) } else { json!(null) };
    json!({
        "format-version": 2, "table-uuid": "0f2b1a52-3b32-4a0e-9d4d-3f1f6a8a2b11",
        "location": location(folder), "last-sequence-number": commit + 1,
        "last-updated-ms": commit + 1, "last-column-id": 1, "current-schema-id": 0,
        "schemas": [{"type": "struct", "schema-id": 0,
                     "fields": [{"id": 1, "name": "day", "required": false, "type": "string"}]}],
        "default-spec-id": 0,
        "partition-specs": [{"spec-id": 0, "fields": [spec_field()]}],
        "last-partition-id": 1000, "default-sort-order-id": 0,
        "sort-orders": [{"order-id": 0, "fields": []}],
        "properties": properties, "current-snapshot-id": current, "snapshots": snapshots,
    })
    .to_string()
}

fn spec_field() -> serde_json::Value {
    json!({"name": "day", "transform": "identity", "source-id": 1, "field-id": 1000})
}

fn field(id: u32, name: &str, of: &serde_json::Value) -> serde_json::Value {
    json!({"name": name, "type": of, "field-id": id})
}

fn manifest_schema() -> Schema {
    let (long, int, text) = (json!("long"), json!("int"), json!("string"));
    let (maybe_long, maybe_text) = (json!(["null", "long"]), json!(["null", "string"]));
    let partition =
        json!({"type": "record", "name": "r102", "fields": [field(1000, "day", &maybe_text)]});
    let file = json!({"type": "record", "name": "r2", "fields": [
        field(134, "content", &int), field(100, "file_path", &text), field(101, "file_format", &text),
        field(102, "partition", &partition), field(103, "record_count", &long),
        field(104, "file_size_in_bytes", &long)]});
    let entry = json!({"type": "record", "name": "manifest_entry", "fields": [
        field(0, "status", &int), field(1, "snapshot_id", &maybe_long),
        field(3, "sequence_number", &maybe_long), field(4, "file_sequence_number", &maybe_long),
        field(2, "data_file", &file)]});
    Schema::parse(&entry).expect("a sound schema")
}

fn large_manifest(schema: &Schema, number: u64, files: u64) -> Vec<u8> {
    let day = format!("2026-{:02}-{:02}", number % 336 / 28 + 1, number % 28 + 1);
    let file = |file| {
        let name = format!("{file:05}-7-45268d71-54eb-476c-b42c-{number:012x}-00001.parquet");
        (location(&format!("large/data/day={day}/{name}")), 1 << 20)
    };
    manifest(schema, &day, "PARQUET", (0..files).map(file))
}

/// Of files of one partition and format, each with its location and size.
fn manifest(
    schema: &Schema,
    day: &str,
    format: &str,
    files: impl Iterator<Item = (String, u64)>,
) -> Vec<u8> {
    let mut writer = Writer::new(schema, Vec::new());
    for (name, value) in [
        ("partition-spec", json!([spec_field()]).to_string()),
        ("partition-spec-id", "0".to_owned()),
        ("format-version", "2".to_owned()),
        ("content", "data".to_owned()),
    ] {
        writer.add_user_metadata(name.to_owned(), value).expect("no reserved name");
    }
    for (path, bytes) in files {
        let partition =
            Value::Record(vec![("day".to_owned(), maybe(Value::String(day.to_owned())))]);
        let data_file = record(vec![
            ("content", Value::Int(0)),
            ("file_path", Value::String(path)),
            ("file_format", Value::String(format.to_owned())),
            ("partition", partition),
            ("record_count", Value::Long(1000)),
            ("file_size_in_bytes", Value::Long(bytes as i64)),
        ]);
        let none = || Value::Union(0, Box::new(Value::Null));
        let entry = record(vec![
            ("status", Value::Int(1)),
            ("snapshot_id", none()),
            ("sequence_number", none()),
            ("file_sequence_number", none()),
            ("data_file", data_file),
        ]);
        writer.append(entry).expect("it is of the schema");
    }
    writer.into_inner().expect("memory takes it")
}

fn manifest_list(manifests: &[Listed], files: u64) -> Vec<u8> {
    let (long, int, text) = (json!("long"), json!("int"), json!("string"));
    let counts =
        [(504, "added_files_count"), (505, "existing_files_count"), (506, "deleted_files_count")];
    let mut fields = vec![
        field(500, "manifest_path", &text),
        field(501, "manifest_length", &long),
        field(502, "partition_spec_id", &int),
        field(517, "content", &int),
        field(515, "sequence_number", &long),
        field(516, "min_sequence_number", &long),
        field(503, "added_snapshot_id", &long),
    ];
    fields.extend(counts.iter().map(|(id, name)| field(*id, name, &int)));
    let schema = json!({"type": "record", "name": "manifest_file", "fields": fields});
    let schema = Schema::parse(&schema).expect("a sound schema");
    let mut writer = Writer::new(&schema, Vec::new());
    for Listed { path, bytes, commit } in manifests {
        let number = Value::Long(*commit as i64 + 1);
        let entry = record(vec![
            ("manifest_path", Value::String(path.clone())),
            ("manifest_length", Value::Long(*bytes as i64)),
            ("partition_spec_id", Value::Int(0)),
            ("content", Value::Int(0)),
            ("sequence_number", number.clone()),
            ("min_sequence_number", number.clone()),
            ("added_snapshot_id", number),
            ("added_files_count", Value::Int(files as i32)),
            ("existing_files_count", Value::Int(0)),
            ("deleted_files_count", Value::Int(0)),
        ]);
        writer.append(entry).expect("it is of the schema");
    }
    writer.into_inner().expect("memory takes it")
}

fn record(members: Vec<(&str, Value)>) -> Value {
    Value::Record(members.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
}

fn maybe(value: Value) -> Value {
    Value::Union(1, Box::new(value))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nilas_iceberg::manifest::{Manifest, ManifestList};
    use nilas_iceberg::metadata::TableMetadata;

    use super::*;

    #[test]
    fn a_commit_adds_one_manifest_to_the_table_before_it() {
        let root = tempfile::tempdir().expect("a temporary folder");
        let plan = LakePlan { manifests: 3, files_a_manifest: 5 };
        let lake = Lake::make(root.path(), plan, &[]).expect("a writable folder");
        assert_eq!((lake.files, lake.files_a_commit), (15, 5));
        let body = |location: &str| {
            let path = location.strip_prefix("s3://").expect("a location");
            std::fs::read(root.path().join(path)).expect("it was made")
        };
        let (location, text) = lake.large(2);
        assert_eq!(body(location), text.as_bytes());
        let metadata = TableMetadata::parse(location, text.as_bytes()).expect("sound");
        assert_eq!(metadata.snapshots.len(), 2);
        let list = metadata.current().and_then(|it| it.manifest_list.clone()).expect("one");
        let list = ManifestList::parse(&list, &body(&list)).expect("sound");
        assert_eq!(list.manifests.len(), 5);
        let path: Arc<str> = Arc::clone(&list.manifests[4].path);
        let manifest = Manifest::parse(&path, &body(&path)).expect("sound");
        assert_eq!(manifest.live_files().count(), 5);
        let of = |number: u64| lake.document(number).0.to_owned();
        assert_ne!(of(0), of(1));
        assert_eq!(of(0), of(DOCUMENTS));
    }
}
