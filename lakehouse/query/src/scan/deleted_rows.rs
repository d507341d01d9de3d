//! What earlier commits have deleted from data files, for statements that delete more from them.

use std::sync::Arc;

use datafusion::arrow::array::AsArray;
use datafusion::execution::SessionState;
use datafusion::physical_plan::execute_stream;
use futures::{StreamExt, TryStreamExt, stream};
use iceberg::spec::DataContentType;
use nilas_base::HashMap;
use roaring::RoaringBitmap;

use super::position_deletes::Positions;
use super::storage::{Storage, check_format};
use super::{FileTask, LiveFile, TableScan, source};
use crate::error::Result;

/// Delete files that are loaded at a time.
const FILES_IN_FLIGHT_MAX: usize = 8;

impl TableScan {
    /// The rows of `tasks` that are not deleted, by the file's location. A file without any is left out.
    pub(crate) async fn count_rows(
        self,
        session: &SessionState,
        tasks: &[FileTask],
    ) -> Result<HashMap<String, u64>> {
        let location = [self.column_count()];
        let scan = self.with_row_ids();
        let plan = source::execution_plan(&scan, session, tasks, Some(&location), &[])?;
        let mut batches = execute_stream(plan, session.task_ctx())?;
        let mut counts = HashMap::<String, u64>::default();
        while let Some(batch) = batches.try_next().await? {
            let locations: Vec<&str> =
                batch.column(0).as_string::<i32>().iter().flatten().collect();
            for run in locations.chunk_by(|one, next| one == next) {
                *counts.entry(run[0].to_owned()).or_default() += run.len() as u64;
            }
        }
        Ok(counts)
    }

    /// What the position deletes and deletion vectors of `tasks` delete, by the data file's location.
    pub(crate) async fn deleted_positions(
        &self,
        session: &SessionState,
        tasks: &[FileTask],
    ) -> Result<HashMap<String, RoaringBitmap>> {
        // Each delete file is loaded once, for all the data files that it applies to.
        let mut files = HashMap::<(&str, Option<i64>), (LiveFile, Vec<String>)>::default();
        for task in tasks {
            for delete in &task.deletes {
                let file = delete.entry.data_file();
                if file.content_type() == DataContentType::PositionDeletes {
                    check_format(delete)?;
                    let entry = files.entry((file.file_path(), file.content_offset()));
                    let (_, locations) = entry.or_insert_with(|| (delete.clone(), Vec::new()));
                    locations.push(task.data.entry.file_path().to_owned());
                }
            }
        }
        let (files, locations): (Vec<_>, Vec<_>) = files.into_values().unzip();
        let memory = session.runtime_env().memory_pool.clone();
        let storage = Arc::new(Storage::new(self.table.clone(), self.query.clone(), memory)?);
        let loads = stream::iter(files).map(move |file| Positions::load(storage.clone(), file));
        let mut loads = loads.buffered(FILES_IN_FLIGHT_MAX).boxed();
        let mut deleted = HashMap::<String, RoaringBitmap>::default();
        for locations in locations {
            let loaded = loads.try_next().await?.expect("each file is loaded");
            for location in locations {
                if let Some(positions) = loaded.by_file.get(&location) {
                    *deleted.entry(location).or_default() |= positions;
                }
            }
        }
        Ok(deleted)
    }
}
