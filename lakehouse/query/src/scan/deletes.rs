//! Applies deletes to the rows of a data file.
//! Each delete file is loaded when the first data file needs it, and then shared within the scan.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray, BooleanArray, BooleanBufferBuilder};
use datafusion::arrow::datatypes::Int64Type;
use datafusion::error::{DataFusionError, Result};
use futures::future::{BoxFuture, Shared};
use futures::{FutureExt, StreamExt, TryFutureExt, stream};
use iceberg::spec::{DataContentType, NestedFieldRef, Schema};
use nilas_base::HashMap;
use roaring::RoaringBitmap;

use super::equality_deletes::{DeletedKeys, key, key_fields};
use super::key_set::Rank;
use super::plan::{FileTask, LiveFile};
use super::position_deletes::Positions;
use super::storage::{Storage, check_format};
use crate::error::ErrorKind;

/// Position delete files that one data file waits for at a time.
const FILES_IN_FLIGHT_MAX: usize = 8;

/// Runs once, driven by whichever partition waits for it.
type Load<T> = Shared<BoxFuture<'static, Result<Arc<T>, Arc<DataFusionError>>>>;

fn shared<T>(load: impl Future<Output = Result<T>> + Send + 'static) -> Load<T>
where
    T: Send + Sync + 'static,
{
    load.map_ok(Arc::new).map_err(Arc::new).boxed().shared()
}

/// Equality delete files with the same keys and spec, oldest first. An older data file needs a
/// longer tail of the series than a newer one, so all can use one key set.
struct Series {
    files: Vec<LiveFile>,
    fields: Vec<NestedFieldRef>,
    keys: Load<DeletedKeys>,
}

/// The deletes of one data file, before they are loaded.
#[derive(Default)]
pub(super) struct PendingDeletes {
    positions: Vec<Load<Positions>>,
    /// With the number of leading files that do not apply.
    series: Vec<(Arc<Series>, Rank)>,
}

/// The deletes of each of `tasks`. Nothing is read yet.
pub(super) fn prepare(
    storage: &Arc<Storage>,
    schema: &Schema,
    tasks: &[FileTask],
) -> Result<Vec<PendingDeletes>> {
    let mut pending: Vec<_> = tasks.iter().map(|_| PendingDeletes::default()).collect();
    let mut positions = HashMap::default();
    let mut tails = Vec::new();
    for (index, task) in tasks.iter().enumerate() {
        let mut by_keys = BTreeMap::<_, Vec<&LiveFile>>::new();
        for delete in &task.deletes {
            check_format(delete)?;
            let file = delete.entry.data_file();
            if file.content_type() == DataContentType::EqualityDeletes {
                by_keys.entry((delete.spec_id, file.equality_ids())).or_default().push(delete);
            } else {
                let load = positions
                    .entry((file.file_path(), file.content_offset()))
                    .or_insert_with(|| shared(Positions::load(storage.clone(), delete.clone())));
                pending[index].positions.push(load.clone());
            }
        }
        tails.extend(by_keys.into_values().map(|files| (index, files)));
    }

    tails.sort_by_key(|(_, files)| Reverse(files.len()));
    let mut by_last_file = HashMap::<&str, Vec<Arc<Series>>>::default();
    for (index, mut tail) in tails {
        tail.sort_by_key(|file| file.sequence_number());
        let last = tail[tail.len() - 1];
        let candidates = by_last_file.entry(last.entry.file_path()).or_default();
        let ends_with_tail = |series: &&Arc<Series>| {
            let mut pairs = series.files.iter().rev().zip(tail.iter().rev());
            pairs.all(|(own, other)| own.entry.file_path() == other.entry.file_path())
        };
        let series = match candidates.iter().find(ends_with_tail) {
            Some(series) => series.clone(),
            None => {
                let files: Vec<LiveFile> = tail.iter().copied().cloned().collect();
                let fields = key_fields(last, schema, &storage.table.metadata)?;
                let keys =
                    shared(DeletedKeys::load(storage.clone(), fields.clone(), files.clone()));
                let series = Arc::new(Series { files, fields, keys });
                candidates.push(series.clone());
                series
            }
        };
        let skipped = (series.files.len() - tail.len()) as Rank;
        pending[index].series.push((series, skipped));
    }
    Ok(pending)
}

impl PendingDeletes {
    pub(crate) fn is_empty(&self) -> bool {
        self.positions.is_empty() && self.series.is_empty()
    }

    /// The fields that [`Deletes::surviving`] needs, in its order.
    pub(crate) fn key_fields(&self) -> impl Iterator<Item = &NestedFieldRef> {
        self.series.iter().flat_map(|(series, _)| &series.fields)
    }

    pub(crate) async fn load(&self, data: &LiveFile) -> Result<Deletes> {
        if !self.positions.is_empty() && data.entry.record_count() > u32::MAX.into() {
            let message = format!(
                "position deletes in a data file of over {} rows are not supported; split {}",
                u32::MAX,
                data.entry.file_path()
            );
            return Err(ErrorKind::Unsupported.error(message).into());
        }
        let mut deletes = Deletes { positions: RoaringBitmap::new(), keys: Vec::new() };
        let mut loads = stream::iter(self.positions.clone()).buffer_unordered(FILES_IN_FLIGHT_MAX);
        while let Some(loaded) = loads.next().await {
            let loaded = loaded.map_err(DataFusionError::Shared)?;
            if let Some(positions) = loaded.by_file.get(data.entry.file_path()) {
                deletes.positions |= positions;
            }
        }
        for (series, skipped) in &self.series {
            let keys = series.keys.clone().await.map_err(DataFusionError::Shared)?;
            deletes.keys.push(AppliedKeys {
                keys,
                columns: series.fields.len(),
                skipped: *skipped,
            });
        }
        Ok(deletes)
    }
}

struct AppliedKeys {
    keys: Arc<DeletedKeys>,
    columns: usize,
    skipped: Rank,
}

/// The loaded deletes of one data file.
pub(super) struct Deletes {
    positions: RoaringBitmap,
    keys: Vec<AppliedKeys>,
}

impl Deletes {
    pub(crate) fn needs_positions(&self) -> bool {
        !self.positions.is_empty()
    }

    /// Which of `rows` rows are not deleted. `columns` are the key fields, and then the ascending
    /// row positions if those are needed.
    pub(crate) fn surviving(&self, mut columns: &[ArrayRef], rows: usize) -> Result<BooleanArray> {
        let mut keep = BooleanBufferBuilder::new(rows);
        keep.append_n(rows, true);
        for applied in &self.keys {
            let (own, rest) = columns.split_at(applied.columns);
            let own = own.iter().map(key).collect::<Result<Vec<_>>>()?;
            applied.keys.set.clear_deleted(&own, applied.skipped, &mut keep)?;
            columns = rest;
        }
        if self.needs_positions() && rows > 0 {
            let positions = columns[0].as_primitive::<Int64Type>().values();
            let (first, last) = (positions[0], positions[rows - 1]);
            let is_contiguous = last - first + 1 == rows as i64;
            for deleted in self.positions.range(first as u32..=last as u32).map(i64::from) {
                if is_contiguous {
                    keep.set_bit((deleted - first) as usize, false);
                } else if let Ok(index) = positions.binary_search(&deleted) {
                    keep.set_bit(index, false);
                }
            }
        }
        Ok(BooleanArray::new(keep.finish(), None))
    }
}
