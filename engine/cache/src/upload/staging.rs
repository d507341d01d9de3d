//! Staged bytes in the data stores. A connection copies each piece into its own shard's store, so it never waits. Each
//! full segment then moves to another shard, so that one upload can use the memory of all. Without room, a segment is
//! left out.

use std::rc::Rc;

use bytes::Bytes;
use nilas_base::{ByteRange, ShardId};
use nilas_shards::protection::Protection;
use nilas_shards::share::ShareId;
use nilas_shards::store::{BlockId, FillPermit, Read, ReadKind, leased_bytes};

use super::parts::{Body, Part, Tag, UploadId};
use super::{ShardUploads, Uploads};
use crate::call::BlockWant;
use crate::object::identity::{Digest16, block_id};
use crate::object::mapping::StoreClass;
use crate::owner::protect::protect;
use crate::owner::{disk, fill};
use crate::shard::Shard;
use crate::shares::local::share_of;

/// The number of sectors that one read of a store leases.
const SEGMENT_SECTORS: u64 = 4;
/// Consecutive segments that move to the same shard.
const STRIPE_SEGMENTS: u32 = 4;
/// One upload stages at most 1/N of the node's memory for data. More would evict its own start.
const UPLOAD_DIVISOR: u64 = 2;
/// Open segments hold at most 1/N of a store, since their clients may stall.
const OPEN_DIVISOR: u64 = 8;
/// Segments move only while at most 1/N of a store's leases is in use.
const LEASES_DIVISOR: u64 = 4;
/// Where staged bytes are. They join a share when they become blocks of an object.
const STAGED: (StoreClass, ShareId) = (StoreClass::Data, ShareId::NONE);

impl Body {
    pub(super) fn segments(&self) -> u32 {
        self.length.div_ceil(self.segment_bytes) as u32
    }

    /// A segment's bytes, as a range of its block.
    pub(super) fn run(&self, index: u32) -> ByteRange {
        let rest = self.length.saturating_sub(u64::from(index) * self.segment_bytes);
        ByteRange::new(0, rest.min(self.segment_bytes))
    }

    /// The shard to which a segment moves.
    fn destination(&self, index: u32, uploads: &Uploads) -> ShardId {
        if self.segments() == 1 {
            return ShardId(self.shard);
        }
        let first = u32::from(u16::from_le_bytes([self.id[0], self.id[1]]));
        ShardId(((first + index / STRIPE_SEGMENTS) as usize % uploads.queues.len()) as u16)
    }
}

/// Stages one part. Dropped before the origin has accepted the part, it frees the bytes.
pub(crate) struct PartWriter {
    shard: Rc<Shard>,
    uploads: Rc<ShardUploads>,
    upload: UploadId,
    part: Part,
    written_bytes: u64,
    open: Option<FillPermit>,
    is_accepted: bool,
}

impl PartWriter {
    /// Replaces any earlier attempt at the part. `id` must be unique. `None` if `length` is zero or too large.
    pub(crate) fn begin(
        shard: &Rc<Shard>,
        upload: UploadId,
        number: u32,
        id: Digest16,
        length: u64,
    ) -> Option<PartWriter> {
        let uploads = shard.uploads()?;
        let store_bytes = shard.owner.stores.borrow().data.usage().budget_bytes;
        let bytes_max = store_bytes * u64::from(shard.geometry.shards) / UPLOAD_DIVISOR;
        let segment_bytes =
            shard.geometry.block_bytes.min(SEGMENT_SECTORS * shard.settings.data_sector_bytes);
        let mut parts = uploads.node.parts();
        let others = parts.of(upload).filter(|part| part.number != number);
        let room_bytes = bytes_max.saturating_sub(others.map(|part| part.body.length).sum());
        let length = if length <= room_bytes { length } else { 0 };
        let body = Body { id, shard: shard.id.0, length, segment_bytes };
        let part = Part { number, begun_unix_ms: shard.reactor.clock().wall().0, body, tag: None };
        let replaced = parts.begin(upload, part);
        drop(parts);
        discard(&uploads.node, replaced.as_slice());
        (length > 0).then(|| PartWriter {
            shard: Rc::clone(shard),
            uploads,
            upload,
            part,
            written_bytes: 0,
            open: None,
            is_accepted: false,
        })
    }

