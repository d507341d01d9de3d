//! The times in one column of the rows that commits deleted and inserted.
//! From them, `nilas-platform` learns which intervals of a scheduled reader have become stale.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Int64Type, TimeUnit};
use futures::TryStreamExt;
use serde::Deserialize;

use super::{CHANGE_COLUMNS, History, PageBuilder, Reader, fill};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::TableName;
use crate::service::Query;

const RANGES_MAX: usize = 1000;
const PAGE_ROWS: usize = 1_000_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TimesRequest {
    since: Option<i64>,
    until: i64,
    /// Its name in the current schema.
    column: String,
}

/// A bounded summary of a set of seconds: the lowest and the highest in each bucket.
#[derive(Default)]
struct Seconds {
    /// A bucket is two to the power of this many seconds wide.
    shift: u32,
    buckets: BTreeMap<i64, [i64; 2]>,
    has_nulls: bool,
}

/// Returns ranges of seconds since 1970, with both ends included, that contain all the times. A date counts as its
/// midnight in UTC. Also returns whether a row had no time.
pub(crate) async fn times(
    query: &Arc<Query>,
    name: &TableName,
    request: &TimesRequest,
) -> Result<(Vec<[i64; 2]>, bool)> {
    let (table, mut history) = crate::rows::load(query, name, |table| {
        let metadata = &table.metadata;
        let until = metadata.snapshot_by_id(request.until).ok_or_else(|| {
            ErrorKind::Gone.error(format!("the table has no snapshot {}", request.until))
        })?;
        History::up_to(metadata, request.since, until, metadata.current_schema().clone())
    })
    .await?;
    // Only the comparison of rewritten files needs all columns.
    let reader = Reader::new(query, table.clone(), history.schema.clone())?;
    let mut narrow = Reader::new(query, table, history.schema.clone())?;
    narrow.select(&format!("\"{}\"", request.column.replace('"', "\"\"")))?;
    let (mut seconds, mut start) = (Seconds::default(), None);
    loop {
        let mut page = PageBuilder::new(&narrow, &CHANGE_COLUMNS, PAGE_ROWS)?;
        let stop = fill(&mut page, &reader, &history, start).await?;
        let mut rows = page.finish(None, None).rows;
        while let Some(batch) = rows.try_next().await? {
            seconds.add_column(batch.column(0))?;
        }
        let Some((index, place)) = stop else {
            return Ok((seconds.buckets.into_values().collect(), seconds.has_nulls));
        };
        history.base = history.before(index).cloned();
        history.commits.drain(..index);
        start = place;
    }
}

impl Seconds {
    fn add_column(&mut self, column: &ArrayRef) -> Result<()> {
        let second: fn(i64) -> i64 = match column.data_type() {
            DataType::Date32 => |days| days * 86_400,
            DataType::Timestamp(TimeUnit::Microsecond, _) => |it| it.div_euclid(1_000_000),
            DataType::Timestamp(TimeUnit::Nanosecond, _) => |it| it.div_euclid(1_000_000_000),
            _ => return Err(ErrorKind::InvalidInput.error("name a date or timestamp column")),
        };
        self.has_nulls |= column.logical_null_count() > 0;
        let numbers = cast(column, &DataType::Int64)?;
        for value in numbers.as_primitive::<Int64Type>().iter().flatten().map(second) {
            self.add([value, value]);
            while self.buckets.len() > RANGES_MAX {
                self.shift += 1;
                std::mem::take(&mut self.buckets).into_values().for_each(|it| self.add(it));
            }
        }
        Ok(())
    }

    fn add(&mut self, [low, high]: [i64; 2]) {
        let bucket = self.buckets.entry(low >> self.shift).or_insert([low, high]);
        *bucket = [bucket[0].min(low), bucket[1].max(high)];
    }
}
