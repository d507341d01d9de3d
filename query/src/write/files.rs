//! Encodes and uploads Parquet files, one at a time, within the query's memory pool.
//! When the pool refuses more, the row group ends early, and if that is not enough the file does.

use std::collections::VecDeque;
use std::mem;

use arrow_array_58::RecordBatch;
use datafusion::execution::memory_pool::MemoryReservation;
use iceberg::spec::{DataContentType, DataFile, DataFileFormat, Struct};
use iceberg::writer::file_writer::location_generator::{
    DefaultLocationGenerator, LocationGenerator,
};
use nilas_base::HashMap;
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStoreExt};
use parquet_58::arrow::ArrowWriter;
use tokio::task::JoinHandle;

use super::memory::{Allowance, query_bytes_max, reservation};
use super::parquet_format::{ParquetFormat, encoding_failed};
use super::partitions::partition_bytes;
use super::uncommitted::Uncommitted;
use super::{metrics, random_uuid};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;
use crate::service::Query;

/// The least that S3 accepts. Some stores also require all parts but the last to be equal.
const PART_BYTES: usize = 5 << 20;
/// An upload has at most 10,000 parts.
const FILE_BYTES_MAX: usize = 9_000 * PART_BYTES;
/// Reserved before the first row, because a sort upstream takes whatever the pool has left.
const GUARANTEED_BYTES_MAX: usize = 16 << 20;
/// Sizes are checked after this many rows.
const STEP_ROWS: usize = 1024;
/// Finished files that are uploaded while the next is encoded.
const UPLOADS_IN_FLIGHT_MAX: usize = 8;
/// An estimate of a manifest entry's memory, for each column and once more for the rest.
const ENTRY_BYTES_PER_COLUMN: usize = 400;

/// Which partition a file belongs to. Rows with different placements never share a file.
#[derive(Clone, PartialEq)]
pub struct Placement {
    /// The partition spec.
    pub spec_id: i32,
    /// The partition under that spec.
    pub partition: Struct,
    /// For position deletes, the data file that they refer to.
    pub data_file: Option<String>,
}

/// Files that have been uploaded.
pub struct NewFiles {
    /// Each file with the ID of its partition spec.
    pub files: Vec<(DataFile, i32)>,
    memory: Allowance,
}

impl NewFiles {
    /// The rows in all the files.
    pub fn rows(&self) -> u64 {
        self.files.iter().map(|(file, _)| file.record_count()).sum()
    }
}

/// Turns batches into files of the table's target size.
pub struct FileSink<'a> {
    table: &'a Table,
    format: ParquetFormat,
    uncommitted: &'a mut Uncommitted,
    name: uuid::Uuid,
    target_bytes: usize,
    open: Option<OpenFile>,
    uploads: VecDeque<JoinHandle<Result<()>>>,
    finished: NewFiles,
    buffers: MemoryReservation,
    guaranteed_bytes: usize,
    buffer_bytes_max: usize,
}

struct OpenFile {
    placement: Placement,
    location: String,
    path: Path,
    writer: ArrowWriter<Vec<u8>>,
    nans: HashMap<i32, u64>,
    upload: Option<Box<dyn MultipartUpload>>,
}

impl<'a> FileSink<'a> {
    /// Lists each file in `uncommitted` before it is created.
    pub fn new(
        query: &Query,
        table: &'a Table,
        format: ParquetFormat,
        uncommitted: &'a mut Uncommitted,
    ) -> Result<Self> {
        let memory_bytes = query_bytes_max(query);
        let guaranteed_bytes = (memory_bytes / 8).min(GUARANTEED_BYTES_MAX);
        let buffers = reservation(query, "Parquet writer");
        buffers.try_grow(guaranteed_bytes)?;
        let target_bytes = table.metadata.table_properties().write_target_file_size_bytes()?;
        Ok(Self {
            table,
            format,
            uncommitted,
            name: random_uuid()?,
            target_bytes: target_bytes.min(FILE_BYTES_MAX),
            open: None,
            uploads: VecDeque::new(),
            finished: NewFiles { files: Vec::new(), memory: Allowance::new(query, "new files") },
            buffers,
            guaranteed_bytes,
            // The rest is for the query that produces the rows.
            buffer_bytes_max: memory_bytes / 4,
        })
    }

    /// Adds rows to the open file, or to a new one if the placement differs.
    pub async fn write(&mut self, placement: &Placement, batch: &RecordBatch) -> Result<()> {
        for start in (0..batch.num_rows()).step_by(STEP_ROWS) {
            if let Some(file) = self.open.take_if(|file| file.placement != *placement) {
                self.close(file).await?;
            }
            let mut file = self.open.take().map_or_else(|| self.create(placement), Ok)?;
            let rows = batch.slice(start, STEP_ROWS.min(batch.num_rows() - start));
            metrics::count_nans(self.format.schema.as_struct(), rows.columns(), &mut file.nans);
            file.writer.write(&rows).map_err(encoding_failed)?;
            if self.has_room(&mut file).await? {
                self.open = Some(file);
            } else {
                self.close(file).await?;
            }
        }
        // Input that is always ready would otherwise hide a cancellation.
        tokio::task::yield_now().await;
        Ok(())
    }

