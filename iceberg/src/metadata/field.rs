//! Columns by field ID, and partition specs. Types are stored as text, so an unknown type is
//! preserved. Columns nested in an unknown type are found if it is structured like a struct, list
//! or map.

use nilas_base::HashMap;
use serde::Deserialize;
use serde_json::Value;

use super::FIELD_TEXT_BYTES_MAX;
use super::json::integer;

/// A column, or a field inside one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    /// The field ID, which survives renames.
    pub id: i32,
    /// The dotted path from the root, with `element`, `key` and `value` inside lists and maps.
    pub path: Box<str>,
    /// For example `long`, `decimal(9,2)`, `struct`, `list` or `map`.
    pub type_text: Box<str>,
    /// Whether the current schema has it.
    pub current: bool,
}

/// How files are partitioned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionSpec {
    pub id: i32,
    /// In the order of the partition tuple.
    pub fields: Vec<PartitionField>,
}

/// One field of a partition spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionField {
    /// The ID by which manifests refer to the field. Optional in format 1.
    pub field_id: Option<i32>,
    /// The source columns. Only multi-argument transforms have more than one.
    pub source_ids: Vec<i32>,
    pub name: Box<str>,
    /// For example `identity`, `bucket[16]` or `day`.
    pub transform: Box<str>,
}

/// A column with a longer path is skipped, together with its nested fields.
const FIELD_PATH_BYTES_MAX: usize = 4096;

/// Collects the fields of several schemas. The first definition of an ID wins.
#[derive(Default)]
pub(super) struct Fields {
    known: HashMap<i32, Field>,
    text_bytes: usize,
    path: String,
    current: bool,
}

/// More text than [`FIELD_TEXT_BYTES_MAX`].
pub(super) struct TooMuchText;

impl Fields {
    /// Adds the fields of one schema. Add the current schema first.
    pub(super) fn take(&mut self, schema: &Value, current: bool) -> Result<(), TooMuchText> {
        self.path.clear();
        self.current = current;
        self.take_fields(schema)
    }

    /// All fields, sorted by ID.
    pub(super) fn into_sorted(self) -> Vec<Field> {
        let mut fields: Vec<Field> = self.known.into_values().collect();
        fields.sort_by_key(|field| field.id);
        fields
    }

    fn take_fields(&mut self, structure: &Value) -> Result<(), TooMuchText> {
        for field in structure["fields"].as_array().map_or(&[][..], Vec::as_slice) {
            let name = field["name"].as_str().unwrap_or("");
            self.take_field(&field["id"], name, &field["type"])?;
        }
        Ok(())
    }

    fn take_field(&mut self, id: &Value, name: &str, of: &Value) -> Result<(), TooMuchText> {
        let outer = self.path.len();
        if outer + 1 + name.len() > FIELD_PATH_BYTES_MAX {
            return Ok(());
        }
        if outer > 0 {
            self.path.push('.');
        }
        self.path.push_str(name);
        if let Some(id) = integer(id).and_then(|id| i32::try_from(id).ok()) {
            self.insert(id, of)?;
        }
        self.take_inner(of)?;
        self.path.truncate(outer);
        Ok(())
    }

    fn take_inner(&mut self, of: &Value) -> Result<(), TooMuchText> {
        if !of.is_object() {
            return Ok(());
        }
        self.take_fields(of)?;
        for inner in ["element", "key", "value"] {
            if let Some(of_inner) = of.get(inner) {
                self.take_field(&of[format!("{inner}-id")], inner, of_inner)?;
            }
        }
        Ok(())
    }

    fn insert(&mut self, id: i32, of: &Value) -> Result<(), TooMuchText> {
        if self.known.contains_key(&id) {
            return Ok(());
        }
        let type_text = of.as_str().or_else(|| of["type"].as_str()).unwrap_or("unknown");
        self.text_bytes += self.path.len() + type_text.len();
        if self.text_bytes > FIELD_TEXT_BYTES_MAX {
            return Err(TooMuchText);
        }
        let (path, type_text) = (self.path.as_str().into(), type_text.into());
        self.known.insert(id, Field { id, path, type_text, current: self.current });
        Ok(())
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct SpecText {
    #[serde(default)]
    spec_id: i32,
    #[serde(default)]
    fields: Vec<PartitionField>,
}

impl<'de> Deserialize<'de> for PartitionSpec {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<PartitionSpec, D::Error> {
        let text = SpecText::deserialize(from)?;
        Ok(PartitionSpec { id: text.spec_id, fields: text.fields })
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct PartitionFieldText {
    name: Box<str>,
    transform: Box<str>,
    #[serde(default)]
    field_id: Option<i32>,
    #[serde(default)]
    source_id: Option<i32>,
    #[serde(default)]
    source_ids: Option<Vec<i32>>,
}

impl<'de> Deserialize<'de> for PartitionField {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<PartitionField, D::Error> {
        let text = PartitionFieldText::deserialize(from)?;
        let source_ids = text.source_ids.unwrap_or_else(|| text.source_id.into_iter().collect());
        let PartitionFieldText { name, transform, field_id, .. } = text;
        Ok(PartitionField { field_id, source_ids, name, transform })
    }
}
