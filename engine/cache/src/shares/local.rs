//! A shard's part in the shares: it takes over new rules, applies their limits to its tiers, starts `regroup` when that is
//! due, and reports its use.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_shards::share::ShareId;
use nilas_shards::store::Store;

use super::rules::Rules;
use super::{Shares, Usage, regroup};
use crate::object::mapping::{Mapping, StoreClass};
use crate::owner::fill;
use crate::shard::Shard;

/// After a start, the device evicts nothing until its blocks are in their shares, but a catalog may be down for long.
const HOLD_TIME_MAX: Duration = Duration::from_mins(5);
/// The minimum pause between two passes. Regrouping is repeated for objects that had no mapping or no table in the last
/// pass.
const REGROUP_PAUSE_MIN: Duration = Duration::from_mins(1);
/// The pause is also at least this many times as long as the last pass took.
const REGROUP_PAUSE_FACTOR: u32 = 100;

/// One shard's state.
#[derive(Default)]
pub(crate) struct LocalShares {
    node: OnceCell<Shares>,
    rules: RefCell<Arc<Rules>>,
    generation: Cell<u64>,
    /// The generation of the rules that all objects of this shard have been regrouped by.
    regrouped_generation: Cell<u64>,
    regroup_again_at: Cell<Option<Monotonic>>,
    is_regrouping: Cell<bool>,
    /// Whether this shard is among the node's `regrouped_shards`.
    is_counted: Cell<bool>,
    holds_device_until: Cell<Option<Monotonic>>,
}

pub(super) fn start(shard: &Shard, shares: Shares) {
    let local = &shard.sources.shares;
    local.node.get_or_init(|| shares);
    update_rules(shard);
    if let Some(disk) = &shard.owner.disk
        && local.rules.borrow().limits().has_guarantees()
    {
        local.holds_device_until.set(Some(shard.reactor.clock().now().after(HOLD_TIME_MAX)));
        disk.data.hold_reclaim(true);
        disk.metadata.hold_reclaim(true);
    }
}

/// The share of an object.
pub(crate) fn share_of(shard: &Shard, mapping: &Mapping) -> ShareId {
    let rules = shard.sources.shares.rules.borrow();
    if rules.is_empty() {
        return ShareId::NONE;
    }
    let name = mapping.name.as_ref().as_ref();
    rules.share_of(name, shard.home.judge.borrow().table_of(name))
}

/// Adopts the node's rules, if they have changed.
pub(super) fn update_rules(shard: &Shard) {
    let local = &shard.sources.shares;
    let Some(node) = local.node.get() else { return };
    let generation = node.0.generation.load(Ordering::Acquire);
    if local.generation.replace(generation) == generation {
        return;
    }
    let rules = node.rules();
    let limits = rules.limits();
    if limits != local.rules.borrow().limits() {
        let metadata_limits = rules.metadata_limits();
        for (class, limits) in [(StoreClass::Data, limits), (StoreClass::Metadata, metadata_limits)]
        {
            shard.owner.stores.borrow_mut().of(class).set_share_limits(&limits);
            shard.owner.disk.iter().for_each(|disk| disk.of(class).set_share_limits(&limits));
        }
    }
    local.rules.replace(rules);
}

/// A shard's work once a second.
pub(crate) fn tick(shard: &Rc<Shard>) {
    let local = &shard.sources.shares;
    let Some(node) = local.node.get() else { return };
    update_rules(shard);
    fill::evicting(shard, StoreClass::Data, Store::trim_shares);
    let now = shard.reactor.clock().now();
    let is_repeat_due =
        !local.rules.borrow().is_empty() && Some(now) >= local.regroup_again_at.get();
    let is_changed = local.regrouped_generation.get() != local.generation.get();
    if (is_changed || is_repeat_due) && !local.is_regrouping.replace(true) {
        shard.spawn_caller(run_regroup(Rc::clone(shard), is_changed));
    }
    if let Some(disk) = &shard.owner.disk {
        disk.data.trim_shares(now);
        let is_regrouped = node.0.regrouped_shards.load(Ordering::Acquire) == shard.geometry.shards;
        if local.holds_device_until.get().is_some_and(|until| is_regrouped || now >= until) {
            local.holds_device_until.set(None);
            disk.data.hold_reclaim(false);
            disk.metadata.hold_reclaim(false);
        }
    }
    // A shard never waits for the admin port.
    if let Ok(mut usage) = node.0.usage.try_lock() {
        let memory = shard.owner.stores.borrow().data.share_usage();
        let disk = shard.owner.disk.as_ref().map(|disk| disk.data.share_usage());
        usage.insert(shard.id, Usage { memory, disk });
    }
}

async fn run_regroup(shard: Rc<Shard>, is_changed: bool) {
    let (local, clock) = (&shard.sources.shares, shard.reactor.clock());
    let (generation, lacks_tables) = (local.generation.get(), local.rules.borrow().lacks_tables);
    let is_recovered = regroup::wait_for_devices(&shard).await;
    let began = clock.now();
    if regroup::all(&shard, is_changed).await {
        local.regrouped_generation.set(generation);
        let pause = REGROUP_PAUSE_MIN.max(clock.now().since(began) * REGROUP_PAUSE_FACTOR);
        local.regroup_again_at.set(is_recovered.then(|| clock.now().after(pause)));
        if let Some(node) = local.node.get().filter(|_| is_recovered && !lacks_tables)
            && !local.is_counted.replace(true)
        {
            node.0.regrouped_shards.fetch_add(1, Ordering::Release);
        }
    }
    local.is_regrouping.set(false);
}
