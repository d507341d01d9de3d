//! The state of an area's segments, and the order in which they are reclaimed. This module does no
//! I/O and does not decide which records to keep; `reclaim` does.
//!
//! Sealed segments wait in two FIFO queues, as blocks do in S3-FIFO: *new* segments, and *requeued*
//! ones that reclaim has kept at least once. In a single queue, a scan would age the hot segments.
//! The victim is normally the oldest new segment, so a scan passes through the new queue and
//! displaces nothing else.
//!
//! A requeued segment gets a *turn* as the victim only when the requeued segments are in the way:
//!
//! - The new queue has shrunk to a third of the sealed segments. With less, old partitions would
//!   push out a new one before its second read.
//! - Data had to be fetched from the origin a second time. Each segment's worth of it gives one
//!   turn.
//!
//! These two events, and no others, advance the *epoch*. A record loses one use when its segment
//! has a turn in a later epoch than before.
//!
//! If the refetched data was recently evicted from the new queue (see `ghosts`), the turns continue
//! until as many bytes of requeued segments have been freed. With single turns alone, a new working
//! set would be fetched four times before it displaced an old one. Other refetches must not have
//! this effect, because every scan has many.
//!
//! A segment that refetched data has displaced (see `idleness`) goes before both queues.

use std::collections::VecDeque;
use std::ops::Range;

use super::ghosts::Ghosts;
use super::idleness::Idleness;
use super::pool::{INHERITED, PoolShare};
use crate::disk::format::{
    AreaPlace, Generation, PAGE_BYTES, SegmentHeader, SegmentPlace, Summary, SummaryEntry, pages_of,
};
use crate::store::BlockId;

/// Free segments that only carry-over may open.
const RESERVED: usize = 1;
/// New segments are reclaimed first while they are more than a third of the sealed ones. The memory
/// cache gives new blocks the same share.
const NEW_DIVISOR: usize = 3;
/// An epoch lasts until `demand_bytes` has grown by the area's size divided by this. That is less
/// than one pass over the requeued segments at their maximum, so such a pass always costs a use.
const EPOCH_DIVISOR: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SegmentUse {
    /// Not recovered yet.
    Unknown,
    Free,
    /// Holds records of this generation. The segment is open, sealed or being reclaimed.
    Used(Generation),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    New,
    Requeued,
    Displaced,
}

/// The segment that records are appended to.
#[derive(Debug)]
pub(super) struct OpenSegment {
    /// Among this shard's segments. On a pooled device, the header has another number.
    pub(super) number: u32,
    pub(super) life: SegmentHeader,
    /// The first unused page.
    pub(super) next_page: u32,
    pub(super) entries: Vec<SummaryEntry>,
}

pub(super) struct Segments {
    place: AreaPlace,
    share: Option<PoolShare>,
    uses: Vec<SegmentUse>,
    /// Operations in flight on each segment.
    pins: Vec<u32>,
    free: VecDeque<u32>,
    /// Sealed segments that have not had a turn, oldest first.
    new: VecDeque<u32>,
    /// Segments that were kept at their last turn.
    requeued: VecDeque<u32>,
    /// Each segment's worth of refetched bytes gives one requeued segment a turn.
    refetched_bytes: u64,
    ghosts: Ghosts,
    /// Each segment's worth of refetched ghosts frees one requeued segment.
    ghost_bytes: u64,
    pub(super) idleness: Idleness,
    /// Why the current victim was taken.
    turn: Turn,
    /// The space that reused data has demanded since startup. It determines the epoch.
    demand_bytes: u64,
    /// For each segment, the epoch in which it was sealed or had its last turn.
    epochs: Vec<u64>,
    /// For each segment, the value of `seals` after it was sealed, or 0 if that was before startup.
    sealed_at: Vec<u64>,
    /// Segments sealed since the start.
    seals: u64,
    pub(super) open: Option<OpenSegment>,
    next_generation: Generation,
}

impl OpenSegment {
    /// Whether a record of `pages` pages fits, together with the summary that will list it.
    fn has_room(&self, pages: u32, segment_bytes: u32) -> bool {
        let summary_pages = pages_of(Summary::bytes_of(self.entries.len() + 1)) as u32;
        self.next_page + pages + summary_pages <= segment_bytes / PAGE_BYTES as u32
    }
}

