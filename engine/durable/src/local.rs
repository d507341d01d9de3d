//! One shard's part of the durable log: its lanes, the logs that it writes, and its copy of the node's view.
//! Requests use that copy, so they take no lock.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::{Monotonic, Rng};
use nilas_cache::shard::Shard;
use nilas_ec::layout::Layout;
use nilas_ec::placement::{Directory, Urgency};
use nilas_ec::{LogName, StoreId, StreamId};
use tokio::sync::{Notify, Semaphore};

use crate::lane::Lane;
use crate::transport::route::Routes;
use crate::upkeep::{Closer, LayoutKeeper, RollCalls, Takeovers};
use crate::{Log, Node};

/// Chunks that a shard has on their way to stores: 16 MiB of the usual ones.
const CHUNKS_IN_FLIGHT_MAX: usize = 128;

/// A recovered log, with its records unless its user has it already.
type Recovered = (Rc<Log>, Option<Vec<Bytes>>);

/// What gives the records a meaning, on one shard.
pub trait LogUser {
    /// The view has changed; `is_new_layout` if more than the members did.
    fn view_changed(&self, _is_new_layout: bool) {}

    /// Whether other nodes must leave a named log to this one, because it has clients. Asked on the log's home shard.
    fn is_busy(&self, _name: &LogName) -> bool {
        false
    }

    /// Another node was told that a named log is not busy, and may take it over in the next seconds. A client that gets
    /// the log meanwhile would lose it again. Called on the log's home shard.
    fn offered(&self, _name: &LogName) {}

    /// How soon this node takes a named log over that has no working owner; `None` for only on request. With any urgency,
    /// it also reopens the log at once after its own restart. Asked on the first shard.
    fn standby(&self, _name: &LogName) -> Option<Urgency> {
        None
    }

    /// Whether clients of this node read a part of what a named log has uploaded, or with `None` any part. Asked on the
    /// log's home shard.
    fn has_readers(&self, _name: &LogName, _part: Option<&str>) -> bool {
        false
    }

    /// Uploads all that a [sealed](Log::is_sealed) log has confirmed or was opened with. Returns the records with which
    /// the log starts again; the layout holds them, so they must be tiny. After `None`, it is called again.
    fn upload_sealed(
        self: Rc<Self>,
        _log: Rc<Log>,
    ) -> Pin<Box<dyn Future<Output = Option<Vec<Bytes>>>>> {
        Box::pin(async { None })
    }

    /// A partition is about to move: start nothing for a few seconds that its next writer would have to wait out. Returns
    /// whether nothing of that kind is in progress.
    fn quiesce(&self, _stream: StreamId) -> bool {
        true
    }

    /// The records with which a partition could start again if its log were dropped now. They must name no blob. `None`
    /// while it has writes that the origin lacks.
    fn closing_records(&self, _stream: StreamId) -> Option<Vec<Bytes>> {
        None
    }

    /// The records to add to these when a partition continues from its [fallback](nilas_ec::layout::Fallback). `None` if
    /// one of them is unreadable.
    fn lost_term_records(&self, _records: &[Bytes]) -> Option<Vec<Bytes>> {
        Some(Vec::new())
    }

    /// This shard has become a log's writer. `records` are those that were not released, in order.
    fn opened(self: Rc<Self>, log: Rc<Log>, records: Vec<Bytes>);

    /// The reply to a call to an open log; `None` if nothing was done.
    fn call(
        self: Rc<Self>,
        stream: StreamId,
        call: Bytes,
    ) -> Pin<Box<dyn Future<Output = Option<Bytes>>>>;
}

/// What a node knows at one moment.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// Whether `layout` can be relied on to list all policies.
    pub is_known: bool,
    /// The newest layout that was accepted.
    pub layout: Arc<Layout>,
    /// Why the layout is unknown or no longer accepted. Nothing is taken over or deleted meanwhile.
    pub problem: Option<String>,
    /// The live members.
    pub directory: Directory,
}

