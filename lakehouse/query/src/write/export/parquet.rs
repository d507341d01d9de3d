//! The Parquet file of `COPY ... TO` or of a response. Its columns have the types that `CREATE TABLE AS` would give them,
//! which every engine reads. They have no field IDs, so a table can import the file by their names.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{DataType, Schema, SchemaRef};
use datafusion::parquet::arrow::arrow_writer::ArrowWriterOptions;
use datafusion::parquet::arrow::{ArrowSchemaConverter, ArrowWriter};
use datafusion::parquet::basic::{Compression, LogicalType, ZstdLevel};
use datafusion::parquet::errors::ParquetError;
use datafusion::parquet::file::properties::WriterProperties;
use datafusion::parquet::schema::types::{SchemaDescriptor, Type, TypePtr};

use crate::error::Result;
use crate::scan::arrow_schema;
use crate::service::Query;
use crate::text::json::distinct_names;
use crate::text::uuids::is_marked;
use crate::write::columns::Columns;
use crate::write::definition::invalid;
use crate::write::memory::{Allowance, query_bytes_max};
use crate::write::parquet_format::encoding_failed;
use crate::write::struct_fields;

/// The memory at which a row group ends.
pub(super) fn group_bytes_max(query: &Query) -> usize {
    (query_bytes_max(query) / 8).min(64 << 20)
}

/// A file that is being encoded.
pub(super) struct ParquetFile {
    writer: ArrowWriter<Vec<u8>>,
    columns: Columns,
    schema: SchemaRef,
    group_bytes_max: usize,
}

impl ParquetFile {
    pub(super) fn new(query: &Query, result: &Schema) -> Result<Self> {
        let marked = query.uuids.mark(result);
        let fields = struct_fields(marked.fields(), &mut 0)?;
        let table =
            iceberg::spec::Schema::builder().with_fields(fields).build().map_err(invalid)?;
        let schema = arrow_schema(&table)?;
        let writer = writer(&schema, &marked).map_err(encoding_failed)?;
        let columns = Columns::new(Arc::new(table));
        Ok(Self { writer, columns, schema, group_bytes_max: group_bytes_max(query) })
    }

    /// Appends the finished row groups to `output`, and returns the bytes of memory that the open one holds.
    pub(super) fn write(&mut self, batch: RecordBatch, output: &mut Vec<u8>) -> Result<usize> {
        self.writer.write(&self.columns.fit(batch, &self.schema)?).map_err(encoding_failed)?;
        if self.writer.memory_size() >= self.group_bytes_max {
            self.writer.flush().map_err(encoding_failed)?;
        }
        output.append(&mut std::mem::take(self.writer.inner_mut()));
        Ok(self.writer.memory_size())
    }

    /// Appends the rest of the file.
    pub(super) fn finish(self, output: &mut Vec<u8>) -> Result<()> {
        output.append(&mut self.writer.into_inner().map_err(encoding_failed)?);
        Ok(())
    }
}

/// A file that is sent as a response, one row group at a time.
pub(crate) struct ParquetStream {
    file: ParquetFile,
    /// The result's columns under the file's names.
    renamed: SchemaRef,
    memory: Allowance,
    charged_bytes: usize,
}

impl ParquetStream {
    /// Columns that have the same name are numbered, as in JSON. A bare `NULL` is text.
    pub(crate) fn new(query: &Query, result: &Schema) -> Result<Self> {
        let fields = result.fields().iter().zip(distinct_names(result));
        let fields = fields.map(|(field, name)| field.as_ref().clone().with_name(name));
        let renamed = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let typed = renamed.fields().iter().map(|field| match field.data_type() {
            DataType::Null => field.as_ref().clone().with_data_type(DataType::Utf8),
            _ => field.as_ref().clone(),
        });
        let mut file = ParquetFile::new(query, &Schema::new(typed.collect::<Vec<_>>()))?;
        // A sort may hold all memory already. Row groups that fit the overdraft make it spill, rather than fail.
        file.group_bytes_max /= 4;
        let memory = Allowance::new(query, "the Parquet result");
        Ok(Self { file, renamed, memory, charged_bytes: 0 })
    }

    /// Appends the finished row groups to `output`.
    pub(crate) fn write(&mut self, batch: &RecordBatch, output: &mut Vec<u8>) -> Result<()> {
        let batch = RecordBatch::try_new(self.renamed.clone(), batch.columns().to_vec())?;
        let held_bytes = self.file.write(batch, output)? + output.len();
        self.memory.grow(held_bytes.saturating_sub(self.charged_bytes))?;
        self.charged_bytes = self.charged_bytes.max(held_bytes);
        Ok(())
    }

    /// Appends the rest of the file.
    pub(crate) fn finish(self, output: &mut Vec<u8>) -> Result<()> {
        self.file.finish(output)
    }
}

fn writer(schema: &SchemaRef, marked: &Schema) -> Result<ArrowWriter<Vec<u8>>, ParquetError> {
    let plain = ArrowSchemaConverter::new().with_coerce_types(true).convert(schema)?;
    let leaves = marked.flattened_fields().into_iter().filter(|it| !it.data_type().is_nested());
    let root = annotated(&plain.root_schema_ptr(), &mut leaves.map(is_marked))?;
    let compression = Compression::ZSTD(ZstdLevel::default());
    let options = ArrowWriterOptions::new()
        .with_properties(WriterProperties::builder().set_compression(compression).build())
        .with_parquet_schema(SchemaDescriptor::new(root))
        .with_skip_arrow_metadata(true);
    ArrowWriter::try_new_with_options(Vec::new(), schema.clone(), options)
}

/// Adds the annotation for UUIDs. `are_uuids` has an item for each leaf, in order.
fn annotated(
    node: &TypePtr,
    are_uuids: &mut dyn Iterator<Item = bool>,
) -> Result<TypePtr, ParquetError> {
    let info = node.get_basic_info();
    if node.is_group() {
        let mut fields = Vec::new();
        for field in node.get_fields() {
            fields.push(annotated(field, are_uuids)?);
        }
        return Ok(Arc::new(Type::GroupType { basic_info: info.clone(), fields }));
    }
    if are_uuids.next() != Some(true) {
        return Ok(node.clone());
    }
    let uuid = Type::primitive_type_builder(info.name(), node.get_physical_type());
    let uuid = uuid.with_repetition(info.repetition()).with_length(16);
    Ok(Arc::new(uuid.with_logical_type(Some(LogicalType::Uuid)).build()?))
}
