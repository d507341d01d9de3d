//! Copies of hot sectors in the store of a shard that does not own their block. They are keyed by version like any other
//! bytes, so they never need invalidation. The store may evict them; they leave it when they cool down, and never reach the
//! cache device. While a copy exists, the owner credits its block with reads, so that the original is not evicted as cold.

use std::sync::Arc;

use nilas_base::{ByteRange, HashMap};
use nilas_origin::Signer;
use nilas_shards::store::{BlockId, ReadKind, leased_bytes};

use crate::call::{BlockWant, Call, CopyCall};
use crate::object::hot::HotTable;
use crate::object::mapping::{Mapping, StoreClass};
use crate::owner::fill::{self, missing};
use crate::shard::Shard;

/// Copies take at most a store's budget divided by this.
const STORE_DIVISOR: u64 = 8;
/// Blocks of one owner that other shards have copies of.
const PINS_MAX: usize = 4096;
/// What the record of a copy or a pin takes of the memory for mappings, in a table that has just grown.
const RECORD_BYTES: u64 = 128;
/// Reads that a pinned block is credited with per interval, which is more than a scan leaves.
const CREDITED_READS: u8 = 3;

type Key = (BlockId, StoreClass);

/// One shard's copies, and the pins on its own blocks.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    copies: HotTable<Key, BlockCopy>,
    /// The bytes of the copies' sectors, by store class.
    store_bytes: [u64; 2],
    pins: HashMap<Key, Arc<()>>,
}

#[derive(Debug)]
struct BlockCopy {
    store_bytes: u64,
    _pin: Arc<()>,
}

/// The parts of a slice, each within one block and one store.
pub(crate) fn pieces(
    shard: &Shard,
    mapping: &Arc<Mapping>,
    mut rest: ByteRange,
) -> impl Iterator<Item = BlockWant> {
    std::iter::from_fn(move || {
        let want = fill::block_want(shard, mapping, &Signer::Node, rest)?;
        rest.start += want.range.len();
        Some(want)
    })
}

/// Whether this shard's store has the wanted bytes. Counts as a read of their copy.
pub(crate) fn is_here(shard: &Shard, want: &BlockWant) -> bool {
    let is_here = missing(shard, want, want.range).is_none();
    let mut copies = shard.home.replicas.copies.borrow_mut();
    if is_here && let Some(slot) = copies.copies.get(&key(want)) {
        slot.note_read();
    }
    is_here
}

/// Copies the sectors of the wanted bytes from the memory of their owner, as far as it has them and there is room.
pub(crate) async fn fetch(shard: &Shard, want: &BlockWant) {
    let owner = shard.geometry.owner(want.mapping.home_hash, want.index);
    let mut rest = want.range;
    while owner != shard.id
        && let Some(mut run) = missing(shard, want, rest)
        && has_room(shard, want, run)
    {
        let mut copied_bytes = copy(shard, want, run).await;
        // The owner may have only the pages of an isolated range.
        let pages = rest.rounded_out(shard.settings.page_bytes(want.class)).intersection(run);
        if let Some(pages) = pages.filter(|pages| copied_bytes == 0 && *pages != run) {
            run = pages;
            copied_bytes = copy(shard, want, run).await;
        }
        if copied_bytes == 0 || run.start + copied_bytes >= rest.end {
            return;
        }
        rest.start = run.start + copied_bytes;
    }
}

/// Copies a prefix of a missing run, and returns its length.
async fn copy(shard: &Shard, want: &BlockWant, run: ByteRange) -> u64 {
    let owner = shard.geometry.owner(want.mapping.home_hash, want.index);
    match *shard.call(owner, Box::new(Call::Copy(CopyCall::new(want, run)))).await {
        Call::Copy(call) => keep(shard, call),
        _ => 0,
    }
}

/// Handles [`Call::Copy`]. It starts no fill.
pub(crate) fn serve(shard: &Shard, call: &mut CopyCall) {
    let Some(leases) = fill::read_now(shard, &call.want, ReadKind::Small) else { return };
    let pins = &mut shard.home.replicas.copies.borrow_mut().pins;
    let key = key(&call.want);
    if pins.contains_key(&key) || (pins.len() < PINS_MAX && shard.reserve_for_replica(RECORD_BYTES))
    {
        (call.leases, call.pin) = (leases, Some(Arc::clone(pins.entry(key).or_default())));
    }
}

