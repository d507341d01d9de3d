//! Delivers the state of the watched catalogs to the shards: an index of the files that are immutable, which replaces
//! the previous index, and the files that no snapshot lists any more. The home shard drops the mappings of unlisted
//! files, so their next read goes to the origin. Their blocks become the first to be evicted, but until then they still
//! serve a file that the origin has kept.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::ShardId;
use nilas_shards::Delivered;
use tokio::sync::{mpsc, oneshot};

use crate::call::{Call, RetireCall};
use crate::home::{invalidate, residency};
use crate::object::freshness::{TableRoots, Vouchers};
use crate::object::identity::NameRef;
use crate::object::mapping::{Freshness, Walk};
use crate::shard::Shard;

/// The capacity of the queue.
const ANNOUNCEMENTS_WAITING_MAX: usize = 4;
/// The mappings that a sweep examines in one step.
const MAPPINGS_PER_STEP: usize = 1024;
/// The pause between two steps of a sweep.
const SWEEP_PAUSE: Duration = Duration::from_millis(1);
/// The retired keys that are handled in one step, which takes about as long as one read.
const KEYS_PER_STEP: usize = 256;

/// Buckets and keys.
pub type Retired = Vec<(Box<str>, Box<str>)>;

/// An update from the catalogs.
#[derive(Debug, Default)]
pub struct Announcement {
    /// The files that count as immutable from now on.
    pub vouchers: Vouchers,
    /// Files that are no longer listed.
    pub gone: Retired,
    /// Files that may have other content now: they are revalidated although a table lists them.
    pub replaced: Retired,
    /// Whether to sweep all mappings. It is set after the catalogs were reloaded in full.
    pub must_sweep: bool,
}

#[derive(Debug)]
enum Order {
    Announce(Announcement, oneshot::Sender<()>),
    Revalidate(Retired, oneshot::Sender<()>),
    HasDevice(oneshot::Sender<bool>),
}

/// Sends updates to the shards; clones reach the same node.
#[derive(Clone, Debug)]
pub struct TableIndexPort {
    orders: mpsc::Sender<Order>,
}

/// The shards' side of a [`TableIndexPort`].
#[derive(Debug)]
pub struct TableIndexQueue {
    orders: mpsc::Receiver<Order>,
}

impl TableIndexQueue {
    /// For tests that stand in for the shards: the next announcement and its acknowledgement.
    pub async fn next(&mut self) -> Option<(Announcement, oneshot::Sender<()>)> {
        match self.orders.recv().await? {
            Order::Announce(announcement, applied) => Some((announcement, applied)),
            other => panic!("expected an announcement, got {other:?}"),
        }
    }
}

impl TableIndexPort {
    /// A port and the queue behind it.
    pub fn pair() -> (TableIndexPort, TableIndexQueue) {
        let (orders, queue) = mpsc::channel(ANNOUNCEMENTS_WAITING_MAX);
        (TableIndexPort { orders }, TableIndexQueue { orders: queue })
    }

    /// Sends an update to every shard, and waits until each has applied it; false if the node is stopping.
    pub async fn announce(&self, announcement: Announcement) -> bool {
        self.send(|applied| Order::Announce(announcement, applied)).await.is_some()
    }

    /// Makes the next read of each object revalidate at the origin, and waits until that is in force.
    pub async fn revalidate(&self, names: Retired) {
        if !names.is_empty() {
            self.send(|done| Order::Revalidate(names, done)).await;
        }
    }

    /// Whether mappings outlive the process, so that some may be older than any table state that it has read.
    pub async fn has_device(&self) -> bool {
        self.send(Order::HasDevice).await.unwrap_or(false)
    }

    async fn send<T>(&self, order: impl FnOnce(oneshot::Sender<T>) -> Order) -> Option<T> {
        let (reply, response) = oneshot::channel();
        self.orders.send(order(reply)).await.ok()?;
        response.await.ok()
    }
}

/// Applies announcements in order, until all ports are dropped.
pub async fn serve(shard: Rc<Shard>, mut queue: TableIndexQueue) {
    while let Some(order) = queue.orders.recv().await {
        let (announcement, applied) = match order {
            Order::Announce(announcement, applied) => (announcement, applied),
            Order::Revalidate(names, done) => {
                retire(&shard, names, true).await;
                let _ = done.send(());
                continue;
            }
            Order::HasDevice(reply) => {
                let _ = reply.send(shard.home.persist.is_some());
                continue;
            }
        };
        let Announcement { vouchers, gone, replaced, must_sweep } = announcement;
        shard.call_all(|| Call::Vouch(vouchers.clone())).await;
        retire(&shard, gone, false).await;
        retire(&shard, replaced, true).await;
        if must_sweep {
            shard.call_all(|| Call::Unlisted(Arc::clone(&vouchers.roots))).await;
        }
        // The announcement has taken effect even if the caller has stopped waiting.
        let _ = applied.send(());
    }
}

/// Makes the next read of an object revalidate at the origin, even if it is immutable.
pub(crate) async fn revalidate_next_read(shard: &Rc<Shard>, name: NameRef<'_>) {
    retire(shard, vec![(name.bucket.into(), name.key.into())], true).await;
}

