//! The pages of ListVectors. A listing reads the snapshot of its first page in the order of files and positions,
//! so concurrent writes and compactions cannot make it skip or repeat a key. Its token names that snapshot and a row.

use std::sync::Arc;

use datafusion::arrow::array::AsArray;

use super::index::{Index, KEY};
use super::input::{Input, within};
use super::invalid;
use super::keys::{Row, digest};
use super::names::IndexName;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Access, Freshness};
use crate::scan::Version;
use crate::search::Source;
use crate::service::Query;

const SEGMENTS_MAX: usize = 16;
/// Rows whose keys are read at a time.
const STEP_ROWS: usize = 2048;

/// One of the parts of a parallel listing. Keys are divided by digest, because the parts may read different snapshots.
#[derive(Clone, Copy)]
pub(crate) struct Segment {
    index: usize,
    count: usize,
}

impl Segment {
    pub(crate) fn of(input: &mut Input<'_>) -> Result<Self> {
        match (input.optional("segmentIndex")?, input.number("segmentCount", 1..=SEGMENTS_MAX)?) {
            (None, None) => Ok(Self { index: 0, count: 1 }),
            (Some(index), Some(count)) => {
                Ok(Self { index: within("segmentIndex", index, 0..=count - 1)?, count })
            }
            _ => Err(invalid("give both segmentCount and segmentIndex, or neither")),
        }
    }

    async fn retain(self, source: &Source, rows: Vec<Row>) -> Result<Vec<Row>> {
        if self.count == 1 || rows.is_empty() {
            return Ok(rows);
        }
        let keys = source.take(&rows, &[KEY]).await?;
        let keys = keys.column(0).as_string_view().iter().map(Option::unwrap_or_default);
        let belongs =
            |key| u128::from_le_bytes(digest(key)) % self.count as u128 == self.index as u128;
        Ok(rows
            .into_iter()
            .zip(keys)
            .filter_map(|(row, key)| belongs(key).then_some(row))
            .collect())
    }
}

/// Where a page begins.
pub(crate) struct Cursor {
    pub source: Source,
    start: Row,
}

impl Cursor {
    pub(crate) async fn open(
        query: &Arc<Query>,
        name: &IndexName,
        token: Option<&str>,
    ) -> Result<Self> {
        let mut index = Index::load(query, name, Access::Read).await?;
        let Some(token) = token else {
            return Ok(Self {
                source: index.source(query, &Version::Current).await?,
                start: (0, 0),
            });
        };
        let (snapshot_id, start) =
            parse_token(token).ok_or_else(|| invalid("nextToken is not from this listing"))?;
        let has_snapshot =
            |index: &Index| index.table.metadata.snapshot_by_id(snapshot_id).is_some();
        // The token may come from a process that knows a newer snapshot.
        if !has_snapshot(&index) {
            let (lakehouse, name) = (&query.service.lakehouse, &index.table.name);
            let table = lakehouse.load(&query.caller, name, Access::Read, Freshness::Revalidate);
            index = Index::new(table.await?)?;
        }
        if !has_snapshot(&index) {
            let message = "the snapshot of nextToken has expired; start the listing again";
            return Err(ErrorKind::Gone.error(message));
        }
        Ok(Self { source: index.source(query, &Version::Snapshot(snapshot_id)).await?, start })
    }

    /// Up to `size` rows, and the token of the next page if a row is left.
    pub(crate) async fn page(
        &self,
        segment: Segment,
        size: usize,
    ) -> Result<(Vec<Row>, Option<String>)> {
        let (source, mut rows) = (&self.source, Vec::new());
        for (file, task) in source.files().iter().enumerate().skip(self.start.0) {
            let live = source.selection(file, None).await?;
            let first = if file == self.start.0 { self.start.1 } else { 0 };
            let mut positions = first..task.data.entry.record_count() as u32;
            while !positions.is_empty() {
                let step = positions.by_ref().take(STEP_ROWS);
                let step = step.filter(|&at| live.as_ref().is_none_or(|live| live.contains(at)));
                let step = step.map(|at| (file, at)).collect();
                rows.extend(segment.retain(source, step).await?);
                if let Some(&(file, position)) = rows.get(size) {
                    rows.truncate(size);
                    let token =
                        source.scan.snapshot_id().map(|id| format!("1.{id}.{file}.{position}"));
                    return Ok((rows, token));
                }
            }
        }
        Ok((rows, None))
    }
}

/// A token is its version, the snapshot's ID, the file's rank by location and the row's position.
fn parse_token(token: &str) -> Option<(i64, Row)> {
    let ["1", snapshot_id, file, position] = token.splitn(4, '.').collect::<Vec<_>>()[..] else {
        return None;
    };
    Some((snapshot_id.parse().ok()?, (file.parse().ok()?, position.parse().ok()?)))
}
