//! One area of a cache device: a log-structured store for one shard's blocks.
//!
//! An area is divided into equal *segments*. A *record* holds a run of one block's bytes, and is
//! appended to the open segment. A full segment is *sealed* with a summary of its records, from
//! which the in-memory index is rebuilt at startup. Space is reclaimed a whole segment at a time.
//!
//! Data is written when it is filled rather than when memory evicts it, so that hot data survives a
//! crash. A fill never waits for the device: if no buffer is free, the data is not stored. Nothing
//! is synced, because every page is verified when it is read, and a bad checksum is a miss.
//!
//! - `writer` appends records, and `reader` reads and verifies them.
//! - `reclaim` evicts, and explains how. `segments` chooses the victim.
//! - `recovery` rebuilds the index.
//! - The `admission` policy decides what is written once the area is full, and the `carry_over`
//!   policy decides what survives eviction. `protection` and `share` override both.
//! - `trial` admits some data that the policy declines. `refetches` and `idleness` decline some that
//!   it admits.

mod ghosts;
mod headers;
mod idleness;
mod inherited;
mod join;
mod pool;
mod protection;
mod reader;
mod reclaim;
mod recovery;
mod refetches;
mod repair;
mod scan;
mod segments;
mod set;
mod share;
mod trial;
mod turn;
mod writer;

use std::cell::{Cell, OnceCell, RefCell};
use std::io;
use std::rc::Rc;

use nilas_base::{ByteRange, Monotonic};

use crate::disk::format::{AreaPlace, DiskIndex};
use crate::io::file::File;
use crate::policy::admission::{Admission, AdmissionKind};
use crate::policy::carry_over::{CarryOver, CarryOverKind};
use crate::policy::protection::Protections;
use crate::runtime::reactor::Reactor;
use crate::runtime::signal::Signal;
use crate::store::BlockId;
use headers::Headers;
use inherited::Contribution;
use pool::INHERITED;
use refetches::Refetches;
use segments::Segments;
use share::SetShares;
use writer::Writer;

pub(crate) use join::join_all;
pub use pool::DevicePools;
pub(crate) use pool::Pool;
pub(crate) use pool::PoolShare;
pub use reader::{DiskBytes, NotOnDisk};
pub use reclaim::LogPosition;
pub use recovery::Recovered;
pub use set::AreaSet;
pub(crate) use turn::IoClass;
pub use turn::IoQueue;
pub use writer::{Offered, RECORD_DATA_BYTES_MAX};

/// The index budget divided by this is reserved for the records that reclaim carries over.
const INDEX_SPARE_DIVISOR: u64 = 16;
/// A policy may use the index budget divided by this, which lets it track about as many entries as
/// the index has records.
const POLICY_DIVISOR: u64 = 8;

#[derive(Clone)]
pub struct AreaConfig {
    pub reactor: Reactor,
    pub file: File,
    pub place: AreaPlace,
    /// Schedules all of the shard's operations on this device.
    pub queue: IoQueue,
    /// Memory for the index and the policies. When it is full, the oldest records are evicted.
    pub index_bytes_max: u64,
    /// Further memory for both, because of small objects. It does not lengthen the history of other data.
    pub small_index_bytes_max: u64,
    /// Memory for cached record headers, in addition to what the index leaves unused. 0 disables
    /// the header cache.
    pub header_bytes_max: u64,
    /// Memory for write buffers, rounded down to whole buffers but at least one. It limits the data
    /// in flight to the device.
    pub buffer_bytes_max: u64,
    pub policies: AreaPolicies,
}

/// The admission and eviction policies of an area.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AreaPolicies {
    /// Decides what is written once writing causes evictions.
    pub admission: AdmissionKind,
    /// Decides which records survive when their segment is reclaimed.
    pub carry_over: CarryOverKind,
}

impl AreaPolicies {
    /// In trace replays, these cause the fewest origin requests for the bytes that they write.
    pub const DEFAULT: AreaPolicies =
        AreaPolicies { admission: AdmissionKind::SecondTouch, carry_over: CarryOverKind::Touched };
}

impl Default for AreaPolicies {
    fn default() -> AreaPolicies {
        AreaPolicies::DEFAULT
    }
}

/// An area's current usage and its counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AreaUsage {
    pub area_bytes: u64,
    pub used_bytes: u64,
    /// Blocks in the index.
    pub blocks: u64,
    pub index_bytes: u64,
    pub header_bytes: u64,
    pub buffer_bytes: u64,
    /// The `errno` of the last failed operation.
    pub last_error: Option<i32>,
    pub counts: AreaCounts,
}

/// Counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AreaCounts {
    pub written_bytes: u64,
    pub read_bytes: u64,
    /// Records that were indexed, after a write or during recovery.
    pub records: u64,
    /// Successful reads.
    pub hits: u64,
    /// Records that failed verification and were dropped.
    pub damaged: u64,
    /// Segments whose header or summary was unreadable or damaged during recovery.
    pub damaged_segments: u64,
    pub read_failures: u64,
    pub read_timeouts: u64,
    pub write_failures: u64,
    /// Runs that were not stored for lack of a buffer, a segment or memory.
    pub refused: u64,
    /// Runs that the admission policy declined.
    pub unadmitted: u64,
    /// Bytes that were admitted.
    pub admitted_bytes: u64,
    /// Segments that were reclaimed.
    pub reclaimed: u64,
    /// Records that were evicted.
    pub evicted: u64,
    /// Bytes that reclaim copied to the open segment.
    pub carried_bytes: u64,
}

/// A handle to the store of one area. Clones share the store, which belongs to one shard's thread.
#[derive(Clone)]
pub struct AreaStore(Rc<Area>);

struct Area {
    reactor: Reactor,
    file: File,
    place: AreaPlace,
    queue: IoQueue,
    index_bytes_max: u64,
    index: RefCell<DiskIndex>,
    /// On a pooled device, the slots that this store uses instead of an area.
    share: Option<PoolShare>,
    contribution: RefCell<Contribution>,
    admission: RefCell<Box<dyn Admission>>,
    /// `None` if everything is admitted.
    refetches: Option<RefCell<Refetches>>,
    carry_over: RefCell<Box<dyn CarryOver>>,
    /// Shared by all areas of the set.
    protections: OnceCell<Rc<RefCell<Protections>>>,
    /// Shared by all areas of the set.
    shares: RefCell<Rc<SetShares>>,
    /// The remaining allowance of `trial`.
    trial_bytes: Cell<i64>,
    /// Reclaim needs all remaining space, so other writes wait.
    is_reserved_for_reclaim: Cell<bool>,
    headers: RefCell<Headers>,
    segments: RefCell<Segments>,
    writer: RefCell<Writer>,
    /// Raised when a buffer, a segment or a pin becomes free.
    changed: Signal,
    /// After a read timeout, lookups miss until this time.
    reads_paused_until: Cell<Monotonic>,
    is_recovered: Cell<bool>,
    recovered: Cell<Recovered>,
    /// Size of the longest summary seen so far.
    summary_bytes: Cell<usize>,
    /// A scan of an unsealed segment is reading ahead.
    is_reading_through: Cell<bool>,
    is_reclaiming: Cell<bool>,
    last_error: Cell<Option<i32>>,
    counts: Cell<AreaCounts>,
}

/// Prevents a segment from being reused while an operation on it is in flight.
struct Pin {
    area: Rc<Area>,
    segment: u32,
}

impl AreaStore {
    /// Creates a store with an empty index. It accepts no writes until [`AreaStore::recover`] has
    /// finished. With `share`, the store uses a shard's slots of a pooled device, and `config.place`
    /// is the share's nominal place.
    pub fn new(config: AreaConfig, share: Option<PoolShare>) -> AreaStore {
        let AreaConfig { reactor, file, place, queue, .. } = config;
        let AreaConfig { index_bytes_max, header_bytes_max, policies, .. } = config;
        let policy_bytes_max = index_bytes_max / POLICY_DIVISOR;
        let small_bytes_max = config.small_index_bytes_max;
        let admission =
            policies.admission.build(policy_bytes_max, small_bytes_max / POLICY_DIVISOR);
        let carry_over = policies.carry_over.build(policy_bytes_max);
        let policy_bytes = admission.memory_bytes() + carry_over.memory_bytes();
        AreaStore(Rc::new(Area {
            reactor,
            file,
            place,
            queue,
            index_bytes_max: (index_bytes_max + small_bytes_max).saturating_sub(policy_bytes),
            index: RefCell::default(),
            admission: RefCell::new(admission),
            refetches: (policies.admission != AdmissionKind::Always)
                .then(|| RefCell::new(Refetches::new(place.length))),
            carry_over: RefCell::new(carry_over),
            protections: OnceCell::new(),
            shares: RefCell::default(),
            trial_bytes: Cell::new(0),
            is_reserved_for_reclaim: Cell::new(false),
            headers: RefCell::new(Headers::new(header_bytes_max)),
            segments: RefCell::new(Segments::new(place, share.clone())),
            share,
            contribution: RefCell::default(),
            writer: RefCell::new(Writer::new(config.buffer_bytes_max)),
            changed: Signal::default(),
            reads_paused_until: Cell::new(Monotonic(0)),
            is_recovered: Cell::new(false),
            recovered: Cell::default(),
            summary_bytes: Cell::new(0),
            is_reading_through: Cell::new(false),
            is_reclaiming: Cell::new(false),
            last_error: Cell::default(),
            counts: Cell::default(),
        }))
    }

    #[inline]
    pub fn counts(&self) -> AreaCounts {
        self.0.counts.get()
    }

