//! Parses the JSON of a metadata document. Top-level members are first located as slices of the
//! text, and each list element is then parsed separately. An invalid snapshot therefore loses only
//! that snapshot, and memory is bounded by the size of the text.

use std::collections::BTreeMap;
use std::fmt;

use nilas_base::HashSet;
use serde::de::{DeserializeOwned, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;

use super::field::Fields;
use super::json::{self, Integer, Members};
use super::snapshot::{self, ReferenceText};
use super::{
    ELEMENT_BYTES_MAX, ELEMENTS_MAX, FIELD_TEXT_BYTES_MAX, FORMAT_VERSION_MAX, PROPERTIES_USED,
    PartitionSpec, Reference, ReferenceKind, Snapshot, TableMetadata,
};
use crate::fault::{Fault, Faults};
use crate::footer::NameMapping;

/// The members of the document that are read.
const MEMBERS: &[&str] = &[
    "format-version",
    "location",
    "table-uuid",
    "last-sequence-number",
    "last-updated-ms",
    "current-schema-id",
    "schema",
    "schemas",
    "default-spec-id",
    "partition-spec",
    "partition-specs",
    "current-snapshot-id",
    "snapshots",
    "refs",
    "statistics",
    "partition-statistics",
    "metadata-log",
    "properties",
];

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

struct Document<'a> {
    path: &'a str,
    members: Members<'a>,
}

impl<'a> Document<'a> {
    fn get(&self, name: &str) -> Option<&'a RawValue> {
        debug_assert!(MEMBERS.contains(&name), "{name} is not kept");
        self.members.get(name).copied()
    }

    /// A member without which the document is unusable.
    fn required<T: Deserialize<'a>>(&self, name: &str) -> Result<T, Fault> {
        let missing = || not_metadata(self.path, format_args!("missing field `{name}`"));
        serde_json::from_str(self.get(name).ok_or_else(missing)?.get())
            .map_err(|error| not_metadata(self.path, format_args!("`{name}`: {error}")))
    }

    /// A list, which is empty if it is absent.
    fn list(&self, name: &str) -> Result<Elements<'a>, Fault> {
        self.get(name).map_or(Ok(Elements::default()), |_| self.required(name))
    }
}

fn not_metadata(path: &str, why: impl fmt::Display) -> Fault {
    Fault::damaged(path, format!("not table metadata: {why}"))
}

/// The unparsed elements of a list.
#[derive(Default)]
struct Elements<'a>(Vec<&'a RawValue>);

impl<'de: 'a, 'a> Deserialize<'de> for Elements<'a> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Elements<'a>, D::Error> {
        from.deserialize_seq(ElementsVisitor)
    }
}

struct ElementsVisitor;

impl<'de> Visitor<'de> for ElementsVisitor {
    type Value = Elements<'de>;

    fn expecting(&self, text: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(text, "a list of at most {ELEMENTS_MAX} elements")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Elements<'de>, A::Error> {
        let mut elements = Vec::new();
        while let Some(element) = list.next_element()? {
            if elements.len() == ELEMENTS_MAX {
                return Err(serde::de::Error::invalid_length(ELEMENTS_MAX + 1, &self));
            }
            elements.push(element);
        }
        Ok(Elements(elements))
    }
}

