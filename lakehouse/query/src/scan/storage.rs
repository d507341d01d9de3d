//! A scan's access to the files of its table. It refuses formats that are not supported, and counts
//! what it reads as the query's progress.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::array::RecordBatchReader;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryPool, MemoryReservation};
use datafusion::parquet::arrow::ProjectionMask;
use datafusion::parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReaderBuilder,
};
use datafusion::parquet::arrow::async_reader::AsyncFileReader;
use datafusion::parquet::errors::{ParquetError, Result as ParquetResult};
use datafusion::parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader};
use datafusion::physical_expr::utils::{collect_columns, reassign_expr_columns};
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use iceberg::spec::{
    DataContentType, DataFileFormat, ManifestEntryRef, MappedField, NestedFieldRef,
};
use object_store::path::Path;
use object_store::{OBJECT_STORE_COALESCE_DEFAULT, coalesce_ranges};

use super::conversion::{Conversion, Member};
use super::earlier_names::mapping_in;
use super::mapping::{FileMapping, name_mapping};
use super::overwrites::OverwriteCheck;
use super::plan::{LiveFile, damaged};
use crate::error::ErrorKind;
use crate::lakehouse::Table;
use crate::service::Query;

const DELETE_BATCH_ROWS: usize = 8192;

/// Shared by all partitions of a scan.
pub(super) struct Storage {
    pub table: Arc<Table>,
    names: Vec<Arc<MappedField>>,
    query: Weak<Query>,
    memory: Arc<dyn MemoryPool>,
}

/// Fails with the name of the feature if `file` cannot be read.
pub(crate) fn check_format(file: &LiveFile) -> Result<()> {
    let file = file.entry.data_file();
    let feature = match (file.file_format(), file.content_type()) {
        _ if file.key_metadata().is_some_and(|key| !key.is_empty()) => "encryption",
        (DataFileFormat::Parquet, _)
        | (DataFileFormat::Puffin, DataContentType::PositionDeletes) => {
            return Ok(());
        }
        (DataFileFormat::Orc, _) => "the file format ORC",
        (DataFileFormat::Avro, _) => "the file format Avro",
        (DataFileFormat::Puffin, _) => "the file format Puffin for rows",
    };
    let message = format!(
        "{} uses {feature}, which is not supported; read this table with Trino or Spark",
        file.file_path()
    );
    Err(ErrorKind::Unsupported.error(message).into())
}

impl Storage {
    pub(crate) fn new(
        table: Arc<Table>,
        query: Weak<Query>,
        memory: Arc<dyn MemoryPool>,
    ) -> Result<Self> {
        Ok(Self { names: name_mapping(&table)?, table, query, memory })
    }

    /// For rows that are read in this schema, which may be an earlier one.
    pub(crate) fn in_schema(self, schema: &iceberg::spec::Schema) -> Self {
        Self { names: mapping_in(schema, &self.table.metadata, self.names), ..self }
    }

