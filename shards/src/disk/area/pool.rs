//! The state that shards share for a pooled device: the positions of its slots, and the index of
//! *inherited* records.
//!
//! A record is inherited if it was written with a different shard count. The shard that now writes
//! its slot may not be the one that owns its block, and summaries do not identify the owner. Such
//! records therefore go into an index that all shards consult, and the owner reads them with its
//! own ring. No data moves. The index drains as slots are reused, and its locks are not taken once
//! it is empty.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use crate::disk::format::{
    AreaKind, AreaPlace, DiskIndex, Layout, PAGE_BYTES, Run, ScanFault, SegmentHeader, SegmentPlace,
};
use crate::io::buffer::Buffer;
use crate::store::BlockId;

/// Parts of the index, each with its own lock.
const STRIPES: usize = 256;
/// Set in a segment number that stands for the inherited segment in a slot. The other bits are the slot.
pub(super) const INHERITED: u32 = 1 << 31;

/// A handle to a pooled device. Clones share the state.
#[derive(Clone)]
pub struct DevicePools {
    layout: Arc<Layout>,
    data: Arc<Pool>,
    metadata: Arc<Pool>,
}

impl DevicePools {
    /// Creates the state for one run of a node. `None` if the device is not pooled.
    pub fn new(layout: &Layout) -> Option<DevicePools> {
        layout.is_pooled().then(|| DevicePools {
            layout: Arc::new(layout.clone()),
            data: Arc::new(Pool::new(layout, AreaKind::Data)),
            metadata: Arc::new(Pool::new(layout, AreaKind::Metadata)),
        })
    }

    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// One shard's slots for data or metadata.
    ///
    /// # Panics
    /// For journals, which have no slots.
    pub fn share(&self, kind: AreaKind, shard: u16) -> PoolShare {
        let pool = match kind {
            AreaKind::Data => &self.data,
            AreaKind::Metadata => &self.metadata,
            AreaKind::Mappings => panic!("journals have no slots"),
        };
        PoolShare { pool: Arc::clone(pool), shard }
    }
}

/// The slots of a pool that one shard writes.
#[derive(Clone)]
pub struct PoolShare {
    pub(super) pool: Arc<Pool>,
    shard: u16,
}

impl PoolShare {
    /// An area of the same size on the same device. Its offset and number mean nothing.
    pub fn nominal_place(&self) -> AreaPlace {
        let (_, first) = self.pool.areas[0];
        let slots = (self.pool.count() - u32::from(self.shard)).div_ceil(self.pool.shards.into());
        AreaPlace { length: u64::from(slots) * u64::from(first.segment_bytes), ..first }
    }

    /// The slot of one of the shard's segments. Interleaving gives all shards similar shares of
    /// free, old and new slots.
    pub(super) fn slot(&self, segment: u32) -> u32 {
        segment * u32::from(self.pool.shards) + u32::from(self.shard)
    }
}

/// The areas of one kind.
pub(crate) struct Pool {
    /// Each area with the number of its first slot. `segment_bytes` is the slot size.
    areas: Vec<(u32, AreaPlace)>,
    formatted_bytes: u32,
    pub(super) shards: u16,
    slots: Vec<Slot>,
    stripes: Vec<Mutex<DiskIndex>>,
    stripes_in_use: AtomicUsize,
}

#[derive(Default)]
struct Slot {
    inherited: OnceLock<Occupant>,
    /// Set before the slot is first written.
    is_released: AtomicBool,
}

/// The segment that was found in a slot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Occupant {
    pub(super) place: SegmentPlace,
    pub(crate) header: SegmentHeader,
    pub(super) shards: u16,
}

