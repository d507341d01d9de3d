//! Finds out in the background whether a folder is the root of a table, by listing the metadata under it. Every
//! shard learns the result. No read waits for it: until then, objects under the folder are revalidated as mutable ones.
//! Each shard has one bounded `queue` of folders and one task that works through it.

pub(crate) mod listing;
mod queue;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use nilas_base::ShardId;
use nilas_shards::Delivered;
use tokio::sync::{Mutex, Notify};

use crate::call::{Call, NameCall};
use crate::mutation::Mutation;
use crate::object::freshness::Mutability;
use crate::object::identity::{NameRef, ObjectName};
use crate::object::permits::TablePermits;
use crate::object::purge_log::Heard;
use crate::shard::Shard;
use listing::holds_table_metadata;
use queue::RootQueue;

/// One shard's pending checks.
#[derive(Default)]
pub(crate) struct RootChecks {
    queue: RefCell<RootQueue>,
    queued: Notify,
    /// Held during a listing. Shards that ask about the same root meanwhile find the result when their turn comes.
    listing_turn: Mutex<()>,
    /// The node's checks of identities against tables.
    pub(super) permits: Arc<TablePermits>,
}

impl RootChecks {
    pub(crate) fn new(permits: Arc<TablePermits>) -> RootChecks {
        RootChecks { permits, ..RootChecks::default() }
    }
}

/// Queues a check of the innermost unchecked root above an object. If the queue is full, the object's next
/// revalidation tries again.
pub(crate) fn check_soon(shard: &Rc<Shard>, name: &Arc<ObjectName>) {
    let judge = shard.home.judge.borrow();
    let object = name.as_ref().as_ref();
    if shard.settings.listing_shards == 0 || judge.mutability(object) != Mutability::Undecided {
        return;
    }
    let Some(root) = judge.undecided_root(object) else { return };
    let root = NameRef { bucket: object.bucket, key: root };
    if Mutation::ListingHoldsCalls.is_planted() {
        let (checking, root) = (Rc::clone(shard), root.to_name());
        return shard.spawn(async move { check(&checking, root.as_ref().as_ref()).await });
    }
    shard.home.root_checks.queue.borrow_mut().push(root, name);
    shard.home.root_checks.queued.notify_one();
}

/// Checks the queued roots one after another, for as long as the shard runs.
pub(crate) async fn check_roots(shard: Rc<Shard>) {
    let RootChecks { queue, queued, .. } = &shard.home.root_checks;
    loop {
        let Some(root) = queue.borrow().first() else {
            queued.notified().await;
            continue;
        };
        let root = root.as_ref().as_ref();
        check(&shard, root).await;
        let objects = queue.borrow_mut().pop();
        // A root whose listing failed is not queued again until one of its objects is read again.
        if shard.home.judge.borrow().knows_root(root.bucket, root.key) {
            for object in objects {
                super::believe(&shard, object.as_ref().as_ref());
                check_soon(&shard, &object);
            }
        }
    }
}

async fn check(shard: &Shard, root: NameRef<'_>) {
    if shard.home.judge.borrow().knows_root(root.bucket, root.key) {
        return;
    }
    let home = shard.geometry.home(shard.geometry.home_hash(root));
    let name = NameCall { bucket: root.bucket.to_owned(), key: root.key.to_owned() };
    let lister = ShardId(home.0 % shard.settings.listing_shards);
    shard.call(lister, Box::new(Call::DecideRoot(name))).await;
}

/// Handles [`Call::DecideRoot`]. Lists the root's metadata unless the result is already known.
pub(crate) fn serve_decide(shard: &Rc<Shard>, delivered: Delivered<Call>) {
    let deciding = Rc::clone(shard);
    shard.spawn(async move {
        if let Call::DecideRoot(name) = &*delivered {
            let _turn = deciding.home.root_checks.listing_turn.lock().await;
            let is_known = deciding.home.judge.borrow().knows_root(&name.bucket, &name.key);
            let since = deciding.home.purges.borrow().heard();
            if !is_known
                && let Some(is_table) =
                    holds_table_metadata(&deciding, &name.bucket, &name.key).await
            {
                let root = NameRef { bucket: &name.bucket, key: &name.key };
                tell(&deciding, root, is_table, since).await;
            }
        }
        delivered.reply();
    });
}

/// Sends a new result for a root to every shard, unless there has been a purge after `since`.
pub(crate) async fn tell(shard: &Rc<Shard>, root: NameRef<'_>, is_table: bool, since: Heard) {
    let NameRef { bucket, key: root } = root;
    if shard.home.purges.borrow().heard() > since {
        return;
    }
    if shard.home.judge.borrow_mut().note_root(bucket, root, is_table) {
        shard
            .call_all(|| {
                let name = NameCall { bucket: bucket.to_owned(), key: root.to_owned() };
                Call::NoteRoot(name, is_table, since)
            })
            .await;
    }
}
