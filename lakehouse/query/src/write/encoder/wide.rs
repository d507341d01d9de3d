//! Encodes the row groups of a file with very many columns, one primitive column at a time.
//! An open column takes about 170 KiB for its dictionary and codec however few rows it has, and more once it
//! has compressed a page. The rows are therefore held as they are until their row group ends.

use std::sync::Arc;

use arrow_array_58::{Array, RecordBatch};
use arrow_schema_58::{DataType, Field, Schema, SchemaRef};
use parquet_58::arrow::arrow_writer::{
    ArrowColumnWriter, ArrowRowGroupWriterFactory, compute_leaves,
};
use parquet_58::basic::Type as PhysicalType;
use parquet_58::errors::Result;
use parquet_58::file::properties::WriterPropertiesPtr;
use parquet_58::file::writer::SerializedFileWriter;
use parquet_58::schema::types::{Type, TypePtr};

/// Up to this many primitive columns are open at once.
pub(crate) const OPEN_COLUMNS_MAX: usize = 256;
/// An array without its values.
const ARRAY_BYTES: usize = 256;
/// What the file's footer and page indexes keep of one column of one row group.
pub(crate) const FOOTER_COLUMN_BYTES: usize = 1024;

/// The rows of the open row group.
#[derive(Default)]
pub(crate) struct HeldRows {
    batches: Vec<RecordBatch>,
    pub bytes: usize,
}

impl HeldRows {
    /// `leaves` is the number of primitive columns.
    pub(crate) fn push(&mut self, batch: &RecordBatch, leaves: usize) -> Result<()> {
        self.bytes += leaves * ARRAY_BYTES;
        for array in batch.columns() {
            // All arrays of a batch may share one buffer, so its capacity says nothing.
            self.bytes += array.to_data().get_slice_memory_size()?;
        }
        self.batches.push(batch.clone());
        Ok(())
    }

    /// Appends the rows to `file` as one row group.
    pub(crate) fn encode(
        self,
        file: &mut SerializedFileWriter<Vec<u8>>,
        schema: &SchemaRef,
    ) -> Result<()> {
        let (root, properties) = (file.schema_descr().root_schema_ptr(), file.properties().clone());
        let mut group = file.next_row_group()?;
        for (index, (field, node)) in schema.fields().iter().zip(root.get_fields()).enumerate() {
            let leaves = self.batches.iter().map(|it| compute_leaves(field, it.column(index)));
            let leaves = leaves.collect::<Result<Vec<_>>>()?;
            for (leaf, (branch, physical_type)) in branches(node).into_iter().enumerate() {
                let mut writer = writer(with_child(&root, branch), physical_type, &properties)?;
                for of_batch in &leaves {
                    writer.write(&of_batch[leaf])?;
                }
                writer.close()?.append_to_row_group(&mut group)?;
            }
        }
        group.close().map(drop)
    }
}

/// For each primitive column below `node`, a copy of `node` that has only that column.
fn branches(node: &TypePtr) -> Vec<(TypePtr, PhysicalType)> {
    if node.is_primitive() {
        return vec![(node.clone(), node.get_physical_type())];
    }
    let below = node.get_fields().iter().flat_map(branches);
    below.map(|(branch, physical_type)| (with_child(node, branch), physical_type)).collect()
}

fn with_child(group: &TypePtr, child: TypePtr) -> TypePtr {
    Arc::new(Type::GroupType { basic_info: group.get_basic_info().clone(), fields: vec![child] })
}

/// The writer for a schema of one column. The library makes writers only for all columns of a file.
fn writer(
    root: TypePtr,
    physical_type: PhysicalType,
    properties: &WriterPropertiesPtr,
) -> Result<ArrowColumnWriter> {
    // The Arrow type only chooses between the writer of byte arrays and the general one.
    let data_type = match physical_type {
        PhysicalType::BYTE_ARRAY => DataType::Binary,
        _ => DataType::Int32,
    };
    let schema = Arc::new(Schema::new(vec![Field::new("", data_type, true)]));
    let unused_file = SerializedFileWriter::new(Vec::new(), root, properties.clone())?;
    Ok(ArrowRowGroupWriterFactory::new(&unused_file, schema).create_column_writers(0)?.remove(0))
}