/// Reads the inflated document.
pub(super) fn read(path: &str, bytes: &[u8]) -> Result<TableMetadata, Fault> {
    let bytes = bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(bytes);
    let members = json::members(bytes, MEMBERS).map_err(|error| not_metadata(path, error))?;
    let document = Document { path, members };
    let format_version = document.required("format-version")?;
    if !(1..=FORMAT_VERSION_MAX).contains(&format_version) {
        return Err(Fault::unsupported(path, format!("format version {format_version}")));
    }
    let mut parser = Parser { path, faults: Faults::default() };
    let current_schema_id = parser.number(document.get("current-schema-id")).unwrap_or(0);
    let snapshots = parser.snapshots(document.list("snapshots")?);
    // Writers use -1 and 0 for "no snapshot".
    let is_meant = |id: &i64| !matches!(id, -1 | 0) || snapshots.iter().any(|it| it.id == *id);
    let claimed = parser.number(document.get("current-snapshot-id")).filter(is_meant);
    let mut references = parser.references(document.get("refs"), claimed);
    references.retain(|reference| is_meant(&reference.snapshot_id));
    let main = references.iter().find(|reference| &*reference.name == "main");
    let current_snapshot_id = claimed.or(main.map(|main| main.snapshot_id));
    let default_spec_id = parser.number(document.get("default-spec-id"));
    let mut metadata = TableMetadata {
        path: path.into(),
        format_version,
        uuid: parser.one(document.get("table-uuid")),
        location: document.required("location")?,
        last_sequence_number: parser.number(document.get("last-sequence-number")).unwrap_or(0),
        last_updated_ms: parser.number(document.get("last-updated-ms")).unwrap_or(0),
        current_schema_id,
        fields: parser.fields(&document, current_schema_id)?,
        default_spec_id: default_spec_id.and_then(|id| id.try_into().ok()).unwrap_or(0),
        specs: parser.specs(&document)?,
        snapshots,
        references,
        current_snapshot_id,
        statistics: parser.listed(&document, "statistics")?,
        partition_statistics: parser.listed(&document, "partition-statistics")?,
        metadata_log: parser.listed(&document, "metadata-log")?,
        properties: parser.properties(document.get("properties")),
        faults: Faults::default(),
    };
    parser.check(&metadata);
    metadata.faults = parser.faults;
    Ok(metadata)
}

/// Parser state that collects faults.
struct Parser<'a> {
    path: &'a str,
    faults: Faults,
}