    pub(crate) fn mapping<'a>(
        &'a self,
        file: &'a LiveFile,
        footer: &ParquetMetaData,
    ) -> Result<FileMapping<'a>> {
        Ok(FileMapping::new(&self.table, &self.names, file, footer)?)
    }

    /// An empty share of the query's memory, for deletes.
    pub(crate) fn reservation(&self) -> MemoryReservation {
        MemoryConsumer::new("IcebergDeletes").register(&self.memory)
    }

    pub(crate) fn count(&self, files: u64, bytes: u64) {
        if let Some(query) = self.query.upgrade() {
            query.progress().files_read.fetch_add(files, Ordering::Relaxed);
            query.progress().bytes_read.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// A delete file or a part of one.
    pub(crate) async fn read(&self, file: &LiveFile, range: Option<Range<u64>>) -> Result<Bytes> {
        let bytes = self.table.read_entry(&file.entry, range).await?;
        self.count(1, bytes.len() as u64);
        Ok(bytes)
    }

    /// Passes the values of `fields` in a Parquet delete file to `visit`, batch by batch.
    pub(crate) async fn read_deletes(
        &self,
        file: &LiveFile,
        fields: &[NestedFieldRef],
        mut visit: impl FnMut(Vec<ArrayRef>) -> Result<()>,
    ) -> Result<()> {
        let location = file.entry.file_path();
        let unreadable = |error: ParquetError| DataFusionError::from(damaged(location, error));
        let reservation = self.reservation();
        reservation.try_grow(file.entry.file_size_in_bytes() as usize)?;
        let bytes = self.read(file, None).await?;
        let footer = ParquetMetaDataReader::new().parse_and_finish(&bytes).map_err(unreadable)?;
        let mapping = self.mapping(file, &footer)?;
        let mut columns = Vec::new();
        for field in fields {
            // Reading a missing key as null or as its default would delete the wrong rows.
            if !is_stored(&mapping.member(field)?) {
                return Err(damaged(location, format_args!("it lacks {:?}", field.name)).into());
            }
            columns.push(mapping.expression(field)?);
        }

        let roots = columns.iter().flat_map(collect_columns).map(|column| column.index());
        let mask = ProjectionMask::roots(footer.file_metadata().schema_descr(), roots);
        let options = ArrowReaderOptions::new().with_schema(mapping.schema.clone());
        let metadata =
            ArrowReaderMetadata::try_new(Arc::new(footer), options).map_err(unreadable)?;
        let builder = ParquetRecordBatchReaderBuilder::new_with_metadata(bytes, metadata);
        let builder = builder.with_projection(mask).with_batch_size(DELETE_BATCH_ROWS);
        let batches = builder.build().map_err(unreadable)?;
        for column in &mut columns {
            *column = reassign_expr_columns(column.clone(), &batches.schema())?;
        }
        for batch in batches {
            let batch = batch.map_err(|error| damaged(location, error))?;
            let arrays =
                columns.iter().map(|column| column.evaluate(&batch)?.into_array(batch.num_rows()));
            visit(arrays.collect::<Result<_>>()?)?;
            tokio::task::consume_budget().await;
        }
        Ok(())
    }
}

fn is_stored(member: &Member) -> bool {
    match member {
        Member::Stored(_, Conversion::Struct(_, members)) => members.iter().all(is_stored),
        Member::Stored(..) => true,
        Member::Constant(_) => false,
    }
}

/// Reads one data file, whose footer is already loaded.
#[derive(Clone)]
pub(super) struct DataReader {
    pub storage: Arc<Storage>,
    pub path: Path,
    pub footer: Arc<ParquetMetaData>,
    pub entry: ManifestEntryRef,
    pub overwrites: Arc<OverwriteCheck>,
}

impl DataReader {
    /// Fails if the scan has used cached columns, and has seen more than one ETag.
    pub(crate) async fn check_etag(&self, etag: &str) -> ParquetResult<()> {
        self.overwrites.record(etag);
        if self.overwrites.is_overwritten() {
            self.storage.table.forget_footer(&self.path, &self.entry).boxed().await;
            if self.overwrites.has_used_cache() {
                let error = self.storage.table.reject_cached_columns(&self.path);
                return Err(ParquetError::External(Box::new(error)));
            }
        }
        Ok(())
    }

    async fn read(&self, range: Range<u64>) -> ParquetResult<Bytes> {
        let response = self.storage.table.read_tagged(&self.path, range).await;
        let (bytes, etag) = response.map_err(|error| ParquetError::External(Box::new(error)))?;
        self.check_etag(&etag).await?;
        Ok(bytes)
    }
}

impl AsyncFileReader for DataReader {
    fn get_bytes(&mut self, range: Range<u64>) -> BoxFuture<'_, ParquetResult<Bytes>> {
        self.get_byte_ranges(vec![range]).map_ok(|mut parts| parts.remove(0)).boxed()
    }

    fn get_byte_ranges(
        &mut self,
        ranges: Vec<Range<u64>>,
    ) -> BoxFuture<'_, ParquetResult<Vec<Bytes>>> {
        Box::pin(async move {
            let read = |range: Range<u64>| self.read(range);
            let parts = coalesce_ranges(&ranges, read, OBJECT_STORE_COALESCE_DEFAULT).await?;
            self.storage.count(0, parts.iter().map(|part| part.len() as u64).sum());
            Ok(parts)
        })
    }

    fn get_metadata<'a>(
        &'a mut self,
        _: Option<&'a ArrowReaderOptions>,
    ) -> BoxFuture<'a, ParquetResult<Arc<ParquetMetaData>>> {
        std::future::ready(Ok(self.footer.clone())).boxed()
    }
}
