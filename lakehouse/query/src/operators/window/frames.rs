//! The partitions, peers and frames of sorted rows, as ranges of one batch.
//! Peers are the rows of a partition that are equal in the window's `ORDER BY`.

use std::ops::Range;
use std::sync::Arc;

use datafusion::arrow::array::{Array, RecordBatch};
use datafusion::arrow::compute::partition;
use datafusion::common::ScalarValue;
use datafusion::error::Result;
use datafusion::logical_expr::window_state::WindowFrameContext;
use datafusion::logical_expr::{WindowFrameBound, WindowFrameUnits};
use datafusion::physical_plan::WindowExpr;

use crate::operators::Expression;
use crate::operators::grouping::selected;

/// An offset that reaches beyond any partition, and cannot overflow.
const UNBOUNDED: i64 = 1 << 48;

pub(crate) type Ranges = Vec<Range<usize>>;

/// The runs of rows with equal keys, in a batch that is not empty.
pub(crate) fn equal_runs(keys: &[Expression], batch: &RecordBatch) -> Result<Ranges> {
    if keys.is_empty() {
        return Ok(std::iter::once(0..batch.num_rows()).collect());
    }
    let columns = keys.iter().map(|key| selected(key, batch, None));
    Ok(partition(&columns.collect::<Result<Vec<_>>>()?)?.ranges())
}

/// A batch of whole partitions.
pub(crate) struct Partitions {
    pub batch: RecordBatch,
    pub ranges: Ranges,
}

/// A run of peers.
pub(crate) struct Peers<'a> {
    pub rows: Range<usize>,
    pub partition: &'a Range<usize>,
    /// How many runs precede this one in its partition.
    pub index: usize,
}

impl Partitions {
    /// A value for each row, computed from its position and its partition.
    pub(crate) fn map_rows<T>(&self, value: impl Fn(usize, &Range<usize>) -> T) -> Vec<T> {
        let mut values = Vec::with_capacity(self.batch.num_rows());
        for partition in &self.ranges {
            values.extend(partition.clone().map(|row| value(row, partition)));
        }
        values
    }

    /// A value for each row, computed once for all its peers.
    pub(crate) fn map_peers<T: Clone>(
        &self,
        call: &dyn WindowExpr,
        value: impl Fn(Peers) -> T,
    ) -> Result<Vec<T>> {
        let keys = Vec::from_iter(call.order_by().iter().map(|key| Arc::clone(&key.expr)));
        let runs = equal_runs(&keys, &self.batch)?;
        let (mut values, mut run) = (Vec::with_capacity(self.batch.num_rows()), 0);
        for partition in &self.ranges {
            let mut index = 0;
            while values.len() < partition.end {
                let end = runs[run].end.min(partition.end);
                let shared = value(Peers { rows: values.len()..end, partition, index });
                values.resize(end, shared);
                run += usize::from(end == runs[run].end);
                index += 1;
            }
        }
        Ok(values)
    }

    /// The frame of each row. None ends before it starts.
    pub(crate) fn frames(&self, call: &dyn WindowExpr) -> Result<Ranges> {
        let frame = call.get_window_frame();
        let (start, end) = (&frame.start_bound, &frame.end_bound);
        if frame.units == WindowFrameUnits::Rows
            && let (Some(start), Some(end)) = (row_offset(start), row_offset(end))
        {
            return Ok(self.map_rows(|row, partition| {
                let at = |offset: i64| {
                    (row as i64 + offset).clamp(partition.start as i64, partition.end as i64)
                        as usize
                };
                at(start)..at(start.max(end + 1))
            }));
        }
        let is_plain =
            |it: &WindowFrameBound| it.is_unbounded() || *it == WindowFrameBound::CurrentRow;
        if !is_plain(start) || !is_plain(end) {
            return self.searched_frames(call);
        }
        let (from_first, to_last) = (start.is_unbounded(), end.is_unbounded());
        self.map_peers(call, |Peers { rows, partition, .. }| {
            let start = if from_first { partition.start } else { rows.start };
            let end = if to_last { partition.end } else { rows.end };
            start..end
        })
    }

    /// DataFusion finds the frames of `RANGE` and `GROUPS` with a distance.
    fn searched_frames(&self, call: &dyn WindowExpr) -> Result<Ranges> {
        let keys = call.order_by_columns(&self.batch)?;
        let mut frames = Vec::with_capacity(self.batch.num_rows());
        for partition in &self.ranges {
            let (first, rows) = (partition.start, partition.len());
            let keys = Vec::from_iter(keys.iter().map(|key| key.values.slice(first, rows)));
            let options = call.order_by().iter().map(|key| key.options).collect();
            let mut search = WindowFrameContext::new(Arc::clone(call.get_window_frame()), options);
            let mut frame = 0..0;
            for row in 0..rows {
                frame = search.calculate_range(&keys, &frame, rows, row)?;
                frames.push(first + frame.start..first + frame.end.max(frame.start));
            }
        }
        Ok(frames)
    }
}

/// How many rows after the current one a bound of a `ROWS` frame lies.
fn row_offset(bound: &WindowFrameBound) -> Option<i64> {
    let distance = |rows: &ScalarValue| match rows {
        ScalarValue::UInt64(Some(rows)) => Some((*rows).min(UNBOUNDED as u64) as i64),
        other => other.is_null().then_some(UNBOUNDED),
    };
    match bound {
        WindowFrameBound::Preceding(rows) => Some(-distance(rows)?),
        WindowFrameBound::CurrentRow => Some(0),
        WindowFrameBound::Following(rows) => distance(rows),
    }
}
