//! Writes deletion vectors, which are the position deletes of format version 3: one blob for each data file, in
//! Puffin files. A blob is a big-endian length, a magic number, a portable 64-bit Roaring bitmap, and a big-endian
//! CRC-32 of the magic number and the bitmap.

use iceberg::io::FileIO;
use iceberg::metadata_columns::RESERVED_FIELD_ID_POS;
use iceberg::puffin::{
    Blob, CREATED_BY_PROPERTY, CompressionCodec, DELETION_VECTOR_V1, PuffinWriter,
};
use iceberg::spec::{DataContentType, DataFile, DataFileBuilder, DataFileFormat};
use iceberg::writer::file_writer::location_generator::{
    DefaultLocationGenerator, LocationGenerator,
};
use object_store::ObjectStoreExt;
use roaring::RoaringTreemap;

use super::files::NewFiles;
use super::memory::reservation;
use super::random_uuid;
use super::uncommitted::Uncommitted;
use super::upload::upload_failed;
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Table;
use crate::scan::{LiveFile, VECTOR_MAGIC, crc32};
use crate::service::Query;

/// The first blob follows Puffin's magic number.
const PUFFIN_HEADER_BYTES: usize = 4;
/// A file ends once it reaches either limit, because some readers load all of it for one vector.
const FILE_BYTES_MAX: usize = 8 << 20;
const FILE_VECTORS_MAX: usize = 1024;
/// A blob's snapshot ID and sequence number, which its manifest entry supplies.
const INHERITED: i64 = -1;
/// An estimate of the memory for a manifest entry.
const ENTRY_BYTES: usize = 1024;

/// One encoded vector.
struct Vector {
    data: LiveFile,
    cardinality: u64,
    blob: Vec<u8>,
}

/// Writes a vector for each data file. Its positions must include all that were deleted by position before.
pub(crate) async fn write_vectors(
    query: &Query,
    table: &Table,
    files: Vec<(LiveFile, RoaringTreemap)>,
    uncommitted: &mut Uncommitted,
) -> Result<NewFiles> {
    let (mut written, memory) = (NewFiles::new(query), reservation(query, "deletion vectors"));
    let mut files = files.into_iter().peekable();
    while files.peek().is_some() {
        let (mut vectors, mut bytes) = (Vec::new(), 0);
        while vectors.len() < FILE_VECTORS_MAX
            && bytes < FILE_BYTES_MAX
            && let Some((data, mut positions)) = files.next()
        {
            positions.optimize();
            bytes += positions.serialized_size();
            // The blobs, and the file that they are copied to.
            memory.try_resize(2 * bytes)?;
            vectors.push(Vector { data, cardinality: positions.len(), blob: encode(&positions)? });
        }
        for (file, spec_id) in write_file(table, vectors, uncommitted).await? {
            written.push(file, spec_id, ENTRY_BYTES)?;
        }
    }
    Ok(written)
}

/// Uploads one Puffin file, and returns an entry and a spec ID for each of its vectors.
async fn write_file(
    table: &Table,
    vectors: Vec<Vector>,
    uncommitted: &mut Uncommitted,
) -> Result<Vec<(DataFile, i32)>> {
    let (location, memory) = (new_location(table)?, FileIO::new_with_memory());
    let properties = [(CREATED_BY_PROPERTY.to_owned(), "Nilas".to_owned())].into();
    let mut writer = PuffinWriter::new(&memory.new_output(&location)?, properties, false).await?;
    let (mut entries, mut offset) = (Vec::new(), PUFFIN_HEADER_BYTES);
    for Vector { data, cardinality, blob } in vectors {
        let data_file = data.entry.file_path().to_owned();
        let mut entry = DataFileBuilder::default();
        entry
            .content(DataContentType::PositionDeletes)
            .file_path(location.clone())
            .file_format(DataFileFormat::Puffin)
            .partition_spec_id(data.spec_id)
            .partition(data.entry.data_file().partition().clone())
            .record_count(cardinality)
            .referenced_data_file(Some(data_file.clone()))
            .content_offset(Some(offset as i64))
            .content_size_in_bytes(Some(blob.len() as i64));
        entries.push((entry, data.spec_id));
        offset += blob.len();
        let properties = [
            ("referenced-data-file".to_owned(), data_file),
            ("cardinality".to_owned(), cardinality.to_string()),
        ];
        let blob = Blob::builder()
            .r#type(DELETION_VECTOR_V1.to_owned())
            .fields(vec![RESERVED_FIELD_ID_POS])
            .snapshot_id(INHERITED)
            .sequence_number(INHERITED)
            .data(blob)
            .properties(properties.into())
            .build();
        writer.add(blob, CompressionCodec::None).await?;
    }
    writer.close().await?;
    let bytes = memory.new_input(&location)?.read().await?;
    let (size, store, path) = (bytes.len(), table.store(), uncommitted.add(table, &location)?);
    let upload = async move { Ok(store.put(&path, bytes.into()).await.map(drop)?) };
    uncommitted.spawn_upload(upload).await.await.map_err(upload_failed)??;
    let finish = |(mut entry, spec_id): (DataFileBuilder, i32)| {
        Ok((entry.file_size_in_bytes(size as u64).build().map_err(failed)?, spec_id))
    };
    entries.into_iter().map(finish).collect()
}

/// Readers take the format from the manifest. Within the table's location the name has no extension, because
/// SeaweedFS refuses `.puffin` there. Elsewhere the node tells a table's files from others by their extension.
fn new_location(table: &Table) -> Result<String> {
    let name = format!("00000-0-{}-00001-deletes", random_uuid()?);
    let location = DefaultLocationGenerator::new(&table.metadata)?.generate_location(None, &name);
    let root = format!("{}/", table.metadata.location().trim_end_matches('/'));
    Ok(if location.starts_with(&root) { location } else { format!("{location}.puffin") })
}

fn encode(positions: &RoaringTreemap) -> Result<Vec<u8>> {
    let length = i32::try_from(VECTOR_MAGIC.len() + positions.serialized_size()).map_err(failed)?;
    let mut blob = [length.to_be_bytes(), VECTOR_MAGIC].concat();
    positions.serialize_into(&mut blob).map_err(failed)?;
    let checksum = crc32(&blob[size_of_val(&length)..]);
    blob.extend(checksum.to_be_bytes());
    Ok(blob)
}

fn failed(error: impl std::fmt::Display) -> QueryError {
    ErrorKind::Internal.error(format!("cannot encode a deletion vector: {error}"))
}