    pub(crate) fn write(&mut self, mut piece: &[u8]) {
        let body = self.part.body;
        while !piece.is_empty() && self.written_bytes < body.length {
            let index = (self.written_bytes / body.segment_bytes) as u32;
            let (run, offset) = (body.run(index), self.written_bytes % body.segment_bytes);
            if offset == 0 {
                self.open_segment(block_id(body.id, index), run);
            }
            let (now, later) = piece.split_at(piece.len().min((run.end - offset) as usize));
            if let Some(permit) = &mut self.open {
                self.shard.owner.stores.borrow_mut().data.append(permit, now);
            }
            self.written_bytes += now.len() as u64;
            if offset + now.len() as u64 == run.end {
                self.close_segment();
                self.move_segment(index);
            }
            piece = later;
        }
        // A body that is longer than announced is never accepted.
        self.written_bytes += piece.len() as u64;
    }

    /// The origin has stored the part under this ETag. Returns whether the part stays staged.
    pub(crate) fn accept(mut self, tag: Tag) -> bool {
        self.is_accepted = self.written_bytes == self.part.body.length
            && self.uploads.node.parts().accept(self.upload, &self.part, tag);
        self.is_accepted
    }

    fn open_segment(&mut self, id: BlockId, run: ByteRange) {
        let store_bytes = self.shard.owner.stores.borrow().data.usage().budget_bytes;
        // Fills may hold half of the store, and a read must always be able to fill a block.
        let spare_bytes = (store_bytes / 2).saturating_sub(self.shard.geometry.block_bytes);
        let open_bytes = self.uploads.open_bytes.get() + self.part.body.segment_bytes;
        if open_bytes <= spare_bytes.min(store_bytes / OPEN_DIVISOR)
            && let Some(permit) = reserve(&self.shard, STAGED, id, run)
        {
            self.open = Some(permit);
            self.uploads.open_bytes.set(open_bytes);
        }
    }

    fn close_segment(&mut self) {
        if let Some(permit) = self.open.take() {
            self.shard.owner.stores.borrow_mut().data.end_fill(permit);
            self.uploads.open_bytes.update(|bytes| bytes - self.part.body.segment_bytes);
        }
    }

    /// A segment that cannot move at once stays here.
    fn move_segment(&self, index: u32) {
        let (body, node) = (self.part.body, &self.uploads.node);
        let (id, run, to) =
            (block_id(body.id, index), body.run(index), body.destination(index, node));
        let store = &mut self.shard.owner.stores.borrow_mut().data;
        store.take_returns();
        let usage = store.usage();
        if to == self.shard.id || usage.leased_bytes > usage.leased_bytes_max / LEASES_DIVISOR {
            return;
        }
        let Read::Hit(leases) = store.peek(id, run, ReadKind::Large) else { return };
        let is_whole = leased_bytes(&leases) == run.len();
        let receive = move |shard: &Rc<Shard>| {
            insert(shard, STAGED, id, run, leases.iter().map(|lease| &lease[..]));
        };
        if is_whole && node.try_run_on(to, receive) {
            store.remove(id);
        }
    }
}

impl Drop for PartWriter {
    fn drop(&mut self) {
        self.close_segment();
        if !self.is_accepted {
            discard(&self.uploads.node, &[self.part]);
        }
    }
}

/// Reserves memory for written bytes, and protects them. Reads that wait for memory go first.
fn reserve(
    shard: &Shard,
    (class, share): (StoreClass, ShareId),
    id: BlockId,
    run: ByteRange,
) -> Option<FillPermit> {
    if shard.owner.lines.borrow().has(class, fill::wait_queue::Lack::Fill) {
        return None;
    }
    let permit = fill::evicting(shard, class, |store| store.begin_fill_in(id, run, share)).ok()?;
    shard.owner.stores.borrow_mut().of(class).protect(id, run, Protection::Written, 0);
    Some(permit)
}