/// See the module.
pub struct Local {
    /// What the shards share.
    pub node: Arc<Node>,
    /// The shard.
    pub shard: Rc<Shard>,
    pub(crate) lanes: RefCell<BTreeMap<u16, Rc<Lane>>>,
    /// The logs that it writes.
    pub(crate) logs: RefCell<BTreeMap<StreamId, Rc<Log>>>,
    /// Logs that wait for their activation.
    pub(crate) recovered: RefCell<BTreeMap<StreamId, Recovered>>,
    /// Used on the first shard only.
    pub(crate) keeper: LayoutKeeper,
    /// Used on the first shard only.
    pub(crate) takeovers: Cell<Takeovers>,
    /// Whether the node is about to exit. Used on the first shard only.
    pub(crate) is_stopping: Cell<bool>,
    /// Used on the first shard only.
    pub(crate) roll_calls: RollCalls,
    /// Used on the first shard only.
    pub(crate) closer: Closer,
    pub(crate) chunks_in_flight: Arc<Semaphore>,
    /// Since when stores that hold fragments have been offline.
    pub(crate) offline_since: RefCell<BTreeMap<StoreId, Monotonic>>,
    /// Requests of other nodes in progress.
    pub(crate) serving: Cell<usize>,
    pub(crate) routes: RefCell<Routes>,
    /// The last time at which no member knew a newer layout than that of the view.
    pub(crate) layout_confirmed_at: Cell<Option<Monotonic>>,
    /// The terms of named logs that clients want taken over, and until when. Used on the first shard only.
    pub(crate) requests: RefCell<BTreeMap<StreamId, (Option<u64>, Monotonic)>>,
    /// By kind; `None` for the partitions.
    users: RefCell<BTreeMap<Option<&'static str>, Weak<dyn LogUser>>>,
    view: RefCell<Arc<View>>,
    pub(crate) view_changed: Notify,
    rng: RefCell<Rng>,
}

impl Local {
    pub(crate) fn new(node: Arc<Node>, shard: Rc<Shard>) -> Local {
        Local {
            rng: RefCell::new(Rng::from_seed(node.seed ^ u64::from(shard.id.0).rotate_right(16))),
            node,
            shard,
            lanes: RefCell::default(),
            logs: RefCell::default(),
            recovered: RefCell::default(),
            keeper: LayoutKeeper::default(),
            takeovers: Cell::default(),
            is_stopping: Cell::new(false),
            roll_calls: RollCalls::default(),
            closer: Closer::default(),
            chunks_in_flight: Arc::new(Semaphore::new(CHUNKS_IN_FLIGHT_MAX)),
            offline_since: RefCell::default(),
            serving: Cell::new(0),
            routes: RefCell::default(),
            layout_confirmed_at: Cell::new(None),
            requests: RefCell::default(),
            users: RefCell::default(),
            view: RefCell::default(),
            view_changed: Notify::new(),
        }
    }

    /// Sets who gets the partitions, once.
    pub fn set_user(&self, user: Weak<dyn LogUser>) {
        assert!(self.users.borrow_mut().insert(None, user).is_none(), "a second user");
    }

    /// Sets who gets the named logs of a kind, once. Every shard needs one before its tasks run.
    pub fn add_user(&self, kind: &'static str, user: Weak<dyn LogUser>) {
        assert!(self.users.borrow_mut().insert(Some(kind), user).is_none(), "a second user");
    }

    /// The user of a named log, or of the partitions.
    pub(crate) fn user(&self, name: Option<&LogName>) -> Option<Rc<dyn LogUser>> {
        let (users, wanted) = (self.users.borrow(), name.map(|name| name.kind.as_str()));
        users.iter().find(|(kind, _)| **kind == wanted)?.1.upgrade()
    }

    /// The shard's monotonic time.
    pub fn now(&self) -> Monotonic {
        self.shard.reactor.clock().now()
    }

    /// A random number, not for secrets.
    pub fn random(&self) -> u64 {
        self.rng.borrow_mut().next_u64()
    }

    /// A time between `least` and twice that.
    pub fn jittered(&self, least: Duration) -> Duration {
        least + least * (self.random() % 256) as u32 / 256
    }

    /// The current view.
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.borrow())
    }

    /// Whether every live member is known to have a store, and to have read the layout.
    pub fn have_all_members_stores(&self) -> bool {
        let (view, healths) = (self.view(), self.node.healths());
        view.directory.nodes.iter().filter(|node| !node.is_self).all(|node| {
            let health = node.report().and_then(|report| healths.get(&report.store));
            health.is_some_and(|health| health.layout_age.is_some())
        })
    }

    /// Waits for the next view, at most for `limit`.
    pub async fn next_view(&self, limit: Duration) {
        let _ = self.shard.reactor.timeout(limit, self.view_changed.notified()).await;
    }

    pub(crate) fn set_view(&self, view: Arc<View>) {
        let old = self.view.replace(Arc::clone(&view));
        let is_new_layout = !Arc::ptr_eq(&old.layout, &view.layout);
        if is_new_layout {
            self.logs.borrow_mut().retain(|_, log| {
                if log.is_superseded(&view.layout, &self.node) {
                    log.close();
                }
                !log.is_closed()
            });
        }
        self.offline_since.borrow_mut().retain(|store, _| view.directory.find(*store).is_none());
        self.logs.borrow().values().for_each(|log| log.follow(self, &view));
        let users: Vec<_> = self.users.borrow().values().filter_map(Weak::upgrade).collect();
        users.iter().for_each(|user| user.view_changed(is_new_layout));
        self.view_changed.notify_waiters();
    }

    pub(crate) fn open_log(&self, stream: StreamId) -> Option<Rc<Log>> {
        self.logs.borrow().get(&stream).filter(|log| !log.is_closed()).cloned()
    }
}