impl Segments {
    pub(super) fn new(place: AreaPlace, share: Option<PoolShare>) -> Segments {
        let count = (place.length / u64::from(place.segment_bytes)) as usize;
        Segments {
            place,
            share,
            uses: vec![SegmentUse::Unknown; count],
            pins: vec![0; count],
            free: VecDeque::new(),
            new: VecDeque::new(),
            requeued: VecDeque::new(),
            refetched_bytes: 0,
            ghosts: Ghosts::new(place.length, count as u32),
            ghost_bytes: 0,
            idleness: Idleness::new(count, place.segment_bytes),
            turn: Turn::New,
            demand_bytes: 0,
            epochs: vec![0; count],
            sealed_at: vec![0; count],
            seals: 0,
            open: None,
            next_generation: Generation(1),
        }
    }

    pub(super) fn count(&self) -> u32 {
        self.uses.len() as u32
    }

    pub(super) fn free(&self) -> usize {
        self.free.len()
    }

    /// The device offset of a page of a segment.
    pub(super) fn offset(&self, segment: u32, page: u32) -> u64 {
        self.place(segment).offset() + u64::from(page) * PAGE_BYTES as u64
    }

    /// The position of one of this shard's segments, or of an inherited one.
    #[inline]
    pub(super) fn place(&self, segment: u32) -> SegmentPlace {
        match &self.share {
            None => SegmentPlace::new(self.place, segment),
            Some(share) if segment < INHERITED => share.pool.place(share.slot(segment)),
            Some(share) => share.pool.inherited(segment).place,
        }
    }

    /// The pages of segment `source` that lie in this shard's `segment`, and whether they are its last.
    pub(super) fn part_of(&self, source: u32, segment: u32) -> (Range<u32>, bool) {
        let whole = self.place(source);
        let pages = whole.pages_in(self.place(segment));
        let is_last = pages.end == whole.area.segment_bytes / PAGE_BYTES as u32;
        (pages, is_last)
    }

    /// The segment's header in its current generation, if it holds records.
    pub(super) fn life(&self, segment: u32) -> Option<SegmentHeader> {
        if segment >= INHERITED {
            return Some(self.share.as_ref()?.pool.inherited(segment).header);
        }
        match self.uses[segment as usize] {
            SegmentUse::Used(generation) => Some(self.life_of(segment, generation)),
            SegmentUse::Unknown | SegmentUse::Free => None,
        }
    }

    fn life_of(&self, segment: u32, generation: Generation) -> SegmentHeader {
        let SegmentPlace { area, number } = self.place(segment);
        SegmentHeader { device: area.device, area: area.number, number, generation }
    }

    /// Records what recovery found in a segment.
    pub(super) fn found(&mut self, segment: u32, generation: Option<Generation>) {
        self.uses[segment as usize] = match generation {
            Some(generation) => SegmentUse::Used(generation),
            None => SegmentUse::Free,
        };
    }

    /// Ends recovery. Generations resume above the highest readable one plus the segment count,
    /// because an unreadable segment may be newer than all readable ones.
    pub(super) fn all_found(&mut self) {
        let mut used: Vec<(Generation, u32)> = Vec::new();
        for (number, use_) in (0..).zip(&self.uses) {
            match use_ {
                SegmentUse::Used(generation) => used.push((*generation, number)),
                SegmentUse::Free | SegmentUse::Unknown => self.free.push_back(number),
            }
        }
        used.sort_unstable();
        let highest = used.last().map_or(0, |(generation, _)| generation.0);
        self.next_generation = Generation(highest + u64::from(self.count()) + 1);
        self.new = used.into_iter().map(|(_, number)| number).collect();
        self.new.iter().for_each(|segment| self.idleness.note_sealed(*segment));
    }

    /// Whether the open segment has room for a record.
    pub(super) fn has_room(&self, pages: u32) -> bool {
        self.open.as_ref().is_some_and(|open| open.has_room(pages, self.place.segment_bytes))
    }

    /// Opens a free segment with a new generation. Returns false if none is available. Only
    /// carry-over may use the reserve.
    pub(super) fn open_next(&mut self, is_carry_over: bool) -> bool {
        let reserved = if is_carry_over { 0 } else { RESERVED };
        if self.free.len() <= reserved {
            return false;
        }
        let number = self.free.pop_front().expect("more than none are free");
        let generation = self.next_generation;
        self.next_generation = Generation(generation.0 + 1);
        self.uses[number as usize] = SegmentUse::Used(generation);
        let life = self.life_of(number, generation);
        self.open = Some(OpenSegment { number, life, next_page: 1, entries: Vec::new() });
        true
    }

