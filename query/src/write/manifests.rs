//! Reads the manifests of a snapshot, and groups entries into new manifests.
//! A manifest holds data files or delete files of one partition spec.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use iceberg::io::FileIO;
use iceberg::spec::{
    DataContentType, DataFile, FormatVersion, Literal, Manifest, ManifestEntry, ManifestFile,
    ManifestWriter, ManifestWriterBuilder, PartitionSpec, SchemaRef, Struct, StructType,
    UNASSIGNED_SEQUENCE_NUMBER,
};
use object_store::ObjectStoreExt;

use super::random_uuid;
use super::uncommitted::Uncommitted;
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Table;

/// A manifest is built in memory. This many entries of a table with 20 columns take about 4 MiB.
const ENTRIES_PER_MANIFEST_MAX: usize = 4096;
const LOADS_IN_FLIGHT_MAX: usize = 16;

/// The manifests of the current snapshot that list live files.
pub(crate) async fn current(table: &Table) -> Result<Vec<ManifestFile>> {
    let Some(snapshot) = table.metadata.current_snapshot() else { return Ok(Vec::new()) };
    let list = table.manifest_list(snapshot).await?;
    let live =
        list.entries().iter().filter(|file| file.has_added_files() || file.has_existing_files());
    Ok(live.cloned().collect())
}

/// Each manifest with the ID of its partition spec, in order.
pub fn load_all(
    table: &Table,
    files: Vec<ManifestFile>,
) -> BoxStream<'_, Result<(i32, Arc<Manifest>)>> {
    let load = move |file: ManifestFile| async move {
        Ok((file.partition_spec_id, table.manifest(&file).await?))
    };
    stream::iter(files).map(load).buffered(LOADS_IN_FLIGHT_MAX).boxed()
}

/// What a new snapshot does with a file.
#[derive(Clone, Copy)]
pub enum Entry<'a> {
    /// The file is new.
    Added(&'a DataFile),
    /// The file stays, in another manifest.
    Existing(&'a ManifestEntry),
    /// The file leaves the table.
    Deleted(&'a ManifestEntry),
}

impl<'a> Entry<'a> {
    /// The file.
    pub fn file(self) -> &'a DataFile {
        match self {
            Self::Added(file) => file,
            Self::Existing(entry) | Self::Deleted(entry) => entry.data_file(),
        }
    }

    fn add_to(self, writer: &mut ManifestWriter) -> Result<()> {
        let file = self.file().clone();
        let (Self::Existing(entry) | Self::Deleted(entry)) = self else {
            return Ok(writer.add_file(file, UNASSIGNED_SEQUENCE_NUMBER)?);
        };
        let (Some(snapshot_id), Some(sequence)) = (entry.snapshot_id, entry.sequence_number) else {
            let message =
                format!("the manifest entry of {} has no sequence number", file.file_path());
            return Err(ErrorKind::Internal.error(message));
        };
        // Early writers of version 2 left out the file's own sequence number.
        let file_sequence = entry.file_sequence_number.or(Some(sequence));
        Ok(match self {
            Self::Existing(_) => {
                writer.add_existing_file(file, snapshot_id, sequence, file_sequence)
            }
            _ => writer.add_delete_file(file, sequence, file_sequence),
        }?)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    is_deletes: bool,
    spec_id: i32,
    /// An index into the spec's bindings.
    binding: usize,
}

/// A schema, and the partition type that a spec has under it.
type Binding<'a> = (&'a SchemaRef, StructType);

/// The entries of the manifests that a snapshot adds.
pub struct NewManifests<'a> {
    table: &'a Table,
    /// For each spec, the schemas that it can be bound to and the resulting types, newest first.
    /// Old files have partition values of a type that was since promoted, or of a dropped column.
    bindings: BTreeMap<i32, (&'a PartitionSpec, Vec<Binding<'a>>)>,
    groups: BTreeMap<Group, Vec<Entry<'a>>>,
}

impl<'a> NewManifests<'a> {
    /// Starts with no entry.
    pub fn new(table: &'a Table) -> Self {
        let metadata = &table.metadata;
        let mut schemas: Vec<_> = metadata.schemas_iter().collect();
        schemas.sort_by_key(|schema| {
            (schema.schema_id() != metadata.current_schema_id(), -schema.schema_id())
        });
        let bindings = metadata.partition_specs_iter().map(|spec| {
            let bound = schemas
                .iter()
                .filter_map(|&schema| Some((schema, spec.partition_type(schema).ok()?)));
            (spec.spec_id(), (&**spec, bound.collect()))
        });
        Self { table, bindings: bindings.collect(), groups: BTreeMap::new() }
    }

