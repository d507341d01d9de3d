//! Counts, sums, averages and extremes over frames, in constant time for each row whatever the frame's size.
//! Nothing is subtracted when a row leaves, so a NaN or a rounding error affects only the frames that contain its row.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, ArrowNativeTypeOp, AsArray, Float64Array, Int64Array, PrimitiveArray,
    UInt64Array, make_comparator,
};
use datafusion::arrow::buffer::{BooleanBuffer, NullBuffer};
use datafusion::arrow::compute::{SortOptions, take};
use datafusion::arrow::datatypes::{ArrowPrimitiveType, DataType, Decimal128Type, Float64Type};
use datafusion::error::Result;
use datafusion::physical_expr::window::{
    AggregateWindowExpr, PlainAggregateWindowExpr, SlidingAggregateWindowExpr,
};
use datafusion::physical_plan::WindowExpr;

use super::frames::Partitions;
use crate::operators::Expression;
use crate::operators::grouping::{selected, selection};

enum Kind {
    Count,
    /// `sql::passes::overflow` has turned integers into decimals, and widened those whose sum might not fit.
    DecimalSum,
    FloatSum,
    Average,
    /// The value that compares to the others like this.
    Extreme(Ordering),
}

pub(crate) struct Aggregate<'a> {
    kind: Kind,
    filter: Option<&'a Expression>,
}

impl<'a> Aggregate<'a> {
    pub(crate) fn of(call: &'a dyn WindowExpr) -> Option<Self> {
        let (function, filter) = match call.as_any().downcast_ref::<PlainAggregateWindowExpr>() {
            Some(growing) => (growing.get_aggregate_expr(), growing.filter_expr()),
            None => {
                let sliding = call.as_any().downcast_ref::<SlidingAggregateWindowExpr>()?;
                (sliding.get_aggregate_expr(), sliding.filter_expr())
            }
        };
        let result = function.field().data_type().clone();
        let is_cheap_to_copy =
            result.is_primitive() || matches!(result, DataType::Boolean | DataType::Utf8View);
        let kind = match (function.fun().name(), result) {
            _ if function.is_distinct() || function.expressions().len() != 1 => return None,
            ("count", DataType::Int64) => Kind::Count,
            ("sum", DataType::Decimal128(..)) => Kind::DecimalSum,
            ("sum", DataType::Float64) => Kind::FloatSum,
            ("avg", DataType::Float64) => Kind::Average,
            ("min" | "bool_and", _) if is_cheap_to_copy => Kind::Extreme(Ordering::Less),
            ("max" | "bool_or", _) if is_cheap_to_copy => Kind::Extreme(Ordering::Greater),
            _ => return None,
        };
        Some(Self { kind, filter })
    }

    pub(crate) fn evaluate(
        &self,
        call: &dyn WindowExpr,
        partitions: &Partitions,
    ) -> Result<ArrayRef> {
        let result = call.field()?.data_type().clone();
        let filter = selection(self.filter, &partitions.batch)?;
        let values = selected(&call.expressions()[0], &partitions.batch, filter.as_ref())?;
        let filter = filter.map(|it| NullBuffer::new(it.values().clone()));
        let included = NullBuffer::union(values.logical_nulls().as_ref(), filter.as_ref());
        let input = Input { values, included, frames: partitions.frames(call)? };
        let counts = input.counts();
        let has_rows = BooleanBuffer::collect_bool(counts.len(), |row| counts[row] > 0);
        let nulls = Some(NullBuffer::new(has_rows)).filter(|it| it.null_count() > 0);
        Ok(match self.kind {
            Kind::Count => Arc::new(Int64Array::from(counts)),
            Kind::DecimalSum => {
                Arc::new(input.sums::<Decimal128Type>(nulls).with_data_type(result))
            }
            Kind::FloatSum => Arc::new(input.sums::<Float64Type>(nulls)),
            Kind::Average => {
                let sums = input.sums::<Float64Type>(None);
                let means = sums.values().iter().zip(counts).map(|(sum, rows)| sum / rows as f64);
                Arc::new(Float64Array::new(means.collect(), nulls))
            }
            Kind::Extreme(wanted) => input.extremes(wanted)?,
        })
    }
}

struct Input {
    values: ArrayRef,
    /// The rows that are not null and pass the filter, unless all do.
    included: Option<NullBuffer>,
    frames: Vec<Range<usize>>,
}

impl Input {
    #[inline]
    fn includes(&self, row: usize) -> bool {
        self.included.as_ref().is_none_or(|included| included.is_valid(row))
    }

    fn counts(&self) -> Vec<i64> {
        if self.included.is_none() {
            return self.frames.iter().map(|frame| frame.len() as i64).collect();
        }
        fold_frames(&self.frames, 0, |row| i64::from(self.includes(row)), |one, other| one + other)
    }

    fn sums<T: ArrowPrimitiveType>(&self, nulls: Option<NullBuffer>) -> PrimitiveArray<T> {
        let (values, zero) = (self.values.as_primitive::<T>().values(), T::Native::ZERO);
        let value = |row: usize| if self.includes(row) { values[row] } else { zero };
        let sums = fold_frames(&self.frames, zero, value, T::Native::add_wrapping);
        PrimitiveArray::new(sums.into(), nulls)
    }

    fn extremes(&self, wanted: Ordering) -> Result<ArrayRef> {
        let compare = make_comparator(&self.values, &self.values, SortOptions::default())?;
        let better = |one: Option<u64>, other: Option<u64>| match (one, other) {
            (Some(old), Some(new)) if compare(new as usize, old as usize) == wanted => other,
            _ => one.or(other),
        };
        let candidate = |row: usize| self.includes(row).then_some(row as u64);
        let rows = UInt64Array::from(fold_frames(&self.frames, None, candidate, better));
        Ok(take(&self.values, &rows, None)?)
    }
}

/// Combines the values of each frame. A frame is split at `middle`: the rows after it have a running total, and each row
/// before it has the total from there to `middle`. While frames move forward, a row is combined at most twice.
fn fold_frames<T: Copy>(
    frames: &[Range<usize>],
    empty: T,
    value: impl Fn(usize) -> T,
    combine: impl Fn(T, T) -> T,
) -> Vec<T> {
    // Element `n` is the total of the `n` rows before `middle`.
    let mut older = vec![empty];
    let (mut previous, mut middle, mut newer) = (0..0_usize, 0_usize, empty);
    let total = |frame: &Range<usize>| {
        if !previous.contains(&frame.start) || frame.end < previous.end {
            (previous, middle, newer) = (frame.start..frame.start, frame.start, empty);
        } else if frame.start > middle {
            (middle, newer) = (previous.end, empty);
            older.truncate(1);
            for row in (frame.start..middle).rev() {
                older.push(combine(value(row), older[older.len() - 1]));
            }
        }
        newer = (previous.end..frame.end).map(&value).fold(newer, &combine);
        previous = frame.clone();
        combine(older[middle - frame.start], newer)
    };
    frames.iter().map(total).collect()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_row_of_a_frame_counts_once(
            mut bounds in vec((0_usize..30, 0_usize..12), 0..40),
            moves_forward in any::<bool>(),
        ) {
            if moves_forward {
                bounds.sort_unstable();
            }
            let frames = Vec::from_iter(bounds.into_iter().map(|(start, rows)| start..start + rows));
            let value = |row: usize| 1_u64 << row;
            let expected = Vec::from_iter(frames.iter().map(|it| it.clone().map(value).sum::<u64>()));
            prop_assert_eq!(fold_frames(&frames, 0, value, u64::wrapping_add), expected);
        }
    }
}
