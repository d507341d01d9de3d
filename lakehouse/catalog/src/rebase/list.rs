//! Reads and writes manifest lists with all fields of format versions 1 to 3.
//! A rebased list joins entries of two writers, whose Avro schemas differ, so it has a schema of its own.

use nilas_iceberg::manifest::{AvroWriter, Encoder, Field, MANIFESTS_MAX, Value, read_records};
use serde_json::json;
use uuid::Uuid;

use super::refusal;
use crate::error::Result;
use crate::metadata::ParsedSnapshot;

/// A manifest as a list describes it.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Listed {
    pub(super) path: String,
    pub(super) length: i64,
    pub(super) spec_id: i64,
    pub(super) is_data: bool,
    pub(super) sequence_number: i64,
    pub(super) min_sequence_number: i64,
    pub(super) added_snapshot_id: i64,
    pub(super) files: Counts,
    pub(super) rows: Counts,
    pub(super) partitions: Option<Vec<FieldSummary>>,
    pub(super) key_metadata: Option<Vec<u8>>,
    pub(super) first_row_id: Option<i64>,
}

/// By the status of the entries.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Counts {
    pub(super) added: i64,
    pub(super) existing: i64,
    pub(super) deleted: i64,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct FieldSummary {
    contains_null: bool,
    contains_nan: Option<bool>,
    bounds: [Option<Vec<u8>>; 2],
}

/// A record's fields, by their IDs in Iceberg's specification.
struct Fields<'a>(&'a [Field<'a>]);

impl Fields<'_> {
    fn get(&self, id: i64) -> Option<&Value<'_>> {
        self.0.iter().find(|field| field.id == Some(id)).map(|field| &field.value)
    }

    fn integer(&self, id: i64) -> Option<i64> {
        match self.get(id)? {
            Value::Int(value) => Some(i64::from(*value)),
            Value::Long(value) => Some(*value),
            _ => None,
        }
    }

    fn boolean(&self, id: i64) -> Option<bool> {
        if let Value::Boolean(value) = self.get(id)? { Some(*value) } else { None }
    }

    fn bytes(&self, id: i64) -> Option<Vec<u8>> {
        if let Value::Bytes(value) = self.get(id)? { Some(value.to_vec()) } else { None }
    }

    fn counts(&self, first_id: i64) -> Option<Counts> {
        let count = |offset: i64| self.integer(first_id + offset).filter(|it| *it >= 0);
        Some(Counts { added: count(0)?, existing: count(1)?, deleted: count(2)? })
    }
}

impl Listed {
    pub(super) fn has_live_files(&self) -> bool {
        self.files.added > 0 || self.files.existing > 0
    }

    fn read(fields: &Fields<'_>) -> Option<Self> {
        let Value::Text(path) = fields.get(500)? else { return None };
        let partitions = match fields.get(507) {
            Some(Value::List(items)) => items.iter().map(FieldSummary::read).collect(),
            _ => None,
        };
        Some(Self {
            path: (*path).to_owned(),
            length: fields.integer(501)?,
            spec_id: fields.integer(502)?,
            is_data: fields.integer(517).unwrap_or(0) == 0,
            sequence_number: fields.integer(515).unwrap_or(0),
            min_sequence_number: fields.integer(516).unwrap_or(0),
            added_snapshot_id: fields.integer(503)?,
            files: fields.counts(504)?,
            rows: fields.counts(512)?,
            partitions,
            key_metadata: fields.bytes(519),
            first_row_id: fields.integer(520),
        })
    }

    /// In the order of [`schema`].
    fn write(&self, version: u8, record: &mut Encoder) {
        record.bytes(self.path.as_bytes());
        record.long(self.length);
        record.long(self.spec_id);
        if version > 1 {
            record.long(i64::from(!self.is_data));
            record.long(self.sequence_number);
            record.long(self.min_sequence_number);
        }
        record.long(self.added_snapshot_id);
        for counts in [self.files, self.rows] {
            for count in [counts.added, counts.existing, counts.deleted] {
                match version {
                    1 => record.optional(Some(count), Encoder::long),
                    _ => record.long(count),
                }
            }
        }
        record.optional(self.partitions.as_deref(), |record, all| {
            record.list(all, |record, summary| summary.write(record));
        });
        record.optional(self.key_metadata.as_deref(), Encoder::bytes);
        if version > 2 {
            record.optional(self.first_row_id, Encoder::long);
        }
    }
}

