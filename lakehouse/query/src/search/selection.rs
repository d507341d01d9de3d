//! Which rows of a data file a search may return: those that are not deleted and pass its filter.
//! Both are cached as bitmaps under the file and its delete files, so they outlive the snapshot.

use std::sync::Arc;

use datafusion::arrow::array::{Array, BooleanArray, RecordBatch, RecordBatchOptions};
use datafusion::arrow::compute::filter_record_batch;
use datafusion::logical_expr::Expr;
use nilas_search::vector::RowSet;

use super::Source;
use crate::error::Result;

/// Rows of cached columns that a filter sees at a time.
const BATCH_ROWS_MAX: usize = 8192;

/// Evaluates a condition on each row of a batch. Null counts as false.
pub(crate) type Condition = Arc<dyn Fn(&RecordBatch) -> Result<BooleanArray> + Send + Sync>;

/// A condition on rows that always gives the same result.
#[derive(Clone)]
pub(crate) struct Filter {
    /// Equal only for filters that match the same rows in the same schema.
    pub identity: [u8; 32],
    /// The table's columns that `matches` gets, in this order.
    pub columns: Vec<usize>,
    /// Gets only rows that are not deleted.
    pub matches: Condition,
    /// Conditions that every matching row passes, by which a streaming search skips files.
    pub pruning: Vec<Expr>,
}

impl Filter {
    /// Adds the matching rows of `batch` to `set`, each under the number that `number` gives its index.
    pub(super) fn mark(
        &self,
        batch: &RecordBatch,
        set: &mut RowSet,
        number: impl Fn(usize) -> u32,
    ) -> Result<()> {
        let matches = (self.matches)(batch)?;
        for index in matches.values().set_indices().filter(|&index| matches.is_valid(index)) {
            set.insert(number(index));
        }
        Ok(())
    }
}

impl Source {
    /// The positions of a file's rows that are not deleted and pass `filter`. `None` stands for all rows.
    pub(crate) async fn selection(
        &self,
        file: usize,
        filter: Option<&Filter>,
    ) -> Result<Option<Arc<RowSet>>> {
        let Some(filter) = filter else { return self.live_rows(file).await };
        let key = (self.schema_key, self.file_key(file).live, Some(filter.identity));
        let load = async { Box::pin(self.evaluate(file, filter)).await.map(weighed) };
        self.table().cached(key, load).await.map(Some)
    }

    /// [`Source::selection`] for every file.
    pub(crate) async fn selections(
        &self,
        filter: Option<&Filter>,
    ) -> Result<Vec<Option<Arc<RowSet>>>> {
        Self::load_each(self.files().len(), |file| self.selection(file, filter)).await
    }

    async fn live_rows(&self, file: usize) -> Result<Option<Arc<RowSet>>> {
        if self.files()[file].deletes.is_empty() {
            return Ok(None);
        }
        let load = async {
            let (mut rows, mut set) = (self.read(file, &[])?, RowSet::none(self.file_rows(file)));
            while let Some((_, positions)) = rows.next().await? {
                for &position in positions.values() {
                    set.insert(position as u32);
                }
            }
            Ok(weighed(set))
        };
        let key = (self.schema_key, self.file_key(file).live, None::<[u8; 32]>);
        self.table().cached(key, load).await.map(Some)
    }

    async fn evaluate(&self, file: usize, filter: &Filter) -> Result<RowSet> {
        let (count, mut arrays) = (self.file_rows(file), Vec::new());
        for &column in &filter.columns {
            arrays.push(self.whole_column(file, column).await?);
        }
        let mut set = RowSet::none(count);
        let Some(arrays) = arrays.into_iter().collect() else {
            let mut rows = self.read(file, &filter.columns)?;
            while let Some((batch, positions)) = rows.next().await? {
                filter.mark(&batch, &mut set, |index| positions.value(index) as u32)?;
            }
            return Ok(set);
        };
        let schema = Arc::new(self.scan.columns().project(&filter.columns)?);
        let options = RecordBatchOptions::new().with_row_count(Some(count));
        let all = RecordBatch::try_new_with_options(schema, arrays, &options)?;
        let live = self.live_rows(file).await?;
        for start in (0..count).step_by(BATCH_ROWS_MAX) {
            let batch = all.slice(start, BATCH_ROWS_MAX.min(count - start));
            let positions = start as u32..(start + batch.num_rows()) as u32;
            if let Some(live) = &live {
                // A deleted row must not make the filter fail, as with a division by zero.
                let mask: Vec<bool> = positions.clone().map(|at| live.contains(at)).collect();
                let positions: Vec<u32> = positions.filter(|&at| live.contains(at)).collect();
                let batch = filter_record_batch(&batch, &mask.into())?;
                filter.mark(&batch, &mut set, |index| positions[index])?;
            } else {
                filter.mark(&batch, &mut set, |index| positions.start + index as u32)?;
            }
            self.pause().await?;
        }
        Ok(set)
    }
}

fn weighed(set: RowSet) -> (RowSet, usize) {
    let bytes = set.bytes();
    (set, bytes)
}