impl Pool {
    pub(crate) fn new(layout: &Layout, kind: AreaKind) -> Pool {
        let (segment_bytes, mut areas, mut count) = (layout.slot_bytes(kind), Vec::new(), 0);
        for place in layout.places(kind) {
            areas.push((count, AreaPlace { segment_bytes, ..place }));
            count += (place.length / u64::from(segment_bytes)) as u32;
        }
        assert!(count < INHERITED, "{count} slots");
        Pool {
            areas,
            formatted_bytes: layout.superblock.segment_bytes,
            shards: layout.shards(),
            slots: (0..count).map(|_| Slot::default()).collect(),
            stripes: (0..STRIPES).map(|_| Mutex::default()).collect(),
            stripes_in_use: AtomicUsize::new(0),
        }
    }

    pub(crate) fn count(&self) -> u32 {
        self.slots.len() as u32
    }

    pub(super) fn place(&self, slot: u32) -> SegmentPlace {
        let (first, area) = self.areas[self.areas.partition_point(|(first, _)| *first <= slot) - 1];
        SegmentPlace::new(area, slot - first)
    }

    /// Finds the segment in a slot. `read` returns the page at an offset of the device.
    pub(crate) async fn occupant(
        &self,
        slot: u32,
        read: impl AsyncFn(u64) -> Option<Buffer>,
    ) -> Result<Occupant, ScanFault> {
        let mut first_fault = None;
        for place in self.place(slot).enclosing(self.formatted_bytes) {
            let page = read(place.offset()).await.ok_or(ScanFault::Unread)?;
            match place.decode_header(page.filled(), self.formatted_bytes) {
                Ok((header, shards)) => return Ok(Occupant { place, header, shards }),
                Err(fault) => first_fault = first_fault.or(Some(fault)),
            }
        }
        Err(first_fault.expect("the slot itself was tried").into())
    }

    /// Registers an inherited segment, and returns the number under which any shard can read it.
    pub(super) fn inherit(&self, slot: u32, occupant: Occupant) -> u32 {
        let is_first = self.slots[slot as usize].inherited.set(occupant).is_ok();
        assert!(is_first, "slot {slot} is recovered once");
        slot | INHERITED
    }

    /// The segment with a number from [`Pool::inherit`].
    pub(super) fn inherited(&self, segment: u32) -> &Occupant {
        let slot = &self.slots[(segment & !INHERITED) as usize];
        slot.inherited.get().expect("a segment is noted before its number is used")
    }

    /// Announces that a slot may be overwritten from now on.
    pub(super) fn release(&self, slot: u32) {
        self.slots[slot as usize].is_released.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_released(&self, slot: u32) -> bool {
        self.slots[slot as usize].is_released.load(Ordering::SeqCst)
    }

    /// Whether no slot of an inherited record has been released. Readers cannot pin another shard's slot, so they check
    /// this after the read.
    pub(super) fn is_intact(&self, run: Run) -> bool {
        let occupant = self.inherited(run.place.segment);
        let slot_pages = self.areas[0].1.segment_bytes / PAGE_BYTES as u32;
        let count = (run.place.page % slot_pages + run.pages()).div_ceil(slot_pages);
        let slots = &self.slots[(run.place.segment & !INHERITED) as usize..][..count as usize];
        slots.iter().all(|slot| {
            !slot.is_released.load(Ordering::SeqCst)
                && slot.inherited.get().is_none_or(|other| other == occupant)
        })
    }

    pub(super) fn has_inherited_records(&self) -> bool {
        self.stripes_in_use.load(Ordering::Relaxed) > 0
    }

    /// Locks the part of the index that has a block's inherited records.
    pub(super) fn with_index<T>(&self, block: BlockId, act: impl FnOnce(&mut DiskIndex) -> T) -> T {
        let stripe =
            &self.stripes[(usize::from(block.version[0]) + block.index as usize) % STRIPES];
        let mut index = stripe.lock().unwrap_or_else(PoisonError::into_inner);
        let was_empty = index.is_empty();
        let result = act(&mut index);
        if was_empty && !index.is_empty() {
            self.stripes_in_use.fetch_add(1, Ordering::Relaxed);
        } else if !was_empty && index.is_empty() {
            self.stripes_in_use.fetch_sub(1, Ordering::Relaxed);
        }
        result
    }
}
