//! The Parquet schema and writer settings of data files and position delete files, from the
//! table's properties.

use std::fmt::Display;
use std::sync::Arc;

use iceberg::compression::CompressionCodec;
use iceberg::metadata_columns::{delete_file_path_field, delete_file_pos_field};
use iceberg::spec::{DataContentType, PrimitiveType, Schema, SchemaRef, TableMetadata};
use parquet_58::arrow::ArrowSchemaConverter;
use parquet_58::basic::{BrotliLevel, Compression, GzipLevel, LogicalType, ZstdLevel};
use parquet_58::errors::ParquetError;
use parquet_58::file::properties::WriterProperties;
use parquet_58::file::writer::SerializedFileWriter;
use parquet_58::schema::types::{Type, TypePtr};

use super::encoder::Encoder;
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Table;
use crate::scan::lineage_fields;

/// Longer strings get shortened bounds, in footers and in manifests.
const BOUND_BYTES_MAX: usize = 64;

/// How the files of one kind are encoded.
pub(crate) struct ParquetFormat {
    /// Rows or position deletes.
    pub content: DataContentType,
    /// The columns that have metrics in manifests.
    pub schema: SchemaRef,
    /// The columns of the files: those, and perhaps the rows' lineage, whose nulls stand for inherited values.
    pub stored: SchemaRef,
    /// The same in Arrow.
    pub arrow: arrow_schema_58::SchemaRef,
    /// The sort order that the rows of each file are in.
    pub sort_order_id: Option<i32>,
    root: TypePtr,
    properties: Arc<WriterProperties>,
}

impl ParquetFormat {
    /// Data files under the current schema.
    pub(crate) fn data(metadata: &TableMetadata) -> Result<Self> {
        Self::new(metadata, DataContentType::Data, metadata.current_schema().clone())
    }

    /// Data files for rows that come from other files, and keep their lineage if the table has any.
    pub(crate) fn moved_rows(table: &Table) -> Result<Self> {
        let metadata = &table.metadata;
        let schema = metadata.current_schema().clone();
        let stored = Schema::clone(&schema).into_builder().with_fields(lineage_fields(table));
        Ok(Self {
            schema,
            ..Self::new(metadata, DataContentType::Data, Arc::new(stored.build()?))?
        })
    }

    /// Position delete files.
    pub(crate) fn position_deletes(metadata: &TableMetadata) -> Result<Self> {
        let fields = [delete_file_path_field().clone(), delete_file_pos_field().clone()];
        let schema = Schema::builder().with_fields(fields).build()?;
        Self::new(metadata, DataContentType::PositionDeletes, Arc::new(schema))
    }

    fn new(metadata: &TableMetadata, content: DataContentType, schema: SchemaRef) -> Result<Self> {
        let table = metadata.table_properties();
        // Readers match a delete file to its data file by the complete bounds of `file_path`.
        let bound_bytes = (content == DataContentType::Data).then_some(BOUND_BYTES_MAX);
        let properties = WriterProperties::builder()
            .set_compression(compression(table.parquet_compression_codec()?)?)
            .set_max_row_group_bytes(Some(table.parquet_row_group_size_bytes()?.max(1)))
            .set_data_page_size_limit(table.parquet_page_size_bytes()?.max(1))
            .set_data_page_row_count_limit(table.parquet_page_row_limit()?.max(1))
            .set_dictionary_page_size_limit(table.parquet_dict_size_bytes()?)
            .set_statistics_truncate_length(bound_bytes)
            .build();
        let arrow = Arc::new(iceberg::arrow::schema_to_arrow_schema(&schema)?);
        let parquet = ArrowSchemaConverter::new().convert(&arrow).map_err(encoding_failed)?;
        let root = annotate_uuids(&parquet.root_schema_ptr(), &schema).map_err(encoding_failed)?;
        Ok(Self {
            content,
            stored: schema.clone(),
            schema,
            arrow,
            sort_order_id: None,
            root,
            properties: Arc::new(properties),
        })
    }

    /// Starts a file in memory.
    pub(crate) fn encoder(&self) -> Result<Encoder> {
        let file =
            SerializedFileWriter::new(Vec::new(), self.root.clone(), self.properties.clone());
        Ok(Encoder::new(file.map_err(encoding_failed)?, self.arrow.clone()))
    }
}

/// The Parquet form of a table's codec.
pub(crate) fn compression(codec: CompressionCodec) -> Result<Compression> {
    let compression = match codec {
        CompressionCodec::None => Ok(Compression::UNCOMPRESSED),
        CompressionCodec::Snappy => Ok(Compression::SNAPPY),
        // Parquet has deprecated its framed LZ4, which several readers refuse.
        CompressionCodec::Lz4 | CompressionCodec::Lz4Raw => Ok(Compression::LZ4_RAW),
        CompressionCodec::Zstd(level) => ZstdLevel::try_new(level.into()).map(Compression::ZSTD),
        CompressionCodec::Gzip(level) => GzipLevel::try_new(level.into()).map(Compression::GZIP),
        CompressionCodec::Brotli(level) => {
            BrotliLevel::try_new(level.into()).map(Compression::BROTLI)
        }
        CompressionCodec::Lzo => Err(ParquetError::NYI("LZO".into())),
    };
    compression.map_err(|error| {
        ErrorKind::Unsupported.error(format!(
            "the table's write.parquet.compression-codec or compression-level is not supported: {error}"
        ))
    })
}

/// Arrow has UUIDs as plain 16-byte values, but Iceberg requires Parquet's UUID annotation.
fn annotate_uuids(node: &TypePtr, schema: &Schema) -> Result<TypePtr, ParquetError> {
    let info = node.get_basic_info();
    if node.is_group() {
        let fields = node.get_fields().iter().map(|field| annotate_uuids(field, schema));
        let fields = fields.collect::<Result<_, _>>()?;
        return Ok(Arc::new(Type::GroupType { basic_info: info.clone(), fields }));
    }
    let field = info.has_id().then(|| schema.field_by_id(info.id())).flatten();
    if field.and_then(|field| field.field_type.as_primitive_type()) != Some(&PrimitiveType::Uuid) {
        return Ok(node.clone());
    }
    let annotated = Type::primitive_type_builder(info.name(), node.get_physical_type())
        .with_repetition(info.repetition())
        .with_id(Some(info.id()))
        .with_length(16)
        .with_logical_type(Some(LogicalType::Uuid));
    Ok(Arc::new(annotated.build()?))
}

/// The error for a file that cannot be encoded.
pub(crate) fn encoding_failed(error: impl Display) -> QueryError {
    ErrorKind::Internal.error(format!("cannot encode a Parquet file: {error}"))
}
