//! Tracks how long each sealed segment has been idle, so that a full area admits refetched data
//! only in place of data that has fallen out of use (see `policy::reuse`). The area thus keeps what
//! fits of a repeated scan, and does not write the rest.
//!
//! A few hot records must not make a whole segment look busy. So a segment counts as used only
//! when half of it has been read. That ends its *round*. Each record holds the number of the round
//! of its last read, and so counts once in a round.
//!
//! A refetch is compared with the idlest of all segments. In a shuffled scan, some segment is always
//! late by its own last intervals, so those are raised to the interval of the refetches.

use crate::policy::admission::PIECE_BYTES;
use crate::policy::reuse::Reuse;

/// Records start with round 0, which no segment has.
const FIRST_ROUND: u8 = 1;
/// Only a refetch after at least the area's size divided by this chooses the next victim. Sooner
/// ones come from within a query, whose scan must not evict the data of idle dashboards.
const DISPLACING_DIVISOR: u64 = 8;

#[derive(Clone, Copy)]
struct Activity {
    /// `None` unless the segment is sealed.
    reuse: Option<Reuse>,
    round: u8,
    /// The records that were read in this round.
    read_bytes: u32,
}

impl Activity {
    const UNUSED: Activity = Activity { reuse: None, round: FIRST_ROUND, read_bytes: 0 };
}

pub(super) struct Idleness {
    segments: Vec<Activity>,
    segment_bytes: u32,
    /// The number of pieces that the area's set has fetched.
    now: u32,
    /// The segment that has been idle longest, if known. It stays so until it is used or freed.
    idlest: Option<u32>,
    /// Admitted bytes to which that segment has yielded.
    displacing_bytes: u64,
    /// The interval of the last refetch. It fades while segments are read and nothing is refetched.
    refetch_interval: u32,
    /// The interval of the last refetch that was admitted to the open segment.
    open_interval: u32,
}

impl Idleness {
    pub(super) fn new(count: usize, segment_bytes: u32) -> Idleness {
        Idleness {
            segments: vec![Activity::UNUSED; count],
            segment_bytes,
            now: 0,
            idlest: None,
            displacing_bytes: 0,
            refetch_interval: 0,
            open_interval: 0,
        }
    }

    pub(super) fn now(&self) -> u32 {
        self.now
    }

    pub(super) fn note_fetched(&mut self, bytes: u64) {
        self.now = self.now.wrapping_add(bytes.div_ceil(PIECE_BYTES) as u32);
    }

    pub(super) fn note_sealed(&mut self, segment: u32) {
        let interval = std::mem::take(&mut self.open_interval);
        self.segments[segment as usize].reuse = Some(Reuse::new(self.now, interval));
    }

    pub(super) fn note_freed(&mut self, segment: u32) {
        self.segments[segment as usize] = Activity::UNUSED;
        self.forget_if_idlest(segment);
    }

    /// Counts a read of a record that was last read in `round`, and returns its new round.
    #[inline]
    pub(super) fn note_read(&mut self, segment: u32, round: u8, bytes: u32) -> u8 {
        // Inherited segments are not tracked.
        let Some(activity) = self.segments.get_mut(segment as usize) else { return round };
        let current = activity.round;
        if round != current {
            activity.read_bytes += bytes;
            if activity.read_bytes >= self.segment_bytes / 2 {
                self.end_round(segment);
            }
        }
        current
    }

    /// Counts the segment as used now, and returns the round that has ended.
    pub(super) fn end_round(&mut self, segment: u32) -> u8 {
        self.forget_if_idlest(segment);
        self.refetch_interval -= self.refetch_interval.div_ceil(self.segments.len() as u32);
        let activity = &mut self.segments[segment as usize];
        if let Some(reuse) = &mut activity.reuse {
            reuse.note_use(self.now);
            reuse.allow(self.refetch_interval);
        }
        activity.read_bytes = 0;
        let next = activity.round.checked_add(1).unwrap_or(FIRST_ROUND);
        std::mem::replace(&mut activity.round, next)
    }

    /// Whether the idlest segment yields to bytes that were fetched again after `interval`.
    pub(super) fn make_way(&mut self, interval: u32, bytes: u64) -> bool {
        self.refetch_interval = interval;
        self.idlest = self.idlest.or_else(|| self.find_idlest());
        let reuse = self.idlest.and_then(|segment| self.segments[segment as usize].reuse);
        if reuse.is_some_and(|reuse| !reuse.yields_to(interval, self.now)) {
            return false;
        }
        self.open_interval = interval;
        let area_bytes = self.segments.len() as u64 * u64::from(self.segment_bytes);
        if u64::from(interval) * PIECE_BYTES >= area_bytes / DISPLACING_DIVISOR {
            self.displacing_bytes += bytes;
        }
        true
    }

    /// The segment that should be reclaimed next, because it has yielded to half its size.
    pub(super) fn displaced(&self) -> Option<u32> {
        self.idlest.filter(|_| self.displacing_bytes >= u64::from(self.segment_bytes / 2))
    }

    /// The search is linear, but follows only on reading or writing a good part of a segment.
    fn find_idlest(&self) -> Option<u32> {
        let sealed = (0..).zip(&self.segments).filter_map(|(number, it)| Some((number, it.reuse?)));
        sealed.max_by_key(|(_, reuse)| reuse.idle_time(self.now)).map(|(number, _)| number)
    }

    fn forget_if_idlest(&mut self, segment: u32) {
        if self.idlest == Some(segment) {
            self.idlest = None;
            self.displacing_bytes = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT_BYTES: u32 = 16 * PIECE_BYTES as u32;

    /// Two sealed segments, after 100 pieces were fetched.
    fn idle() -> Idleness {
        let mut idleness = Idleness::new(2, SEGMENT_BYTES);
        (0..2).for_each(|segment| idleness.note_sealed(segment));
        idleness.note_fetched(100 * PIECE_BYTES);
        idleness
    }

    #[test]
    fn segments_that_were_half_read_do_not_yield() {
        let mut idleness = idle();
        for segment in 0..2 {
            assert!(idleness.make_way(50, 1));
            idleness.note_read(segment, 0, SEGMENT_BYTES / 2);
        }
        assert!(!idleness.make_way(50, 1));
    }

    #[test]
    fn one_hot_record_does_not_keep_its_segment_from_being_displaced() {
        let mut idleness = idle();
        idleness.note_read(1, 0, SEGMENT_BYTES / 2);
        (0..100).fold(0, |round, _| idleness.note_read(0, round, SEGMENT_BYTES / 4));
        assert!(idleness.make_way(1, SEGMENT_BYTES.into()));
        assert_eq!(idleness.displaced(), None, "the interval is too short");
        assert!(idleness.make_way(50, SEGMENT_BYTES.into()));
        assert_eq!(idleness.displaced(), Some(0));
        idleness.note_freed(0);
        assert_eq!(idleness.displaced(), None);
    }
}