    /// Waits until every file is stored.
    pub async fn finish(mut self) -> Result<NewFiles> {
        if let Some(file) = self.open.take() {
            self.close(file).await?;
        }
        self.wait_for_uploads(0).await?;
        Ok(self.finished)
    }

    /// Names the file as Iceberg's Java library does. Partition values stay out of the path.
    fn create(&mut self, placement: &Placement) -> Result<OpenFile> {
        let suffix = if self.format.content == DataContentType::Data { "" } else { "-deletes" };
        let number = self.finished.files.len() + 1;
        let name = format!("00000-0-{}-{number:05}{suffix}.parquet", self.name);
        let locations = DefaultLocationGenerator::new(&self.table.metadata)?;
        let location = locations.generate_location(None, &name);
        Ok(OpenFile {
            placement: placement.clone(),
            path: self.uncommitted.add(self.table, &location)?,
            location,
            writer: self.format.writer()?,
            nans: HashMap::default(),
            upload: None,
        })
    }

    /// Charges the file's buffers to the pool, and tells whether the file can take more rows.
    async fn has_room(&mut self, file: &mut OpenFile) -> Result<bool> {
        // The estimate is too high for rows that are not yet compressed, so only a flush can tell.
        let estimate = file.writer.bytes_written() + file.writer.in_progress_size();
        if estimate >= self.target_bytes || !self.charge(file) {
            file.writer.flush().map_err(encoding_failed)?;
        }
        file.upload_parts(self.table).await?;
        Ok(file.writer.bytes_written() < self.target_bytes / 10 * 9 && self.charge(file))
    }

    fn charge(&self, file: &OpenFile) -> bool {
        let bytes = file.writer.memory_size() + file.writer.inner().len();
        bytes <= self.buffer_bytes_max
            && self.buffers.try_resize(bytes.max(self.guaranteed_bytes)).is_ok()
    }

    async fn close(&mut self, mut file: OpenFile) -> Result<()> {
        let footer = file.writer.finish().map_err(encoding_failed)?;
        let Placement { spec_id, partition, data_file } = file.placement.clone();
        let columns = self.format.schema.field_id_to_fields().len();
        self.buffers.resize(self.guaranteed_bytes);
        let entry_bytes = (columns + 1) * ENTRY_BYTES_PER_COLUMN + partition_bytes(&partition);
        self.finished.memory.grow(entry_bytes)?;
        let entry = metrics::describe(&footer, &self.format, &self.table.metadata)
            .content(self.format.content)
            .file_path(mem::take(&mut file.location))
            .file_format(DataFileFormat::Parquet)
            .file_size_in_bytes(file.writer.bytes_written() as u64)
            .nan_value_counts(file.nans.drain().collect())
            .partition_spec_id(spec_id)
            .partition(partition)
            .referenced_data_file(data_file)
            .build();
        self.finished.files.push((entry.map_err(encoding_failed)?, spec_id));
        if file.upload.is_some() {
            return file.complete_upload(self.table).await;
        }
        let bytes = mem::take(file.writer.inner_mut());
        let (store, path, memory) =
            (self.table.store(), file.path.clone(), self.buffers.new_empty());
        let in_background = bytes.len() < PART_BYTES && memory.try_grow(bytes.capacity()).is_ok();
        let upload = async move {
            store.put(&path, bytes.into()).await?;
            drop(memory);
            Ok(())
        };
        self.uploads.push_back(self.uncommitted.spawn_upload(upload).await);
        self.wait_for_uploads(if in_background { UPLOADS_IN_FLIGHT_MAX } else { 0 }).await
    }

    async fn wait_for_uploads(&mut self, remaining: usize) -> Result<()> {
        while self.uploads.len() > remaining
            && let Some(upload) = self.uploads.pop_front()
        {
            upload.await.map_err(|error| {
                ErrorKind::Internal.error(format!("an upload failed: {error}"))
            })??;
        }
        Ok(())
    }
}

impl OpenFile {
    /// Uploads the encoded bytes as far as they fill whole parts.
    async fn upload_parts(&mut self, table: &Table) -> Result<()> {
        if self.writer.inner().len() < PART_BYTES {
            return Ok(());
        }
        let upload = match &mut self.upload {
            Some(upload) => upload,
            none => none.insert(table.store().put_multipart(&self.path).await?),
        };
        let mut bytes = bytes::Bytes::from(mem::take(self.writer.inner_mut()));
        while bytes.len() >= PART_BYTES {
            upload.put_part(bytes.split_to(PART_BYTES).into()).await?;
        }
        self.writer.inner_mut().extend_from_slice(&bytes);
        Ok(())
    }

    async fn complete_upload(&mut self, table: &Table) -> Result<()> {
        self.upload_parts(table).await?;
        let rest = mem::take(self.writer.inner_mut());
        if let Some(upload) = &mut self.upload {
            if !rest.is_empty() {
                upload.put_part(rest.into()).await?;
            }
            upload.complete().await?;
        }
        self.upload = None;
        Ok(())
    }
}

impl Drop for OpenFile {
    /// The store keeps the parts of an unfinished upload until it is aborted.
    fn drop(&mut self) {
        if let Some(mut upload) = self.upload.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move {
                if let Err(error) = upload.abort().await {
                    tracing::warn!("cannot abort the upload of an unfinished file: {error}");
                }
            });
        }
    }
}
