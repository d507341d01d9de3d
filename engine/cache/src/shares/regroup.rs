//! Changes blocks that are already cached: moves them to their shares, and ends their pins. Only the home of an object
//! knows its name, so each home goes through its mappings in small steps, and sends the versions to their blocks' owners.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::ShardId;
use nilas_origin::Signer;
use nilas_shards::share::ShareId;

use super::local;
use crate::call::Call;
use crate::home::residency;
use crate::object::identity::ObjectName;
use crate::object::mapping::{Mapping, StoreClass};
use crate::owner::{fill, protect};
use crate::shard::Shard;

/// The mappings that a home examines in one step.
const STEP_MAPPINGS: usize = 256;
/// The approximate number of blocks that an owner looks up in one step.
const STEP_BLOCKS: u32 = 2048;
const STEP_PAUSE: Duration = Duration::from_millis(1);
/// A device that hangs must not keep the memory and the other devices from following the rules.
const RECOVERY_WAIT_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
enum Change {
    MoveTo(ShareId),
    Unpin,
}

/// A change of consecutive blocks of a version.
struct Order {
    mapping: Arc<Mapping>,
    blocks: Range<u32>,
    change: Change,
}

/// Waits for all shards to recover their blocks and mappings from the devices. Returns false on a timeout.
pub(super) async fn wait_for_devices(shard: &Shard) -> bool {
    let recovered = async {
        for class in [StoreClass::Metadata, StoreClass::Data] {
            shard.call_all(|| Call::Recovered(class)).await;
        }
    };
    shard.owner.disk.is_none() || shard.reactor.timeout(RECOVERY_WAIT_MAX, recovered).await.is_ok()
}

/// Moves the blocks of this shard's objects to their shares. Those that belong to none are left alone, unless the rules
/// `have_changed`. Returns false if a shard is not running.
pub(super) async fn all(shard: &Shard, have_changed: bool) -> bool {
    shard.home.mappings.borrow_mut().begin_listing();
    loop {
        let Some(mappings) = shard.home.mappings.borrow_mut().list_next(STEP_MAPPINGS) else {
            return true;
        };
        let changes = mappings.into_iter().filter_map(|mapping| {
            let share = local::share_of(shard, &mapping);
            (have_changed || share != ShareId::NONE).then_some((mapping, Change::MoveTo(share)))
        });
        if send(shard, changes.collect()).await.is_none() {
            return false;
        }
        shard.reactor.sleep(STEP_PAUSE).await;
    }
}

/// Ends the pins of an object. All its blocks start again as unread, in memory and on the device.
pub(crate) async fn unpin(shard: &Shard, name: Arc<ObjectName>) {
    if let Some(mapping) = residency::peek(shard, name).await {
        send(shard, vec![(mapping, Change::Unpin)]).await;
    }
}

async fn send(shard: &Shard, changes: Vec<(Arc<Mapping>, Change)>) -> Option<()> {
    let step_blocks = STEP_BLOCKS * u32::from(shard.geometry.shards);
    let (mut orders, mut blocks) = (Vec::new(), 0);
    for (mapping, change) in changes {
        let count = mapping.length.div_ceil(shard.geometry.block_bytes) as u32;
        for first in (0..count).step_by(step_blocks as usize) {
            let end = count.min(first.saturating_add(step_blocks));
            orders.push(Order { mapping: Arc::clone(&mapping), blocks: first..end, change });
            blocks += end - first;
            if blocks >= step_blocks {
                send_step(shard, std::mem::take(&mut orders).into()).await?;
                blocks = 0;
                shard.reactor.sleep(STEP_PAUSE).await;
            }
        }
    }
    if orders.is_empty() { Some(()) } else { send_step(shard, orders.into()).await }
}

async fn send_step(shard: &Shard, orders: Arc<[Order]>) -> Option<()> {
    for owner in 0..shard.geometry.shards {
        let orders = Arc::clone(&orders);
        shard.run_on(ShardId(owner), move |owner| apply(owner, &orders)).await?;
    }
    Some(())
}

fn apply(shard: &Rc<Shard>, orders: &[Order]) {
    // Otherwise the owner's next fill could move a block back, by rules that are older than the home's.
    local::update_rules(shard);
    let geometry = &shard.geometry;
    for Order { mapping, blocks, change } in orders {
        let is_foreign = |index: &u32| geometry.owner(mapping.home_hash, *index) != shard.id;
        for index in blocks.clone().skip_while(is_foreign).step_by(geometry.shards.into()) {
            // The end of a file may be in either store, or in both.
            let has_tail = geometry.block_range(index, mapping.length).end > mapping.tail_start;
            apply_to_block(shard, mapping, (index, mapping.class), *change);
            if has_tail && mapping.class != StoreClass::Metadata {
                apply_to_block(shard, mapping, (index, StoreClass::Metadata), *change);
            }
        }
    }
}

fn apply_to_block(
    shard: &Rc<Shard>,
    mapping: &Arc<Mapping>,
    (index, class): (u32, StoreClass),
    change: Change,
) {
    let (id, areas) = (mapping.block(index), shard.owner.disk.as_ref().map(|disk| disk.of(class)));
    let Change::MoveTo(share) = change else {
        shard.owner.stores.borrow_mut().of(class).forget_reads(id);
        return areas.iter().for_each(|areas| areas.release(id));
    };
    let has_moved = shard.owner.stores.borrow_mut().of(class).set_share(id, share);
    let Some(areas) = areas else { return };
    areas.set_share(id, share);
    // Admission may have declined the data before it had a guarantee.
    if has_moved && class == StoreClass::Data && areas.is_guaranteed(share) {
        let block = shard.geometry.block_range(index, mapping.length);
        let want = fill::block_want(shard, mapping, &Signer::Node, block);
        if let Some(want) = want.filter(|want| want.class == class) {
            protect::write_from_memory(shard, &want);
        }
    }
}