/// Fills a missing run in one step, so that no read waits for it. Returns whether there was room.
fn insert<'a>(
    shard: &Shard,
    (class, share): (StoreClass, ShareId),
    id: BlockId,
    run: ByteRange,
    pieces: impl Iterator<Item = &'a [u8]>,
) -> bool {
    let Some(mut permit) = reserve(shard, (class, share), id, run) else { return false };
    let mut stores = shard.owner.stores.borrow_mut();
    pieces.for_each(|piece| stores.of(class).append(&mut permit, piece));
    stores.of(class).end_fill(permit);
    true
}

/// Removes a segment from this node's stores, and returns it unless it was left out or evicted.
pub(super) async fn take(uploads: &Uploads, body: Body, index: u32) -> Option<Bytes> {
    let (id, run) = (block_id(body.id, index), body.run(index));
    let take_here = move |shard: &Rc<Shard>| {
        let store = &mut shard.owner.stores.borrow_mut().data;
        let bytes = store.pieces(id, run).concat();
        store.remove(id);
        (bytes.len() as u64 == run.len()).then(|| Bytes::from(bytes))
    };
    // A move that is under way is ahead of this job in the destination's queue.
    match uploads.run_on(body.destination(index, uploads), take_here).await? {
        Some(bytes) => Some(bytes),
        None => uploads.run_on(ShardId(body.shard), take_here).await?,
    }
}

/// Frees what is left of these parts. A shard whose queue is full leaves that to eviction.
pub(super) fn discard(uploads: &Uploads, parts: &[Part]) {
    let mut blocks = vec![Vec::new(); uploads.queues.len()];
    for Part { body, .. } in parts {
        for index in 0..body.segments() {
            for shard in [ShardId(body.shard), body.destination(index, uploads)] {
                blocks[shard.index()].push(block_id(body.id, index));
            }
        }
    }
    for (shard, blocks) in (0..).zip(blocks).filter(|(_, blocks)| !blocks.is_empty()) {
        uploads.try_run_on(ShardId(shard), move |shard| {
            blocks.into_iter().for_each(|id| shard.owner.stores.borrow_mut().data.remove(id));
        });
    }
}

/// On a block's owner: caches the whole sectors of the wanted bytes that it lacks, and offers them to the cache device.
/// `segments` cover those bytes, each with its offset in the object.
pub(super) fn fill_block(shard: &Rc<Shard>, want: &BlockWant, segments: &[(u64, Bytes)]) {
    protect(shard, want);
    let block = shard.geometry.block_range(want.index, want.mapping.length);
    let sector_bytes = shard.settings.sector_bytes(want.class);
    let mut start = want.range.start.next_multiple_of(sector_bytes);
    let end = match want.range.end {
        end if end == block.len() => end,
        end => end / sector_bytes * sector_bytes,
    };
    while start < end {
        let rest = ByteRange::new(start, end);
        let missing =
            shard.owner.stores.borrow_mut().of(want.class).missing(want.id(), rest, block.len());
        let Some(run) = missing else { return };
        let wanted = ByteRange::new(block.start + run.start, block.start + run.end);
        let pieces = segments.iter().filter_map(|(offset, bytes)| {
            let part = ByteRange::new(*offset, offset + bytes.len() as u64).intersection(wanted)?;
            Some(&bytes[(part.start - offset) as usize..(part.end - offset) as usize])
        });
        let covered_bytes: usize = pieces.clone().map(<[u8]>::len).sum();
        assert_eq!(covered_bytes as u64, run.len(), "the segments have no gap");
        if insert(shard, (want.class, share_of(shard, &want.mapping)), want.id(), run, pieces) {
            disk::keep(shard, want, run);
        }
        start = run.end;
    }
}
