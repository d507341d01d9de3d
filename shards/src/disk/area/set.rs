//! The areas that hold one class of a shard's blocks: one per device, and one more each time that a
//! device grew.
//!
//! A lookup consults every area's index, so no block has a fixed area, and adding space moves no
//! data. New blocks are distributed among the healthy areas in proportion to their sizes.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use nilas_base::ByteRange;

use super::share::SetShares;
use super::{AreaCounts, AreaStore, AreaUsage, IoClass};
use crate::policy::protection::Protections;
use crate::store::BlockId;

/// How long an area may fail to free space before the others take its writes.
const STALL_TIME: Duration = Duration::from_secs(2);

/// One or more areas, numbered from zero.
pub struct AreaSet {
    members: Vec<Member>,
    bytes: u64,
    pub(super) protections: Rc<RefCell<Protections>>,
    pub(super) shares: Rc<SetShares>,
}

struct Member {
    area: AreaStore,
    device: usize,
    /// Bytes assigned to the area, as a multiple of its size. Unlike a hash, this distributes even
    /// a few blocks exactly.
    dealt: Cell<f64>,
    is_stalled: Rc<Cell<bool>>,
    /// Read timeouts that have been followed by a probe.
    probed_timeouts: Cell<u64>,
    is_probing: Rc<Cell<bool>>,
}

/// How well an area can take a write, best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    HasRoom,
    MustEvict,
    Failing,
}

impl Member {
    /// After a read timeout, the area is not read until a probe completes. An abandoned read holds
    /// its cache memory for as long as the device hangs, so retries would use up the memory that
    /// the other devices need.
    fn is_responsive(&self) -> bool {
        let timeouts = self.area.0.counts.get().read_timeouts;
        if self.probed_timeouts.replace(timeouts) != timeouts && !self.is_probing.replace(true) {
            let (area, is_probing) = (Rc::clone(&self.area.0), Rc::clone(&self.is_probing));
            self.area.0.reactor.spawn(async move {
                // An error is a response too.
                let _ = area.read_pages(0, (0, 1), IoClass::Read).await;
                is_probing.set(false);
            });
        }
        !self.is_probing.get()
    }

    fn fitness(&self) -> Fitness {
        let area = &self.area.0;
        if self.is_stalled.get()
            || self.is_probing.get()
            || area.are_reads_paused()
            || area.is_paused()
        {
            Fitness::Failing
        } else if area.is_under_pressure() {
            Fitness::MustEvict
        } else {
            Fitness::HasRoom
        }
    }
}

impl AreaSet {
    /// Creates a set from areas, each with the number of its device.
    ///
    /// # Panics
    /// If there are no areas.
    pub fn new(areas: impl IntoIterator<Item = (usize, AreaStore)>) -> AreaSet {
        let member = |(device, area)| Member {
            area,
            device,
            dealt: Cell::new(0.0),
            is_stalled: Rc::default(),
            probed_timeouts: Cell::new(0),
            is_probing: Rc::default(),
        };
        let members: Vec<Member> = areas.into_iter().map(member).collect();
        assert!(!members.is_empty(), "a set has an area");
        let protections = Rc::new(RefCell::new(Protections::new(0, 0)));
        for member in &members {
            member.area.0.protections.get_or_init(|| Rc::clone(&protections));
        }
        let bytes = members.iter().map(|it| it.area.0.place.length).sum();
        let shares = SetShares::of(members.iter().map(|it| &it.area.0));
        AreaSet { members, bytes, protections, shares }
    }