    /// The prefix of `wanted` that one record holds. Returns `None` during the pause after a read
    /// timeout.
    pub fn find(&self, block: BlockId, wanted: ByteRange) -> Option<ByteRange> {
        let found = self.0.find(block, wanted)?.1;
        (!self.0.are_reads_paused()).then_some(found)
    }

    /// The number of bytes of `wanted` before the first stored byte. During the pause after a read
    /// timeout, nothing counts as stored.
    pub fn gap(&self, block: BlockId, wanted: ByteRange) -> u64 {
        if self.0.are_reads_paused() {
            return wanted.len();
        }
        let gap = self.0.index.borrow().gap(block, wanted);
        match self.0.inheritance() {
            Some(pool) => gap.min(pool.with_index(block, |index| index.gap(block, wanted))),
            None => gap,
        }
    }

    /// Whether bytes that were fetched from the origin should be written. Everything is admitted
    /// while there is free space, and after that the policy decides. Call it once per fetch.
    pub fn admits(&self, block: BlockId, bytes: ByteRange) -> bool {
        // The policy must also see the fetches that occur while there is free space.
        let is_worth_it = self.0.admission.borrow_mut().admits(block, bytes);
        if is_worth_it {
            self.0.note_refetched(block, bytes.len());
        }
        self.admits_if(is_worth_it, bytes)
    }

    fn admits_if(&self, is_worth_it: bool, bytes: ByteRange) -> bool {
        let admits = is_worth_it || !self.0.is_under_pressure();
        self.0.count(|counts| match admits {
            true => counts.admitted_bytes += bytes.len(),
            false => counts.unadmitted += 1,
        });
        admits
    }

    /// Counts bytes as admitted without consulting the policy, because they are known to be needed
    /// again.
    pub fn admit(&self, bytes: ByteRange) {
        self.0.count(|counts| counts.admitted_bytes += bytes.len());
    }

    pub fn usage(&self) -> AreaUsage {
        let area = &self.0;
        let (index, segments) = (area.index.borrow(), area.segments.borrow());
        let used = segments.count() as usize - segments.free();
        AreaUsage {
            area_bytes: area.place.length,
            used_bytes: used as u64 * u64::from(area.place.segment_bytes),
            blocks: index.len() as u64 + area.contribution.borrow().blocks,
            index_bytes: area.index_bytes_with(0) + area.policy_bytes(),
            header_bytes: area.headers.borrow().memory_bytes(),
            buffer_bytes: area.writer.borrow().buffer_bytes(),
            last_error: area.last_error.get(),
            counts: area.counts.get(),
        }
    }
}

impl Area {
    fn count(&self, add: impl FnOnce(&mut AreaCounts)) {
        let mut counts = self.counts.get();
        add(&mut counts);
        self.counts.set(counts);
    }

    fn policy_bytes(&self) -> u64 {
        self.admission.borrow().memory_bytes() + self.carry_over.borrow().memory_bytes()
    }

    /// Whether the index has room for one more record, in addition to those being written.
    fn index_has_room(&self) -> bool {
        let coming = self.writer.borrow().unindexed() + 1;
        self.index_bytes_with(coming) <= self.index_bytes_max
    }

    /// Whether the index is nearly full, so that records must be evicted even if the device has
    /// space.
    fn index_is_short(&self) -> bool {
        !self.index_fits(1) && self.index_bytes_with(0) > 0
    }

    /// Whether `records` more records fit into the index without using the reserve for reclaim.
    fn index_fits(&self, records: u64) -> bool {
        let bytes = self.index_bytes_with(self.writer.borrow().unindexed() + records);
        bytes + self.index_bytes_max / INDEX_SPARE_DIVISOR <= self.index_bytes_max
    }

    fn index_bytes_with(&self, records: u64) -> u64 {
        self.index.borrow().memory_bytes()
            + self.contribution.borrow().memory_bytes
            + records * DiskIndex::RECORD_BYTES_MAX
    }

    fn note_error(&self, error: &io::Error) {
        self.last_error.set(error.raw_os_error().or(self.last_error.get()));
    }

    fn are_reads_paused(&self) -> bool {
        self.reads_paused_until.get() > self.reactor.clock().now()
    }

    fn pin(self: &Rc<Self>, segment: u32) -> Pin {
        self.segments.borrow_mut().pin(segment);
        Pin { area: Rc::clone(self), segment }
    }

    /// Removes a record from the index and the header cache.
    fn drop_record(&self, block: BlockId, place: crate::disk::format::Place) {
        match place.segment < INHERITED {
            true => self.index.borrow_mut().remove(block, place),
            false => self.pool().with_index(block, |index| index.remove(block, place)),
        };
        self.headers.borrow_mut().forget(place);
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        if self.area.segments.borrow_mut().unpin(self.segment) {
            self.area.changed.raise();
        }
    }
}