impl Parser<'_> {
    fn damaged(&mut self, what: String) {
        self.faults.push(Fault::damaged(self.path, what));
    }

    /// Records an inconsistency that does not cause anything to be skipped.
    fn contradicted(&mut self, what: String) {
        self.faults.push(Fault::contradicted(self.path, what));
    }

    /// Parses an optional member. `null` counts as absent.
    fn one<T: DeserializeOwned>(&mut self, raw: Option<&RawValue>) -> Option<T> {
        let raw = raw.filter(|raw| raw.get() != "null")?;
        self.element(raw).map_err(|fault| self.faults.push(fault)).ok()
    }

    fn number(&mut self, raw: Option<&RawValue>) -> Option<i64> {
        self.one(raw).map(|Integer(number)| number)
    }

    fn element<T: DeserializeOwned>(&self, raw: &RawValue) -> Result<T, Fault> {
        if raw.get().len() > ELEMENT_BYTES_MAX {
            let limit = ELEMENT_BYTES_MAX as u64;
            return Err(Fault::too_large(self.path, "bytes of one element", limit));
        }
        serde_json::from_str(raw.get())
            .map_err(|error| Fault::damaged(self.path, format!("{error}, in {}", start(raw))))
    }

    /// Parses a list, skipping invalid elements.
    fn many<T: DeserializeOwned>(&mut self, list: &str, elements: Elements<'_>) -> Vec<T> {
        let mut read = Vec::new();
        for (index, raw) in elements.0.into_iter().enumerate() {
            match self.element(raw) {
                Ok(element) => read.push(element),
                Err(fault) => {
                    self.faults.push(fault);
                    self.damaged(format!("element {index} of `{list}` is invalid and was skipped"));
                }
            }
        }
        read
    }

    fn listed<T: DeserializeOwned>(
        &mut self,
        document: &Document<'_>,
        list: &str,
    ) -> Result<Vec<T>, Fault> {
        Ok(self.many(list, document.list(list)?))
    }

    fn fields(
        &mut self,
        document: &Document<'_>,
        current_id: i64,
    ) -> Result<Vec<super::Field>, Fault> {
        let Elements(listed) = document.list("schemas")?;
        // Format 1 repeats the current schema outside the list, and early writers omit the list.
        let single = document.get("schema").filter(|_| listed.is_empty());
        let mut order: Vec<(i64, &RawValue)> = listed
            .iter()
            .copied()
            .chain(single)
            .map(|raw| (self.schema_id(raw).unwrap_or(current_id), raw))
            .collect();
        order.sort_by_key(|(id, _)| (*id != current_id, std::cmp::Reverse(*id)));
        let mut fields = Fields::default();
        for (id, raw) in order {
            let Some(schema) = self.one::<Value>(Some(raw)) else { continue };
            if fields.take(&schema, id == current_id).is_err() {
                let limit = FIELD_TEXT_BYTES_MAX as u64;
                self.faults.push(Fault::too_large(self.path, "bytes of column names", limit));
                break;
            }
        }
        Ok(fields.into_sorted())
    }

    /// Parses only the ID, so that only one schema's tree is in memory at a time.
    fn schema_id(&self, raw: &RawValue) -> Option<i64> {
        #[derive(Deserialize)]
        #[serde(rename_all = "kebab-case")]
        struct Schema {
            schema_id: Option<Integer>,
        }
        self.element::<Schema>(raw).ok()?.schema_id.map(|Integer(id)| id)
    }

    fn specs(&mut self, document: &Document<'_>) -> Result<Vec<PartitionSpec>, Fault> {
        let listed = document.list("partition-specs")?;
        if listed.0.is_empty() {
            let fields = self.one(document.get("partition-spec"));
            return Ok(Vec::from_iter(fields.map(|fields| PartitionSpec { id: 0, fields })));
        }
        Ok(self.many("partition-specs", listed))
    }

    fn snapshots(&mut self, elements: Elements<'_>) -> Vec<Snapshot> {
        let mut snapshots: Vec<Snapshot> = self.many("snapshots", elements);
        let mut ids = HashSet::default();
        snapshots.retain(|snapshot| {
            let new = ids.insert(snapshot.id);
            if !new {
                self.contradicted(format!("snapshot {} is listed twice", snapshot.id));
            }
            new
        });
        snapshots
    }

    fn references(&mut self, refs: Option<&RawValue>, current: Option<i64>) -> Vec<Reference> {
        let texts: BTreeMap<String, Box<RawValue>> = self.one(refs).unwrap_or_default();
        let mut read: BTreeMap<String, ReferenceText> = BTreeMap::new();
        for (name, raw) in texts {
            if let Some(text) = self.one(Some(&*raw)) {
                read.insert(name, text);
            }
        }
        let mut references = snapshot::references(read);
        let named = references.iter().any(|reference| &*reference.name == "main");
        if let (false, Some(snapshot_id)) = (named, current) {
            let kind = ReferenceKind::Branch;
            references.push(Reference { name: "main".into(), snapshot_id, kind });
        }
        references
    }

    fn properties(&mut self, raw: Option<&RawValue>) -> Vec<(Box<str>, Box<str>)> {
        let Some(raw) = raw else { return Vec::new() };
        let properties = json::members(raw.get().as_bytes(), PROPERTIES_USED);
        let properties = properties
            .map_err(|error| self.damaged(format!("`properties`: {error}")))
            .unwrap_or_default();
        let used = PROPERTIES_USED.iter().filter_map(|name| {
            let value: Value = self.one(properties.get(name).copied())?;
            let text =
                value.as_str().map(Box::from).or_else(|| Some(value.as_i64()?.to_string().into()));
            Some(((*name).into(), text?))
        });
        used.collect()
    }

    /// Reports an invalid name mapping, and references that are inconsistent or name missing
    /// snapshots.
    fn check(&mut self, metadata: &TableMetadata) {
        if let Some(Err(error)) =
            metadata.property("schema.name-mapping.default").map(NameMapping::parse)
        {
            self.damaged(error.to_string());
        }
        let ids: HashSet<i64> = metadata.snapshots.iter().map(|snapshot| snapshot.id).collect();
        let lacks = |id: &i64| !ids.contains(id);
        if let Some(id) = metadata.current_snapshot_id.filter(lacks) {
            self.damaged(format!("the current snapshot {id} is not among the snapshots"));
        }
        for Reference { name, snapshot_id, .. } in &metadata.references {
            if &**name == "main" && metadata.current_snapshot_id != Some(*snapshot_id) {
                self.contradicted(format!(
                    "`main` points to snapshot {snapshot_id}, which is not the current snapshot"
                ));
            } else if &**name != "main" && lacks(snapshot_id) {
                self.contradicted(format!(
                    "`{name}` points to snapshot {snapshot_id}, which does not exist"
                ));
            }
        }
    }
}

/// The start of an element, to identify it in a message.
fn start(raw: &RawValue) -> String {
    raw.get().chars().take(60).collect()
}