/// Stores a reply up to the end of its run or of a sector, and returns that length. No other task adds copies meanwhile.
fn keep(shard: &Shard, CopyCall { want, leases, pin }: CopyCall) -> u64 {
    let sector_bytes = shard.settings.sector_bytes(want.class);
    let start = want.range.start;
    let bytes = match leased_bytes(&leases) {
        all if all == want.range.len() => all,
        some => ((start + some) / sector_bytes * sector_bytes).saturating_sub(start),
    };
    // Reads that wait for memory go first.
    let Some(pin) = pin.filter(|_| bytes > 0 && shard.owner.lines.borrow().waiting() == 0) else {
        return 0;
    };
    let mut copies = shard.home.replicas.copies.borrow_mut();
    let Copies { copies, store_bytes, .. } = &mut *copies;
    if copies.get(&key(&want)).is_none() {
        if !shard.reserve_for_replica(RECORD_BYTES) {
            copies.note_refusal();
            return 0;
        }
        copies.insert(key(&want), BlockCopy { store_bytes: 0, _pin: pin });
    }
    let permit = fill::evicting(shard, want.class, |store| store.begin_fill(want.id(), want.range));
    let (Ok(mut permit), Some(copy)) = (permit, copies.get(&key(&want))) else { return 0 };
    let mut stores = shard.owner.stores.borrow_mut();
    let store = stores.of(want.class);
    leases.iter().for_each(|lease| store.append(&mut permit, lease));
    store.end_fill(permit);
    let taken_bytes = ByteRange::new(start, start + bytes).rounded_out(sector_bytes).len();
    copy.value.store_bytes += taken_bytes;
    store_bytes[want.class as usize] += taken_bytes;
    bytes
}

/// Whether a run may be copied.
fn has_room(shard: &Shard, want: &BlockWant, run: ByteRange) -> bool {
    let mut copies = shard.home.replicas.copies.borrow_mut();
    let Copies { copies, store_bytes, .. } = &mut *copies;
    let store_bytes = &mut store_bytes[want.class as usize];
    let (copy, block) = (copies.get(&key(want)), whole_block(shard, want));
    let is_new = copy.is_none();
    // The store evicts a block as a whole, and without notice.
    if let Some(evicted) = copy.filter(|_| missing(shard, want, block) == Some(block)) {
        *store_bytes -= std::mem::take(&mut evicted.value.store_bytes);
    }
    let bytes = run.rounded_out(shard.settings.sector_bytes(want.class)).len();
    let bytes_max =
        shard.owner.stores.borrow_mut().of(want.class).usage().budget_bytes / STORE_DIVISOR;
    let has_room = *store_bytes + bytes <= bytes_max && !(is_new && copies.is_full());
    if !has_room && bytes <= bytes_max {
        copies.note_refusal();
    }
    has_room
}

/// Ends an interval: removes the copies with fewer than `reads_min` reads, and credits the blocks that are still pinned.
pub(crate) fn sweep(shard: &Shard, reads_min: u32) {
    let mut copies = shard.home.replicas.copies.borrow_mut();
    let Copies { copies, store_bytes, pins } = &mut *copies;
    let (mut stores, mut mappings) =
        (shard.owner.stores.borrow_mut(), shard.home.mappings.borrow_mut());
    copies.sweep(reads_min, |(block, class), copy| {
        stores.of(class).remove(block);
        store_bytes[class as usize] -= copy.store_bytes;
        mappings.release_replica(RECORD_BYTES);
    });
    pins.retain(|(block, class), pin| {
        let is_held = Arc::strong_count(pin) > 1;
        match is_held {
            true => stores.of(*class).credit(*block, CREDITED_READS),
            false => mappings.release_replica(RECORD_BYTES),
        }
        is_held
    });
    pins.shrink_to(2 * pins.len());
}

fn key(want: &BlockWant) -> Key {
    (want.id(), want.class)
}

fn whole_block(shard: &Shard, want: &BlockWant) -> ByteRange {
    ByteRange::new(0, shard.geometry.block_range(want.index, want.mapping.length).len())
}