    pub fn get(&self, number: usize) -> &AreaStore {
        &self.members[number].area
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &AreaStore> {
        self.members.iter().map(|member| &member.area)
    }

    /// The areas on one device.
    pub fn on_device(&self, device: usize) -> impl Iterator<Item = &AreaStore> {
        self.members.iter().filter(move |it| it.device == device).map(|member| &member.area)
    }

    /// The size of all areas together.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The bytes that hold records when all areas are full.
    pub fn usable_bytes(&self) -> u64 {
        self.iter().map(|area| area.0.usable_bytes()).sum()
    }

    /// Whether every area has been recovered.
    pub fn is_recovered(&self) -> bool {
        self.iter().all(AreaStore::is_recovered)
    }

    /// An area that holds the first byte of `wanted`, and the prefix of `wanted` that one of its records holds.
    pub fn find(&self, block: BlockId, wanted: ByteRange) -> Option<(&AreaStore, ByteRange)> {
        self.readable().find_map(|area| Some((area, area.find(block, wanted)?)))
    }

    /// Bytes of `wanted` before the first that any area holds.
    pub fn gap(&self, block: BlockId, wanted: ByteRange) -> u64 {
        self.readable().map(|area| area.gap(block, wanted)).fold(wanted.len(), u64::min)
    }

    fn readable(&self) -> impl Iterator<Item = &AreaStore> {
        let is_alone = self.members.len() == 1;
        self.members.iter().filter(move |it| is_alone || it.is_responsive()).map(|it| &it.area)
    }

    /// The area that a block hashes to, weighted by size.
    pub fn hashed(&self, block: BlockId) -> usize {
        // The version is already a hash. Steps of the golden ratio spread an object's blocks
        // evenly.
        let step = u64::from(block.index).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let hash = (u128::from_le_bytes(block.version) as u64).wrapping_add(step);
        let mut offset = ((u128::from(hash) * u128::from(self.bytes)) >> 64) as u64;
        let contains = |area: &AreaStore| match offset.checked_sub(area.0.place.length) {
            Some(rest) => {
                offset = rest;
                false
            }
            None => true,
        };
        self.iter().position(contains).expect("the offset is below the sum of the sizes")
    }

    /// Chooses the area for new bytes of a block. An area that already has part of the block is
    /// preferred, so that reclaim can merge the records.
    pub fn choose(&self, block: BlockId) -> usize {
        let count = self.members.len();
        if count == 1 {
            return 0;
        }
        let whole = ByteRange::new(0, u32::MAX.into());
        let rank = |number: usize| {
            let member = &self.members[number];
            let fitness = member.fitness();
            let has_block =
                fitness != Fitness::Failing && member.area.gap(block, whole) < whole.len();
            // The bits of positive floats sort as their values do.
            (!has_block, fitness, member.dealt.get().to_bits())
        };
        // Break ties by block, or all shards would begin with the same device.
        let first = self.hashed(block);
        let numbers = (first..first + count).map(|number| number % count);
        numbers.min_by_key(|number| rank(*number)).unwrap_or(first)
    }

    /// As [`AreaStore::admits`] for area `number`, but by the policy of the hashed area, which has seen the block's
    /// earlier fetches. What the policy declines may still be admitted on trial. What it accepts is declined if the area
    /// is full of data that is read as often.
    pub fn admits(&self, number: usize, block: BlockId, bytes: ByteRange) -> bool {
        // All areas keep the same time, because one measures an interval and another judges it.
        for area in self.iter() {
            area.0.segments.borrow_mut().idleness.note_fetched(bytes.len());
        }
        let (hashed, area) = (&self.get(self.hashed(block)).0, self.get(number));
        let now = hashed.segments.borrow().idleness.now();
        let refetches = hashed.refetches.as_ref();
        let interval = refetches.and_then(|it| it.borrow_mut().note(block, bytes, now));
        if !hashed.admission.borrow_mut().admits(block, bytes) {
            return area.admits_if(area.0.admits_on_trial(bytes), bytes);
        }
        let is_worth_it = interval.is_none_or(|interval| area.0.make_way(interval, bytes.len()));
        if is_worth_it {
            area.0.note_refetched(block, bytes.len());
        }
        area.admits_if(is_worth_it, bytes)
    }

    /// Counts a read that memory has served as a use of the records that hold those bytes.
    pub fn note_use(&self, block: BlockId, read: ByteRange) {
        for area in self.iter() {
            let runs = area.0.index.borrow().runs(block).to_vec();
            for run in runs.into_iter().filter(|run| run.range().intersection(read).is_some()) {
                area.0.note_use(block, run);
            }
        }
    }

    /// Counts bytes towards the share of an area.
    pub fn deal(&self, number: usize, bytes: u64) {
        let chosen = &self.members[number];
        let (before, fitness) = (chosen.dealt.get(), chosen.fitness());
        chosen.dealt.set(before + bytes as f64 / chosen.area.0.place.length as f64);
        // An area that was passed over must not take every write afterwards to catch up.
        for member in self.members.iter().filter(|member| member.fitness() > fitness) {
            member.dealt.set(member.dealt.get().max(before));
        }
    }

    /// Whether an area's device has just failed or stalled, so that writes should go to another.
    pub fn is_avoided(&self, number: usize) -> bool {
        self.members.len() > 1 && self.members[number].fitness() == Fitness::Failing
    }

    /// As [`AreaStore::room`]. One of several areas is waited for only briefly, and then avoided until it makes progress.
    pub async fn room(&self, number: usize) {
        let Member { area, is_stalled, .. } = &self.members[number];
        if self.members.len() == 1 {
            return area.room().await;
        }
        let reactor = &area.0.reactor;
        if reactor.timeout(STALL_TIME, area.room()).await.is_err() && !is_stalled.replace(true) {
            let (area, is_stalled) = (area.clone(), Rc::clone(is_stalled));
            reactor.spawn(async move {
                area.room().await;
                is_stalled.set(false);
            });
        }
    }
}

impl<'a> FromIterator<&'a AreaStore> for AreaUsage {
    /// The sum over some areas.
    fn from_iter<I: IntoIterator<Item = &'a AreaStore>>(areas: I) -> AreaUsage {
        let add = |sum: AreaUsage, other: AreaUsage| AreaUsage {
            area_bytes: sum.area_bytes + other.area_bytes,
            used_bytes: sum.used_bytes + other.used_bytes,
            blocks: sum.blocks + other.blocks,
            index_bytes: sum.index_bytes + other.index_bytes,
            header_bytes: sum.header_bytes + other.header_bytes,
            buffer_bytes: sum.buffer_bytes + other.buffer_bytes,
            last_error: sum.last_error.or(other.last_error),
            counts: add_counts(sum.counts, other.counts),
        };
        areas.into_iter().map(AreaStore::usage).reduce(add).unwrap_or_default()
    }
}

fn add_counts(sum: AreaCounts, other: AreaCounts) -> AreaCounts {
    AreaCounts {
        written_bytes: sum.written_bytes + other.written_bytes,
        read_bytes: sum.read_bytes + other.read_bytes,
        records: sum.records + other.records,
        hits: sum.hits + other.hits,
        damaged: sum.damaged + other.damaged,
        damaged_segments: sum.damaged_segments + other.damaged_segments,
        read_failures: sum.read_failures + other.read_failures,
        read_timeouts: sum.read_timeouts + other.read_timeouts,
        write_failures: sum.write_failures + other.write_failures,
        refused: sum.refused + other.refused,
        unadmitted: sum.unadmitted + other.unadmitted,
        admitted_bytes: sum.admitted_bytes + other.admitted_bytes,
        reclaimed: sum.reclaimed + other.reclaimed,
        evicted: sum.evicted + other.evicted,
        carried_bytes: sum.carried_bytes + other.carried_bytes,
    }
}