impl FieldSummary {
    fn read(value: &Value<'_>) -> Option<Self> {
        let Value::Record(fields) = value else { return None };
        let fields = Fields(fields);
        let bounds = [fields.bytes(510), fields.bytes(511)];
        Some(Self {
            contains_null: fields.boolean(509)?,
            contains_nan: fields.boolean(518),
            bounds,
        })
    }

    fn write(&self, record: &mut Encoder) {
        record.boolean(self.contains_null);
        record.optional(self.contains_nan, Encoder::boolean);
        for bound in &self.bounds {
            record.optional(bound.as_deref(), Encoder::bytes);
        }
    }
}

pub(super) fn decode(path: &str, bytes: &[u8]) -> Result<Vec<Listed>> {
    let mut manifests = Vec::new();
    let read = read_records(path, bytes, &mut |fields| {
        if manifests.len() == MANIFESTS_MAX {
            return Err(format!("it has more than {MANIFESTS_MAX} manifests"));
        }
        manifests.push(Listed::read(&Fields(fields)).ok_or("an entry lacks counts or field IDs")?);
        Ok(())
    });
    read.map_err(refusal)?;
    Ok(manifests)
}

pub(super) fn encode(version: u8, snapshot: &ParsedSnapshot, manifests: &[Listed]) -> Vec<u8> {
    let mut header = vec![
        ("format-version", version.to_string()),
        ("snapshot-id", snapshot.snapshot_id.to_string()),
        ("parent-snapshot-id", json!(snapshot.parent_snapshot_id).to_string()),
    ];
    header.extend(snapshot.sequence_number.map(|it| ("sequence-number", it.to_string())));
    header.extend(snapshot.first_row_id.map(|it| ("first-row-id", it.to_string())));
    let mut writer = AvroWriter::new(&schema(version), &header, Uuid::new_v4().into_bytes());
    for manifest in manifests {
        writer.append(|record| manifest.write(version, record));
    }
    writer.finish()
}

fn schema(version: u8) -> String {
    let required =
        |id: i64, name: &str, kind: &str| json!({"name": name, "type": kind, "field-id": id});
    let optional = |id: i64, name: &str, kind: serde_json::Value| json!({"name": name, "type": ["null", kind], "default": null, "field-id": id});
    let mut fields = vec![
        required(500, "manifest_path", "string"),
        required(501, "manifest_length", "long"),
        required(502, "partition_spec_id", "int"),
    ];
    if version > 1 {
        fields.push(required(517, "content", "int"));
        fields.push(required(515, "sequence_number", "long"));
        fields.push(required(516, "min_sequence_number", "long"));
    }
    fields.push(required(503, "added_snapshot_id", "long"));
    for (first_id, unit, kind) in [(504, "files", "int"), (512, "rows", "long")] {
        for (id, status) in (first_id..).zip(["added", "existing", "deleted"]) {
            let name = format!("{status}_{unit}_count");
            fields.push(if version == 1 {
                optional(id, &name, kind.into())
            } else {
                required(id, &name, kind)
            });
        }
    }
    let summary = json!({"type": "record", "name": "r508", "fields": [
        required(509, "contains_null", "boolean"),
        optional(518, "contains_nan", "boolean".into()),
        optional(510, "lower_bound", "bytes".into()),
        optional(511, "upper_bound", "bytes".into()),
    ]});
    fields.push(optional(
        507,
        "partitions",
        json!({"type": "array", "items": summary, "element-id": 508}),
    ));
    fields.push(optional(519, "key_metadata", "bytes".into()));
    if version > 2 {
        fields.push(optional(520, "first_row_id", "long".into()));
    }
    json!({"type": "record", "name": "manifest_file", "fields": fields}).to_string()
}
