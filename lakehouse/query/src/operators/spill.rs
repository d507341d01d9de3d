//! Temporary files of batches. They are DataFusion's, so they count towards `query.spill_bytes`,
//! and are deleted when they are dropped.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::error::Result;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::physical_plan::sorts::streaming_merge::SortedSpillFile;
use datafusion::physical_plan::{EmptyRecordBatchStream, SpillManager};

use super::replacement::Task;

/// Appends a batch, or finishes the file if it gets none. DataFusion does not export the type of its writer.
type Writer = Box<dyn FnMut(Option<&RecordBatch>) -> Result<Option<SortedSpillFile>> + Send>;

/// A file that is being written.
pub(crate) struct Spill {
    manager: SpillManager,
    writer: Writer,
}

pub(crate) fn manager(task: &Task, schema: SchemaRef) -> SpillManager {
    SpillManager::new(task.context.runtime_env(), task.spills.clone(), schema)
}

/// A schema for columns that are only used by position.
pub(crate) fn schema_of(types: impl IntoIterator<Item = DataType>) -> SchemaRef {
    let fields: Vec<_> = types.into_iter().map(|it| Field::new("", it, true)).collect();
    Arc::new(Schema::new(fields))
}

impl Spill {
    pub(crate) fn create(task: &Task, schema: SchemaRef) -> Result<Self> {
        let manager = manager(task, schema);
        let mut file = manager.create_in_progress_file(task.plan.name())?;
        let mut max_record_batch_memory = 0_usize;
        let writer: Writer = Box::new(move |batch: Option<&RecordBatch>| {
            let Some(batch) = batch else {
                let file = file.finish()?;
                return Ok(file.map(|file| SortedSpillFile { file, max_record_batch_memory }));
            };
            max_record_batch_memory = max_record_batch_memory.max(file.append_batch(batch)?);
            Ok(None)
        });
        Ok(Self { manager, writer })
    }

    pub(crate) fn write(&mut self, columns: Vec<ArrayRef>) -> Result<()> {
        let batch = RecordBatch::try_new(Arc::clone(self.manager.schema()), columns)?;
        (self.writer)(Some(&batch)).map(drop)
    }

    /// The file, unless nothing was written.
    pub(crate) fn finish(mut self) -> Result<Option<SortedSpillFile>> {
        (self.writer)(None)
    }

    /// Finishes the file, and returns its batches.
    pub(crate) fn read(self) -> Result<SendableRecordBatchStream> {
        let manager = self.manager.clone();
        match self.finish()? {
            Some(written) => manager.read_spill_as_stream_unbuffered(written.file, None),
            None => Ok(Box::pin(EmptyRecordBatchStream::new(Arc::clone(manager.schema())))),
        }
    }
}
