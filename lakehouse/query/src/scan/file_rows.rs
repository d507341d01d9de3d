//! Reads one data file in the order of its rows, each with its position.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray, Int64Array, RecordBatch};
use datafusion::arrow::datatypes::Int64Type;
use datafusion::execution::{SendableRecordBatchStream, SessionState};
use datafusion::physical_plan::execute_stream;
use futures::TryStreamExt;

use super::{FileTask, TableScan, source};
use crate::error::{ErrorKind, Result};

/// The rows of one file.
pub(crate) struct FileRows {
    batches: SendableRecordBatchStream,
    last_position: i64,
}

impl FileRows {
    /// The last column of `batches` holds the positions.
    pub(crate) fn new(batches: SendableRecordBatchStream) -> Self {
        Self { batches, last_position: -1 }
    }

    /// The next rows and their positions.
    pub(crate) async fn next(&mut self) -> Result<Option<(RecordBatch, Int64Array)>> {
        let Some(mut batch) = self.batches.try_next().await? else { return Ok(None) };
        let positions = batch.remove_column(batch.num_columns() - 1);
        let positions = positions.as_primitive::<Int64Type>().clone();
        for &position in positions.values() {
            // A cursor into unordered rows would skip some and repeat others.
            if position <= self.last_position {
                return Err(ErrorKind::Internal.error("a file's rows were read out of order"));
            }
            self.last_position = position;
        }
        Ok(Some((batch, positions)))
    }
}

impl TableScan {
    /// Reads only the rows at these positions, which must ascend, of each file.
    pub(crate) fn with_positions(self, positions: Arc<[u32]>) -> Self {
        Self { positions: Some(positions), ..self }
    }

    /// Reads some columns of one file without its deleted rows, and without planning a query.
    pub(crate) fn read_file(
        self,
        session: &SessionState,
        task: &FileTask,
        columns: &[usize],
    ) -> Result<FileRows> {
        let projection = [columns, &[self.column_count() + 1]].concat();
        let (scan, tasks) = (self.with_row_ids(), std::slice::from_ref(task));
        let plan = source::execution_plan(&scan, session, tasks, Some(&projection), &[])?;
        Ok(FileRows::new(execute_stream(plan, session.task_ctx())?))
    }
}
