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
use object_store::ObjectStoreExt;
use object_store::path::Path;
use tokio::task::JoinHandle;

use super::encoder::Encoder;
use super::memory::{Allowance, query_bytes_max, reservation};
use super::parquet_format::{ParquetFormat, encoding_failed};
use super::partitions::partition_bytes;
use super::uncommitted::Uncommitted;
use super::upload::{PART_BYTES, Upload, upload_failed};
use super::{metrics, random_uuid};
use crate::error::Result;
use crate::lakehouse::Table;
use crate::service::Query;

/// An upload has at most 10,000 parts.
const FILE_BYTES_MAX: usize = 9_000 * PART_BYTES;
/// Reserved before the first row, because a sort upstream takes whatever the pool has left.
const GUARANTEED_BYTES_MAX: usize = 16 << 20;
/// Sizes are checked after this many rows.
const STEP_ROWS: usize = 1024;
/// The same if no limit on a file, a row group or the buffers is below [`LARGE_LIMIT_BYTES`].
const LARGE_STEP_ROWS: usize = 16 * 1024;
const LARGE_LIMIT_BYTES: usize = 64 << 20;
/// Finished files that are uploaded while the next is encoded.
const UPLOADS_IN_FLIGHT_MAX: usize = 8;
/// An estimate of a manifest entry's memory, for each column and once more for the rest.
const ENTRY_BYTES_PER_COLUMN: usize = 400;

/// Which partition a file belongs to. Rows with different placements never share a file.
#[derive(Clone, PartialEq)]
pub(crate) struct Placement {
    /// The partition spec.
    pub spec_id: i32,
    /// The partition under that spec.
    pub partition: Struct,
    /// For position deletes, the data file that they refer to.
    pub data_file: Option<String>,
}

/// Files that have been uploaded.
pub(crate) struct NewFiles {
    /// Each file with the ID of its partition spec.
    pub files: Vec<(DataFile, i32)>,
    memory: Allowance,
}

impl NewFiles {
    /// No file yet.
    pub(crate) fn new(query: &Query) -> Self {
        Self { files: Vec::new(), memory: Allowance::new(query, "new files") }
    }

    /// Adds a file whose entry takes `entry_bytes` of memory.
    pub(crate) fn push(&mut self, file: DataFile, spec_id: i32, entry_bytes: usize) -> Result<()> {
        self.memory.grow(entry_bytes)?;
        self.files.push((file, spec_id));
        Ok(())
    }

    /// The rows in all the files.
    pub(crate) fn rows(&self) -> u64 {
        self.files.iter().map(|(file, _)| file.record_count()).sum()
    }
}

/// Turns batches into files of the table's target size.
pub(crate) struct FileSink<'a> {
    table: &'a Table,
    format: ParquetFormat,
    uncommitted: &'a mut Uncommitted,
    name: uuid::Uuid,
    target_bytes: usize,
    step_rows: usize,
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
    encoder: Encoder,
    nans: HashMap<i32, u64>,
    upload: Option<Upload>,
}

impl<'a> FileSink<'a> {
    /// Lists each file in `uncommitted` before it is created.
    pub(crate) fn new(
        query: &Query,
        table: &'a Table,
        format: ParquetFormat,
        uncommitted: &'a mut Uncommitted,
    ) -> Result<Self> {
        let memory_bytes = query_bytes_max(query);
        let guaranteed_bytes = (memory_bytes / 8).min(GUARANTEED_BYTES_MAX);
        let buffers = reservation(query, "Parquet writer");
        buffers.try_grow(guaranteed_bytes)?;
        // The rest is for the query that produces the rows.
        let buffer_bytes_max = memory_bytes / 4;
        let properties = table.metadata.table_properties();
        let target_bytes = properties.write_target_file_size_bytes()?;
        let least_limit =
            properties.parquet_row_group_size_bytes()?.min(target_bytes).min(buffer_bytes_max);
        Ok(Self {
            table,
            format,
            uncommitted,
            name: random_uuid()?,
            target_bytes: target_bytes.min(FILE_BYTES_MAX),
            step_rows: if least_limit < LARGE_LIMIT_BYTES { STEP_ROWS } else { LARGE_STEP_ROWS },
            open: None,
            uploads: VecDeque::new(),
            finished: NewFiles::new(query),
            buffers,
            guaranteed_bytes,
            buffer_bytes_max,
        })
    }