    /// Adds the entry of a file under the partition spec `spec_id`.
    pub fn add(&mut self, spec_id: i32, entry: Entry<'a>) -> Result<()> {
        let file = entry.file();
        let bindings = self.bindings.get(&spec_id).map_or(&[][..], |(_, bindings)| bindings);
        let Some(binding) = bindings.iter().position(|(_, types)| fits(file.partition(), types))
        else {
            return Err(ErrorKind::Conflict.error(format!(
                "{} has no partition spec {spec_id} that fits {}",
                self.table.name,
                file.file_path()
            )));
        };
        let is_deletes = file.content_type() != DataContentType::Data;
        self.groups.entry(Group { is_deletes, spec_id, binding }).or_default().push(entry);
        Ok(())
    }

    /// All entries.
    pub fn entries(&self) -> impl Iterator<Item = Entry<'a>> {
        self.groups.values().flatten().copied()
    }

    /// The number of manifests that [`Self::write`] would create.
    pub fn count(&self) -> usize {
        self.groups.values().map(|entries| entries.len().div_ceil(ENTRIES_PER_MANIFEST_MAX)).sum()
    }

    /// Uploads the manifests.
    pub async fn write(
        &self,
        snapshot_id: i64,
        uncommitted: &mut Uncommitted,
    ) -> Result<Vec<ManifestFile>> {
        let prefix = format!("{}/{}", self.table.metadata.metadata_location()?, random_uuid()?);
        let mut files = Vec::new();
        for (group, entries) in &self.groups {
            for entries in entries.chunks(ENTRIES_PER_MANIFEST_MAX) {
                let location = format!("{prefix}-m{}.avro", files.len());
                let (file, bytes) = self.encode(*group, entries, snapshot_id, &location).await?;
                let path = uncommitted.add(self.table, &location)?;
                self.table.store().put(&path, bytes.into()).await?;
                files.push(file);
            }
        }
        Ok(files)
    }

    async fn encode(
        &self,
        group: Group,
        entries: &[Entry<'_>],
        snapshot_id: i64,
        location: &str,
    ) -> Result<(ManifestFile, bytes::Bytes)> {
        let (spec, bindings) = &self.bindings[&group.spec_id];
        let (schema, types) = &bindings[group.binding];
        let memory = FileIO::new_with_memory();
        let output = memory.new_output(location)?;
        let builder = ManifestWriterBuilder::new(
            output,
            Some(snapshot_id),
            Arc::clone(schema),
            avro_spec(spec)?,
        );
        let mut writer = match (self.table.metadata.format_version(), group.is_deletes) {
            (FormatVersion::V1, _) => builder.build_v1(),
            (FormatVersion::V2, false) => builder.build_v2_data(),
            (FormatVersion::V2, true) => builder.build_v2_deletes(),
            (FormatVersion::V3, false) => builder.build_v3_data(),
            (FormatVersion::V3, true) => builder.build_v3_deletes(),
        };
        entries.iter().try_for_each(|entry| entry.add_to(&mut writer))?;
        let unsupported = |reason: String| {
            let types: Vec<_> =
                types.fields().iter().map(|field| field.field_type.to_string()).collect();
            let types = types.join(", ");
            ErrorKind::Unsupported.error(format!(
                "partition values of the types ({types}) cannot be written: {reason}"
            ))
        };
        let file = writer
            .write_manifest_file()
            .await
            .map_err(|error| unsupported(error.message().into()))?;
        let bytes = memory.new_input(location)?.read().await?;
        // `iceberg` writes some types of partition value that it cannot read.
        if !spec.fields().is_empty() {
            let read = Manifest::parse_avro(&bytes)
                .map_err(|error| unsupported(error.message().into()))?;
            let partitions = read.entries().iter().map(|entry| entry.data_file().partition());
            if !partitions.eq(entries.iter().map(|entry| entry.file().partition())) {
                return Err(unsupported("they change in a manifest".into()));
            }
        }
        Ok((file, bytes))
    }
}

fn fits(partition: &Struct, types: &StructType) -> bool {
    partition.fields().len() == types.fields().len()
        && partition.iter().zip(types.fields()).all(|pair| {
            match (pair.0, pair.1.field_type.as_primitive_type()) {
                (Some(Literal::Primitive(value)), Some(primitive)) => primitive.compatible(value),
                (value, primitive) => value.is_none() && primitive.is_some(),
            }
        })
}

/// The spec with names that Avro allows. Readers match partition fields by ID.
fn avro_spec(spec: &PartitionSpec) -> Result<PartitionSpec> {
    let mut fields = spec.fields().to_vec();
    for field in &mut fields {
        field.name = avro_name(&field.name);
    }
    serde_json::from_value(serde_json::json!({"spec-id": spec.spec_id(), "fields": fields}))
        .map_err(|error| -> QueryError {
            ErrorKind::Internal.error(format!("cannot copy a partition spec: {error}"))
        })
}

/// Escapes a name as the other Iceberg libraries do.
fn avro_name(name: &str) -> String {
    let escaped = name.chars().enumerate().map(|(index, character)| match character {
        '0'..='9' if index == 0 => format!("_{character}"),
        'a'..='z' | 'A'..='Z' | '0'..='9' | '_' => character.to_string(),
        _ => format!("_x{:X}", u32::from(character)),
    });
    escaped.collect()
}