    /// Seals the open segment, and appends it to the new queue.
    pub(super) fn seal(&mut self) -> Option<OpenSegment> {
        let open = self.open.take()?;
        self.new.push_back(open.number);
        self.seals += 1;
        self.sealed_at[open.number as usize] = self.seals;
        self.renew(open.number);
        self.idleness.note_sealed(open.number);
        Some(open)
    }

    /// The segments that hold records, in the order in which they were written.
    pub(super) fn with_records(&self) -> Vec<u32> {
        let used = (0..self.count()).filter_map(|it| Some((self.life(it)?.generation, it)));
        let mut used: Vec<(Generation, u32)> = used.collect();
        used.sort_unstable();
        used.into_iter().map(|(_, number)| number).collect()
    }

    /// Segments sealed since the start.
    pub(super) fn seals(&self) -> u64 {
        self.seals
    }

    /// Whether the next victim was already sealed when [`Segments::seals`] had this value.
    pub(super) fn oldest_precedes(&self, seals: u64) -> bool {
        let queue = if self.is_turn_of_requeued() { &self.requeued } else { &self.new };
        let next = self.idleness.displaced().or(queue.front().copied());
        next.is_some_and(|next| self.sealed_at[next as usize] <= seals)
    }

    /// Takes the next victim, which the caller must release or requeue.
    pub(super) fn take_oldest(&mut self) -> Option<u32> {
        let segment_bytes = u64::from(self.place.segment_bytes);
        if let Some(segment) = self.idleness.displaced() {
            self.turn = Turn::Displaced;
            self.new.retain(|it| *it != segment);
            self.requeued.retain(|it| *it != segment);
            self.refetched_bytes = self.refetched_bytes.saturating_sub(segment_bytes);
            return Some(segment);
        }
        if !self.is_turn_of_requeued() {
            self.turn = Turn::New;
            return self.new.pop_front();
        }
        self.turn = Turn::Requeued;
        match self.refetched_bytes.checked_sub(segment_bytes) {
            Some(rest) => self.refetched_bytes = rest,
            None => self.demand_bytes += segment_bytes,
        }
        self.requeued.pop_front()
    }

    /// Ends and returns the round of the victim, if it was displaced. So if it is requeued, it is not
    /// displaced again at once.
    pub(super) fn end_displaced_round(&mut self, segment: u32) -> Option<u8> {
        let is_still_idle = self.idleness.displaced() == Some(segment);
        (self.turn == Turn::Displaced && is_still_idle).then(|| self.idleness.end_round(segment))
    }

    /// Moves a segment to the current epoch. Returns whether it was in an older one, so that its records lose a use.
    pub(super) fn renew(&mut self, segment: u32) -> bool {
        let epoch = self.demand_bytes / (self.place.length / EPOCH_DIVISOR);
        std::mem::replace(&mut self.epochs[segment as usize], epoch) < epoch
    }

    fn is_turn_of_requeued(&self) -> bool {
        let is_new_short = self.new.len() * NEW_DIVISOR <= self.new.len() + self.requeued.len();
        let is_due = self.refetched_bytes.max(self.ghost_bytes) >= self.place.segment_bytes.into();
        !self.requeued.is_empty() && (is_new_short || is_due)
    }

    /// Appends the victim to the requeued segments. After a restart, all segments count as new.
    pub(super) fn requeue(&mut self, segment: u32) {
        self.requeued.push_back(segment);
    }

    /// Records bytes that were fetched a second time. They buy at most one pass over the requeued
    /// segments.
    pub(super) fn note_refetched(&mut self, block: BlockId, bytes: u64) {
        let round_bytes = self.requeued.len() as u64 * u64::from(self.place.segment_bytes);
        self.refetched_bytes = round_bytes.min(self.refetched_bytes + bytes);
        self.demand_bytes += bytes;
        if self.ghosts.contains(block, self.seals) {
            self.ghost_bytes = round_bytes.min(self.ghost_bytes + bytes);
        }
    }

    /// Records that a block lost a record with the current victim.
    pub(super) fn note_evicted(&mut self, block: BlockId) {
        if self.turn == Turn::New {
            self.ghosts.add(block, self.seals);
        }
    }