/// Sends the keys to their home shards in batches, grouped by bucket and home.
async fn retire(shard: &Rc<Shard>, mut retired: Retired, even_listed: bool) {
    while !retired.is_empty() {
        let some = retired.split_off(retired.len().saturating_sub(KEYS_PER_STEP));
        let mut homes: BTreeMap<(u16, Box<str>), Vec<Box<str>>> = BTreeMap::new();
        for (bucket, key) in some {
            let hash = shard.geometry.home_hash(NameRef { bucket: &bucket, key: &key });
            let home = (shard.geometry.home(hash).0, bucket);
            homes.entry(home).or_default().push(key);
        }
        for ((home, bucket), keys) in homes {
            let call = RetireCall { bucket, keys, even_listed };
            shard.call(ShardId(home), Box::new(Call::Retire(call))).await;
        }
    }
}

/// Handles [`Call::Retire`] at the home shard.
pub(crate) fn serve_retire(shard: &Rc<Shard>, mut delivered: Delivered<Call>) {
    let Call::Retire(call) = &mut *delivered else { return };
    let (bucket, keys) = (std::mem::take(&mut call.bucket), std::mem::take(&mut call.keys));
    let even_listed = call.even_listed;
    let retiring = Rc::clone(shard);
    shard.spawn(async move {
        let names = keys.iter().map(|key| NameRef { bucket: &bucket, key });
        match even_listed {
            true => revalidate(&retiring, names).await,
            false => forget_unlisted(&retiring, names).await,
        }
        delivered.reply();
    });
}

/// Makes the next read of each object revalidate at the origin, also after a restart. The ETag is retained, so an
/// unchanged object costs a 304 and none of its cached bytes.
async fn revalidate<'a>(shard: &Shard, names: impl Iterator<Item = NameRef<'a>>) {
    let mut persisted = Vec::new();
    for name in names {
        let hash = shard.geometry.home_hash(name);
        shard.cluster.iter().for_each(|local| local.doubt(hash));
        let mut is_known = shard.home.flights.borrow_mut().remove(&name).is_some();
        if let Some(entry) = shard.home.mappings.borrow_mut().peek(name) {
            (entry.freshness, entry.journaled) = (Freshness::Never, None);
            is_known = true;
        }
        if is_known {
            // A response that is in flight may be of the old version.
            shard.home.epochs.borrow_mut().bump_key(hash);
        }
        if shard.home.persist.as_ref().is_some_and(|persist| persist.must_know_gone(&[hash])) {
            persisted.push(hash);
        }
    }
    if let Some(persist) = shard.home.persist.as_ref().filter(|_| !persisted.is_empty()) {
        persist.gone(&persisted).await;
    }
}

/// Drops the immutable mappings of those objects that no catalog lists.
async fn forget_unlisted<'a>(shard: &Shard, names: impl Iterator<Item = NameRef<'a>>) {
    let unlisted = names.filter(|name| !shard.home.judge.borrow().is_vouched(*name));
    forget(shard, unlisted).await;
}

/// Drops the immutable mappings of objects, in memory and in the journal.
async fn forget<'a>(shard: &Shard, names: impl Iterator<Item = NameRef<'a>>) {
    let (mut gone, mut versions) = (Vec::new(), Vec::new());
    for name in names {
        let mut mappings = shard.home.mappings.borrow_mut();
        let known = mappings.peek(name).map(|entry| entry.freshness);
        drop(mappings);
        if known == Some(Freshness::Immutable) {
            versions.extend(residency::peek_here(shard, name));
            invalidate::forget(shard, name);
        }
        // A mapping that was evicted from memory may still be in the journal.
        gone.push(shard.geometry.home_hash(name));
    }
    if let Some(persist) = shard.home.persist.as_ref().filter(|it| it.must_know_gone(&gone)) {
        persist.gone(&gone).await;
    }
    for mapping in &versions {
        residency::demote_version(shard, mapping).await;
    }
}

/// Handles [`Call::Unlisted`] without waiting for the device, which may hang. Mappings that have not been recovered
/// from it yet get a second sweep.
pub(crate) fn serve_unlisted(shard: &Rc<Shard>, delivered: Delivered<Call>) {
    let Call::Unlisted(roots) = &*delivered else { return };
    let (sweeping, roots) = (Rc::clone(shard), Arc::clone(roots));
    shard.spawn(async move {
        let recovering = sweeping.home.persist.as_ref().filter(|it| !it.is_taken_back());
        sweep(&sweeping, &roots).await;
        delivered.reply();
        if let Some(persist) = recovering {
            persist.taken_back().await;
            sweep(&sweeping, &roots).await;
        }
    });
}

/// Examines all mappings, in steps.
async fn sweep(shard: &Shard, roots: &TableRoots) {
    shard.home.mappings.borrow_mut().begin_walk(Walk::Unlisted);
    while !sweep_step(shard, roots).await {
        shard.reactor.sleep(SWEEP_PAUSE).await;
    }
}

/// Examines the next batch of mappings. Returns whether the sweep is complete.
async fn sweep_step(shard: &Shard, roots: &TableRoots) -> bool {
    let mut names = Vec::new();
    let is_over =
        shard.home.mappings.borrow_mut().walk(Walk::Unlisted, MAPPINGS_PER_STEP, |entry| {
            let name = &entry.mapping.name;
            let is_theirs = entry.is_hearsay || roots.contains(name.as_ref().as_ref());
            if entry.freshness == Freshness::Immutable && is_theirs {
                names.push(Arc::clone(name));
            }
            true
        });
    forget_unlisted(shard, names.iter().map(|name| name.as_ref().as_ref())).await;
    is_over
}