    /// How the files are encoded.
    pub(crate) fn format(&self) -> &ParquetFormat {
        &self.format
    }

    /// Adds rows to the open file, or to a new one if the placement differs.
    pub(crate) async fn write(&mut self, placement: &Placement, batch: &RecordBatch) -> Result<()> {
        for start in (0..batch.num_rows()).step_by(self.step_rows) {
            if let Some(file) = self.open.take_if(|file| file.placement != *placement) {
                self.close(file).await?;
            }
            let mut file = self.open.take().map_or_else(|| self.create(placement), Ok)?;
            let rows = batch.slice(start, self.step_rows.min(batch.num_rows() - start));
            metrics::count_nans(self.format.schema.as_struct(), rows.columns(), &mut file.nans);
            file.encoder.write(&rows).await.map_err(encoding_failed)?;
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
    pub(crate) async fn finish(mut self) -> Result<NewFiles> {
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
            encoder: self.format.encoder()?,
            nans: HashMap::default(),
            upload: None,
        })
    }

    /// Charges the file's buffers to the pool, and tells whether the file can take more rows.
    async fn has_room(&mut self, file: &mut OpenFile) -> Result<bool> {
        let estimate = file.encoder.written_bytes() + file.encoder.pending_bytes();
        if estimate >= self.target_bytes || !self.charge(file) {
            file.encoder.end_row_group().map_err(encoding_failed)?;
        }
        self.upload_parts(file).await?;
        Ok(file.encoder.written_bytes() < self.target_bytes / 10 * 9 && self.charge(file))
    }

    fn charge(&self, file: &OpenFile) -> bool {
        let bytes = file.encoder.memory_bytes();
        bytes <= self.buffer_bytes_max
            && self.buffers.try_resize(bytes.max(self.guaranteed_bytes)).is_ok()
    }

    /// Uploads the encoded bytes as far as they fill whole parts.
    async fn upload_parts(&mut self, file: &mut OpenFile) -> Result<()> {
        let output = file.encoder.output();
        if output.len() < PART_BYTES {
            return Ok(());
        }
        let upload = match &mut file.upload {
            Some(upload) => upload,
            none => none.insert(Upload::new(self.table.store().put_multipart(&file.path).await?)),
        };
        upload.wait().await?;
        let memory = self.buffers.new_empty();
        let in_background =
            output.len() <= self.buffer_bytes_max / 4 && memory.try_grow(output.len()).is_ok();
        upload.start_parts(output, memory);
        if in_background { Ok(()) } else { upload.wait().await }
    }

    async fn close(&mut self, mut file: OpenFile) -> Result<()> {
        let footer = file.encoder.finish().map_err(encoding_failed)?;
        let Placement { spec_id, partition, data_file } = file.placement.clone();
        let columns = self.format.schema.field_id_to_fields().len();
        self.buffers.resize(self.guaranteed_bytes);
        let entry_bytes = (columns + 1) * ENTRY_BYTES_PER_COLUMN + partition_bytes(&partition);
        let entry = metrics::describe(&footer, &self.format, &self.table.metadata)
            .content(self.format.content)
            .file_path(mem::take(&mut file.location))
            .file_format(DataFileFormat::Parquet)
            .file_size_in_bytes(file.encoder.written_bytes() as u64)
            .nan_value_counts(file.nans.drain().collect())
            .partition_spec_id(spec_id)
            .partition(partition)
            .referenced_data_file(data_file)
            .build();
        self.finished.push(entry.map_err(encoding_failed)?, spec_id, entry_bytes)?;
        let (bytes, memory) = (mem::take(file.encoder.output()), self.buffers.new_empty());
        if let Some(upload) = file.upload {
            return upload.complete(bytes, memory).await;
        }
        let (store, path) = (self.table.store(), file.path);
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
            upload.await.map_err(upload_failed)??;
        }
        Ok(())
    }
}
