//! Sets of times, stored as ranges. A million intervals that join take one range.
//! Positions and the changes of tables are both kept in this form, so that they can be compared.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::intervals::Interval;
use crate::shared::schedule::NEVER;

/// Each range is a start and an end, in microseconds since 1970. They are in order, and none touches the next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<[i64; 2]>")]
pub(crate) struct Ranges(Vec<[i64; 2]>);

impl From<Vec<[i64; 2]>> for Ranges {
    /// It drops the times that no interval can have.
    fn from(mut ranges: Vec<[i64; 2]>) -> Ranges {
        for time in ranges.iter_mut().flatten() {
            *time = (*time).clamp(0, NEVER.as_microsecond());
        }
        ranges.retain(|[start, end]| start < end);
        ranges.sort_unstable();
        ranges.dedup_by(|next, earlier| {
            let is_joined = next[0] <= earlier[1];
            if is_joined {
                earlier[1] = earlier[1].max(next[1]);
            }
            is_joined
        });
        Ranges(ranges)
    }
}

impl From<Ranges> for Vec<[i64; 2]> {
    fn from(ranges: Ranges) -> Self {
        ranges.0
    }
}

impl FromIterator<Interval> for Ranges {
    fn from_iter<I: IntoIterator<Item = Interval>>(intervals: I) -> Ranges {
        let pair = |it: Interval| [it.start.as_microsecond(), it.end.as_microsecond()];
        Ranges::from(Vec::from_iter(intervals.into_iter().map(pair)))
    }
}

impl From<Interval> for Ranges {
    fn from(interval: Interval) -> Ranges {
        Ranges::from_iter([interval])
    }
}

impl Ranges {
    /// It is empty unless `start` is before `end`.
    pub(crate) fn between(start: Timestamp, end: Timestamp) -> Ranges {
        Ranges::from(Interval { start, end })
    }

    pub(crate) fn since(start: Timestamp) -> Ranges {
        Ranges::between(start, NEVER)
    }

    pub(crate) fn before(end: Timestamp) -> Ranges {
        Ranges::between(Timestamp::UNIX_EPOCH, end)
    }

    pub(crate) fn all() -> Ranges {
        Ranges::before(NEVER)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = Interval> + ExactSizeIterator {
        let time = |time_us| Timestamp::from_microsecond(time_us).unwrap_or(NEVER);
        self.0.iter().map(move |[start, end]| Interval { start: time(*start), end: time(*end) })
    }

    /// From the first time to the last.
    pub(crate) fn span(&self) -> Option<Interval> {
        Some(Interval { start: self.iter().next()?.start, end: self.iter().next_back()?.end })
    }

    pub(crate) fn overlaps(&self, interval: Interval) -> bool {
        let index = self.0.partition_point(|it| it[1] <= interval.start.as_microsecond());
        self.0.get(index).is_some_and(|it| it[0] < interval.end.as_microsecond())
    }

    pub(crate) fn contains(&self, interval: Interval) -> bool {
        let index = self.0.partition_point(|it| it[1] < interval.end.as_microsecond());
        self.0.get(index).is_some_and(|it| it[0] <= interval.start.as_microsecond())
    }

    pub(crate) fn union(&self, other: &Ranges) -> Ranges {
        Ranges::from([&self.0[..], &other.0[..]].concat())
    }

    pub(crate) fn intersection(&self, other: &Ranges) -> Ranges {
        self.minus(&self.minus(other))
    }

    pub(crate) fn minus(&self, other: &Ranges) -> Ranges {
        let mut left = Vec::new();
        for &[mut start, end] in &self.0 {
            let first = other.0.partition_point(|it| it[1] <= start);
            for removed in other.0[first..].iter().take_while(|it| it[0] < end) {
                left.push([start, removed[0]]);
                start = removed[1];
            }
            left.push([start, end]);
        }
        Ranges::from(left)
    }

    pub(crate) fn add(&mut self, other: &Ranges) {
        *self = self.union(other);
    }

    pub(crate) fn remove(&mut self, other: &Ranges) {
        *self = self.minus(other);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn points(ranges: &[[i64; 2]]) -> BTreeSet<i64> {
        ranges.iter().flat_map(|[start, end]| *start..*end).collect()
    }

    proptest! {
        #[test]
        fn ranges_behave_as_sets_of_points(
            left in prop::collection::vec([0..40_i64, 0..40_i64], 0..5),
            right in prop::collection::vec([0..40_i64, 0..40_i64], 0..5),
        ) {
            let (one, two) = (points(&left), points(&right));
            let (left, right) = (Ranges::from(left), Ranges::from(right));
            prop_assert!(left.0.windows(2).all(|pair| pair[0][1] < pair[1][0]));
            prop_assert_eq!(points(&left.union(&right).0), &one | &two);
            prop_assert_eq!(points(&left.intersection(&right).0), &one & &two);
            prop_assert_eq!(points(&left.minus(&right).0), &one - &two);
            for interval in right.iter() {
                let own = points(&Ranges::from(interval).0);
                prop_assert_eq!(left.contains(interval), own.is_subset(&one));
                prop_assert_eq!(left.overlaps(interval), !own.is_disjoint(&one));
            }
        }
    }
}