    /// Frees the victim, which must not be pinned.
    pub(super) fn release(&mut self, segment: u32) {
        assert!(!self.is_pinned(segment), "a segment is not reused under an operation");
        self.uses[segment as usize] = SegmentUse::Free;
        self.free.push_back(segment);
        self.idleness.note_freed(segment);
        if self.turn != Turn::New {
            self.ghost_bytes = self.ghost_bytes.saturating_sub(self.place.segment_bytes.into());
        }
    }

    /// Marks the start of an operation on a segment. Inherited segments are not pinned.
    pub(super) fn pin(&mut self, segment: u32) {
        if segment < INHERITED {
            self.pins[segment as usize] += 1;
        }
    }

    /// Marks the end of an operation. Returns whether it was the last one.
    pub(super) fn unpin(&mut self, segment: u32) -> bool {
        if segment >= INHERITED {
            return false;
        }
        let pins = &mut self.pins[segment as usize];
        *pins = pins.checked_sub(1).expect("each pin is taken out once");
        *pins == 0
    }

    pub(super) fn is_pinned(&self, segment: u32) -> bool {
        self.pins[segment as usize] > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::format::DeviceId;

    fn segments(count: u64) -> Segments {
        let segment_bytes = 1 << 20;
        let length = count << 20;
        Segments::new(
            AreaPlace {
                device: DeviceId([1; 16]),
                number: 2,
                offset: 8 << 20,
                length,
                segment_bytes,
            },
            None,
        )
    }

    #[test]
    fn generations_resume_above_any_unreadable_segment() {
        let mut segments = segments(4);
        segments.found(0, Some(Generation(7)));
        segments.found(1, None);
        segments.found(2, Some(Generation(5)));
        segments.found(3, None);
        segments.all_found();
        assert_eq!((segments.take_oldest(), segments.take_oldest()), (Some(2), Some(0)));
        assert!(segments.open_next(false));
        let open = segments.open.as_ref().expect("just opened");
        assert!(open.life.generation > Generation(7 + 2), "two cannot be read");
    }

    #[test]
    fn the_last_free_segment_is_for_what_is_carried_over() {
        let mut segments = segments(2);
        segments.found(0, None);
        segments.found(1, None);
        segments.all_found();
        assert!(segments.open_next(false));
        segments.seal();
        assert!(!segments.open_next(false));
        assert!(segments.open_next(true));
        assert!(!segments.open_next(true));
        segments.seal();
        let oldest = segments.take_oldest().expect("two are sealed");
        segments.release(oldest);
        assert_eq!(segments.free(), 1);
    }

    fn full(count: u32) -> Segments {
        let mut segments = segments(count.into());
        (0..count).for_each(|segment| segments.found(segment, None));
        segments.all_found();
        while segments.open_next(true) {
            segments.seal();
        }
        segments
    }

    /// Takes the next segment, and fills it again.
    fn overwrite(segments: &mut Segments) -> u32 {
        let segment = segments.take_oldest().unwrap();
        segments.release(segment);
        assert!(segments.open_next(true));
        segments.seal();
        segment
    }

    #[test]
    fn requeued_segments_do_not_push_out_the_newest_third() {
        let mut segments = full(9);
        for expected in (0..6).cycle().take(20) {
            assert_eq!(segments.take_oldest(), Some(expected));
            segments.requeue(expected);
        }
    }

    #[test]
    fn requeued_segments_have_a_turn_for_refetched_bytes_but_not_for_a_scan() {
        let mut segments = full(9);
        for _ in 0..4 {
            let segment = segments.take_oldest().unwrap();
            segments.requeue(segment);
        }
        assert!((0..100).all(|_| overwrite(&mut segments) >= 4));
        segments.note_refetched(BlockId { version: [1; 16], index: 0 }, 2 << 20);
        assert_eq!([(); 2].map(|()| overwrite(&mut segments)), [0, 1]);
        assert!((0..100).all(|_| ![2, 3].contains(&overwrite(&mut segments))));
    }

    #[test]
    fn a_segment_keeps_room_for_its_summary() {
        let mut segments = segments(1);
        segments.found(0, None);
        segments.all_found();
        assert!(!segments.has_room(1));
        assert!(segments.open_next(true));
        assert!(segments.has_room(254), "all but the head and the summary");
        assert!(!segments.has_room(255));
    }

    #[test]
    #[should_panic(expected = "not reused under an operation")]
    fn a_segment_is_not_reused_under_an_operation() {
        let mut segments = segments(1);
        segments.pin(0);
        segments.release(0);
    }
}
