//! The bytes of a device or snapshot: the writes in memory over the chunks in packs.
//! A read fixes its sources before it first waits, so checkpoints and later writes cannot mix into it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use nilas_base::ByteRange;
use nilas_cache::port::read::ReadError;
use nilas_durable::CachedObject;

use crate::dirty::{Dirty, Fill, overlay};
use crate::format::{ChunkMap, Lineage, ObjectId, Run, SECTOR_BYTES};
use crate::read_ahead::Sequences;
use crate::store::Store;
use crate::{Error, ErrorKind};

/// The chunks of one read from the cache, and the reads in flight for one request: 8 MiB in all.
const RUN_CHUNKS_MAX: u32 = 16;
const RUNS_IN_FLIGHT_MAX: usize = 8;
/// The pieces that one query of the allocation examines, so that it holds the shard for a millisecond or so.
const EXTENT_STEPS_MAX: usize = 4096;

/// Consecutive bytes with the same allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    /// How many they are.
    pub length: u64,
    /// Whether they are unallocated, and read as zeros.
    pub is_hole: bool,
}

/// See the module.
pub(crate) struct Content {
    pub(crate) store: Rc<Store>,
    pub(crate) lineage: Lineage,
    pub(crate) map: RefCell<ChunkMap>,
    pub(crate) dirty: RefCell<Dirty>,
    pub(crate) sequences: RefCell<Sequences>,
    /// The packs that have been read, each of which remembers its version in the cache.
    cached: RefCell<BTreeMap<ObjectId, CachedObject>>,
}

impl Content {
    pub(crate) fn new(store: &Rc<Store>, lineage: Lineage, map: ChunkMap) -> Content {
        let (store, map) = (Rc::clone(store), RefCell::new(map));
        Content {
            store,
            lineage,
            map,
            dirty: RefCell::default(),
            sequences: RefCell::default(),
            cached: RefCell::default(),
        }
    }

    pub(crate) async fn read(&self, range: ByteRange) -> Result<Bytes, Error> {
        loop {
            let mut bytes = vec![0; range.len() as usize];
            let gaps = overlay(|it| self.dirty.borrow().first_piece(it), range, &mut bytes);
            let reads = self.plan(gaps, range.start, &mut bytes);
            let result = match <[_; 1]>::try_from(reads) {
                Ok([(run, target)]) => self.read_whole(run, target).await,
                Err(reads) => {
                    let read = |(run, target)| self.read_whole(run, target);
                    let reads = stream::iter(reads.into_iter().map(Ok));
                    reads.try_for_each_concurrent(RUNS_IN_FLIGHT_MAX, read).await
                }
            };
            match result {
                Ok(()) => return Ok(bytes.into()),
                Err((pack, error)) if self.map.borrow().uses(pack) => return Err(error),
                // The chunks have moved meanwhile, and the pack may have been deleted.
                Err(_) => {}
            }
        }
    }

    /// The stored runs within `gaps`, each with its part of `target`, which starts at `offset` on the device.
    fn plan<'a>(
        &self,
        gaps: Vec<ByteRange>,
        mut offset: u64,
        mut target: &'a mut [u8],
    ) -> Vec<(Run, &'a mut [u8])> {
        let (map, mut reads) = (self.map.borrow(), Vec::new());
        for run in gaps.into_iter().flat_map(|gap| map.runs(gap, RUN_CHUNKS_MAX)) {
            let rest = &mut std::mem::take(&mut target)[(run.offset - offset) as usize..];
            let (own, rest) = rest.split_at_mut(run.length as usize);
            (offset, target) = (run.offset + run.length, rest);
            reads.push((run, own));
        }
        reads
    }

    async fn read_whole(&self, run: Run, target: &mut [u8]) -> Result<(), (ObjectId, Error)> {
        let damaged = self.read_run(run, target).await.map_err(|error| (run.pack, error))?;
        if damaged.is_empty() {
            return Ok(());
        }
        let error = Error::damaged(&self.lineage.pack_key(run.pack), "is missing or corrupt");
        if self.map.borrow().uses(run.pack)
            && (self.store.counters().damaged_reads.add(1) + 1).is_power_of_two()
        {
            tracing::error!(offset = run.offset, "reads of a block device fail: {error}");
        }
        Err((run.pack, error))
    }

    /// As [`Run::unpack`]. A page counts as damaged only if the origin itself has no good copy.
    pub(crate) async fn read_run(&self, run: Run, target: &mut [u8]) -> Result<Vec<u64>, Error> {
        let (incarnation, range) = (self.lineage.folder(run.pack).incarnation, run.stored_range());
        match self.cached(run.pack).read(range).await {
            Ok(stored) if run.unpack(incarnation, &stored, target).is_empty() => {
                return Ok(Vec::new());
            }
            Ok(_) | Err(ReadError::Status(404 | 416) | ReadError::Unproven) => {}
            Err(error) => {
                let message = format!("cannot read {}: {error}", self.lineage.pack_key(run.pack));
                return Err(Error::new(ErrorKind::Unavailable, message));
            }
        }
        self.cached.borrow_mut().remove(&run.pack);
        let stored = self.store.get_available(&self.lineage.pack_key(run.pack), range).await?;
        Ok(run.unpack(incarnation, &stored, target))
    }

    pub(crate) fn cached(&self, pack: ObjectId) -> CachedObject {
        let (shard, bucket) = (&self.store.local.shard, &self.store.settings().bucket);
        let new = || CachedObject::new(shard, bucket, self.lineage.pack_key(pack));
        self.cached.borrow_mut().entry(pack).or_insert_with(new).clone()
    }

    pub(crate) fn forget_unused_packs(&self) {
        let map = self.map.borrow();
        self.cached.borrow_mut().retain(|pack, _| map.uses(*pack));
    }

    /// At most `count_max` extents from the start of a range. They may end before it does.
    pub(crate) fn extents(&self, range: ByteRange, count_max: usize) -> Vec<Extent> {
        extents(&self.dirty.borrow(), &self.map.borrow(), range, count_max)
    }
}

/// Extents meet only between sectors, since clients such as `qemu-img` round a hole up and then skip data. A sector is a
/// hole only if one piece covers all of it.
pub(crate) fn extents(
    dirty: &Dirty,
    map: &ChunkMap,
    mut rest: ByteRange,
    count_max: usize,
) -> Vec<Extent> {
    let mut extents: Vec<Extent> = Vec::new();
    for _ in 0..EXTENT_STEPS_MAX {
        if rest.is_empty() {
            break;
        }
        let (length, is_hole) = match dirty.first_piece(rest) {
            (gap, Fill::Below) => match map.first_run(gap, RUN_CHUNKS_MAX) {
                Some(run) if run.offset == gap.start => (run.length, false),
                run => (run.map_or(gap.end, |run| run.offset) - gap.start, true),
            },
            (piece, fill) => (piece.len(), matches!(fill, Fill::Zeros)),
        };
        let end = rest.start + length;
        let hole_end = if end == rest.end { end } else { end - end % SECTOR_BYTES };
        let is_hole = is_hole && hole_end > rest.start;
        let end = if is_hole { hole_end } else { end.next_multiple_of(SECTOR_BYTES).min(rest.end) };
        let length = end - rest.start;
        if let Some(last) = extents.last_mut().filter(|last| last.is_hole == is_hole) {
            last.length += length;
        } else if extents.len() < count_max {
            extents.push(Extent { length, is_hole });
        } else {
            break;
        }
        rest.start += length;
    }
    extents
}
